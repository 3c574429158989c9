//! Determines record lengths while reading as few records as possible.
//!
//! Reading a record from a segment costs a cache miss. A block of changes that free no bytes contains no
//! tombstones and has fixed-size frame headers, so its lengths follow from the segment's tables.

use kvorum_storage::segment::SegmentDamage;

use super::run::{ChecksumMode, RunIter};
use crate::Revision;
use crate::record::RecordSummary;

#[derive(Debug)]
pub(crate) enum LengthOrSummary<'a> {
    /// The stored length of a put above the compacted revision.
    Length(usize),
    /// The summary of a record whose length alone is not enough. Its checksum is not verified.
    Summary(Revision, RecordSummary<'a>),
}

/// Yields a length or summary for each record of a run, in order.
#[derive(Debug)]
pub(super) struct RecordLengthIter<'a> {
    run: RunIter<'a>,
    compacted: i64,
    /// The first row after the current block of the segment.
    block_end: usize,
    /// Whether the segment's tables give this block's record lengths: true if compacting the block frees
    /// nothing and it is above the compacted revision.
    can_use_tables: bool,
}

impl<'a> RecordLengthIter<'a> {
    pub(super) fn new(run: RunIter<'a>, compacted: i64) -> Self {
        RecordLengthIter {
            run,
            compacted,
            block_end: 0,
            can_use_tables: false,
        }
    }

    fn next_length_from_tables(&mut self) -> Option<Result<usize, SegmentDamage>> {
        let RunIter::File(rows) = &mut self.run else {
            return None;
        };
        let (segment, row) = (rows.segment, &mut rows.next);
        if *row == segment.change_count() {
            return None;
        }
        if *row == self.block_end {
            let (until, is_freeing) = segment.block_end_row_and_whether_it_frees_bytes(*row);
            self.block_end = until;
            self.can_use_tables = !is_freeing && segment.revision_at(*row).main > self.compacted;
        }
        self.can_use_tables.then(|| {
            *row += 1;
            segment.record_len_assuming_nothing_freed(*row - 1)
        })
    }
}

impl<'a> Iterator for RecordLengthIter<'a> {
    type Item = Result<LengthOrSummary<'a>, SegmentDamage>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(length) = self.next_length_from_tables() {
            return Some(length.map(LengthOrSummary::Length));
        }
        let summary = self.run.next_summary(ChecksumMode::Skip)?;
        Some(summary.map(|(at, summary)| LengthOrSummary::Summary(at, summary)))
    }
}
