//! Restores a database file as a member of a new cluster.
//!
//! Members restored from the same file with the same member list form one cluster. Its log starts with one
//! entry per member, committed in term 1, and the checkpoint is at the last of them. The WAL has only the snapshot
//! record for these entries, so that no release of etcd can replay it on an empty database.
//!
//! Source: etcd v3.7.1, `etcdutl/snapshot/v3_snapshot.go` (`Restore`).

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use kvorum_proto::ids::{LogIndex, MemberId, Term};
use kvorum_proto::raftpb::HardState;
use kvorum_storage::bolt::BoltReader;
use kvorum_storage::vfs::Vfs;
use kvorum_storage::wal::{self, AppendTicket, WalMetadata};

use super::database::EtcdDatabase;
use super::directory_history::founding_stamp;
use super::{
    ConversionError, STATE, exists, list_if_present, offline_identity, recreate_directory,
    remove_directory, rename, snap_directory, space, sync_directory, sync_wal, write_format_file,
};
use crate::cluster::identity::cluster_id;
use crate::cluster::{ClusterMember, Membership, MembershipChange};
use crate::history::{HistoryFiles, HistoryRecord};

/// The term of the founding entries.
const TERM: Term = Term(1);
/// Suffix of a directory under construction.
const STAGING_SUFFIX: &str = ".new";
/// All that a failed or interrupted restore leaves in the data directory.
pub const UNFINISHED_RESTORE: &str = "member.new";
const LOG: &str = "wal";
/// Extension that [`wal::create`] uses for an incomplete WAL.
const UNFINISHED_LOG: &str = "tmp";

/// The new cluster that a snapshot is restored into.
#[derive(Clone, Debug)]
pub struct RestoreClusterConfig {
    /// All members, without duplicates.
    pub members: Vec<ClusterMember>,
    /// The member being restored.
    pub local_id: MemberId,
    /// Raises the revision by this much and compacts everything below; 0 to disable.
    pub bump_revision: i64,
}

/// The directories of the restored member.
#[derive(Clone, Copy, Debug)]
pub struct RestorePaths<'a> {
    /// The data directory, which exists.
    pub data: &'a Path,
    /// A separate WAL directory, which must not exist yet. Defaults to `member/wal`.
    pub log: Option<&'a Path>,
}

impl RestorePaths<'_> {
    fn staging_member_dir(self) -> PathBuf {
        self.data.join(UNFINISHED_RESTORE)
    }

    /// The directories to create, in order. The member directory comes last and is the commit point.
    fn targets(self) -> impl DoubleEndedIterator<Item = PathBuf> {
        let log = self.log.map(Path::to_owned);
        log.into_iter().chain([self.data.join("member")])
    }
}

/// Whether a directory is missing, empty, or holds only leftovers of an interrupted restore.
///
/// # Errors
///
/// [`ConversionError::Disk`].
pub fn is_empty_for_restore<V: Vfs>(vfs: &V, data: &Path) -> Result<bool, ConversionError> {
    let names = list_if_present(vfs, data)?;
    Ok(names.iter().all(|it| it == UNFINISHED_RESTORE))
}

/// Atomically creates a member's directory from a database file.
///
/// # Errors
///
/// [`ConversionError`]. No `member` directory is left behind.
pub fn restore_member<V: Vfs>(
    vfs: &V,
    path: &Path,
    reader: BoltReader<V::File>,
    config: &RestoreClusterConfig,
    paths: RestorePaths<'_>,
) -> Result<(), ConversionError> {
    restore_member_if(vfs, (path, reader), config, paths, || true)
}

/// Like [`restore_member`], for a file that the caller verifies meanwhile. Calls `is_intact` before the commit point,
/// and discards the result if that returns false.
///
/// # Errors
///
/// As for [`restore_member`].
pub fn restore_member_if<V: Vfs>(
    vfs: &V,
    (path, reader): (&Path, BoltReader<V::File>),
    config: &RestoreClusterConfig,
    paths: RestorePaths<'_>,
    is_intact: impl FnOnce() -> bool,
) -> Result<(), ConversionError> {
    remove_staging_dirs(vfs, paths)?;
    space::check_space_for_import(vfs, paths.data, path, &reader, 0)?;
    let database = EtcdDatabase::from_reader(path.to_owned(), reader)?;
    // Report the original error. If cleanup fails, the next attempt repeats it.
    write_staging_dirs(vfs, database, config, paths).inspect_err(|_| {
        let _ = remove_staging_dirs(vfs, paths);
    })?;
    if !is_intact() {
        return remove_staging_dirs(vfs, paths);
    }
    rename_into_place(vfs, paths).inspect_err(|_| {
        let _ = roll_back_restore(vfs, paths);
    })
}

fn remove_staging_dirs<V: Vfs>(vfs: &V, paths: RestorePaths<'_>) -> Result<(), ConversionError> {
    remove_directory(vfs, &paths.staging_member_dir())?;
    let Some(log) = paths.log else { return Ok(()) };
    let new_log = staging_path(log);
    remove_directory(vfs, &new_log.with_added_extension(UNFINISHED_LOG))?;
    remove_directory(vfs, &new_log)
}

fn write_staging_dirs<V: Vfs>(
    vfs: &V,
    mut database: EtcdDatabase<V::File>,
    config: &RestoreClusterConfig,
    paths: RestorePaths<'_>,
) -> Result<(), ConversionError> {
    let new = paths.staging_member_dir();
    let files = HistoryFiles {
        vfs: vfs.clone(),
        wal: paths.log.map_or_else(|| new.join(LOG), staging_path),
        member: new,
    };
    recreate_directory(vfs, &files.member)?;

    let (mut membership, state) = (Membership::new(), files.member.join(STATE));
    for member in &config.members {
        membership.apply(MembershipChange::Add(member.clone()));
    }
    database.imported.applied = LogIndex(membership.members().count() as u64);
    database.imported.term = TERM;
    database.imported.cluster.membership = membership;
    recreate_directory(vfs, &state)?;
    let imported = database.import(files.state_directory(), config.bump_revision)?;
    let record = imported.into_checkpoint(offline_identity(config.local_id))?;
    write_format_file(vfs, &state)?;

    let owner = WalMetadata {
        node: config.local_id,
        cluster: cluster_id(config.members.iter().map(ClusterMember::id)),
    };
    let mut opened = wal::create(vfs, &files.wal, owner, wal::WalOptions::default())?;
    let hard_state = HardState {
        term: Some(TERM.0),
        vote: (record.conf_state.as_ref()).and_then(|state| state.voters.first().copied()),
        commit: record.index,
    };
    opened
        .log
        .append_received_snapshot(AppendTicket(1), &record, hard_state);
    sync_wal(&mut opened)?;

    files.save(&HistoryRecord::new(owner, founding_stamp()))?;
    snap_directory::write_guard(vfs, &files.member)?;
    sync_directory(vfs, &files.member)
}

fn rename_into_place<V: Vfs>(vfs: &V, paths: RestorePaths<'_>) -> Result<(), ConversionError> {
    paths.targets().try_for_each(|target| {
        rename(vfs, &staging_path(&target), &target)?;
        sync_directory(vfs, target.parent().unwrap_or(Path::new(".")))
    })
}

/// Reverts a partial `rename_into_place` and removes all output.
fn roll_back_restore<V: Vfs>(vfs: &V, paths: RestorePaths<'_>) -> Result<(), ConversionError> {
    for target in paths.targets().rev() {
        // A staging directory is missing only if it has already been renamed to its target.
        if !exists(vfs, &staging_path(&target))? {
            rename(vfs, &target, &staging_path(&target))?;
        }
    }
    remove_staging_dirs(vfs, paths)
}

fn staging_path(path: &Path) -> PathBuf {
    let mut name: OsString = path.as_os_str().to_owned();
    name.push(STAGING_SUFFIX);
    name.into()
}
