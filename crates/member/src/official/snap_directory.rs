//! `member/snap` while the data directory is ours.
//!
//! The directory always exists, because start scripts take a member without it for empty. It holds one file, the
//! *guard*. etcd 3.4 to 3.6 ignore a snapshot record in the WAL that has no `.snap` file, and would replay the WAL
//! from its first entry on an empty database. The guard is a `.snap` file for the record at index 0 whose v2 store
//! cannot be decoded, so they exit instead. Once that record has been purged, they cannot open the WAL anyway.
//!
//! Files enter and leave one at a time, so that after any crash etcd finds its own database or the guard.
//!
//! Source: etcd v3.6.14, `server/etcdserver/bootstrap.go` (`recoverSnapshot`).

use std::io;
use std::path::{Path, PathBuf};

use kvorum_proto::ids::{LogIndex, Term};
use kvorum_proto::raftpb::{ConfState, Snapshot, SnapshotMetadata};
use kvorum_storage::vfs::Vfs;

use super::{
    ConversionError, DATABASE, SNAP, create_directory, exists, marker, read_file, remove_file,
    rename, snap, sync_directory, write_file,
};

/// etcd 3.5 and 3.6 quote an invalid time in their error message, so the operator gets to read this one.
const GUARD_STORE: &str = r#"{"Root":{"ExpireTime":"this is a Kvorum data directory; convert it with `etcdutl migrate --to-etcd VERSION` before you start etcd"}}"#;
/// Name of a file while it is written. etcd removes files that start with `tmp`.
const STAGED: &str = "tmp.kvorum";
/// etcd's files are kept as a backup in a directory named `official-N`.
pub(crate) const BACKUP_PREFIX: &str = "official-";

fn guard_name() -> String {
    snap::file_name(Term(0), LogIndex(0))
}

fn guard_contents() -> Vec<u8> {
    snap::encode_snap_file(&Snapshot {
        data: Some(GUARD_STORE.into()),
        metadata: Some(SnapshotMetadata {
            conf_state: Some(ConfState::default()),
            index: Some(0),
            term: Some(0),
        }),
    })
}

pub(super) fn has_guard<V: Vfs>(vfs: &V, member: &Path) -> Result<bool, ConversionError> {
    let path = member.join(SNAP).join(guard_name());
    Ok(exists(vfs, &path)? && read_file(vfs, &path)? == guard_contents())
}

/// Durably creates `member/snap` and the file in it that keeps etcd 3.4 to 3.6 from starting.
///
/// # Errors
///
/// [`ConversionError::Disk`].
pub fn write_guard<V: Vfs>(vfs: &V, member: &Path) -> Result<(), ConversionError> {
    let directory = member.join(SNAP);
    create_directory(vfs, &directory)?;
    if has_guard(vfs, member)? {
        // The process that wrote it may have been killed before this sync.
        return sync_directory(vfs, &directory);
    }
    add_file(vfs, member, &guard_name(), &guard_contents())
}

pub(super) fn remove_guard<V: Vfs>(vfs: &V, member: &Path) -> Result<(), ConversionError> {
    if has_guard(vfs, member)? {
        remove_file(vfs, &member.join(SNAP).join(guard_name()))?;
    }
    sync_directory(vfs, &member.join(SNAP))
}

/// Atomically adds a small file.
pub(super) fn add_file<V: Vfs>(
    vfs: &V,
    member: &Path,
    name: &str,
    contents: &[u8],
) -> Result<(), ConversionError> {
    add_file_with(vfs, member, name, |path| write_file(vfs, path, contents))
}

/// Atomically adds the file that `write` creates and syncs.
pub(super) fn add_file_with<V: Vfs>(
    vfs: &V,
    member: &Path,
    name: &str,
    write: impl FnOnce(&Path) -> Result<(), ConversionError>,
) -> Result<(), ConversionError> {
    remove_staged_file(vfs, member)?;
    let directory = member.join(SNAP);
    let staged = directory.join(STAGED);
    let added = write(&staged).and_then(|()| rename(vfs, &staged, &directory.join(name)));
    added.inspect_err(|_| {
        // Report the original error. If cleanup fails, the next start repeats it.
        let _ = remove_staged_file(vfs, member);
    })?;
    sync_directory(vfs, &directory)
}

pub(super) fn remove_staged_file<V: Vfs>(vfs: &V, member: &Path) -> Result<(), ConversionError> {
    let staged = member.join(SNAP).join(STAGED);
    match exists(vfs, &staged)? {
        true => remove_file(vfs, &staged),
        false => Ok(()),
    }
}

/// Moves etcd's files to a backup directory and returns it, if there are any. The guard must be durable.
pub(super) fn move_etcd_files_aside<V: Vfs>(
    vfs: &V,
    member: &Path,
) -> Result<Option<PathBuf>, ConversionError> {
    let directory = member.join(SNAP);
    let names = vfs.list(&directory);
    let mut names = names.map_err(ConversionError::wrap_io_error(&directory, "list"))?;
    let guard = guard_name();
    names.retain(|name| *name != guard && name != "lost+found" && !name.starts_with(BACKUP_PREFIX));
    // The marker has the name of the database, but it is our own file and holds no data to keep.
    if marker::has_marker(vfs, member)? {
        names.retain(|name| name != DATABASE);
    }
    if names.is_empty() {
        return Ok(None);
    }
    // The database comes last and marks a backup as complete.
    names.sort_by_key(|name| name == DATABASE);
    match move_files_to_backup(vfs, &directory, &names, member) {
        // `snap` is a mount point, or a link to another disk.
        Err(ConversionError::Disk { source, .. })
            if source.kind() == io::ErrorKind::CrossesDevices =>
        {
            move_files_to_backup(vfs, &directory, &names, &directory).map(Some)
        }
        moved => moved.map(Some),
    }
}

/// Moves files into the first backup directory below `parent` that has no database, which continues a move that
/// was interrupted.
fn move_files_to_backup<V: Vfs>(
    vfs: &V,
    directory: &Path,
    names: &[String],
    parent: &Path,
) -> Result<PathBuf, ConversionError> {
    let mut number = 1_u64;
    let kept = loop {
        let kept = parent.join(format!("{BACKUP_PREFIX}{number}"));
        if !exists(vfs, &kept.join(DATABASE))? {
            break kept;
        }
        number += 1;
    };
    create_directory(vfs, &kept)?;
    for name in names {
        rename(vfs, &directory.join(name), &kept.join(name)).inspect_err(|_| {
            // This succeeds only if nothing was moved.
            let _ = vfs.remove_directory(&kept);
        })?;
    }
    sync_directory(vfs, &kept)?;
    sync_directory(vfs, directory)?;
    Ok(kept)
}
