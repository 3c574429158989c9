//! A segment's contribution to the compaction hash, in blocks of a few records.
//!
//! A CRC cannot lose a record from its middle. When a record dies, its block is read again, and the hashes of all blocks
//! are joined. Each block also knows which of its records are dead, so that needs no lookup in the index.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _};
use kvorum_storage::segment::Segment;

use crate::Revision;
use crate::hash::SegmentHash;

/// A larger block saves memory, and costs more for each record that dies.
const BLOCK_ROWS_MAX: usize = u16::BITS as usize;
/// Large records get smaller blocks, because theirs may have to come from the disk.
pub(crate) const BLOCK_BYTES_MAX: u64 = 12 << 10;
/// This many blocks are requested from the disk together.
const PREFETCHED_BLOCKS: usize = 64;
const ENCODED_BLOCK_BYTES: usize = 10;
/// The length of a block of which only the index can tell the dead records.
const UNKNOWN: u32 = u32::MAX;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Block {
    crc: u32,
    bytes: u32,
    /// One bit for each row that `crc` and `bytes` leave out; all of them before the first hashing.
    skipped: u16,
    /// One bit for each dead row.
    dead: u16,
}

impl Block {
    pub(crate) fn hash(self) -> Option<SegmentHash> {
        (self.dead_rows()? == self.skipped).then(|| SegmentHash::new(self.crc, self.bytes.into()))
    }

    pub(crate) fn dead_rows(self) -> Option<u16> {
        (self.bytes != UNKNOWN).then_some(self.dead)
    }

    /// Hashing and restoring mark all tombstones as dead, and nothing else gives a block a length.
    pub(crate) fn are_the_other_rows_live(self) -> bool {
        !matches!(self.bytes, 0 | UNKNOWN)
    }

    pub(crate) fn hashed(hash: SegmentHash, dead: u16) -> Self {
        let (crc, bytes) = hash.crc_and_length();
        let bytes = bytes
            .try_into()
            .expect("a segment file is smaller than 4 GiB");
        Self {
            crc,
            bytes,
            skipped: dead,
            dead,
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct BlockHashes {
    /// Shared with a thread that saves or sends them.
    blocks: Arc<[Block]>,
    rows: usize,
    block_rows: usize,
    /// It is cheaper to prefetch a gap of fewer rows than this than to make another system call.
    gap_rows: usize,
    /// The running pass has prefetched what it needs of the blocks before this one.
    prefetched: usize,
}

impl BlockHashes {
    pub(crate) fn for_segment(segment: &Segment, are_puts_live: bool) -> Self {
        Self::new(
            segment.change_count(),
            segment.stored_bytes(),
            are_puts_live,
        )
    }

    fn new(rows: usize, bytes: u64, are_puts_live: bool) -> Self {
        let fitting_rows = BLOCK_BYTES_MAX * rows as u64 / bytes.max(1);
        let block_rows = (fitting_rows as usize).clamp(1, BLOCK_ROWS_MAX);
        let block = Block {
            crc: 0,
            bytes: if are_puts_live { 0 } else { UNKNOWN },
            skipped: u16::MAX,
            dead: 0,
        };
        Self {
            blocks: vec![block; rows.div_ceil(block_rows)].into(),
            rows,
            block_rows,
            gap_rows: (fitting_rows as usize).max(1),
            prefetched: 0,
        }
    }

    /// Returns the block that has `row`, and all of its rows.
    pub(crate) fn block_of(&mut self, row: usize) -> (&mut Block, Range<usize>) {
        let index = row / self.block_rows;
        let rows = self.rows_of(index);
        (&mut Arc::make_mut(&mut self.blocks)[index], rows)
    }

    fn rows_of(&self, index: usize) -> Range<usize> {
        index * self.block_rows..self.rows.min((index + 1) * self.block_rows)
    }

    pub(crate) fn mark_dead(&mut self, row: usize) {
        let (block, rows) = self.block_of(row);
        block.dead |= 1 << (row - rows.start);
    }

    /// Whether `row` is known not to be dead. That tells nothing about a tombstone.
    fn is_live(&self, row: usize) -> bool {
        let dead = self.blocks[row / self.block_rows].dead_rows();
        dead.is_some_and(|dead| dead >> (row % self.block_rows) & 1 == 0)
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.block_rows as u8);
        for block in self.blocks.iter() {
            out.put_u32_le(block.crc);
            out.put_u32_le(block.dead_rows().map_or(0, |_| block.bytes));
            out.put_u16_le(block.skipped);
        }
    }

    /// The dead rows must be known, tombstones included. Ignores blocks of another size.
    pub(crate) fn load(&mut self, mut encoded: &[u8]) {
        if encoded.try_get_u8() == Ok(self.block_rows as u8)
            && encoded.len() == self.blocks.len() * ENCODED_BLOCK_BYTES
        {
            for block in Arc::make_mut(&mut self.blocks) {
                block.crc = encoded.get_u32_le();
                block.bytes = encoded.get_u32_le();
                block.skipped = encoded.get_u16_le();
            }
        }
    }

    /// Returns the rows to prefetch for a pass that has come to `row`: those of the next blocks without a hash. A plain
    /// read-ahead would fetch the whole store for a few scattered blocks.
    pub(crate) fn rows_to_prefetch(&mut self, row: usize) -> Vec<Range<usize>> {
        let (first, mut ranges) = (row / self.block_rows, Vec::<Range<usize>>::new());
        if row > 0 && first < self.prefetched {
            return ranges;
        }
        let unhashed = (first..self.blocks.len()).filter(|it| self.blocks[*it].hash().is_none());
        let batch = Vec::from_iter(unhashed.take(PREFETCHED_BLOCKS));
        self.prefetched = batch.last().map_or(self.blocks.len(), |last| last + 1);
        for rows in batch.into_iter().map(|index| self.rows_of(index)) {
            match ranges.last_mut() {
                Some(last) if rows.start - last.end < self.gap_rows => last.end = rows.end,
                _ => ranges.push(rows),
            }
        }
        ranges
    }
}

/// The block hashes of a store at one moment. They can be encoded on any thread.
#[derive(Clone, Debug, Default)]
pub struct SavedHashes {
    /// Each with its position among all runs.
    pub(crate) segments: Vec<(u64, Segment, BlockHashes)>,
    /// False while a compaction has yet to mark the records that it removes.
    pub(crate) are_deaths_marked: bool,
}

impl SavedHashes {
    /// Returns a reader for a pass over the records.
    pub(crate) fn live_puts(&self) -> LivePuts<'_> {
        let segments = match self.are_deaths_marked {
            true => &self.segments[..],
            false => &[],
        };
        LivePuts {
            segments,
            next_row: 0,
        }
    }
}

/// Tells which puts have survived the last compaction, for ascending revisions.
pub(crate) struct LivePuts<'a> {
    /// The first one has the last revision that was asked for, or later ones.
    segments: &'a [(u64, Segment, BlockHashes)],
    /// The row after that of the last revision. It is usually the next one asked for, which saves a search.
    next_row: usize,
}

impl LivePuts<'_> {
    /// Whether the put at `at` is known to have survived. If not, only the index can tell.
    pub(crate) fn has(&mut self, at: Revision) -> bool {
        while let [(_, segment, blocks), later @ ..] = self.segments {
            if segment.last_revision() < at {
                (self.segments, self.next_row) = (later, 0);
                continue;
            }
            if at < segment.first_revision() {
                break;
            }
            let is_next =
                self.next_row < segment.change_count() && segment.revision_at(self.next_row) == at;
            let row = if is_next {
                self.next_row
            } else {
                segment.lower_bound(at)
            };
            self.next_row = row + 1;
            return blocks.is_live(row);
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::{Block, BlockHashes, SegmentHash};

    #[test]
    fn only_blocks_that_lose_a_record_are_prefetched() {
        let mut blocks = BlockHashes::new(1001, 1001 * 2500, true);
        assert_eq!(blocks.rows_to_prefetch(0).pop(), Some(0..256));
        assert_eq!(blocks.rows_to_prefetch(252), []);
        assert_eq!(blocks.rows_to_prefetch(256).pop(), Some(256..512));
        for row in 0..1001 {
            *blocks.block_of(row).0 = Block::hashed(SegmentHash::default(), 0);
        }
        for row in [5, 9, 700, 1000] {
            blocks.mark_dead(row);
        }
        assert_eq!(blocks.rows_to_prefetch(0), [4..12, 700..704, 1000..1001]);
        assert_eq!(blocks.block_of(5).0.dead_rows(), Some(0b10));
        // These rows are small.
        blocks.gap_rows = 300;
        assert_eq!(blocks.rows_to_prefetch(0), [4..12, 700..1001]);
    }
}
