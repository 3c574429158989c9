//! A run: consecutive records, in memory or in a segment.

use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;

use kvorum_storage::segment::{Ahead, Damage, Entry, Fault, Segment, SegmentId, Stored};

use crate::btree::{Iter, Tree, Weigh};
use crate::record::Outline;
use crate::{Record, Revision};

#[derive(Clone, Debug)]
pub(crate) struct Logged {
    pub(super) record: Record,
    /// Logical bytes freed when this revision is compacted.
    pub(super) frees_bytes: u64,
}

impl Weigh for Logged {
    const COMES_IN_ORDER: bool = true;

    fn weight(&self) -> i64 {
        self.frees_bytes as i64
    }
}

/// Records in memory, ascending by revision.
pub(crate) type Records = Tree<Vec<Revision>, Logged>;

/// A run that accepts no more records.
#[derive(Clone, Debug)]
pub(crate) struct Sealed {
    /// The revision of the last record.
    pub(super) last: Revision,
    pub(super) id: SegmentId,
    pub(super) held: RunRecords,
}

/// The records of one run, wherever they are stored. A clone costs a few reference counts.
#[derive(Clone, Debug)]
pub(crate) enum RunRecords {
    /// In memory, until the segment file is written.
    Memory(Records),
    /// In a segment file.
    File(Arc<Segment>),
}

impl Sealed {
    pub(super) fn of_segment(segment: Segment) -> Self {
        Sealed {
            last: segment.last().into(),
            id: segment.id(),
            held: RunRecords::File(Arc::new(segment)),
        }
    }

    pub(super) fn first(&self) -> Revision {
        match &self.held {
            RunRecords::Memory(records) => {
                let first = records.ascend(Bound::Unbounded).next();
                first.map_or(self.last, |(revision, _)| *revision)
            }
            RunRecords::File(segment) => segment.first().into(),
        }
    }

    /// `at` must come from the index.
    pub(super) fn read(&self, at: Revision) -> Result<Record, Damage> {
        match &self.held {
            RunRecords::Memory(records) => Ok(read(records, at)),
            RunRecords::File(segment) => {
                let stored = segment.find(at.into())?;
                // The key table that the index was built from and the revision table disagree.
                let stored = stored.ok_or_else(|| malformed(segment, at))?;
                decode(segment, stored)
            }
        }
    }

    pub(super) fn from(&self, start: Revision) -> RunIter<'_> {
        match &self.held {
            RunRecords::Memory(records) => RunIter::of_records(records, start),
            RunRecords::File(segment) => RunIter::File {
                segment,
                row: segment.lower_bound(start.into()),
                ahead: Ahead::default(),
            },
        }
    }

    pub(super) fn count_from(&self, start: Revision) -> i64 {
        match &self.held {
            RunRecords::Memory(records) => count_from(records, start),
            RunRecords::File(segment) => {
                (segment.changes() - segment.lower_bound(start.into())) as i64
            }
        }
    }

    pub(super) fn frees_bytes(&self, revisions: RangeInclusive<i64>) -> Result<u64, Damage> {
        match &self.held {
            RunRecords::Memory(records) => Ok(frees_bytes(records, revisions)),
            RunRecords::File(segment) => segment.frees_bytes(revisions),
        }
    }
}

/// `at` must come from the index.
pub(super) fn read(records: &Records, at: Revision) -> Record {
    let logged = records.get(&at);
    let logged = logged.expect("every indexed change has a record");
    logged.record.clone()
}

pub(super) fn count_from(records: &Records, start: Revision) -> i64 {
    records.sum().entries - records.sum_before(Bound::Excluded(&start)).entries
}

pub(super) fn frees_bytes(records: &Records, revisions: RangeInclusive<i64>) -> u64 {
    let (first, last) = revisions.into_inner();
    let mut sum = records.sum_before(Bound::Included(&Revision::end_of(last)));
    sum -= records.sum_before(Bound::Excluded(&Revision::start_of(first)));
    sum.weight as u64
}

fn decode(segment: &Segment, stored: Stored) -> Result<Record, Damage> {
    let at = stored.place.into();
    Record::decode(at, stored.encoded).ok_or_else(|| malformed(segment, at))
}

/// For a record with a valid checksum but invalid contents.
fn malformed(segment: &Segment, at: Revision) -> Damage {
    Damage {
        segment: segment.id(),
        offset: 0,
        fault: Fault::Frame {
            main: at.main,
            sub: at.sub,
        },
    }
}

pub(crate) fn entry(logged: &Logged) -> Entry<'_> {
    let record = &logged.record;
    let change = record.change();
    Entry {
        place: record.mod_revision().into(),
        key: record.key(),
        create_revision: change.create_revision(),
        version: change.version(),
        lease: change.lease().0,
        stored_bytes: record.stored().len() as u32,
        frees_bytes: logged.frees_bytes,
        encoded: record.encoded(),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Checksums {
    Compared,
    /// For callers that detect corruption in a later pass.
    Ignored,
}

/// Summaries of one run's records, in order.
#[derive(Debug)]
pub(super) enum OutlineIter<'a> {
    Memory(Iter<'a, Vec<Revision>, Logged>),
    File {
        segment: &'a Segment,
        row: usize,
        ahead: Ahead,
        checksums: Checksums,
    },
}

impl<'a> OutlineIter<'a> {
    pub(super) fn of_run(run: &'a Sealed, checksums: Checksums) -> Self {
        match &run.held {
            RunRecords::Memory(records) => OutlineIter::of_records(records),
            RunRecords::File(segment) => OutlineIter::File {
                segment,
                row: 0,
                ahead: Ahead::default(),
                checksums,
            },
        }
    }

    pub(super) fn of_records(records: &'a Records) -> Self {
        OutlineIter::Memory(records.ascend(Bound::Unbounded))
    }
}

impl<'a> Iterator for OutlineIter<'a> {
    type Item = Result<(Revision, Outline<'a>), Damage>;

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            OutlineIter::Memory(records) => {
                let (at, logged) = records.next()?;
                Some(Ok((*at, logged.record.outline())))
            }
            OutlineIter::File {
                segment,
                row,
                ahead,
                checksums,
            } => {
                if *row == segment.changes() {
                    return None;
                }
                ahead.reach(segment, *row);
                *row += 1;
                let read = match checksums {
                    Checksums::Compared => segment.checked(*row - 1),
                    Checksums::Ignored => segment.unchecked(*row - 1),
                };
                Some(read.and_then(|(place, encoded)| {
                    let at = place.into();
                    let outline = Outline::of(encoded).ok_or_else(|| malformed(segment, at))?;
                    Ok((at, outline))
                }))
            }
        }
    }
}

/// Records of one run, ascending.
#[derive(Debug)]
pub(super) enum RunIter<'a> {
    Memory(Iter<'a, Vec<Revision>, Logged>),
    File {
        segment: &'a Segment,
        row: usize,
        ahead: Ahead,
    },
}

impl<'a> RunIter<'a> {
    pub(super) fn of_records(records: &'a Records, start: Revision) -> Self {
        RunIter::Memory(records.ascend(Bound::Included(&start)))
    }
}

impl Iterator for RunIter<'_> {
    type Item = Result<Record, Damage>;

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            RunIter::Memory(records) => records.next().map(|(_, logged)| Ok(logged.record.clone())),
            RunIter::File {
                segment,
                row,
                ahead,
            } => {
                if *row == segment.changes() {
                    return None;
                }
                ahead.reach(segment, *row);
                *row += 1;
                let stored = segment.at(*row - 1);
                Some(stored.and_then(|stored| decode(segment, stored)))
            }
        }
    }
}
