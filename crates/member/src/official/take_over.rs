//! Converts etcd's data directory to our format, in place.

use std::path::{Path, PathBuf};

use kvorum_mvcc::{Revision, Store};
use kvorum_proto::ids::{LogIndex, Term};
use kvorum_proto::raftpb::Entry;
use kvorum_storage::bolt::Reader;
use kvorum_storage::checkpoint::{Directory, FORMAT_NAME, format_mark};
use kvorum_storage::vfs::{OpenMode, Vfs};
use kvorum_storage::wal::Recovered;

use super::fill::Files;
use super::give_back::NEW_SNAP;
use super::v2_data::{self, V2Data};
use super::{
    OfficialError, empty_directory, exists, free_name, membership, read_file, remove_directory,
    rename, snap, space, sync_directory, write_file,
};
use crate::apply::{Apply, Effect, Input, Local};
use crate::backend::import::{Changes, ImportError, Imported};
use crate::backend::v2_store;
use crate::cluster::{Roster, SERVER_VERSION, Version};
use crate::consensus::FOUNDING_TERM;
use crate::legacy_v2::has_v2_store;

/// Where an official server keeps its state, below `member`.
const SNAP: &str = "snap";
const DATABASE: &str = "db";
/// Our state directory.
pub(super) const STATE: &str = "state";
/// Staging name of the state directory.
const NEW_STATE: &str = "state.new";
/// The state that is being replaced.
const OLD_STATE: &str = "state.old";
/// After a takeover, `snap` is kept as `official-N`.
const KEPT: &str = "official";

/// The outcome of a takeover.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Taking {
    /// etcd's database was imported.
    Over(TakenOver),
    /// Our state is at least as new, so etcd's files were only moved to this path.
    Aside(PathBuf),
}

/// Details of an imported database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TakenOver {
    /// The original path of the database.
    pub database: PathBuf,
    /// Its storage or cluster version, if it had one.
    pub version: Option<Version>,
    /// The last entry in the database.
    pub applied: LogIndex,
    /// Entries of the log that were applied to it.
    pub replayed: u64,
    /// Number of key records imported.
    pub changes: u64,
    /// The store revision now.
    pub revision: i64,
    /// Where the official files are kept.
    pub kept: PathBuf,
}

/// Removes leftovers of an interrupted conversion. Must run before every start.
///
/// # Errors
///
/// [`OfficialError::Disk`].
pub fn settle<V: Vfs>(vfs: &V, member: &Path) -> Result<(), OfficialError> {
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

fn set_aside<V: Vfs>(vfs: &V, member: &Path) -> Result<PathBuf, OfficialError> {
    let kept = member.join(free_name(vfs, member, KEPT)?);
    rename(vfs, &member.join(SNAP), &kept)?;
    sync_directory(vfs, member)?;
    Ok(kept)
}

/// Imports the database in `member/snap` into `member/state`. The caller must hold the lock on the WAL that
/// `recovered` was read from.
///
/// # Errors
///
/// [`OfficialError`]. Existing data is left unchanged.
pub fn take_over<V: Vfs>(
    vfs: &V,
    member: &Path,
    recovered: &Recovered,
    local: Local,
    v2: V2Data,
) -> Result<Taking, OfficialError> {
    let mut database = Database::open(vfs, &member.join(SNAP), recovered)?;
    let state = member.join(STATE);
    let ours = Directory::new(vfs.clone(), state.clone()).manifest()?;
    let ours = ours.map_or(LogIndex(0), |manifest| manifest.index);
    let is_as_new = ours >= database.imported.applied && ours.0 >= recovered.snapshot.index();
    let legacy_v2 = match is_as_new && ours.0 > 0 {
        true => None,
        false => v2_data::read(vfs, &member.join(SNAP), recovered, &database.imported, v2)?,
    };
    if is_as_new {
        if legacy_v2.is_none() || recovered.hard_state.commit() == 0 {
            return Ok(Taking::Aside(set_aside(vfs, member)?));
        }
        // The database of a member that only got v2 requests records no entry, so the whole log is replayed.
        database.imported = Imported::default();
    }
    database.imported.cluster.legacy_v2 = legacy_v2;
    database.imported.term = database.check(recovered)?;
    database.correct_members(vfs, member, recovered)?;
    let entries = behind(recovered, database.imported.applied);
    let entries_bytes = entries.iter().map(|entry| entry.data().len() as u64).sum();
    space::check_for_state(vfs, member, &database.path, &database.reader, entries_bytes)?;
    let kept = member.join(free_name(vfs, member, KEPT)?);
    let report = make_state(vfs, member, database, entries, local);
    // Report the original error. If cleanup fails, the next start repeats it.
    let report = report.inspect_err(|_| {
        let _ = remove_directory(vfs, &member.join(NEW_STATE));
    })?;
    put_in_place(vfs, member, &kept).inspect_err(|_| {
        let _ = undo(vfs, member, &kept);
    })?;
    // On failure, the next start retries.
    let _ = settle(vfs, member);
    Ok(Taking::Over(TakenOver { kept, ..report }))
}

/// Imports the database, replays `entries`, and writes a checkpoint to the staging directory.
fn make_state<V: Vfs>(
    vfs: &V,
    member: &Path,
    database: Database<V::File>,
    entries: Vec<Entry>,
    local: Local,
) -> Result<TakenOver, OfficialError> {
    let new = member.join(NEW_STATE);
    empty_directory(vfs, &new)?;
    let mut writer = Files::new(Directory::new(vfs.clone(), new.clone()), &[]);
    let (store, changes) = fill(&database, &mut writer, 0)?;
    let file = database.path;
    let applied = database.imported.applied;
    let version = database.version;
    let mut apply = Apply::restore(local, database.imported, store, Vec::new());
    let replayed = entries.len() as u64;
    // The v2 store has these entries already, so an empty one absorbs them.
    let legacy_v2 = apply.cluster().legacy_v2.clone();
    apply.set_legacy_v2(legacy_v2.as_ref().map(|_| Default::default()));
    replay(&mut apply, entries, &mut writer, &file)?;
    apply.set_legacy_v2(
        legacy_v2.filter(|store| store.has_data() || has_v2_store(apply.cluster().version)),
    );
    writer.checkpoint(&mut apply)?;

    write_file(vfs, &new.join(FORMAT_NAME), format_mark().as_bytes())?;
    sync_directory(vfs, &new)?;
    Ok(TakenOver {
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
fn put_in_place<V: Vfs>(vfs: &V, member: &Path, kept: &Path) -> Result<(), OfficialError> {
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
fn undo<V: Vfs>(vfs: &V, member: &Path, kept: &Path) -> Result<(), OfficialError> {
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
pub(super) struct Database<F> {
    path: PathBuf,
    reader: Reader<F>,
    pub(super) imported: Imported,
    version: Option<Version>,
    /// Such releases read the membership from the v2 store.
    is_before_3_6: bool,
}

impl<F: kvorum_storage::vfs::VfsFile> Database<F> {
    /// Opens the database that matches the WAL: the current one, or a received snapshot that etcd had not
    /// installed yet.
    ///
    /// Source: etcd v3.7.1, `server/storage/backend.go` (`RecoverSnapshotBackend`).
    fn open<V: Vfs<File = F>>(
        vfs: &V,
        snap: &Path,
        recovered: &Recovered,
    ) -> Result<Self, OfficialError> {
        let start = LogIndex(recovered.snapshot.index());
        let path = snap.join(DATABASE);
        let used = Self::open_at(vfs, path)?;
        let received = snap.join(snap::received_name(start));
        if used.imported.applied < start && exists(vfs, &received)? {
            return Self::open_at(vfs, received);
        }
        Ok(used)
    }

    fn open_at<V: Vfs<File = F>>(vfs: &V, path: PathBuf) -> Result<Self, OfficialError> {
        let file = vfs.open(&path, OpenMode::Read);
        let file = file.map_err(OfficialError::disk(&path, "open"))?;
        let reader = Reader::open(file).map_err(OfficialError::unreadable(&path))?;
        Self::of(path, reader)
    }

    pub(super) fn of(path: PathBuf, reader: Reader<F>) -> Result<Self, OfficialError> {
        let mut imported = match Imported::read(&reader) {
            // etcd leaves an empty database if it exits before applying anything.
            Err(ImportError::NoBucket(_)) => Imported::default(),
            read => read.map_err(OfficialError::database(&path))?,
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
    fn check(&self, recovered: &Recovered) -> Result<Term, OfficialError> {
        let file = || self.path.clone();
        for version in [self.version, self.imported.cluster.version] {
            let newer = version.filter(|found| found.of_cluster() > SERVER_VERSION.of_cluster());
            if let Some(version) = newer {
                let file = file();
                return Err(OfficialError::Newer { file, version });
            }
        }
        let start = LogIndex(recovered.snapshot.index());
        let end = LogIndex(start.0 + recovered.entries.len() as u64);
        let applied = self.imported.applied;
        let stored_term = self.imported.term;
        let term = term_at(recovered, applied).filter(|term| stored_term.0 == 0 || *term == stored_term);
        let Some(term) = term else {
            return Err(OfficialError::OtherLog {
                file: file(),
                applied,
                start,
                end,
            });
        };
        Ok(term)
    }

    /// Before 3.6, the membership in the database may be stale.
    fn correct_members<V: Vfs>(
        &mut self,
        vfs: &V,
        member: &Path,
        recovered: &Recovered,
    ) -> Result<(), OfficialError> {
        let start = LogIndex(recovered.snapshot.index());
        let start_term = Term(recovered.snapshot.term.unwrap_or_default());
        let file = member.join(SNAP).join(snap::file_name(start_term, start));
        let damaged = |damage| OfficialError::Snap {
            file: file.clone(),
            damage,
        };
        let mut members = (start.0 == 0).then(Roster::new);
        if start.0 > 0 && exists(vfs, &file)? {
            let state = snap::v2_state(read_file(vfs, &file)?).map_err(damaged)?;
            if !state.is_empty() {
                let store = v2_store::decode(&state).map_err(|error| damaged(error.into()))?;
                members = Some(store);
            }
        }
        if let Some(members) = members.filter(|_| self.is_before_3_6) {
            let applied = self.imported.applied.0.saturating_sub(start.0);
            let applied = usize::try_from(applied).unwrap_or(usize::MAX);
            let entries = &recovered.entries[..applied.min(recovered.entries.len())];
            let members = membership::after(members, entries);
            let last_term = recovered.entries.last().map(|entry| Term(entry.term()));
            let membership = &mut self.imported.cluster.roster;
            // With only founding entries, no member has published its attributes yet. Any in the database
            // belong to the cluster before a restore, possibly under the same IDs.
            *membership = match last_term.unwrap_or(start_term) <= Term(FOUNDING_TERM) {
                true => members,
                false => membership::corrected(membership, &members),
            };
        }
        Ok(())
    }
}

/// The term of an entry of the log; none when the log does not have it.
fn term_at(recovered: &Recovered, index: LogIndex) -> Option<Term> {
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
pub(super) fn fill<F: kvorum_storage::vfs::VfsFile, V: Vfs>(
    database: &Database<F>,
    writer: &mut Files<V>,
    bump_revision: i64,
) -> Result<(Store, u64), OfficialError> {
    let Database {
        path,
        reader,
        imported,
        ..
    } = database;
    let mut store = Files::<V>::new_store();
    let failed = |error| OfficialError::History {
        file: path.clone(),
        error,
    };
    let mut changes = Changes::new(reader).map_err(OfficialError::database(path))?;
    let (mut count, mut last) = (0, 0);
    while let Some(change) = changes.next().map_err(OfficialError::database(path))? {
        store
            .import(change.revision, change.is_tombstone, &change.stored)
            .map_err(failed)?;
        count += 1;
        last = change.revision.main;
        writer.write(&mut store)?;
    }
    let mut compacted = imported.compact_revision();
    if bump_revision > 0 {
        last = last.saturating_add(bump_revision);
        let at = Revision::start_of(last);
        store.import(at, false, &[]).map_err(failed)?;
        compacted = compacted.max(last);
    }
    store
        .finish_import(imported.current_revision(last), compacted)
        .map_err(|damage| failed(damage.into()))?;
    writer.write(&mut store)?;
    Ok((store, count))
}

fn behind(recovered: &Recovered, applied: LogIndex) -> Vec<Entry> {
    let commit = recovered.hard_state.commit();
    let entries = recovered.entries.iter();
    entries
        .filter(|entry| (applied.0 + 1..=commit).contains(&entry.index()))
        .cloned()
        .collect()
}

fn replay<V: Vfs>(
    apply: &mut Apply,
    entries: Vec<Entry>,
    writer: &mut Files<V>,
    file: &Path,
) -> Result<(), OfficialError> {
    /// Entries applied between segment writes.
    const BATCH: usize = 1000;
    let mut entries = entries.into_iter().peekable();
    while entries.peek().is_some() {
        apply.input(Input::Committed(entries.by_ref().take(BATCH).collect()));
        while let Some(effect) = apply.take_effect() {
            if let Effect::Stop(reason) = effect {
                let file = file.to_owned();
                return Err(OfficialError::Entry { file, reason });
            }
        }
        writer.write(apply.store_mut())?;
    }
    Ok(())
}
