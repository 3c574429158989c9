//! Saves what can be saved when another program has destroyed the member's open WAL file.
//!
//! The writes since the last checkpoint are then only in memory. Other voters have them too, but a sole voter must write
//! them out before it ends.

use kvorum_member::repair::{COPY_MARKER, create_marker};
use kvorum_runtime::RunningMember;
use kvorum_runtime::disk::data_directory::DataDirectory;

/// In `member`.
const FILE_NAME: &str = "last-snapshot.db";

/// Returns what to tell the operator, if the WAL file was destroyed. Call it once the member's threads have failed.
pub(crate) fn save_if_wal_is_destroyed(
    directory: &DataDirectory,
    running: &RunningMember,
) -> Option<String> {
    let error = directory.find_destroyed_wal_file()?;
    let (files, member) = (directory.files(), &running.member);
    let (own, cluster) = (member.identity().member, member.read_view().cluster);
    let has_peers = cluster.membership.voters().any(|it| it.id() != own);
    // An older copy of a WAL file is valid, so only this marker keeps the next start from serving less than was
    // acknowledged. A start notices a missing WAL by itself, and may then replace the member.
    if !has_peers || files.vfs.find_overwritten_file().is_some() {
        // This fails if the whole data directory has been deleted, and then no start needs it.
        let _ = create_marker(&files.vfs, files.state_directory().path(), COPY_MARKER);
    }
    if has_peers {
        return Some(format!(
            "{error}. The other members have the data; replace this one"
        ));
    }
    let path = files.member.join(FILE_NAME);
    let unfinished = path.with_added_extension("part");
    let state = running.state_after_failure()?;
    Some(
        match kvorum_snapshot::save(&files.vfs, state, &unfinished, &path) {
            Ok(()) => format!(
                "{error}. The member has saved all of its data as {}; copy that file elsewhere, and restore it",
                path.display()
            ),
            Err(cause) => format!(
                "{error}. The member cannot save its data ({cause}); restore it from a snapshot or backup"
            ),
        },
    )
}
