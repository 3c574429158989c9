//! Decides between our state and etcd's database when a data directory has both.
//!
//! A higher index does not make the database the better one: etcd may have built it by replaying the WAL on an
//! empty store. So our checkpoint wins whenever the WAL continues it, which loses nothing, because etcd's writes
//! are in the WAL too. Once etcd has recorded a later snapshot there, its database is the only way on, and has to
//! show that it descends from our checkpoint.
//!
//! The exception is a script for etcd that has replaced `member/snap` and the WAL together ([`is_swapped_in`]).

use std::path::Path;

use kvorum_mvcc::{Interval, View};
use kvorum_proto::ids::LogIndex;
use kvorum_storage::checkpoint::{CheckpointDir, FORMAT_NAME, Manifest};
use kvorum_storage::vfs::Vfs;
use kvorum_storage::wal::RecoveredRaftState;

use super::database::{EtcdDatabase, for_each_record, term_at};
use super::{ConversionError, OFFLINE_IDENTITY, STATE, exists, is_used, snap_directory};
use crate::apply::Apply;
use crate::backend::import::ImportedRecord;
use crate::checkpoint;
use crate::cluster::Membership;
use crate::legacy_v2::V2Effect;

/// Whether Kvorum has run on, restored or taken over this `member` directory, and not converted it back.
///
/// # Errors
///
/// [`ConversionError::Disk`].
pub fn has_own_state<V: Vfs>(vfs: &V, member: &Path) -> Result<bool, ConversionError> {
    let directory = CheckpointDir::new(vfs.clone(), member.join(STATE));
    Ok(exists(vfs, &directory.path().join(FORMAT_NAME))?
        || exists(vfs, &directory.manifest_path())?)
}

/// Whether `database` and the WAL were put beside our state from elsewhere, as by a script that knows only etcd's files.
///
/// The guard is gone, the two fit each other, and the WAL cannot be the one that our state was built from: it has just
/// been restored, or lacks an entry of our checkpoint. etcd's own work on the directory leaves neither.
pub(crate) fn is_swapped_in<V: Vfs>(
    vfs: &V,
    member: &Path,
    database: &EtcdDatabase<V::File>,
    log: &RecoveredRaftState,
) -> Result<bool, ConversionError> {
    let manifest = CheckpointDir::new(vfs.clone(), member.join(STATE)).load_manifest();
    let is_contradicted = manifest.ok().flatten().is_some_and(|it| {
        it.index.0 >= log.snapshot.index() && term_at(log, it.index) != Some(it.term)
    });
    Ok(has_own_state(vfs, member)?
        && !snap_directory::has_guard(vfs, member)?
        && database.imported.applied.0 > 0
        && database.check_version_and_wal_match(log).is_ok()
        && (is_contradicted || !is_used(log)))
}

/// Returns the database if it has to be imported, and `None` if our state is used. In that case the database may
/// be unreadable, as etcd leaves it when it is killed while creating it.
pub(super) fn select_database<V: Vfs>(
    vfs: &V,
    member: &Path,
    database: Result<EtcdDatabase<V::File>, ConversionError>,
    recovered: &RecoveredRaftState,
) -> Result<Option<EtcdDatabase<V::File>>, ConversionError> {
    let is_swapped = database
        .as_ref()
        .map(|it| is_swapped_in(vfs, member, it, recovered));
    if !has_own_state(vfs, member)? || is_swapped.unwrap_or(Ok(false))? {
        return database.map(Some);
    }
    let directory = CheckpointDir::new(vfs.clone(), member.join(STATE));
    let manifest = checkpoint::current_manifest(&directory, recovered)?;
    let position = |manifest: &Manifest| (manifest.index, manifest.term);
    let (index, term) = manifest.as_ref().map(position).unwrap_or_default();
    let is_continued = term_at(recovered, index) == Some(term);
    if is_continued && !has_v2_writes_after(recovered, index) {
        return Ok(None);
    }
    let own = match manifest {
        Some(it) => checkpoint::load_checkpoint(&directory, it)?.into_state(OFFLINE_IDENTITY),
        None => Apply::new(OFFLINE_IDENTITY),
    };
    // Only a takeover creates the store that etcd's v2 writes are applied to.
    if is_continued && own.cluster().legacy_v2.is_some() {
        return Ok(None);
    }
    let database = database?;
    // If the WAL reaches back to our checkpoint but lacks its last entry, it is not the log that we applied.
    let is_same_log = is_continued || index.0 < recovered.snapshot.index();
    if is_same_log && descends_from(&database, &own, &directory)? {
        return Ok(Some(database));
    }
    Err(ConversionError::Unrelated {
        file: database.path,
        state: directory.path().to_owned(),
    })
}

fn has_v2_writes_after(recovered: &RecoveredRaftState, index: LogIndex) -> bool {
    let mut later = recovered.entries.iter().filter(|it| it.index() > index.0);
    let membership = Membership::new();
    later.any(|entry| V2Effect::from_entry(entry, &membership).is_some_and(|it| it.is_write()))
}

/// Whether the database's history leads through the state `own`.
fn descends_from<V: Vfs>(
    database: &EtcdDatabase<V::File>,
    own: &Apply,
    directory: &CheckpointDir<V>,
) -> Result<bool, ConversionError> {
    let view = own.read_view();
    let (keys, theirs) = (&view.keys, &database.imported);
    let revision = keys.current_revision();
    let mut evidence = Evidence::default();
    for_each_record(&database.path, &database.reader, |record| {
        let ours = keys.get(record.pair.key);
        let ours = ours.map_err(|damage| directory.damaged_segment_error(damage))?;
        let is_equal = ours.is_some_and(|ours| record.pair == (&ours.to_key_value()).into());
        evidence.add(keys, &record, is_equal);
        Ok(())
    })?;
    let own_keys = keys.live_keys(&Interval::all()).count();
    let has_our_keys = if theirs.compact_revision() <= revision {
        evidence.unchanged == own_keys
    } else {
        // The compaction has removed the keys that were deleted since, so only the others can testify.
        own_keys == 0 || evidence.unchanged + evidence.updated > 0
    };
    Ok(has_our_keys
        && evidence.foreign == 0
        && theirs.current_revision(evidence.last_revision) >= revision
        && theirs.cluster.auth.status.revision.max(1) >= own.cluster().auth.status.revision)
}

/// Counts of the database's records, compared with the keys that exist in our checkpoint.
#[derive(Default)]
struct Evidence {
    /// Records that equal one of our keys.
    unchanged: usize,
    /// Later versions of one of our keys.
    updated: usize,
    /// Later versions of a key that should exist in our checkpoint, but does not.
    foreign: usize,
    last_revision: i64,
}

impl Evidence {
    fn add(&mut self, own: &View, record: &ImportedRecord<'_>, is_equal: bool) {
        let (pair, revision) = (&record.pair, own.current_revision());
        self.last_revision = record.revision.main;
        self.unchanged += usize::from(is_equal);
        // Tombstones and the marker of a revision bump have no create revision.
        if record.revision.main > revision && (1..=revision).contains(&pair.create_revision) {
            let ours = own.key_metadata(pair.key);
            match ours.is_some_and(|ours| ours.create_revision() == pair.create_revision) {
                true => self.updated += 1,
                false => self.foreign += 1,
            }
        }
    }
}
