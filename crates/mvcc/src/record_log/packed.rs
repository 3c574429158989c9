//! A compact form for the records of a revision that outgrows its run.
//!
//! One delete can create millions of tombstones, and all must stay in memory until their segment is written. In a tree,
//! each would take about 90 bytes more than its encoding. Here it takes 16.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_storage::segment::SegmentEntry;

use super::entry::RecordLogEntry;
use crate::record::{RecordSummary, segment_entry};
use crate::{KvRecord, Revision};

/// Consecutive records, numbered from 0 as *rows*.
#[derive(Clone, Debug, Default)]
pub(crate) struct PackedRecords {
    blocks: Vec<Arc<Block>>,
    /// Whether one revision has so many records that sorting a copy of their keys would take too much memory.
    pub(crate) has_large_revision: bool,
}

#[derive(Debug)]
struct Block {
    first_row: usize,
    first_main: i64,
    rows: Vec<Row>,
    encoded: Bytes,
}

#[derive(Debug)]
struct Row {
    main_offset: u32,
    sub: u32,
    /// Where the record ends in its block.
    end: u32,
    frees_bytes: u32,
}

impl Block {
    /// Takes entries for as long as their numbers fit into a row.
    fn take_from(entries: &mut &[&RecordLogEntry], first_row: usize) -> Self {
        let first_main = entries[0].record.mod_revision().main;
        let mut end = 0_u32;
        let to_row = |entry: &&RecordLogEntry| {
            let at = entry.record.mod_revision();
            end = end.checked_add(entry.record.encoded().len().try_into().ok()?)?;
            Some(Row {
                main_offset: (at.main - first_main).try_into().ok()?,
                sub: at.sub.try_into().ok()?,
                end,
                frees_bytes: entry.frees_bytes.try_into().ok()?,
            })
        };
        let mut rows = Vec::with_capacity(entries.len());
        rows.extend(entries.iter().map_while(to_row));
        assert!(!rows.is_empty(), "one record must fit into a block");
        let (taken, rest) = entries.split_at(rows.len());
        *entries = rest;
        let encoded: Vec<&[u8]> = taken.iter().map(|it| &it.record.encoded()[..]).collect();
        Self {
            first_row,
            first_main,
            rows,
            encoded: encoded.concat().into(),
        }
    }

    fn get(&self, at: usize) -> PackedRecord<'_> {
        let start = at.checked_sub(1).map_or(0, |before| self.rows[before].end);
        let row = &self.rows[at];
        PackedRecord {
            block: self,
            revision: self.revision(row),
            encoded: &self.encoded[start as usize..row.end as usize],
            frees_bytes: row.frees_bytes.into(),
        }
    }

    fn revision(&self, row: &Row) -> Revision {
        Revision {
            main: self.first_main + i64::from(row.main_offset),
            sub: i64::from(row.sub),
        }
    }
}

/// One of the [`PackedRecords`].
#[derive(Clone, Copy)]
pub(crate) struct PackedRecord<'a> {
    block: &'a Block,
    pub(crate) revision: Revision,
    pub(crate) encoded: &'a [u8],
    pub(crate) frees_bytes: u64,
}

impl<'a> PackedRecord<'a> {
    pub(crate) fn summary(self) -> RecordSummary<'a> {
        RecordSummary::parse(self.encoded)
            .expect("a record must parse as it did before it was packed")
    }

    pub(crate) fn to_segment_entry(self) -> SegmentEntry<'a> {
        segment_entry(self.revision, self.encoded, self.frees_bytes)
    }

    pub(crate) fn to_entry(self) -> RecordLogEntry {
        let record = KvRecord::decode(self.revision, self.block.encoded.slice_ref(self.encoded));
        RecordLogEntry {
            record: record.expect("a record must decode as it did before it was packed"),
            frees_bytes: self.frees_bytes,
        }
    }
}

impl PackedRecords {
    /// Appends entries, which must ascend from the last row.
    pub(super) fn extend(&mut self, mut entries: &[&RecordLogEntry]) {
        while !entries.is_empty() {
            let block = Block::take_from(&mut entries, self.len());
            self.blocks.push(Arc::new(block));
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.blocks
            .last()
            .map_or(0, |it| it.first_row + it.rows.len())
    }

    pub(crate) fn get(&self, row: usize) -> PackedRecord<'_> {
        let block = &self.blocks[self.blocks.partition_point(|it| it.first_row <= row) - 1];
        block.get(row - block.first_row)
    }

    /// The records from `row` on.
    pub(crate) fn iter_from(&self, row: usize) -> impl Iterator<Item = PackedRecord<'_>> {
        self.blocks.iter().flat_map(move |block| {
            (row.saturating_sub(block.first_row)..block.rows.len()).map(|at| block.get(at))
        })
    }

    /// The number of rows below `at`.
    pub(super) fn lower_bound(&self, at: Revision) -> usize {
        let begun = self
            .blocks
            .partition_point(|it| it.revision(&it.rows[0]) < at);
        self.blocks[..begun].last().map_or(0, |block| {
            block.first_row + block.rows.partition_point(|row| block.revision(row) < at)
        })
    }
}
