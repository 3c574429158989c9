//! Checks free disk space before a conversion.
//!
//! A conversion that filled the disk would leave neither Kvorum nor etcd able to start.

use std::path::Path;

use kvorum_storage::bolt::{Reader, Source};
use kvorum_storage::vfs::Vfs;

use super::OfficialError;
use crate::backend::import::{Changes, ImportError};
use crate::disk_space::free_bytes_min;

/// Maximum overhead per record in a segment, besides the encoded pair and a second copy of its key.
const RECORD_BYTES: u64 = 80;

/// Checks that `files_bytes` fit and leave enough for a server to start, which preallocates a WAL file.
pub(super) fn check<V: Vfs>(
    vfs: &V,
    directory: &Path,
    files_bytes: u64,
) -> Result<(), OfficialError> {
    let disk = vfs.space(directory);
    let disk = disk.map_err(OfficialError::disk(directory, "read free disk space of"))?;
    let needed_bytes = files_bytes.saturating_add(free_bytes_min(disk.total_bytes));
    if disk.free_bytes >= needed_bytes {
        return Ok(());
    }
    Err(OfficialError::Space {
        directory: directory.to_owned(),
        needed_bytes,
        free_bytes: disk.free_bytes,
    })
}

/// Checks the space for importing `database` and replaying `entries_bytes` of log.
pub(super) fn check_for_state<V: Vfs, S: Source>(
    vfs: &V,
    directory: &Path,
    file: &Path,
    database: &Reader<S>,
    entries_bytes: u64,
) -> Result<(), OfficialError> {
    // Try a cheap upper bound first. It may be far too high, because it includes free pages.
    let bound_bytes = database.image_bytes().saturating_add(entries_bytes);
    if check(vfs, directory, bound_bytes.saturating_mul(2)).is_ok() {
        return Ok(());
    }
    let state_bytes = state_bytes(database).map_err(OfficialError::database(file))?;
    check(vfs, directory, state_bytes.saturating_add(entries_bytes))
}

/// An upper bound.
fn state_bytes<S: Source>(database: &Reader<S>) -> Result<u64, ImportError> {
    let mut changes = match Changes::new(database) {
        // The database of a server that never applied anything.
        Err(ImportError::NoBucket(_)) => return Ok(0),
        changes => changes?,
    };
    let mut bytes = 0;
    while let Some(change) = changes.next()? {
        bytes += (change.stored.len() + change.pair.key.len()) as u64 + RECORD_BYTES;
    }
    Ok(bytes)
}
