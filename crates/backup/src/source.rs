//! Read access to a backup.

use std::io::{self, Read};

use bytes::Bytes;

use crate::name::ObjectName;

/// Provides objects, decrypted and decompressed.
pub trait ObjectSource {
    /// Opens a base, which may be larger than memory.
    ///
    /// # Errors
    /// The object cannot be fetched or decrypted.
    fn open_base(&self, name: ObjectName) -> io::Result<impl Read>;

    /// Returns one result per name, in order. A day has many thousands of log objects, so this should fetch ahead.
    fn read_logs(&self, names: &[ObjectName]) -> impl Iterator<Item = io::Result<Bytes>>;
}
