//! Direct I/O for large writes.
//!
//! The WAL is read only at the next start, and a received snapshot only on demand, so caching them wastes
//! memory. Writing 1 MiB directly also takes a fifth of the CPU. Direct writes must be block-aligned, so the
//! unaligned ends go through the page cache. One sync makes both durable.
//!
//! Invariant: nobody else writes the blocks of the aligned middle while it is written.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use rustix::fs::OFlags;

/// Minimum size of a direct I/O write. Shorter writes are not worth the extra system calls.
pub(super) const DIRECT_BYTES_MIN: usize = 80 << 10;

/// Alignment of a direct write's offset, length and buffer.
const BLOCK_BYTES: usize = 4096;

/// Bytes copied into aligned memory and written at once.
const CHUNK_BYTES: usize = 1 << 20;

/// Writes with `O_DIRECT`, unless the file system rejects it.
#[derive(Debug, Default)]
pub(super) struct DirectWriter {
    unsupported: bool,
    /// The buffer for direct I/O: one chunk plus alignment padding. Allocated on first use.
    buffer: Vec<u8>,
}

impl DirectWriter {
    /// Writes all bytes without syncing. Returns `false` if the caller must use a buffered write instead.
    pub(super) fn try_write(&mut self, file: &File, offset: u64, bytes: &[u8]) -> io::Result<bool> {
        if self.unsupported || bytes.len() < DIRECT_BYTES_MIN {
            return Ok(false);
        }
        let flags = rustix::fs::fcntl_getfl(file)?;
        if rustix::fs::fcntl_setfl(file, flags | OFlags::DIRECT).is_err() {
            self.unsupported = true;
            return Ok(false);
        }
        let middle = block_aligned_range(offset, bytes.len());
        let written = self.write_aligned_chunks(file, offset, &bytes[middle.clone()], middle.start);
        rustix::fs::fcntl_setfl(file, flags)?;
        match written {
            Ok(()) => {}
            // Some file systems accept `O_DIRECT` but reject the write. The buffered fallback overwrites any
            // partial data.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                self.unsupported = true;
                self.buffer = Vec::new();
                return Ok(false);
            }
            Err(error) => return Err(error),
        }
        file.write_all_at(&bytes[..middle.start], offset)?;
        file.write_all_at(&bytes[middle.end..], offset + middle.end as u64)?;
        Ok(true)
    }

    #[cfg(test)]
    pub(super) fn has_written(&self) -> bool {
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
        middle: &[u8],
        middle_start: usize,
    ) -> io::Result<()> {
        self.buffer.resize(CHUNK_BYTES + BLOCK_BYTES, 0);
        let from = self.buffer.as_ptr().align_offset(BLOCK_BYTES);
        let Some(buffer) = self.buffer.get_mut(from..from.saturating_add(CHUNK_BYTES)) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let mut at = offset + middle_start as u64;
        for chunk in middle.chunks(CHUNK_BYTES) {
            let buffer = &mut buffer[..chunk.len()];
            buffer.copy_from_slice(chunk);
            file.write_all_at(buffer, at)?;
            at += chunk.len() as u64;
        }
        Ok(())
    }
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
