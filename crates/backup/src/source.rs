//! Read access to a backup.

use std::io::{self, Read};

use bytes::Bytes;

use crate::format::{Record, decode_log};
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

/// Reads one log object. Returns `None` if it is unusable.
pub(crate) fn read_records(source: &impl ObjectSource, name: ObjectName) -> Option<Vec<Record>> {
    let content = source.read_logs(&[name]).next()?.ok()?;
    Some(decode_log(&name, &content).ok()?.records)
}
