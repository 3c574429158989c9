//! Loads the keys in the data directory of a stopped member, ours or etcd's.

use std::path::Path;

use kvorum_cli::CommandError;
use kvorum_cli::failure::print_stderr;
use kvorum_member::official::{self, StoppedKeys};
use kvorum_member::recovery::{Purpose, RecoveryError, Survivor};
use kvorum_mvcc::Interval;
use kvorum_storage::wal;

use super::Keys;
use super::database::{DatabaseKeys, lock_against_etcd};
use super::origin::{LiveCluster, Origin};
use crate::files;
use crate::scratch::temporary_scratch;

/// Applies the member's whole log, as `snapshot save --data-dir` does.
pub(super) fn load(
    member: &Path,
    wanted: &Interval,
    live: Option<&LiveCluster>,
) -> Result<Keys, CommandError> {
    let (directories, _lock) = files::lock_member_directory(member, &member.join("wal"))?;
    let (vfs, database) = (&directories.vfs, member.join("snap").join("db"));
    let has_database =
        official::has_etcd_database(vfs, member).map_err(files::error_with_causes)?;
    let _etcd_lock = has_database
        .then(|| lock_against_etcd(&database))
        .transpose()?;
    if !wal::exists(vfs, &directories.wal).map_err(files::error_with_causes)? {
        let remedy = match has_database {
            true => "name member/snap/db instead, which may lack the last writes",
            false => "take a snapshot with `etcdutl snapshot save --data-dir --wal-dir`",
        };
        let problem = format!("no write-ahead log; if it is on another disk, {remedy}");
        return Err(files::file_error(&directories.wal, &problem));
    }
    let log = wal::read(vfs, &directories.wal).map_err(files::error_with_causes)?;
    let cluster = log.metadata.cluster;
    Origin::Cluster(cluster, [cluster].into()).check(live)?;
    // The data directory may be read-only or full.
    let segments = temporary_scratch()?;
    if has_database {
        let found = official::read_stopped_keys(vfs, member, log.clone(), segments.clone());
        match found.map_err(files::error_with_causes)? {
            StoppedKeys::Database(path) => {
                return DatabaseKeys::open(&path, wanted).map(Keys::Database);
            }
            StoppedKeys::Replayed(view) => return Ok(Keys::State(view)),
            StoppedKeys::OwnState => {}
        }
    }
    match Survivor::load(&directories, log, Purpose::Inspect(Some(segments))) {
        Ok(survivor) => Ok(Keys::State(survivor.into_state().read_view().keys)),
        // Such a member no longer starts, so this is the only way to its intact keys.
        Err(RecoveryError::Stuck { reason, keys }) => {
            let revision = keys.current_revision();
            print_stderr(&format!(
                "warning: reading the keys of revision {revision}, without any later writes: {reason}"
            ));
            Ok(Keys::State(*keys))
        }
        Err(error) => Err(files::error_with_causes(error)),
    }
}
