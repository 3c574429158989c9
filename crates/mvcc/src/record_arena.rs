//! Memory for the bytes of new records: small ones share a chunk.
//!
//! Otherwise each record would need an allocation for its bytes. Records written one after another also die together, when
//! their run has been written to a file, so they can share one chunk and its reference count.

use bytes::{Bytes, BytesMut};

/// Size of an arena chunk. All of it stays allocated as long as any of its records is in use.
const CHUNK_BYTES: usize = 16 << 10;

/// Larger records get their own allocation, so that little is wasted at the end of a chunk.
const SMALL_BYTES_MAX: usize = 1 << 10;

/// Allocates the bytes of records, one after another from the newest chunk.
#[derive(Debug, Default)]
pub(crate) struct RecordArena {
    /// The unused part of the arena's newest chunk.
    free: BytesMut,
}

impl RecordArena {
    /// Copies `parts` into one buffer.
    #[inline]
    pub(crate) fn concat(&mut self, parts: &[&[u8]]) -> Bytes {
        let length = parts.iter().map(|part| part.len()).sum();
        if length > SMALL_BYTES_MAX {
            return parts.concat().into();
        }
        // The capacity is the chunk's free space: bytes split off for earlier records no longer count.
        if self.free.capacity() < length {
            self.free = BytesMut::with_capacity(CHUNK_BYTES);
        }
        for part in parts.iter().filter(|part| !part.is_empty()) {
            self.free.extend_from_slice(part);
        }
        self.free.split().freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::{CHUNK_BYTES, RecordArena, SMALL_BYTES_MAX};

    #[test]
    fn arena_packs_small_records_into_one_chunk_intact() {
        let mut arena = RecordArena::default();
        let lengths = [0, 1, 300, SMALL_BYTES_MAX, SMALL_BYTES_MAX + 1, CHUNK_BYTES];
        let numbers = 0..200_u8;
        let length = |number: u8| lengths[usize::from(number) % lengths.len()];
        let mut write = |number| {
            let bytes = vec![number; length(number)];
            let (front, back) = bytes.split_at(bytes.len() / 2);
            arena.concat(&[front, back])
        };
        let written: Vec<_> = numbers.clone().map(&mut write).collect();
        for (number, bytes) in numbers.zip(&written) {
            assert_eq!(bytes, &vec![number; length(number)]);
        }
        assert_eq!(
            written[1].as_ptr().wrapping_add(1),
            written[2].as_ptr(),
            "small records are adjacent"
        );
    }
}
