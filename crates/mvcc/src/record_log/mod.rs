//! The history of the store: every kept record in revision order.
//!
//! The log is a sequence of *runs*. Only the last, the active run, grows. When it is large enough it is
//! *sealed* and written as a segment, and its records are then read from the mapped file. A run stays in
//! memory until it is written, so readers never wait for that write.
//!
//! Compacted records stay here until their segment is merged. Only the index knows whether a record still
//! exists.
//!
//! Invariants:
//! - runs ascend without overlap, and no store revision spans two runs;
//! - every index entry has its record in the run that covers its revision.

mod lengths;
mod run;

use std::ops::RangeInclusive;
use std::sync::Arc;

use kvorum_storage::segment::{Damage, Segment, SegmentId};

use crate::record::Outline;
use crate::{Change, Record, Revision};
pub(crate) use lengths::Glance;
use lengths::GlanceIter;
use run::{Checksums, OutlineIter, RunIter, Sealed};
pub(crate) use run::{Records, RunRecords, entry};

/// Runs that a segment has replaced. Dropping them can take milliseconds, so it should happen off the
/// writer's thread.
#[derive(Debug)]
pub struct Freed(#[expect(dead_code, reason = "it is only dropped")] Vec<Sealed>);

/// The records, ascending by revision. A clone costs a few reference counts.
#[derive(Clone, Debug, Default)]
pub(crate) struct RecordLog {
    sealed: Arc<Vec<Sealed>>,
    active: Records,
}

impl RecordLog {
    /// `segments` must be in revision order.
    pub(crate) fn of_segments(segments: Vec<Segment>) -> Self {
        RecordLog {
            sealed: Arc::new(segments.into_iter().map(Sealed::of_segment).collect()),
            active: Records::default(),
        }
    }

    /// `frees_bytes` is the size that a compaction past this record will free.
    pub(crate) fn append(&mut self, record: Record, frees_bytes: u64) {
        let revision = record.mod_revision();
        assert!(
            self.last().is_none_or(|last| last < revision),
            "revisions ascend"
        );
        self.active.insert(
            &revision,
            run::Logged {
                record,
                frees_bytes,
            },
        );
    }

    pub(crate) fn remove_active(&mut self, at: Revision) -> Option<Record> {
        self.active.remove(&at).map(|logged| logged.record)
    }

    /// The record of an index entry.
    ///
    /// # Errors
    ///
    /// [`Damage`] if its segment is corrupt.
    pub(crate) fn read(&self, change: &Change) -> Result<Record, Damage> {
        let at = change.mod_revision();
        match self.sealed.get(self.run_at(at)) {
            Some(sealed) => sealed.read(at),
            None => Ok(run::read(&self.active, at)),
        }
    }

    /// Iterates over the records at or after `start`.
    pub(crate) fn from(
        &self,
        start: Revision,
    ) -> impl Iterator<Item = Result<Record, Damage>> + '_ {
        let sealed = self.sealed[self.run_at(start)..].iter();
        sealed
            .flat_map(move |sealed| sealed.from(start))
            .chain(RunIter::of_records(&self.active, start))
    }

    pub(crate) fn outlines(
        &self,
    ) -> impl Iterator<Item = Result<(Revision, Outline<'_>), Damage>> + '_ {
        let sealed = self.sealed.iter();
        let sealed = sealed.flat_map(|run| OutlineIter::of_run(run, Checksums::Compared));
        sealed.chain(OutlineIter::of_records(&self.active))
    }

    /// Yields each record's length, or its summary where the segment's tables are not enough.
    pub(crate) fn glances(
        &self,
        compacted: i64,
    ) -> impl Iterator<Item = Result<Glance<'_>, Damage>> + '_ {
        let sealed = self.sealed.iter();
        let sealed = sealed.flat_map(move |run| GlanceIter::of_run(run, compacted));
        sealed.chain(GlanceIter::of_records(&self.active, compacted))
    }

    /// Number of records above a store revision.
    pub(crate) fn count_above(&self, revision: i64) -> i64 {
        let start = Revision::end_of(revision);
        let sealed = self.sealed[self.run_at(start)..].iter();
        let sealed: i64 = sealed.map(|sealed| sealed.count_from(start)).sum();
        sealed + run::count_from(&self.active, start)
    }

    /// Bytes freed by compacting past the records with these revisions.
    ///
    /// # Errors
    ///
    /// [`Damage`] if a segment is corrupt.
    pub(crate) fn frees_bytes(&self, revisions: RangeInclusive<i64>) -> Result<u64, Damage> {
        let start = Revision::start_of(*revisions.start());
        let mut sum = run::frees_bytes(&self.active, revisions.clone());
        for sealed in &self.sealed[self.run_at(start)..] {
            sum += sealed.frees_bytes(revisions.clone())?;
        }
        Ok(sum)
    }

    pub(crate) fn last(&self) -> Option<Revision> {
        let active = self.active.last().map(|(revision, _)| *revision);
        active.or_else(|| self.sealed.last().map(|sealed| sealed.last))
    }

    /// Returns `None` for the active run.
    pub(crate) fn segment_of(&self, at: Revision) -> Option<SegmentId> {
        self.sealed.get(self.run_at(at)).map(|sealed| sealed.id)
    }

    /// The first segment that a scan from `start` reads, or `None` if that run is still in memory.
    pub(crate) fn segment_from(&self, start: Revision) -> Option<&Segment> {
        match &self.sealed.get(self.run_at(start))?.held {
            RunRecords::Memory(_) => None,
            RunRecords::File(segment) => Some(segment),
        }
    }

    pub(crate) fn is_active_empty(&self) -> bool {
        self.active.is_empty()
    }

    /// The active run must not be empty. Its records become segment `id`.
    pub(crate) fn seal(&mut self, id: SegmentId) -> Records {
        let last = self
            .last()
            .expect("cannot seal an empty run");
        let records = std::mem::take(&mut self.active);
        Arc::make_mut(&mut self.sealed).push(Sealed {
            last,
            id,
            held: RunRecords::Memory(records.clone()),
        });
        records
    }

    /// Replaces one or more adjacent runs with their segment, which is `None` if no record survived.
    pub(crate) fn replace(&mut self, sources: &[SegmentId], segment: Option<Segment>) -> Freed {
        let runs = Arc::make_mut(&mut self.sealed);
        let start = runs.iter().position(|run| Some(&run.id) == sources.first());
        let start = start.expect("replaced run must exist");
        let replaced = start..start + sources.len();
        let ids: Vec<SegmentId> = runs[replaced.clone()].iter().map(|run| run.id).collect();
        assert_eq!(ids, sources, "replaced runs must be adjacent");
        let freed = runs.splice(replaced, segment.map(Sealed::of_segment));
        Freed(freed.collect())
    }

    /// The segments of the sealed runs, in order; `None` for those that are not written yet.
    pub(crate) fn segments(&self) -> impl Iterator<Item = (SegmentId, Option<&Segment>)> {
        self.sealed.iter().map(|sealed| match &sealed.held {
            RunRecords::Memory(_) => (sealed.id, None),
            RunRecords::File(segment) => (sealed.id, Some(segment.as_ref())),
        })
    }

    /// The records of all runs, in order. The active run comes last, unless it is empty.
    pub(crate) fn runs(&self) -> impl Iterator<Item = RunRecords> {
        let sealed = self.sealed.iter().map(|sealed| sealed.held.clone());
        let active = (!self.active.is_empty()).then(|| RunRecords::Memory(self.active.clone()));
        sealed.chain(active)
    }

    /// Returns `sealed.len()` for the active run.
    fn run_at(&self, at: Revision) -> usize {
        self.sealed.partition_point(|sealed| sealed.last < at)
    }

    pub(crate) fn check(&self) {
        self.active.check_invariants();
        let mut end = None;
        for sealed in self.sealed.iter() {
            if let RunRecords::Memory(records) = &sealed.held {
                records.check_invariants();
                let last = records.last().map(|(revision, _)| *revision);
                assert_eq!(last, Some(sealed.last), "wrong last revision for run");
            }
            assert!(
                end < Some(sealed.first().main),
                "a revision must not span two runs"
            );
            assert!(sealed.first() <= sealed.last, "a sealed run is not empty");
            end = Some(sealed.last.main);
        }
        let active = RunIter::of_records(&self.active, Revision::default()).next();
        let active = active.and_then(Result::ok);
        let first = active.map(|record| record.mod_revision().main);
        assert!(first.is_none() || end < first, "the active run comes last");
    }
}
