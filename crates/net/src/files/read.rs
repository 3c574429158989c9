//! Reads a file of certificates, keys or revocation lists.

use std::fs::File;
use std::io;
use std::path::Path;

use super::error::FileError;

/// The limit of a file of certificates or keys. A system's bundle of CAs has a quarter of a MiB.
/// A revocation list of this size has over 200,000 entries.
pub const KEY_FILE_BYTES_MAX: usize = 16 << 20;

/// Reads a file of certificates or keys.
///
/// # Errors
/// It cannot be read, or is too large to be such a file.
pub fn read_key_file(path: &Path) -> io::Result<Vec<u8>> {
    kvorum_go::read_limited(File::open(path)?, KEY_FILE_BYTES_MAX)
}

pub(super) fn read(path: &Path) -> Result<Vec<u8>, FileError> {
    read_key_file(path).map_err(|error| FileError::unreadable(path, &error))
}
