//! Saves what can be saved when another program has destroyed the member's open WAL file.
//!
//! The writes since the last checkpoint are then only in memory. The member writes them out before it ends, even if it has
//! peers: those may lag, or the same job may have run on their hosts.

use kvorum_member::repair::{COPY_MARKER, create_marker};
use kvorum_runtime::RunningMember;
use kvorum_runtime::disk::data_directory::DataDirectory;
use kvorum_storage::vfs::Vfs as _;

/// In `member`.
const FILE_NAME: &str = "last-snapshot.db";

/// Returns what to tell the operator, if the WAL file was destroyed. Call it once the member's threads have failed.
pub(crate) fn save_if_wal_is_destroyed(
    directory: &DataDirectory,
    running: &RunningMember,
) -> Option<String> {
    let error = directory.find_destroyed_wal_file()?;
    let files = directory.files();
    // An older copy of a WAL file is valid, so only this marker keeps the next start from serving less than was
    // acknowledged. A start notices a missing WAL by itself, and may then replace the member.
    if files.vfs.find_overwritten_file().is_some() {
        // This fails only if the state directory is gone too, and then no start needs it.
        let _ = create_marker(&files.vfs, files.state_directory().path(), COPY_MARKER);
    }
    let path = files.member.join(FILE_NAME);
    let unfinished = path.with_added_extension("part");
    let state = running.state_after_failure()?;
    // An earlier attempt may have been cut short. If the file cannot be removed, saving reports that.
    let _ = files.vfs.remove(&unfinished);
    let remedy = "If the other members have a quorum, replace this one. Otherwise";
    Some(
        match kvorum_snapshot::save(&files.vfs, state, &unfinished, &path) {
            Ok(()) => format!(
                "{error}. The member has saved all of its data as {}. {remedy} copy that file elsewhere, and restore it; \
                 of several such files, take the one with the highest revision",
                path.display()
            ),
            Err(cause) => format!(
                "{error}. The member cannot save its data ({cause}). {remedy} restore a snapshot or backup"
            ),
        },
    )
}
