//! A buffer that direct I/O can append to a file without copying it.

use std::ops::Deref;

use super::{BLOCK_BYTES, DIRECT_BYTES_MIN};

/// Bytes that will be written at a known file offset. If there are enough for direct I/O, their block boundaries
/// in memory are the same as in the file.
#[derive(Clone, Debug, Default)]
pub struct AppendBuffer {
    storage: Vec<u8>,
    /// Number of padding bytes at the front of `storage`.
    start: usize,
    file_offset: u64,
}

impl AppendBuffer {
    /// Empties the buffer, for bytes that will be written at `file_offset`.
    pub fn restart_at(&mut self, file_offset: u64) {
        self.file_offset = file_offset;
        // Direct I/O needs the bytes at the same position within a block in memory as in the file. A small buffer is
        // never written that way.
        self.start = if self.storage.capacity() < DIRECT_BYTES_MIN {
            0
        } else {
            (file_offset as usize).wrapping_sub(self.storage.as_ptr().addr()) % BLOCK_BYTES
        };
        self.storage.resize(self.start, 0);
    }

    /// Empties the buffer.
    pub fn clear(&mut self) {
        self.storage.truncate(self.start);
    }

    /// Appends all `parts`.
    #[inline]
    pub fn extend(&mut self, parts: &[&[u8]]) {
        let bytes = parts.iter().map(|part| part.len()).sum();
        if self.storage.capacity() - self.storage.len() < bytes {
            self.grow(bytes);
        }
        for part in parts {
            self.storage.extend_from_slice(part);
        }
    }

    /// The size of the allocation.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.storage.capacity()
    }

    #[cold]
    fn grow(&mut self, additional: usize) {
        let mut capacity = self.len() + additional.max(self.len());
        if capacity >= DIRECT_BYTES_MIN {
            // The extra block leaves room for the offset that `restart_at` chooses.
            capacity += BLOCK_BYTES;
        }
        let mut grown = Self {
            storage: Vec::with_capacity(capacity),
            ..Self::default()
        };
        // The new allocation has another address, so the alignment is chosen again.
        grown.restart_at(self.file_offset);
        grown.storage.extend_from_slice(self);
        *self = grown;
    }
}

impl Deref for AppendBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.storage[self.start..]
    }
}

impl PartialEq for AppendBuffer {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for AppendBuffer {}

#[cfg(test)]
mod tests {
    use super::{AppendBuffer, BLOCK_BYTES, DIRECT_BYTES_MIN};

    #[test]
    fn buffer_stays_aligned_after_growth_and_reuse() {
        let mut buffer = AppendBuffer::default();
        for (offset, part_bytes) in [(56, 700), (4096, 30_000), (12_280, 90_000), (8, 700)] {
            buffer.restart_at(offset as u64);
            let mut expected = Vec::new();
            for number in 0..150 {
                let part = vec![number; part_bytes];
                buffer.extend(&[b"head", &part]);
                expected.extend([b"head", &part[..]].concat());
                let is_aligned = buffer.as_ptr().addr() % BLOCK_BYTES == offset % BLOCK_BYTES;
                assert!(is_aligned || buffer.len() < DIRECT_BYTES_MIN);
            }
            assert!(*buffer == expected, "at {offset}");
        }
    }

    /// The WAL reuses a buffer only if it is not much larger than the recent writes.
    #[test]
    fn small_buffer_is_not_padded() {
        let mut buffer = AppendBuffer::default();
        buffer.restart_at(4000);
        buffer.extend(&[&[1; 300]]);
        assert_eq!(buffer.capacity(), 300);
    }
}
