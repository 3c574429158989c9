//! A segment's contribution to the compaction hash, in blocks of a few records.
//!
//! A CRC cannot lose a record from its middle. When a record dies, its block is read again, and the hashes of all blocks
//! are joined. Each block also knows which of its records are dead, so that needs no lookup in the index.

use crate::hash::SegmentHash;

/// A larger block saves memory, and costs more for each record that dies.
pub(crate) const BLOCK_ROWS: usize = u16::BITS as usize;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum BlockState {
    /// Only the index can tell which records are dead.
    #[default]
    Unknown,
    Stale,
    Hashed,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Block {
    crc: u32,
    bytes: u32,
    /// One bit for each row.
    dead: u16,
    state: BlockState,
}

impl Block {
    pub(crate) fn hash(self) -> Option<SegmentHash> {
        (self.state == BlockState::Hashed).then(|| SegmentHash::new(self.crc, self.bytes.into()))
    }

    /// `row` counts from the start of the block.
    pub(crate) fn is_dead(self, row: usize) -> Option<bool> {
        (self.state != BlockState::Unknown).then_some(self.dead >> row & 1 == 1)
    }

    pub(crate) fn hashed(hash: SegmentHash, dead: u16) -> Self {
        let (crc, bytes) = hash.crc_and_length();
        let bytes = bytes
            .try_into()
            .expect("a segment file is smaller than 4 GiB");
        Self {
            crc,
            bytes,
            dead,
            state: BlockState::Hashed,
        }
    }
}

#[derive(Debug)]
pub(crate) struct BlockHashes(Box<[Block]>);

impl BlockHashes {
    pub(crate) fn new(rows: usize, are_all_live: bool) -> Self {
        let state = if are_all_live {
            BlockState::Stale
        } else {
            BlockState::Unknown
        };
        Self(
            vec![
                Block {
                    state,
                    ..Block::default()
                };
                rows.div_ceil(BLOCK_ROWS)
            ]
            .into(),
        )
    }

    pub(crate) fn block_of(&mut self, row: usize) -> &mut Block {
        &mut self.0[row / BLOCK_ROWS]
    }

    pub(crate) fn mark_dead(&mut self, row: usize) {
        let block = self.block_of(row);
        if block.state != BlockState::Unknown {
            block.dead |= 1 << (row % BLOCK_ROWS);
            block.state = BlockState::Stale;
        }
    }
}
