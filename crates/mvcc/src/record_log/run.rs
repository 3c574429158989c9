//! A run: consecutive records, in memory or in a segment.

use std::ops::RangeInclusive;
use std::sync::Arc;

use kvorum_storage::segment::{
    ReadAhead, Segment, SegmentDamage, SegmentDamageKind, SegmentId, StoredChange,
};

use super::memory::{InMemoryIter, InMemoryRecords};
use crate::record::RecordSummary;
use crate::{KvRecord, Revision};

/// A closed run: a sequence of records to which no more are appended.
#[derive(Clone, Debug)]
pub(crate) struct SealedRun {
    /// The revision of the last record.
    pub(super) last: Revision,
    pub(super) id: SegmentId,
    pub(super) records: RunRecords,
}

/// The records of one run, wherever they are stored. A clone costs a few reference counts.
#[derive(Clone, Debug)]
pub(crate) enum RunRecords {
    /// The records stay in memory until the segment file is written.
    Memory(InMemoryRecords),
    /// The records are in a segment file.
    File(Arc<Segment>),
}

impl SealedRun {
    pub(super) fn from_segment(segment: Segment) -> Self {
        SealedRun {
            last: segment.last_revision(),
            id: segment.id(),
            records: RunRecords::File(Arc::new(segment)),
        }
    }

    pub(super) fn first_revision(&self) -> Revision {
        match &self.records {
            RunRecords::Memory(records) => records.first_revision().unwrap_or(self.last),
            RunRecords::File(segment) => segment.first_revision(),
        }
    }

    /// Reads the record at `at`, which must be a revision from the key index.
    pub(super) fn read(&self, at: Revision) -> Result<KvRecord, SegmentDamage> {
        match &self.records {
            RunRecords::Memory(records) => Ok(records.read(at)),
            RunRecords::File(segment) => read_from_segment(segment, at),
        }
    }

    /// Like [`SealedRun::read`], but borrows the encoded record.
    pub(super) fn borrow_encoded(&self, at: Revision) -> Result<&[u8], SegmentDamage> {
        match &self.records {
            RunRecords::Memory(records) => Ok(records.borrow_encoded(at)),
            RunRecords::File(segment) => {
                let row = segment.find_row_and_prefetch(at)?;
                let stored = row.map(|row| segment.borrow_row(row)).transpose()?;
                stored
                    .map(|(_, encoded)| encoded)
                    .filter(|encoded| KvRecord::is_valid(at, encoded))
                    .ok_or_else(|| malformed_record_error(segment, at))
            }
        }
    }

    pub(super) fn iter_from(&self, start: Revision) -> RunIter<'_> {
        match &self.records {
            RunRecords::Memory(records) => RunIter::Memory(records.iter_from(start)),
            RunRecords::File(segment) => RunIter::File(SegmentRows {
                segment,
                next: segment.scan_start_row(start),
                read_ahead: ReadAhead::default(),
            }),
        }
    }

    pub(super) fn count_from(&self, start: Revision) -> i64 {
        match &self.records {
            RunRecords::Memory(records) => records.count_from(start),
            RunRecords::File(segment) => {
                (segment.change_count() - segment.lower_bound(start)) as i64
            }
        }
    }

    pub(super) fn bytes_freed_by_compacting(
        &self,
        revisions: RangeInclusive<i64>,
    ) -> Result<u64, SegmentDamage> {
        match &self.records {
            RunRecords::Memory(records) => Ok(records.bytes_freed_by_compacting(revisions)),
            RunRecords::File(segment) => segment.bytes_freed_by_compacting(revisions),
        }
    }
}

/// Reads the record at `at`, which must be a revision from the key index.
pub(super) fn read_from_segment(
    segment: &Segment,
    at: Revision,
) -> Result<KvRecord, SegmentDamage> {
    let stored = segment.find(at)?;
    // The key table that the index was built from and the revision table disagree.
    let stored = stored.ok_or_else(|| malformed_record_error(segment, at))?;
    decode_record(segment, stored)
}

pub(crate) fn decode_record(
    segment: &Segment,
    stored: StoredChange,
) -> Result<KvRecord, SegmentDamage> {
    let at = stored.revision;
    KvRecord::decode(at, stored.encoded).ok_or_else(|| malformed_record_error(segment, at))
}

/// The error for a record with a valid checksum but invalid contents.
pub(super) fn malformed_record_error(segment: &Segment, at: Revision) -> SegmentDamage {
    SegmentDamage {
        segment: segment.id(),
        offset: 0,
        fault: SegmentDamageKind::Frame {
            main: at.main,
            sub: at.sub,
        },
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChecksumMode {
    Verify,
    /// Skips checksum verification, for callers that detect corruption in a later pass.
    Skip,
}

/// Iterates over the records of one run in revision order.
#[derive(Debug)]
pub(super) enum RunIter<'a> {
    Memory(InMemoryIter<'a>),
    File(SegmentRows<'a>),
}

impl<'a> RunIter<'a> {
    /// Like `next`, but borrows a summary instead of decoding the record.
    #[inline(always)]
    pub(super) fn next_summary(
        &mut self,
        checksums: ChecksumMode,
    ) -> Option<Result<(Revision, RecordSummary<'a>), SegmentDamage>> {
        let (segment, row) = match self {
            RunIter::Memory(records) => return records.next_summary().map(Ok),
            RunIter::File(rows) => rows.advance()?,
        };
        let read = match checksums {
            ChecksumMode::Verify => segment.borrow_row(row),
            ChecksumMode::Skip => segment.borrow_row_unverified(row),
        };
        Some(read.and_then(|(at, encoded)| {
            let malformed = || malformed_record_error(segment, at);
            Ok((at, RecordSummary::parse(encoded).ok_or_else(malformed)?))
        }))
    }
}

impl Iterator for RunIter<'_> {
    type Item = Result<KvRecord, SegmentDamage>;

    fn next(&mut self) -> Option<Self::Item> {
        let (segment, row) = match self {
            RunIter::Memory(records) => return records.next_record().map(Ok),
            RunIter::File(rows) => rows.advance()?,
        };
        let stored = segment.read_row(row);
        Some(stored.and_then(|stored| decode_record(segment, stored)))
    }
}

/// A position in a segment that is read in order.
#[derive(Debug)]
pub(super) struct SegmentRows<'a> {
    pub(super) segment: &'a Segment,
    pub(super) next: usize,
    read_ahead: ReadAhead,
}

impl<'a> SegmentRows<'a> {
    #[inline]
    fn advance(&mut self) -> Option<(&'a Segment, usize)> {
        if self.next == self.segment.change_count() {
            return None;
        }
        self.segment
            .prefetch_for_scan(&mut self.read_ahead, self.next);
        self.next += 1;
        Some((self.segment, self.next - 1))
    }
}
