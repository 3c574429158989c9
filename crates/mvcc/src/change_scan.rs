//! Lists the changes of a range of revisions for a compaction, in bounded batches.
//!
//! Whole segments are listed from their key tables, many together and in key order. That reads no values, and the
//! compaction visits each leaf of the index once instead of once per change. The rest comes from the records.
//!
//! The changes of the first revision come first, and each key's changes come oldest first.

use std::ops::{Range, RangeInclusive};

use kvorum_storage::segment::{MergedKeyTables, Segment, SegmentDamage, SegmentScrubber};

use crate::record_log::RecordLog;
use crate::{ChangeMeta, Revision};

/// This many key tables are read together. Each doubling costs one more comparison per change.
const MERGED_TABLES_MAX: usize = 64;

/// Verifying this much of the tables takes about as long as visiting one change.
const VERIFIED_BYTES_PER_COST: usize = 2560;

/// Reading a record costs one more change for each multiple of this size, because it may have to come from the disk.
pub(crate) const READ_BYTES_PER_COST: usize = 32 << 10;

/// A batch ends once its keys have this size.
const BATCH_KEY_BYTES: usize = 256 << 10;

#[derive(Debug)]
pub(crate) struct ChangeScan {
    revisions: RangeInclusive<i64>,
    /// The changes before this one have been listed, or are in `whole` or `tables`.
    next: Revision,
    whole: Vec<Segment>,
    /// Verifies the last of `whole`. Rows have no checksums of their own, and a wrong one could remove a live change.
    scrubber: Option<SegmentScrubber>,
    tables: Option<MergedKeyTables>,
}

#[derive(Default)]
pub(crate) struct ChangeBatch {
    keys: Vec<u8>,
    changes: Vec<(Range<usize>, ChangeMeta)>,
    /// The work that the batch took, in changes.
    pub(crate) cost: usize,
    pub(crate) is_last: bool,
}

impl ChangeBatch {
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], &ChangeMeta)> {
        let changes = self.changes.iter();
        changes.map(|(key, change)| (&self.keys[key.clone()], change))
    }

    fn push(&mut self, key: &[u8], change: ChangeMeta) {
        let start = self.keys.len();
        self.keys.extend_from_slice(key);
        self.changes.push((start..self.keys.len(), change));
        self.cost += 1;
    }

    fn is_full(&self, budget: usize) -> bool {
        self.cost >= budget || self.keys.len() >= BATCH_KEY_BYTES
    }
}

impl ChangeScan {
    pub(crate) fn new(revisions: RangeInclusive<i64>) -> Self {
        Self {
            next: Revision::start_of(*revisions.start()),
            revisions,
            whole: Vec::new(),
            scrubber: None,
            tables: None,
        }
    }

    /// Whether this change of the first revision has been listed.
    pub(crate) fn has_passed(&self, at: Revision) -> bool {
        at < self.next
    }

    /// Lists at most `budget` changes. An empty batch need not be the last.
    pub(crate) fn next_batch(
        &mut self,
        log: &RecordLog,
        budget: usize,
    ) -> Result<ChangeBatch, SegmentDamage> {
        let mut batch = ChangeBatch::default();
        while !batch.is_full(budget) && !batch.is_last {
            if let Some(tables) = &mut self.tables {
                match tables.advance()? {
                    Some(row) => batch.push(tables.key(), ChangeMeta::from_key_row(&row)),
                    None => self.tables = None,
                }
            } else if let Some(scrubber) = &mut self.scrubber {
                match scrubber.verify_tables_step(budget.saturating_mul(VERIFIED_BYTES_PER_COST))? {
                    0 => self.scrubber = None,
                    bytes => batch.cost += bytes / VERIFIED_BYTES_PER_COST,
                }
            } else if let Some(segment) = self.next_whole_segment(log) {
                self.scrubber = Some(SegmentScrubber::new(segment.clone()));
                self.next = segment.last_revision().next_sub();
                self.whole.push(segment.clone());
            } else if self.whole.is_empty() {
                self.list_records(log, budget, &mut batch)?;
            } else {
                self.tables = Some(MergedKeyTables::new(&std::mem::take(&mut self.whole))?);
            }
        }
        Ok(batch)
    }

    fn next_whole_segment<'a>(&self, log: &'a RecordLog) -> Option<&'a Segment> {
        log.first_segment_from(self.next).filter(|segment| {
            let first = segment.first_revision();
            self.whole.len() < MERGED_TABLES_MAX
                && first >= self.next
                && first.main > *self.revisions.start()
                && segment.last_revision().main <= *self.revisions.end()
        })
    }

    /// Stops at the end of a segment, because a whole one may follow.
    fn list_records(
        &mut self,
        log: &RecordLog,
        budget: usize,
        batch: &mut ChangeBatch,
    ) -> Result<(), SegmentDamage> {
        let segment = log.first_segment_from(self.next);
        let segment_end = segment.map(Segment::last_revision);
        for record in log.iter_from(self.next) {
            let record = record?;
            let at = record.mod_revision();
            if at.main > *self.revisions.end() {
                break;
            }
            batch.push(record.key(), record.change_meta());
            batch.cost += record.encoded().len() / READ_BYTES_PER_COST;
            self.next = at.next_sub();
            if batch.is_full(budget) || Some(at) == segment_end {
                return Ok(());
            }
        }
        batch.is_last = true;
        Ok(())
    }
}
