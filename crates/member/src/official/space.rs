//! Checks free disk space before a conversion.
//!
//! A conversion that filled the disk would leave neither Kvorum nor etcd able to start.

use std::path::Path;

use kvorum_storage::bolt::{BoltReader, ReadAt};
use kvorum_storage::vfs::Vfs;

use super::ConversionError;
use crate::backend::import::{BackendImportError, KeyBucketReader};
use crate::disk_space::free_bytes_min;

/// Maximum overhead per record in a segment, besides the encoded pair and a second copy of its key.
const RECORD_BYTES: u64 = 80;

/// Checks that `files_bytes` fit and leave enough for a server to start, which preallocates a WAL file.
pub(super) fn check_free_space<V: Vfs>(
    vfs: &V,
    directory: &Path,
    files_bytes: u64,
) -> Result<(), ConversionError> {
    let disk = vfs.disk_space(directory);
    let disk = disk.map_err(ConversionError::wrap_io_error(
        directory,
        "read free disk space of",
    ))?;
    let needed_bytes = files_bytes.saturating_add(free_bytes_min(disk.total_bytes));
    if disk.free_bytes >= needed_bytes {
        return Ok(());
    }
    Err(ConversionError::Space {
        directory: directory.to_owned(),
        needed_bytes,
        free_bytes: disk.free_bytes,
    })
}

/// Checks the space for importing `database` and replaying `entries_bytes` of log.
///
/// # Errors
/// There is too little, or the database is damaged.
pub fn check_space_for_import<V: Vfs, S: ReadAt>(
    vfs: &V,
    directory: &Path,
    file: &Path,
    database: &BoltReader<S>,
    entries_bytes: u64,
) -> Result<(), ConversionError> {
    // Try the database size as a cheap upper bound first. It may be far too high, because it includes free
    // pages.
    let bound_bytes = database.database_bytes().saturating_add(entries_bytes);
    if check_free_space(vfs, directory, bound_bytes.saturating_mul(2)).is_ok() {
        return Ok(());
    }
    let state_bytes =
        estimate_segment_bytes(database).map_err(ConversionError::wrap_import_error(file))?;
    check_free_space(vfs, directory, state_bytes.saturating_add(entries_bytes))
}

/// Returns an upper bound on the size of the segments that an import writes.
fn estimate_segment_bytes<S: ReadAt>(database: &BoltReader<S>) -> Result<u64, BackendImportError> {
    let mut changes = match KeyBucketReader::new(database) {
        // The database of a server that never applied anything.
        Err(BackendImportError::NoBucket(_)) => return Ok(0),
        changes => changes?,
    };
    let mut bytes = 0;
    while let Some(change) = changes.next()? {
        bytes += (change.stored.len() + change.pair.key.len()) as u64 + RECORD_BYTES;
    }
    Ok(bytes)
}
