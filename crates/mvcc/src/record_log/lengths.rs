//! Determines record lengths while reading as few records as possible.
//!
//! Reading a record from a segment costs a cache miss. A block of changes that free no bytes contains no
//! tombstones and has fixed-size frame headers, so its lengths follow from the segment's tables.

use kvorum_storage::segment::Damage;

use super::run::{Checksums, OutlineIter, Records, Sealed};
use crate::Revision;
use crate::record::Outline;

#[derive(Debug)]
pub(crate) enum Glance<'a> {
    /// The stored length of a put above the compacted revision.
    Pair(usize),
    /// Any other record. Its checksum is not verified.
    Outline(Revision, Outline<'a>),
}

/// Yields a length or summary for each record of a run, in order.
#[derive(Debug)]
pub(super) struct GlanceIter<'a> {
    outlines: OutlineIter<'a>,
    compacted: i64,
    /// The row after the current block.
    asked_until: usize,
    /// Whether the current block frees nothing and is above the compacted revision.
    tables_tell: bool,
}

impl<'a> GlanceIter<'a> {
    pub(super) fn of_run(run: &'a Sealed, compacted: i64) -> Self {
        Self::of(OutlineIter::of_run(run, Checksums::Ignored), compacted)
    }

    pub(super) fn of_records(records: &'a Records, compacted: i64) -> Self {
        Self::of(OutlineIter::of_records(records), compacted)
    }

    fn of(summaries: OutlineIter<'a>, compacted: i64) -> Self {
        GlanceIter {
            outlines: summaries,
            compacted,
            asked_until: 0,
            tables_tell: false,
        }
    }

    fn told(&mut self) -> Option<Result<usize, Damage>> {
        let OutlineIter::File { segment, row, .. } = &mut self.outlines else {
            return None;
        };
        if *row == segment.changes() {
            return None;
        }
        if *row == self.asked_until {
            let (until, is_freeing) = segment.frees_until(*row);
            self.asked_until = until;
            self.tables_tell = !is_freeing && segment.place(*row).main > self.compacted;
        }
        self.tables_tell.then(|| {
            *row += 1;
            segment.bytes_if_freeing_nothing(*row - 1)
        })
    }
}

impl<'a> Iterator for GlanceIter<'a> {
    type Item = Result<Glance<'a>, Damage>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(length) = self.told() {
            return Some(length.map(Glance::Pair));
        }
        let summary = self.outlines.next()?;
        Some(summary.map(|(at, summary)| Glance::Outline(at, summary)))
    }
}
