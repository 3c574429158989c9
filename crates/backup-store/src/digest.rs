//! The checksum of an object that is being read back, range by range.

use std::ops::Range;

use kvorum_backup::READ_BYTES_PER_REQUEST;

/// The part of an object that has been read so far.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Digest {
    pub(crate) bytes: u64,
    pub(crate) checksum: u32,
    /// The size of the whole object.
    pub(crate) size: u64,
}

impl Digest {
    pub(crate) fn append(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len() as u64;
        self.checksum = crc32c::crc32c_append(self.checksum, bytes);
    }

    /// The range that the next request asks for.
    pub(crate) fn next_range(&self) -> Range<u64> {
        self.bytes..self.bytes + READ_BYTES_PER_REQUEST
    }
}
