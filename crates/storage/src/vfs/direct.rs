//! Direct I/O for large writes.
//!
//! The WAL is read only at the next start, and a received snapshot only on demand, so caching them wastes
//! memory. Writing 1 MiB directly also takes a fifth of the CPU. Direct writes must be block-aligned, so
//! unaligned ends go through the page cache, and one sync makes both durable. That is up to two more disk writes,
//! which a log avoids by writing whole blocks.
//!
//! The bytes must be aligned in memory too, so they are copied, unless they come from an
//! [`AppendBuffer`](super::AppendBuffer).
//!
//! Invariant: a direct write never shares a block with a concurrent write.

use std::fs::File;
use std::io::{self, IoSlice, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt;

use rustix::fs::OFlags;

use super::{BLOCK_BYTES, DIRECT_BYTES_MIN};

/// Bytes copied into aligned memory and written at once.
const CHUNK_BYTES: usize = 2 << 20;

/// Writes with `O_DIRECT`, unless the file system rejects it.
#[derive(Debug, Default)]
pub(super) struct DirectWriter {
    unsupported: bool,
    /// The buffer for direct I/O: up to one chunk, plus space to align it. It grows as needed.
    buffer: Vec<u8>,
}

impl DirectWriter {
    /// Writes all bytes without syncing. Returns `false` if the caller must use a buffered write instead.
    pub(super) fn try_write(&mut self, file: &File, offset: u64, bytes: &[u8]) -> io::Result<bool> {
        if bytes.len() < DIRECT_BYTES_MIN {
            return Ok(false);
        }
        let middle = block_aligned_range(offset, bytes.len());
        let start = offset + middle.start as u64;
        if !self.try_write_blocks(file, start, &[], &bytes[middle.clone()])? {
            return Ok(false);
        }
        file.write_all_at(&bytes[..middle.start], offset)?;
        file.write_all_at(&bytes[middle.end..], offset + middle.end as u64)?;
        Ok(true)
    }

    /// Writes `front`, `back` and zeros up to the next block boundary at the aligned `offset`, without syncing.
    /// `front` is shorter than a block, and `back` is at least two blocks long.
    /// Returns `false` if the caller must use a buffered write instead.
    pub(super) fn try_write_blocks(
        &mut self,
        file: &File,
        offset: u64,
        front: &[u8],
        back: &[u8],
    ) -> io::Result<bool> {
        if self.unsupported {
            return Ok(false);
        }
        let flags = rustix::fs::fcntl_getfl(file)?;
        // A file system without direct I/O refuses the flag, and will not change its mind.
        if rustix::fs::fcntl_setfl(file, flags | OFlags::DIRECT).is_err() {
            self.unsupported = true;
            return Ok(false);
        }
        let written = if back.as_ptr().addr() % BLOCK_BYTES == front.len() {
            write_in_place(file, offset, front, back)
        } else {
            self.write_aligned_chunks(file, offset, front.chain(back), front.len() + back.len())
        };
        // The flag is cleared even after a failed write, because the file's other writes are not aligned.
        rustix::fs::fcntl_setfl(file, flags)?;
        match written {
            // Some file systems accept `O_DIRECT` but reject the write. The buffered fallback overwrites any
            // partial data.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                self.unsupported = true;
                self.buffer = Vec::new();
                Ok(false)
            }
            written => written.map(|()| true),
        }
    }

    #[cfg(test)]
    pub(super) fn has_copied(&self) -> bool {
        !self.buffer.is_empty()
    }

    #[cfg(test)]
    pub(super) fn is_unsupported(&self) -> bool {
        self.unsupported
    }

    fn write_aligned_chunks(
        &mut self,
        file: &File,
        offset: u64,
        mut source: impl Read,
        length: usize,
    ) -> io::Result<()> {
        let chunk_bytes = CHUNK_BYTES.min(length.next_multiple_of(BLOCK_BYTES));
        if self.buffer.len() < chunk_bytes + BLOCK_BYTES {
            self.buffer = vec![0; chunk_bytes.next_power_of_two() + BLOCK_BYTES];
        }
        let from = self.buffer.as_ptr().align_offset(BLOCK_BYTES);
        let Some(buffer) = self.buffer.get_mut(from..from.saturating_add(chunk_bytes)) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        for start in (0..length).step_by(CHUNK_BYTES) {
            let filled = CHUNK_BYTES.min(length - start);
            let blocks = &mut buffer[..filled.next_multiple_of(BLOCK_BYTES)];
            source.read_exact(&mut blocks[..filled])?;
            // The buffer is reused, and the padding must be zeros, or old bytes would follow the last record.
            blocks[filled..].fill(0);
            file.write_all_at(blocks, offset + start as u64)?;
        }
        Ok(())
    }
}

#[repr(align(4096))]
struct Block([u8; BLOCK_BYTES]);

impl Block {
    /// Copies two parts to the start of the block. Returns the whole block, or nothing if both are empty.
    fn fill(&mut self, first: &[u8], second: &[u8]) -> &[u8] {
        let length = first.len() + second.len();
        self.0[..first.len()].copy_from_slice(first);
        self.0[first.len()..length].copy_from_slice(second);
        &self.0[..length.next_multiple_of(BLOCK_BYTES)]
    }
}

/// Writes the whole blocks of `back` from where they are, and copies only the first and the last block.
fn write_in_place(file: &File, mut offset: u64, front: &[u8], back: &[u8]) -> io::Result<()> {
    let middle = block_aligned_range(front.len() as u64, back.len());
    let (mut first, mut last) = (Block([0; BLOCK_BYTES]), Block([0; BLOCK_BYTES]));
    let first = first.fill(front, &back[..middle.start]);
    let last = last.fill(&back[middle.end..], &[]);
    let mut unwritten = &mut [first, &back[middle], last].map(IoSlice::new)[..];
    while !unwritten.is_empty() {
        let written = rustix::io::retry_on_intr(|| rustix::io::pwritev(file, unwritten, offset))?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        offset += written as u64;
        IoSlice::advance_slices(&mut unwritten, written);
    }
    Ok(())
}

/// The part of a write that covers whole blocks, as indices into its bytes.
fn block_aligned_range(offset: u64, length: usize) -> Range<usize> {
    let block = BLOCK_BYTES as u64;
    // The unaligned head and tail are both smaller than a block, so the casts are lossless.
    let head = (offset.wrapping_neg() % block) as usize;
    let tail = ((offset + length as u64) % block) as usize;
    if head + tail >= length {
        return length..length;
    }
    head..length - tail
}

#[cfg(test)]
mod tests {
    use super::{BLOCK_BYTES, block_aligned_range};

    #[test]
    fn direct_io_range_excludes_only_partial_blocks() {
        let block = BLOCK_BYTES as u64;
        for offset in [0, 8, 4088, 4096, 4104, 63_999_992] {
            for length in [0, 8, 4088, 4096, 8192, 70_000, 1 << 20] {
                let middle = block_aligned_range(offset, length);
                assert!(middle.end <= length);
                if middle.is_empty() {
                    assert!(length < 2 * BLOCK_BYTES, "{offset} {length}");
                    continue;
                }
                assert!((offset + middle.start as u64).is_multiple_of(block));
                assert!((offset + middle.end as u64).is_multiple_of(block));
                assert!(middle.start < BLOCK_BYTES && length - middle.end < BLOCK_BYTES);
            }
        }
    }
}
