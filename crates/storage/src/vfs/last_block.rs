//! Remembers the unfinished last block of a log, so that the next append can start at a block boundary.

use super::BLOCK_BYTES;

/// The end of the most recent append to a file.
#[derive(Debug, Default)]
pub(super) struct LastBlock {
    /// The file offset after `bytes`.
    end: u64,
    /// The appended bytes of the last block. Its start is missing if it was written in another way.
    bytes: Vec<u8>,
    /// The block was written with direct I/O, so changing only part of it would first read it from disk.
    pub(super) is_uncached: bool,
}

impl LastBlock {
    /// Returns the bytes from the start of its block up to `offset`, if they are known.
    pub(super) fn bytes_before(&self, offset: u64) -> Option<&[u8]> {
        (offset == self.end && self.bytes.len() == offset_in_block(offset)).then_some(&self.bytes)
    }

    pub(super) fn record_append(&mut self, offset: u64, bytes: &[u8]) {
        let end = offset + bytes.len() as u64;
        let in_block = offset_in_block(end);
        // The remembered bytes are kept only if this append continues them within the same block.
        if offset != self.end || bytes.len() >= in_block {
            self.bytes.clear();
        }
        self.bytes
            .extend_from_slice(&bytes[bytes.len().saturating_sub(in_block)..]);
        assert!(
            self.bytes.len() <= in_block,
            "the remembered bytes must lie within the last block"
        );
        self.end = end;
    }
}

fn offset_in_block(offset: u64) -> usize {
    (offset % BLOCK_BYTES as u64) as usize
}
