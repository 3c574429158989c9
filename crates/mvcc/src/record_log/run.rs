//! A run: consecutive records, in memory or in a segment.

use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;

use kvorum_storage::segment::{
    ReadAhead, Segment, SegmentDamage, SegmentDamageKind, SegmentEntry, SegmentId, StoredChange,
};

use crate::btree::{CowBTree, Iter, Weighted};
use crate::record::RecordSummary;
use crate::{KvRecord, Revision};

#[derive(Clone, Debug)]
pub(crate) struct RecordLogEntry {
    pub(super) record: KvRecord,
    /// Logical bytes freed when this revision is compacted.
    pub(super) frees_bytes: u64,
}

impl Weighted for RecordLogEntry {
    const APPEND_ONLY: bool = true;

    fn weight(&self) -> i64 {
        self.frees_bytes as i64
    }
}

/// Records in memory, ascending by revision.
pub(crate) type InMemoryRecords = CowBTree<Vec<Revision>, RecordLogEntry>;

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
            last: segment.last_revision().into(),
            id: segment.id(),
            records: RunRecords::File(Arc::new(segment)),
        }
    }

    pub(super) fn first_revision(&self) -> Revision {
        match &self.records {
            RunRecords::Memory(records) => {
                let first = records.iter_ascending(Bound::Unbounded).next();
                first.map_or(self.last, |(revision, _)| *revision)
            }
            RunRecords::File(segment) => segment.first_revision().into(),
        }
    }

    /// Reads the record at `at`, which must be a revision from the key index.
    pub(super) fn read(&self, at: Revision) -> Result<KvRecord, SegmentDamage> {
        match &self.records {
            RunRecords::Memory(records) => Ok(record_at(records, at).clone()),
            RunRecords::File(segment) => read_from_segment(segment, at),
        }
    }

    /// Like [`SealedRun::read`], but borrows the encoded record.
    pub(super) fn borrow_encoded(&self, at: Revision) -> Result<&[u8], SegmentDamage> {
        match &self.records {
            RunRecords::Memory(records) => Ok(record_at(records, at).encoded()),
            RunRecords::File(segment) => {
                let row = segment.find_row_and_prefetch(at.into())?;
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
            RunRecords::Memory(records) => RunIter::from_records(records, start),
            RunRecords::File(segment) => RunIter::File {
                segment,
                row: segment.scan_start_row(start.into()),
                read_ahead: ReadAhead::default(),
            },
        }
    }

    pub(super) fn count_from(&self, start: Revision) -> i64 {
        match &self.records {
            RunRecords::Memory(records) => count_from(records, start),
            RunRecords::File(segment) => {
                (segment.change_count() - segment.lower_bound(start.into())) as i64
            }
        }
    }

    pub(super) fn bytes_freed_by_compacting(
        &self,
        revisions: RangeInclusive<i64>,
    ) -> Result<u64, SegmentDamage> {
        match &self.records {
            RunRecords::Memory(records) => Ok(bytes_freed_by_compacting(records, revisions)),
            RunRecords::File(segment) => segment.bytes_freed_by_compacting(revisions),
        }
    }
}

/// Returns the record at `at`, which must be a revision from the key index.
pub(super) fn record_at(records: &InMemoryRecords, at: Revision) -> &KvRecord {
    let logged = records.get(&at);
    let logged = logged.expect("every change in the key index must have a stored record");
    &logged.record
}

pub(super) fn count_from(records: &InMemoryRecords, start: Revision) -> i64 {
    records.totals().entries - records.totals_before(Bound::Excluded(&start)).entries
}

pub(super) fn bytes_freed_by_compacting(
    records: &InMemoryRecords,
    revisions: RangeInclusive<i64>,
) -> u64 {
    let (first, last) = revisions.into_inner();
    let mut sum = records.totals_before(Bound::Included(&Revision::end_of(last)));
    sum -= records.totals_before(Bound::Excluded(&Revision::start_of(first)));
    sum.weight as u64
}

/// Reads the record at `at`, which must be a revision from the key index.
pub(super) fn read_from_segment(
    segment: &Segment,
    at: Revision,
) -> Result<KvRecord, SegmentDamage> {
    let stored = segment.find(at.into())?;
    // The key table that the index was built from and the revision table disagree.
    let stored = stored.ok_or_else(|| malformed_record_error(segment, at))?;
    decode_record(segment, stored)
}

fn decode_record(segment: &Segment, stored: StoredChange) -> Result<KvRecord, SegmentDamage> {
    let at = stored.revision.into();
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

pub(crate) fn to_segment_entry(logged: &RecordLogEntry) -> SegmentEntry<'_> {
    let record = &logged.record;
    let change = record.change_meta();
    SegmentEntry {
        revision: record.mod_revision().into(),
        key: record.key(),
        create_revision: change.create_revision(),
        version: change.version(),
        lease: change.lease().0,
        stored_bytes: record.storage_encoding().len() as u32,
        frees_bytes: logged.frees_bytes,
        encoded: record.encoded(),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChecksumMode {
    Verify,
    /// Skips checksum verification, for callers that detect corruption in a later pass.
    Skip,
}

/// Summaries of one run's records, in order.
#[derive(Debug)]
pub(super) enum RecordSummaryIter<'a> {
    Memory(Iter<'a, Vec<Revision>, RecordLogEntry>),
    File {
        segment: &'a Segment,
        row: usize,
        read_ahead: ReadAhead,
        checksums: ChecksumMode,
    },
}

impl<'a> RecordSummaryIter<'a> {
    pub(super) fn from_run(run: &'a SealedRun, checksums: ChecksumMode) -> Self {
        match &run.records {
            RunRecords::Memory(records) => RecordSummaryIter::from_records(records),
            RunRecords::File(segment) => RecordSummaryIter::File {
                segment,
                row: 0,
                read_ahead: ReadAhead::default(),
                checksums,
            },
        }
    }

    pub(super) fn from_records(records: &'a InMemoryRecords) -> Self {
        RecordSummaryIter::Memory(records.iter_ascending(Bound::Unbounded))
    }
}

impl<'a> Iterator for RecordSummaryIter<'a> {
    type Item = Result<(Revision, RecordSummary<'a>), SegmentDamage>;

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            RecordSummaryIter::Memory(records) => {
                let (at, logged) = records.next()?;
                Some(Ok((*at, logged.record.summary())))
            }
            RecordSummaryIter::File {
                segment,
                row,
                read_ahead: ahead,
                checksums,
            } => {
                if *row == segment.change_count() {
                    return None;
                }
                ahead.prefetch_from(segment, *row);
                *row += 1;
                let read = match checksums {
                    ChecksumMode::Verify => segment.borrow_row(*row - 1),
                    ChecksumMode::Skip => segment.borrow_row_unverified(*row - 1),
                };
                Some(read.and_then(|(place, encoded)| {
                    let at = place.into();
                    let outline = RecordSummary::parse(encoded)
                        .ok_or_else(|| malformed_record_error(segment, at))?;
                    Ok((at, outline))
                }))
            }
        }
    }
}

/// Iterates over the records of one run in revision order.
#[derive(Debug)]
pub(super) enum RunIter<'a> {
    Memory(Iter<'a, Vec<Revision>, RecordLogEntry>),
    File {
        segment: &'a Segment,
        row: usize,
        read_ahead: ReadAhead,
    },
}

impl<'a> RunIter<'a> {
    pub(super) fn from_records(records: &'a InMemoryRecords, start: Revision) -> Self {
        RunIter::Memory(records.iter_ascending(Bound::Included(&start)))
    }
}

impl Iterator for RunIter<'_> {
    type Item = Result<KvRecord, SegmentDamage>;

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            RunIter::Memory(records) => records.next().map(|(_, logged)| Ok(logged.record.clone())),
            RunIter::File {
                segment,
                row,
                read_ahead: ahead,
            } => {
                if *row == segment.change_count() {
                    return None;
                }
                ahead.prefetch_from(segment, *row);
                *row += 1;
                let stored = segment.read_row(*row - 1);
                Some(stored.and_then(|stored| decode_record(segment, stored)))
            }
        }
    }
}
