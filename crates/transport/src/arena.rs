//! A per-thread arena for small requests, log entries and replies.
//!
//! A standalone `Bytes` needs two allocations: the data and its reference count. Buffers from the arena share
//! one block and one reference count.
//!
//! A slice keeps its whole block alive, so copy anything long-lived (a key attached to a lease, a record, a
//! reply blocked by flow control).

use std::cell::RefCell;

use bytes::{Bytes, BytesMut};

const BLOCK_BYTES: usize = 16 << 10;
/// Maximum size of an arena buffer. Larger buffers get their own allocation.
pub(crate) const SMALL_BYTES_MAX: usize = 1 << 10;

thread_local! {
    static BLOCK: RefCell<BytesMut> = RefCell::default();
}

/// Allocates a buffer and lets `fill` write to it. `length` is only a hint. `fill` must not use the arena.
pub fn allocate(length: usize, fill: impl FnOnce(&mut BytesMut)) -> Bytes {
    if length > SMALL_BYTES_MAX {
        let mut buffer = BytesMut::with_capacity(length);
        fill(&mut buffer);
        return buffer.freeze();
    }
    BLOCK.with_borrow_mut(|block| {
        // The arena block's capacity excludes slices that were already split off.
        if block.capacity() < length {
            *block = BytesMut::with_capacity(BLOCK_BYTES);
        }
        fill(block);
        block.split().freeze()
    })
}

/// Copies `parts` into one buffer.
#[inline]
pub fn concat(parts: &[&[u8]]) -> Bytes {
    allocate(parts.iter().map(|part| part.len()).sum(), |buffer| {
        for part in parts.iter().filter(|part| !part.is_empty()) {
            buffer.extend_from_slice(part);
        }
    })
}

/// Copies `source` into the arena.
pub(crate) fn copy(source: &[u8]) -> Bytes {
    concat(&[source])
}

#[cfg(test)]
mod tests {
    use super::{BLOCK_BYTES, SMALL_BYTES_MAX, allocate, copy};

    #[test]
    fn arena_copies_of_any_size_equal_their_source() {
        let lengths = [0, 1, 300, SMALL_BYTES_MAX, SMALL_BYTES_MAX + 1, 70_000];
        let sources: Vec<Vec<u8>> = (0..200)
            .map(|number| vec![number as u8; lengths[number % lengths.len()]])
            .collect();
        let copies: Vec<_> = sources.iter().map(|source| copy(source)).collect();
        assert_eq!(copies, sources);
    }

    #[test]
    fn small_arena_buffers_share_a_block_and_can_grow() {
        let first = copy(&[1; 10]);
        let second = allocate(10, |buffer| buffer.extend_from_slice(&[2; 10]));
        assert_eq!(first.as_ptr().wrapping_add(10), second.as_ptr());
        let grown = allocate(1, |buffer| buffer.extend_from_slice(&[3; 2 * BLOCK_BYTES]));
        assert_eq!(
            (grown.len(), &first[..], &second[..]),
            (2 * BLOCK_BYTES, &[1; 10][..], &[2; 10][..])
        );
    }
}
