//! Converts etcd's data directory to our format, in place.

use std::path::{Path, PathBuf};

use kvorum_mvcc::{Revision, Store};
use kvorum_proto::ids::{LogIndex, Term};
use kvorum_proto::raftpb::Entry;
use kvorum_storage::bolt::BoltReader;
use kvorum_storage::checkpoint::{CheckpointDir, FORMAT_NAME, format_file_contents};
use kvorum_storage::vfs::{OpenMode, Vfs};
use kvorum_storage::wal::RecoveredRaftState;

use super::checkpoint_writer::OfflineCheckpointWriter;
use super::to_etcd::NEW_SNAP;
use super::v2_data::{self, V2DataPolicy};
use super::{
    ConversionError, exists, membership, read_file, recreate_directory, remove_directory, rename,
    snap, space, sync_directory, unused_numbered_name, write_file,
};
use crate::apply::{Apply, ApplyEffect, ApplyInput, LocalIdentity};
use crate::backend::import::{BackendImportError, BackendMetadata, KeyBucketReader};
use crate::backend::v2_store;
use crate::cluster::{Membership, SERVER_VERSION, Version};
use crate::consensus::FOUNDING_TERM;
use crate::legacy_v2::has_v2_store;

/// The directory below `member` in which etcd keeps its database and `.snap` files.
const SNAP: &str = "snap";
const DATABASE: &str = "db";
/// The directory below `member` that holds Kvorum's checkpoint.
pub(super) const STATE: &str = "state";
/// Staging name of the state directory.
const NEW_STATE: &str = "state.new";
/// Temporary name of the state directory that a takeover replaces.
const OLD_STATE: &str = "state.old";
/// After a takeover, etcd's `snap` directory is kept as a backup named `official-N`.
const BACKUP_PREFIX: &str = "official";

/// The outcome of converting etcd's data directory to Kvorum's format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TakeoverOutcome {
    /// etcd's database was imported.
    Imported(TakeoverReport),
    /// Our state is at least as new, so etcd's files were only moved to this path.
    MovedAside(PathBuf),
}

/// Details of an imported database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TakeoverReport {
    /// The original path of the database.
    pub database: PathBuf,
    /// The database's storage or cluster version, if it had one.
    pub version: Option<Version>,
    /// The last log index applied to the imported database.
    pub applied: LogIndex,
    /// The number of WAL entries replayed on top of the database.
    pub replayed: u64,
    /// Number of key records imported.
    pub changes: u64,
    /// The store revision after the takeover.
    pub revision: i64,
    /// The directory where etcd's original files are kept.
    pub kept: PathBuf,
}

/// Removes leftovers of an interrupted conversion. Must run before every start.
///
/// # Errors
///
/// [`ConversionError::Disk`].
pub fn clean_up_interrupted_conversion<V: Vfs>(
    vfs: &V,
    member: &Path,
) -> Result<(), ConversionError> {
    let (state, old) = (member.join(STATE), member.join(OLD_STATE));
    if exists(vfs, &old)? {
        if exists(vfs, &state)? {
            remove_directory(vfs, &old)?;
        } else {
            rename(vfs, &old, &state)?;
            sync_directory(vfs, member)?;
        }
    }
    remove_directory(vfs, &member.join(NEW_STATE))?;
    remove_directory(vfs, &member.join(NEW_SNAP))
}

fn move_etcd_files_aside<V: Vfs>(vfs: &V, member: &Path) -> Result<PathBuf, ConversionError> {
    let kept = member.join(unused_numbered_name(vfs, member, BACKUP_PREFIX)?);
    rename(vfs, &member.join(SNAP), &kept)?;
    sync_directory(vfs, member)?;
    Ok(kept)
}

/// Imports the database in `member/snap` into `member/state`. The caller must hold the lock on the WAL that
/// `recovered` was read from.
///
/// # Errors
///
/// [`ConversionError`]. Existing data is left unchanged.
pub fn take_over<V: Vfs>(
    vfs: &V,
    member: &Path,
    recovered: &RecoveredRaftState,
    local: LocalIdentity,
    v2: V2DataPolicy,
) -> Result<TakeoverOutcome, ConversionError> {
    let mut database = EtcdDatabase::open(vfs, &member.join(SNAP), recovered)?;
    let state = member.join(STATE);
    let ours = CheckpointDir::new(vfs.clone(), state.clone()).load_manifest()?;
    let ours = ours.map_or(LogIndex(0), |manifest| manifest.index);
    let is_as_new = ours >= database.imported.applied && ours.0 >= recovered.snapshot.index();
    let legacy_v2 = match is_as_new && ours.0 > 0 {
        true => None,
        false => v2_data::rebuild_v2_store_from_snap_and_wal(
            vfs,
            &member.join(SNAP),
            recovered,
            &database.imported,
            v2,
        )?,
    };
    if is_as_new {
        if legacy_v2.is_none() || recovered.hard_state.commit() == 0 {
            return Ok(TakeoverOutcome::MovedAside(move_etcd_files_aside(
                vfs, member,
            )?));
        }
        // The database of a member that only got v2 requests records no entry, so the whole log is replayed.
        database.imported = BackendMetadata::default();
    }
    database.imported.cluster.legacy_v2 = legacy_v2;
    database.imported.term = database.check_version_and_wal_match(recovered)?;
    database.correct_membership_from_v2_store(vfs, member, recovered)?;
    let entries = committed_entries_after(recovered, database.imported.applied);
    let entries_bytes = entries.iter().map(|entry| entry.data().len() as u64).sum();
    space::check_space_for_import(vfs, member, &database.path, &database.reader, entries_bytes)?;
    let kept = member.join(unused_numbered_name(vfs, member, BACKUP_PREFIX)?);
    let report = write_staged_checkpoint(vfs, member, database, entries, local);
    // Report the original error. If cleanup fails, the next start repeats it.
    let report = report.inspect_err(|_| {
        let _ = remove_directory(vfs, &member.join(NEW_STATE));
    })?;
    switch_to_new_state(vfs, member, &kept).inspect_err(|_| {
        let _ = roll_back_takeover(vfs, member, &kept);
    })?;
    // On failure, the next start retries.
    let _ = clean_up_interrupted_conversion(vfs, member);
    Ok(TakeoverOutcome::Imported(TakeoverReport { kept, ..report }))
}

/// Imports the database, replays `entries`, and writes a checkpoint to the staging directory.
fn write_staged_checkpoint<V: Vfs>(
    vfs: &V,
    member: &Path,
    database: EtcdDatabase<V::File>,
    entries: Vec<Entry>,
    local: LocalIdentity,
) -> Result<TakeoverReport, ConversionError> {
    let new = member.join(NEW_STATE);
    recreate_directory(vfs, &new)?;
    let mut writer =
        OfflineCheckpointWriter::new(CheckpointDir::new(vfs.clone(), new.clone()), &[]);
    let (store, changes) = import_key_history(&database, &mut writer, 0)?;
    let file = database.path;
    let applied = database.imported.applied;
    let version = database.version;
    let mut apply = Apply::restore(local, database.imported, store, Vec::new());
    let replayed = entries.len() as u64;
    // The v2 store already contains these log entries, so replay them against an empty placeholder.
    let legacy_v2 = apply.cluster().legacy_v2.clone();
    apply.set_legacy_v2(legacy_v2.as_ref().map(|_| Default::default()));
    replay_entries(&mut apply, entries, &mut writer, &file)?;
    apply.set_legacy_v2(
        legacy_v2.filter(|store| store.has_data() || has_v2_store(apply.cluster().version)),
    );
    writer.write_checkpoint(&mut apply)?;

    write_file(
        vfs,
        &new.join(FORMAT_NAME),
        format_file_contents().as_bytes(),
    )?;
    sync_directory(vfs, &new)?;
    Ok(TakeoverReport {
        database: file,
        version,
        applied,
        replayed,
        changes,
        revision: apply.read_view().keys.current_revision(),
        kept: PathBuf::new(),
    })
}

/// Renames the new state into place, then moves etcd's files aside.
fn switch_to_new_state<V: Vfs>(vfs: &V, member: &Path, kept: &Path) -> Result<(), ConversionError> {
    let state = member.join(STATE);
    if exists(vfs, &state)? {
        rename(vfs, &state, &member.join(OLD_STATE))?;
    }
    rename(vfs, &member.join(NEW_STATE), &state)?;
    sync_directory(vfs, member)?;
    rename(vfs, &member.join(SNAP), kept)?;
    sync_directory(vfs, member)
}

/// Reverts a partial `switch_to_new_state` and frees its space, so that etcd can start again.
fn roll_back_takeover<V: Vfs>(vfs: &V, member: &Path, kept: &Path) -> Result<(), ConversionError> {
    let [snap, state, new, old] = [SNAP, STATE, NEW_STATE, OLD_STATE].map(|name| member.join(name));
    if exists(vfs, kept)? {
        rename(vfs, kept, &snap)?;
        sync_directory(vfs, member)?;
    }
    if !exists(vfs, &new)? {
        rename(vfs, &state, &new)?;
    }
    if exists(vfs, &old)? {
        rename(vfs, &old, &state)?;
    }
    sync_directory(vfs, member)?;
    remove_directory(vfs, &new)
}

/// An open etcd database and its metadata.
pub(super) struct EtcdDatabase<F> {
    path: PathBuf,
    reader: BoltReader<F>,
    pub(super) imported: BackendMetadata,
    version: Option<Version>,
    /// Releases before etcd 3.6 read the membership from the v2 store.
    is_before_3_6: bool,
}

impl<F: kvorum_storage::vfs::VfsFile> EtcdDatabase<F> {
    /// Opens the database that matches the WAL: the current one, or a received snapshot that etcd had not
    /// installed yet.
    ///
    /// Source: etcd v3.7.1, `server/storage/backend.go` (`RecoverSnapshotBackend`).
    fn open<V: Vfs<File = F>>(
        vfs: &V,
        snap: &Path,
        recovered: &RecoveredRaftState,
    ) -> Result<Self, ConversionError> {
        let start = LogIndex(recovered.snapshot.index());
        let path = snap.join(DATABASE);
        let used = Self::open_at(vfs, path)?;
        let received = snap.join(snap::received_database_name(start));
        if used.imported.applied < start && exists(vfs, &received)? {
            return Self::open_at(vfs, received);
        }
        Ok(used)
    }

    fn open_at<V: Vfs<File = F>>(vfs: &V, path: PathBuf) -> Result<Self, ConversionError> {
        let file = vfs.open(&path, OpenMode::Read);
        let file = file.map_err(ConversionError::wrap_io_error(&path, "open"))?;
        let reader = BoltReader::open(file).map_err(ConversionError::wrap_read_error(&path))?;
        Self::from_reader(path, reader)
    }

    pub(super) fn from_reader(
        path: PathBuf,
        reader: BoltReader<F>,
    ) -> Result<Self, ConversionError> {
        let mut imported = match BackendMetadata::read(&reader) {
            // etcd leaves an empty database if it exits before applying anything.
            Err(BackendImportError::NoBucket(_)) => BackendMetadata::default(),
            read => read.map_err(ConversionError::wrap_import_error(&path))?,
        };
        let is_before_3_6 = imported.storage_version.is_none();
        let written = imported.storage_version.as_deref();
        let version = written.and_then(|text| text.parse().ok());
        let version = version.or(imported.cluster.version);
        // After the takeover, our own storage version applies.
        imported.storage_version = None;
        Ok(Self {
            path,
            reader,
            imported,
            version,
            is_before_3_6,
        })
    }

    /// Returns the term of the last applied entry, which databases before 3.5 do not record.
    fn check_version_and_wal_match(
        &self,
        recovered: &RecoveredRaftState,
    ) -> Result<Term, ConversionError> {
        let file = || self.path.clone();
        for version in [self.version, self.imported.cluster.version] {
            let newer =
                version.filter(|found| found.without_patch() > SERVER_VERSION.without_patch());
            if let Some(version) = newer {
                let file = file();
                return Err(ConversionError::Newer { file, version });
            }
        }
        let start = LogIndex(recovered.snapshot.index());
        let end = LogIndex(start.0 + recovered.entries.len() as u64);
        let applied = self.imported.applied;
        let stored_term = self.imported.term;
        let term =
            term_at(recovered, applied).filter(|term| stored_term.0 == 0 || *term == stored_term);
        let Some(term) = term else {
            return Err(ConversionError::WalMismatch {
                file: file(),
                applied,
                start,
                end,
            });
        };
        Ok(term)
    }

    /// Before 3.6, the membership in the database may be stale.
    fn correct_membership_from_v2_store<V: Vfs>(
        &mut self,
        vfs: &V,
        member: &Path,
        recovered: &RecoveredRaftState,
    ) -> Result<(), ConversionError> {
        let start = LogIndex(recovered.snapshot.index());
        let start_term = Term(recovered.snapshot.term.unwrap_or_default());
        let file = member.join(SNAP).join(snap::file_name(start_term, start));
        let damaged = |damage| ConversionError::Snap {
            file: file.clone(),
            damage,
        };
        let mut members = (start.0 == 0).then(Membership::new);
        if start.0 > 0 && exists(vfs, &file)? {
            let state = snap::extract_v2_store_json(read_file(vfs, &file)?).map_err(damaged)?;
            if !state.is_empty() {
                let store =
                    v2_store::decode_membership(&state).map_err(|error| damaged(error.into()))?;
                members = Some(store);
            }
        }
        if let Some(members) = members.filter(|_| self.is_before_3_6) {
            let applied = self.imported.applied.0.saturating_sub(start.0);
            let applied = usize::try_from(applied).unwrap_or(usize::MAX);
            let entries = &recovered.entries[..applied.min(recovered.entries.len())];
            let members = membership::apply_conf_changes(members, entries);
            let last_term = recovered.entries.last().map(|entry| Term(entry.term()));
            let membership = &mut self.imported.cluster.membership;
            // With only founding entries, no member has published its attributes yet. Any in the database
            // belong to the cluster before a restore, possibly under the same IDs.
            *membership = match last_term.unwrap_or(start_term) <= Term(FOUNDING_TERM) {
                true => members,
                false => membership::reconcile_with_v2_store(membership, &members),
            };
        }
        Ok(())
    }
}

/// The term of an entry of the log; none when the log does not have it.
fn term_at(recovered: &RecoveredRaftState, index: LogIndex) -> Option<Term> {
    let start = recovered.snapshot.index();
    match index.0.checked_sub(start)?.checked_sub(1) {
        None => Some(Term(recovered.snapshot.term.unwrap_or_default())),
        Some(at) => {
            let entry = recovered.entries.get(usize::try_from(at).ok()?)?;
            Some(Term(entry.term()))
        }
    }
}

/// Streams the key history into segments and returns the store and its record count. A positive
/// `bump_revision` raises the revision and compacts everything below.
pub(super) fn import_key_history<F: kvorum_storage::vfs::VfsFile, V: Vfs>(
    database: &EtcdDatabase<F>,
    writer: &mut OfflineCheckpointWriter<V>,
    bump_revision: i64,
) -> Result<(Store, u64), ConversionError> {
    let EtcdDatabase {
        path,
        reader,
        imported,
        ..
    } = database;
    let mut store = OfflineCheckpointWriter::<V>::new_store();
    let failed = |error| ConversionError::History {
        file: path.clone(),
        error,
    };
    let mut changes =
        KeyBucketReader::new(reader).map_err(ConversionError::wrap_import_error(path))?;
    let (mut count, mut last) = (0, 0);
    while let Some(change) = changes
        .next()
        .map_err(ConversionError::wrap_import_error(path))?
    {
        store
            .import_record(change.revision, change.is_tombstone, &change.stored)
            .map_err(failed)?;
        count += 1;
        last = change.revision.main;
        writer.write_pending_segments(&mut store)?;
    }
    let mut compacted = imported.compact_revision();
    if bump_revision > 0 {
        last = last.saturating_add(bump_revision);
        let at = Revision::start_of(last);
        store.import_record(at, false, &[]).map_err(failed)?;
        compacted = compacted.max(last);
    }
    store
        .finish_import(imported.current_revision(last), compacted)
        .map_err(|damage| failed(damage.into()))?;
    writer.write_pending_segments(&mut store)?;
    Ok((store, count))
}

fn committed_entries_after(recovered: &RecoveredRaftState, applied: LogIndex) -> Vec<Entry> {
    let commit = recovered.hard_state.commit();
    let entries = recovered.entries.iter();
    entries
        .filter(|entry| (applied.0 + 1..=commit).contains(&entry.index()))
        .cloned()
        .collect()
}

fn replay_entries<V: Vfs>(
    apply: &mut Apply,
    entries: Vec<Entry>,
    writer: &mut OfflineCheckpointWriter<V>,
    file: &Path,
) -> Result<(), ConversionError> {
    /// Number of log entries replayed between segment writes.
    const BATCH: usize = 1000;
    let mut entries = entries.into_iter().peekable();
    while entries.peek().is_some() {
        apply.input(ApplyInput::Committed(
            entries.by_ref().take(BATCH).collect(),
        ));
        while let Some(effect) = apply.take_effect() {
            if let ApplyEffect::Stop(reason) = effect {
                let file = file.to_owned();
                return Err(ConversionError::Entry { file, reason });
            }
        }
        writer.write_pending_segments(apply.store_mut())?;
    }
    Ok(())
}
