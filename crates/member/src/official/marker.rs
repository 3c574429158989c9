//! The *marker*: a text file at `member/snap/db`, for start scripts that take a member without that file for empty.
//!
//! It is too short for a database, so etcd and its tools refuse it. It is never imported or kept as a backup, and
//! the way back to etcd replaces it with one rename.

use std::path::Path;

use kvorum_storage::vfs::{OpenMode, Vfs, VfsFile as _};

use super::{ConversionError, DATABASE, SNAP, exists, remove_file, snap_directory, sync_directory};

/// The marker's first line, which identifies it. The rest may change.
pub const MARKER_FIRST_LINE: &str =
    "This file is not a database, and a copy of it is not a backup.\n";

const EXPLANATION: &str = "\
Kvorum keeps its data in ../state and in the WAL. It writes this file because
of --kvorum-db-marker, for scripts that look for it.
For a backup, run:     etcdctl snapshot save FILE
To go back to etcd:    etcdutl migrate --to-etcd VERSION --data-dir DIRECTORY
";

// Restoring tools take the last 32 bytes of a file with this remainder for a checksum.
const _: () = assert!((MARKER_FIRST_LINE.len() + EXPLANATION.len()) % 512 != 32);

/// Whether `member/snap/db` is the marker.
///
/// # Errors
///
/// [`ConversionError::Disk`].
pub fn has_marker<V: Vfs>(vfs: &V, member: &Path) -> Result<bool, ConversionError> {
    let path = member.join(SNAP).join(DATABASE);
    if !exists(vfs, &path)? {
        return Ok(false);
    }
    let mut head = [0; MARKER_FIRST_LINE.len()];
    vfs.open(&path, OpenMode::Read)
        .and_then(|file| file.read_at(0, &mut head))
        .map_err(ConversionError::wrap_io_error(&path, "read"))?;
    Ok(head == MARKER_FIRST_LINE.as_bytes())
}

/// Whether `member/snap/db` exists and is not the marker.
///
/// # Errors
///
/// [`ConversionError::Disk`].
pub fn has_etcd_database<V: Vfs>(vfs: &V, member: &Path) -> Result<bool, ConversionError> {
    Ok(exists(vfs, &member.join(SNAP).join(DATABASE))? && !has_marker(vfs, member)?)
}

/// Durably adds or removes the marker. Leaves a database of etcd alone. The guard must be durable.
///
/// # Errors
///
/// [`ConversionError::Disk`].
pub fn set_marker<V: Vfs>(vfs: &V, member: &Path, is_wanted: bool) -> Result<(), ConversionError> {
    let directory = member.join(SNAP);
    let path = directory.join(DATABASE);
    if is_wanted && !exists(vfs, &path)? {
        let contents = [MARKER_FIRST_LINE, EXPLANATION].concat();
        return snap_directory::add_file(vfs, member, DATABASE, contents.as_bytes());
    }
    if !has_marker(vfs, member)? {
        return Ok(());
    }
    if !is_wanted {
        remove_file(vfs, &path)?;
        tracing::warn!("removed member/snap/db, because --kvorum-db-marker is not set");
    }
    sync_directory(vfs, &directory)
}
