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

mod entry;
mod lengths;
mod memory;
mod packed;
mod queue;
mod run;

use std::ops::RangeInclusive;
use std::sync::Arc;

use kvorum_storage::segment::{Segment, SegmentDamage, SegmentId};

use crate::record::RecordSummary;
use crate::{ChangeMeta, KvRecord, Revision};
pub(crate) use entry::RecordLogEntry;
pub(crate) use lengths::LengthOrSummary;
use lengths::RecordLengthIter;
pub(crate) use memory::InMemoryRecords;
pub(crate) use packed::PackedRecords;
pub(crate) use queue::{LocatedRecord, RecordQueue};
use run::{ChecksumMode, RunIter, SealedRun};
pub(crate) use run::{RunRecords, decode_record};

/// Runs that a segment has replaced. Dropping them can take milliseconds, so a running member does it
/// on another thread.
#[derive(Debug)]
pub struct ReplacedRuns(#[expect(dead_code, reason = "it is only dropped")] Vec<SealedRun>);

/// All records of the store, ascending by revision. A clone costs a few reference counts.
#[derive(Clone, Debug, Default)]
pub(crate) struct RecordLog {
    sealed: Arc<Vec<SealedRun>>,
    active: InMemoryRecords,
}

impl RecordLog {
    /// Creates a record log from segment files, which must be in revision order.
    pub(crate) fn from_segments(segments: Vec<Segment>) -> Self {
        RecordLog {
            sealed: Arc::new(segments.into_iter().map(SealedRun::from_segment).collect()),
            active: InMemoryRecords::default(),
        }
    }

    /// Appends a record to the active run. `frees_bytes` is the size that a compaction past this record will
    /// free.
    pub(crate) fn append(&mut self, record: KvRecord, frees_bytes: u64) {
        let revision = record.mod_revision();
        assert!(
            self.last_revision().is_none_or(|last| last < revision),
            "records must be appended in revision order"
        );
        self.active.append(RecordLogEntry {
            record,
            frees_bytes,
        });
    }

    /// Shrinks the active run, which must then be sealed before a record is removed.
    pub(crate) fn pack_active_run(&mut self, next: &KvRecord) {
        self.active.pack_if_worthwhile(next);
    }

    pub(crate) fn remove_from_active_run(&mut self, at: Revision) -> Option<KvRecord> {
        self.active.remove(at)
    }

    /// Reads the full record that a key index entry refers to.
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] if its segment is corrupt.
    pub(crate) fn read(&self, change: &ChangeMeta) -> Result<KvRecord, SegmentDamage> {
        let at = change.mod_revision();
        match self.sealed.get(self.run_index_for(at)) {
            Some(sealed) => sealed.read(at),
            None => Ok(self.active.read(at)),
        }
    }

    /// Like [`RecordLog::read`], but borrows the encoded record.
    pub(crate) fn borrow_encoded(&self, change: &ChangeMeta) -> Result<&[u8], SegmentDamage> {
        let at = change.mod_revision();
        match self.sealed.get(self.run_index_for(at)) {
            Some(sealed) => sealed.borrow_encoded(at),
            None => Ok(self.active.borrow_encoded(at)),
        }
    }

    /// Finds the record that a key index entry refers to, without touching its file.
    pub(crate) fn locate(&self, change: &ChangeMeta) -> LocatedRecord {
        let at = change.mod_revision();
        let sealed = self.sealed.get(self.run_index_for(at));
        let records = match sealed.map(|sealed| &sealed.records) {
            None => &self.active,
            Some(RunRecords::Memory(records)) => records,
            Some(RunRecords::File(segment)) => {
                return LocatedRecord::File {
                    segment: Arc::clone(segment),
                    at,
                    bytes: change.stored_bytes() as usize,
                };
            }
        };
        LocatedRecord::Memory(records.read(at))
    }

    /// Iterates over the records at or after `start`.
    pub(crate) fn iter_from(
        &self,
        start: Revision,
    ) -> impl Iterator<Item = Result<KvRecord, SegmentDamage>> + '_ {
        let sealed = self.sealed[self.run_index_for(start)..].iter();
        sealed
            .flat_map(move |sealed| sealed.iter_from(start))
            .chain(RunIter::Memory(self.active.iter_from(start)))
    }

    /// Like [`RecordLog::iter_from`], but borrows the records.
    pub(crate) fn record_summaries(
        &self,
        start: Revision,
    ) -> impl Iterator<Item = Result<(Revision, RecordSummary<'_>), SegmentDamage>> + '_ {
        self.iter_runs(start)
            .flat_map(|mut run| std::iter::from_fn(move || run.next_summary(ChecksumMode::Verify)))
    }

    /// Yields each record's length, or its summary where the segment's tables are not enough.
    pub(crate) fn record_lengths(
        &self,
        compacted: i64,
    ) -> impl Iterator<Item = Result<LengthOrSummary<'_>, SegmentDamage>> + '_ {
        self.iter_runs(Revision::default())
            .flat_map(move |run| RecordLengthIter::new(run, compacted))
    }

    fn iter_runs(&self, start: Revision) -> impl Iterator<Item = RunIter<'_>> {
        let sealed = self.sealed[self.run_index_for(start)..].iter();
        let sealed = sealed.map(move |run| run.iter_from(start));
        sealed.chain([RunIter::Memory(self.active.iter_from(start))])
    }

    /// Number of records above a store revision.
    pub(crate) fn count_records_above_revision(&self, revision: i64) -> i64 {
        let start = Revision::end_of(revision);
        let sealed = self.sealed[self.run_index_for(start)..].iter();
        let sealed: i64 = sealed.map(|sealed| sealed.count_from(start)).sum();
        sealed + self.active.count_from(start)
    }

    /// Bytes freed by compacting past the records with these revisions.
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] if a segment is corrupt.
    pub(crate) fn bytes_freed_by_compacting(
        &self,
        revisions: RangeInclusive<i64>,
    ) -> Result<u64, SegmentDamage> {
        let start = Revision::start_of(*revisions.start());
        let mut sum = self.active.bytes_freed_by_compacting(revisions.clone());
        for sealed in &self.sealed[self.run_index_for(start)..] {
            sum += sealed.bytes_freed_by_compacting(revisions.clone())?;
        }
        Ok(sum)
    }

    pub(crate) fn last_revision(&self) -> Option<Revision> {
        let active = self.active.last_revision();
        active.or_else(|| self.sealed.last().map(|sealed| sealed.last))
    }

    /// The segment that holds revision `at`, or `None` if it is in the active run.
    pub(crate) fn segment_containing(&self, at: Revision) -> Option<SegmentId> {
        self.sealed
            .get(self.run_index_for(at))
            .map(|sealed| sealed.id)
    }

    /// The first segment that a scan from `start` reads, or `None` if that run is still in memory.
    pub(crate) fn first_segment_from(&self, start: Revision) -> Option<&Segment> {
        match &self.sealed.get(self.run_index_for(start))?.records {
            RunRecords::Memory(_) => None,
            RunRecords::File(segment) => Some(segment),
        }
    }

    pub(crate) fn is_active_run_empty(&self) -> bool {
        self.active.is_empty()
    }

    /// Closes the active run, which must not be empty. Its records become segment `id`.
    pub(crate) fn seal_active_run(&mut self, id: SegmentId) -> InMemoryRecords {
        let last = self
            .last_revision()
            .expect("cannot seal the in-memory records into a segment: there are none");
        self.active.finish_packing();
        let records = std::mem::take(&mut self.active);
        Arc::make_mut(&mut self.sealed).push(SealedRun {
            last,
            id,
            records: RunRecords::Memory(records.clone()),
        });
        records
    }

    /// Replaces one or more adjacent runs with their segment, which is `None` if no record survived.
    pub(crate) fn replace_runs(
        &mut self,
        sources: &[SegmentId],
        segment: Option<Segment>,
    ) -> ReplacedRuns {
        let runs = Arc::make_mut(&mut self.sealed);
        let start = runs.iter().position(|run| Some(&run.id) == sources.first());
        let start = start.expect("a segment being replaced must be in the store's record log");
        let replaced = start..start + sources.len();
        let ids: Vec<SegmentId> = runs[replaced.clone()].iter().map(|run| run.id).collect();
        assert_eq!(
            ids, sources,
            "segments being replaced must be adjacent in the store's record log"
        );
        let freed = runs.splice(replaced, segment.map(SealedRun::from_segment));
        ReplacedRuns(freed.collect())
    }

    /// The segments of the sealed runs, in order; `None` for those that are not written yet.
    pub(crate) fn segments(&self) -> impl Iterator<Item = (SegmentId, Option<&Segment>)> {
        self.sealed.iter().map(|sealed| match &sealed.records {
            RunRecords::Memory(_) => (sealed.id, None),
            RunRecords::File(segment) => (sealed.id, Some(segment.as_ref())),
        })
    }

    /// The records of all runs, in order. The active run comes last, unless it is empty.
    pub(crate) fn runs(&self) -> impl Iterator<Item = RunRecords> {
        let sealed = self.sealed.iter().map(|sealed| sealed.records.clone());
        let active = (!self.active.is_empty()).then(|| RunRecords::Memory(self.active.clone()));
        sealed.chain(active)
    }

    /// The index of the run that holds `at`; `sealed.len()` means the active run.
    fn run_index_for(&self, at: Revision) -> usize {
        self.sealed.partition_point(|sealed| sealed.last < at)
    }

    pub(crate) fn check_invariants(&self) {
        self.active.check_invariants();
        let mut end = None;
        for sealed in self.sealed.iter() {
            if let RunRecords::Memory(records) = &sealed.records {
                records.check_invariants();
                let last = records.last_revision();
                assert_eq!(
                    last,
                    Some(sealed.last),
                    "a sealed run of records has a cached last revision that differs from its \
                     last record"
                );
            }
            assert!(
                end < Some(sealed.first_revision().main),
                "the records of one revision must not span two segments"
            );
            assert!(
                sealed.first_revision() <= sealed.last,
                "a sealed run of records must not be empty"
            );
            end = Some(sealed.last.main);
        }
        let first = self.active.first_revision().map(|at| at.main);
        assert!(
            first.is_none() || end < first,
            "unsealed records must be newer than all sealed ones"
        );
    }
}
