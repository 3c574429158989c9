//! The segment life cycle: sealing, merging and deletion.
//!
//! The store does no I/O. It emits [`StoreJob`]s, and the caller reports their completion.
//!
//! A run is *sealed* when it reaches [`HISTORY_SEGMENT_BYTES`] or a checkpoint is due, and a [`SegmentEncoder`]
//! encodes it on another thread. Once the file is durable and mapped, [`Store::on_segment_written`] releases the memory.
//! The WAL has the records until then, so no response waits.
//!
//! Compaction leaves dead records in the files. A *segment merge* ([`Store::try_start_merge`]) replaces adjacent
//! segments with one that has only their live records. Crash recovery needs the old files until a checkpoint
//! without them is durable ([`Store::on_checkpoint_durable`]). They stay mapped while a view uses them.
//!
//! A merge keeps dead tombstones unless it includes the oldest run. An older file may hold a dead put of the
//! same key, which would be resurrected when a restart rebuilds the index.
//!
//! An oldest segment that stays live is never merged, so these tombstones would pile up. A *sweep* then rewrites each
//! segment that has dead records, oldest first. That removes the puts before their tombstones, so it drops both.

use std::collections::BTreeSet;

use kvorum_storage::segment::{HISTORY_SEGMENT_BYTES, Segment, SegmentId};

use crate::compaction_pass::CompactionPass;
use crate::record_log::ReplacedRuns;
use crate::segment_encoder::SegmentEncoder;
use crate::segment_tracker::{LiveDataSize, RunningMerge, StoreJob};
use crate::store::Store;
use crate::{ChangeMeta, Revision};

/// Sealed runs that may wait to be written before the store is backlogged. Their memory is about
/// twice [`HISTORY_SEGMENT_BYTES`] each.
pub const UNWRITTEN_RUNS_MAX: usize = 4;

/// The memory that a record takes beyond its size, in its run and while that is written.
pub const RUN_RECORD_BYTES: u64 = 200;

/// A merge reads at most this many times the records of a full run, unless a single segment has more. It needs 16
/// bytes of memory for each.
const MERGE_RUNS_MAX: u64 = 16;

/// A segment is merged when its live share falls below this percentage.
const LIVE_PERCENT_MIN: u64 = 70;

/// A sweep starts when the tombstones that merges have kept exceed this percentage of the live bytes, and one run.
const KEPT_TOMBSTONES_PERCENT_MAX: u64 = 10;

/// A sweep pauses while this many replaced files wait for a checkpoint, or it could double the disk use.
const SWEPT_FILES_MAX: usize = 16;

/// This many adjacent small segments are merged even without dead records.
const SMALL_SEGMENTS_MIN: usize = 4;

/// Maximum live bytes per merge, unless a single segment has more. Bounds the extra disk space that a merge
/// needs.
pub const MERGE_BYTES_MAX: u64 = 8 * HISTORY_SEGMENT_BYTES;

/// Segment statistics for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SegmentCounts {
    /// Number of segment files that hold the history.
    pub segments: usize,
    /// Stored bytes of all records in the segments.
    pub stored_bytes: u64,
    /// Stored bytes of the live records.
    pub live_bytes: u64,
    /// Number of sealed runs that are not yet written to segment files.
    pub unwritten: usize,
    /// Number of replaced segment files whose deletion waits for a checkpoint.
    pub retired: usize,
}

impl Store {
    /// Sets the size at which runs are sealed: [`HISTORY_SEGMENT_BYTES`], or less in tests. 0 counts as 1. By
    /// default the history stays in memory until [`Store::seal_active_run`].
    pub fn set_flush_threshold_bytes(&mut self, bytes: u64) {
        self.segments.seal_bytes = Some(bytes.max(1));
    }

    /// Also seals runs at this many records. Each costs about [`RUN_RECORD_BYTES`] of memory beyond its size.
    pub fn set_flush_threshold_records(&mut self, records: u64) {
        self.segments.seal_records = records.max(1);
    }

    /// Makes new segment IDs start at `id` or above, to avoid files that no checkpoint lists.
    pub fn set_min_segment_id(&mut self, id: SegmentId) {
        self.segments.next_id = self.segments.next_id.max(id.0);
    }

    /// Seals the active run and queues it for writing. Must not be called in a transaction.
    pub fn seal_active_run(&mut self) {
        if self.view.log.is_active_run_empty() {
            return;
        }
        let id = self.segments.allocate_id();
        let records = self.view.log.seal_active_run(id);
        let segments = &mut self.segments;
        segments.active_bytes = 0;
        let live = std::mem::take(&mut segments.active_live);
        segments.live.insert(id, live);
        segments.unwritten.insert(id);
        let image = SegmentEncoder::from_run(id, records);
        segments.jobs.push_back(StoreJob::Write(image));
    }

    /// Seals the active run if it has reached the segment size. Must not be called in a transaction.
    pub(crate) fn seal_if_full(&mut self) {
        if self.segments.is_active_run_full() {
            self.seal_active_run();
        }
    }

    /// Returns the next disk job. Jobs may run concurrently.
    pub fn take_job(&mut self) -> Option<StoreJob> {
        self.segments.jobs.pop_front()
    }

    /// Whether [`Store::take_job`] has a job.
    pub fn has_jobs(&self) -> bool {
        !self.segments.jobs.is_empty()
    }

    /// Reports that a segment is durable. `segment` is `None` if the merge result was empty.
    ///
    /// The store keeps nothing of the runs that it replaces, so a caller that ignores the result frees them.
    ///
    /// # Panics
    ///
    /// If no job requested this segment.
    pub fn on_segment_written(&mut self, id: SegmentId, segment: Option<Segment>) -> ReplacedRuns {
        let given = segment.as_ref().map_or(id, Segment::id);
        assert_eq!(given, id, "written segment has the wrong ID");
        if self.segments.unwritten.remove(&id) {
            let segment =
                segment.expect("writing newly sealed records must produce a segment file");
            if self.is_all_live(&segment) {
                self.segments.note_live_puts(&segment);
            }
            return self.view.log.replace_runs(&[id], Some(segment));
        }
        let merge = self.segments.running_merge.take();
        let merge = merge.filter(|merge| merge.id == id);
        let merge = merge.expect("a written segment file must belong to a pending write or merge");
        tracing::debug!(segment = %id, "finished merging segment files");
        let mut live = LiveDataSize::default();
        for source in &merge.sources {
            let source_live = self.segments.live.remove(source).unwrap_or_default();
            live.changes += source_live.changes;
            live.bytes += source_live.bytes;
            self.segments.dead_tombstone_bytes.remove(source);
        }
        self.segments.merge_cached_hashes(&merge.sources, id);
        if let Some(segment) = &segment {
            self.segments.live.insert(id, live);
            let dead = segment.stored_bytes().saturating_sub(merge.live_bytes);
            self.segments.dead_tombstone_bytes.insert(id, dead);
            if merge.compacted == self.view.compacted {
                self.segments.note_live_puts(segment);
            }
        } else {
            self.segments.invalidate_hash(id);
        }
        let freed = self.view.log.replace_runs(&merge.sources, segment);
        self.segments.retired.extend(merge.sources);
        freed
    }

    /// Whether no record of a sealed run is dead.
    fn is_all_live(&self, segment: &Segment) -> bool {
        // A running compaction knows of deaths that the live size does not show yet.
        if self.is_compacting() {
            return segment.first_revision().main > self.view.compacted;
        }
        let live = self.segments.live.get(&segment.id());
        live.is_some_and(|it| it.changes == segment.change_count() as u64)
    }

    /// Whether more than [`UNWRITTEN_RUNS_MAX`] runs are waiting to be written. Apply should then pause.
    pub fn is_backlogged(&self) -> bool {
        self.segments.unwritten.len() > UNWRITTEN_RUNS_MAX
    }

    /// Reports a durable checkpoint, and queues the deletion of replaced segments that it does not list.
    pub fn on_checkpoint_durable(&mut self, listed: &[SegmentId]) {
        let listed: BTreeSet<_> = listed.iter().copied().collect();
        let obsolete: Vec<SegmentId> = self.segments.retired.difference(&listed).copied().collect();
        self.segments.retired.retain(|id| listed.contains(id));
        if !obsolete.is_empty() {
            self.segments.jobs.push_back(StoreJob::Remove(obsolete));
        }
    }

    /// Queues a segment merge as a [`StoreJob::Write`] if one is worthwhile, none is running and no compaction is
    /// removing records. Returns whether it did.
    pub fn try_start_merge(&mut self) -> bool {
        self.start_merge_up_to(MERGE_BYTES_MAX)
    }

    /// The same for a disk with room for only one merge of `bytes_max` live bytes. Its sources stay until a checkpoint,
    /// which a second merge could leave without space.
    pub fn try_start_merge_on_tight_disk(&mut self, bytes_max: u64) -> bool {
        self.segments.retired.is_empty() && self.start_merge_up_to(bytes_max.min(MERGE_BYTES_MAX))
    }

    fn start_merge_up_to(&mut self, bytes_max: u64) -> bool {
        let pass = self.passes.front();
        if self.segments.running_merge.is_some() || pass.is_some_and(CompactionPass::is_removing) {
            return false;
        }
        // A pending compaction still has to hash its garbage. That of earlier ones must not wait for it, because
        // compactions can follow each other without a break.
        let compacted = pass.map_or(self.view.compacted, |it| it.previous);
        let (sources, swept_below) = if let Some(sources) = self.pick_merge_sources(bytes_max) {
            (sources, 0)
        } else if bytes_max == MERGE_BYTES_MAX
            && self.segments.retired.len() < SWEPT_FILES_MAX
            && let Some(source) = self.advance_sweep(compacted)
        {
            (vec![source], self.segments.sweep_below)
        } else {
            return false;
        };
        let id = self.segments.allocate_id();
        let ids: Vec<SegmentId> = sources.iter().map(Segment::id).collect();
        let first = self.view.log.segments().next().map(|(id, _)| id);
        let is_oldest = ids.first().copied() == first;
        tracing::debug!(segment = %id, sources = ids.len(), "starting to merge segment files");
        self.segments.running_merge = Some(RunningMerge {
            id,
            live_bytes: ids.iter().map(|id| self.segments.live[id].bytes).sum(),
            sources: ids,
            compacted,
        });
        let index = (self.view.index.clone(), compacted);
        let image = SegmentEncoder::merging_segments(id, sources, index, (is_oldest, swept_below));
        self.segments.jobs.push_back(StoreJob::Write(image));
        true
    }

    /// Whether a segment merge is running.
    pub fn is_merging(&self) -> bool {
        self.segments.running_merge.is_some()
    }

    /// The segments that merges have replaced, and whose files wait for a checkpoint.
    pub fn retired_segments(&self) -> impl Iterator<Item = SegmentId> + '_ {
        self.segments.retired.iter().copied()
    }

    /// Returns segment statistics.
    pub fn segment_counts(&self) -> SegmentCounts {
        let mut counts = SegmentCounts {
            unwritten: self.segments.unwritten.len(),
            retired: self.segments.retired.len(),
            ..SegmentCounts::default()
        };
        for (id, segment) in self.view.log.segments() {
            let Some(segment) = segment else { continue };
            counts.segments += 1;
            counts.stored_bytes += segment.stored_bytes();
            counts.live_bytes += self.segments.live.get(&id).map_or(0, |live| live.bytes);
        }
        counts
    }

    /// Updates the run's bookkeeping after a change was removed from the index.
    pub(crate) fn mark_record_dead(&mut self, change: &ChangeMeta) {
        let at = change.mod_revision();
        let segments = &mut self.segments;
        // Keep a dead tombstone while segments may hold older puts of its key, or a restart would resurrect
        // them.
        let is_needed = change.is_tombstone() && self.view.log.segments().next().is_some();
        let live = match self.view.log.segment_containing(at) {
            None if is_needed => Some(&mut segments.active_live),
            None => {
                let record = self.view.log.remove_from_active_run(at);
                let bytes = record.map_or(0, |record| record.encoded().len());
                segments.active_bytes = segments.active_bytes.saturating_sub(bytes as u64);
                Some(&mut segments.active_live)
            }
            Some(id) => segments.live.get_mut(&id),
        };
        live.expect("every segment must have a tracked size of live data")
            .remove(change);
    }

    /// Starts a sweep if one is due, and returns its next segment, which the caller must merge.
    fn advance_sweep(&mut self, compacted: i64) -> Option<Segment> {
        let tracker = &mut self.segments;
        if tracker.sweep_next.is_none() && compacted > tracker.sweep_below {
            let kept: u64 = tracker.dead_tombstone_bytes.values().sum();
            let live: u64 = tracker.live.values().map(|it| it.bytes).sum();
            let run = tracker.seal_bytes.unwrap_or(HISTORY_SEGMENT_BYTES);
            if kept > run.max(live * KEPT_TOMBSTONES_PERCENT_MAX / 100) {
                (tracker.sweep_below, tracker.sweep_next) = (compacted, Some(Revision::default()));
            }
        }
        let next = tracker.sweep_next.take()?;
        // The sweep must not pass an unwritten run, which may hold dead puts.
        let written = self.view.log.segments().map_while(|(_, segment)| segment);
        let source = written
            .skip_while(|it| it.last_revision() < next)
            .take_while(|it| it.first_revision().main < tracker.sweep_below)
            .find(|it| tracker.live[&it.id()].changes < it.change_count() as u64)?;
        tracker.sweep_next = Some(source.last_revision().next_sub());
        Some(source.clone())
    }

    /// Picks segments to merge: the first adjacent ones with much dead data, else the first group of small
    /// ones.
    fn pick_merge_sources(&self, bytes_max: u64) -> Option<Vec<Segment>> {
        let mut candidates = Vec::new();
        for (id, segment) in self.view.log.segments() {
            // Stop at the first unwritten segment. Written ones rarely follow it, and they can wait for the
            // next merge.
            let Some(segment) = segment else { break };
            let live = self.segments.live.get(&id).map_or(0, |live| live.bytes);
            // A merge of the oldest segment drops its dead tombstones.
            let dead = self
                .segments
                .dead_tombstone_bytes
                .get(&id)
                .copied()
                .unwrap_or(0);
            let kept_dead = if candidates.is_empty() { 0 } else { dead };
            candidates.push(MergeCandidate {
                segment,
                needed_bytes: live + kept_dead,
            });
        }
        let mostly_dead = |candidate: &MergeCandidate<'_>| {
            candidate.needed_bytes * 100 < candidate.segment.stored_bytes() * LIVE_PERCENT_MIN
        };
        let seal_bytes = self.segments.seal_bytes.unwrap_or(HISTORY_SEGMENT_BYTES);
        let records_max = self.segments.seal_records.saturating_mul(MERGE_RUNS_MAX);
        let records = |candidate: &MergeCandidate<'_>| candidate.segment.change_count() as u64;
        // Enough small segments must fit into one merge, or it would repeat without a gain.
        let small = |candidate: &MergeCandidate<'_>| {
            candidate.needed_bytes < (seal_bytes / 2).min(bytes_max / SMALL_SEGMENTS_MIN as u64)
                && records(candidate) <= records_max / SMALL_SEGMENTS_MIN as u64
        };
        let group = find_merge_group(&candidates, mostly_dead, 1, bytes_max)
            .or_else(|| find_merge_group(&candidates, small, SMALL_SEGMENTS_MIN, bytes_max))?;
        let (mut sources, mut total) = (Vec::new(), 0);
        for candidate in group {
            total += records(candidate);
            if total > records_max && !sources.is_empty() {
                break;
            }
            sources.push(candidate.segment.clone());
        }
        Some(sources)
    }
}

struct MergeCandidate<'a> {
    segment: &'a Segment,
    /// Stored bytes that a merge would keep.
    needed_bytes: u64,
}

/// Finds the first group of at least `min_len` adjacent candidates that match `predicate`.
fn find_merge_group<'a, 'b>(
    candidates: &'a [MergeCandidate<'b>],
    predicate: impl Fn(&MergeCandidate<'_>) -> bool,
    min_len: usize,
    bytes_max: u64,
) -> Option<&'a [MergeCandidate<'b>]> {
    candidates
        .chunk_by(|a, b| predicate(a) && predicate(b))
        .filter(|group| predicate(&group[0]))
        .map(|group| trim_merge_group(group, bytes_max))
        .find(|group| group.len() >= min_len)
}

/// Limits a group to `bytes_max`. Also drops leading segments that are larger than all the rest, so
/// that a large segment is not rewritten for each small one after it.
fn trim_merge_group<'a, 'b>(
    mut group: &'a [MergeCandidate<'b>],
    bytes_max: u64,
) -> &'a [MergeCandidate<'b>] {
    // A running total, because a compaction can put all segments into one group, and writes wait for this.
    let mut bytes: u64 = group.iter().map(|candidate| candidate.needed_bytes).sum();
    while let [first, rest @ ..] = group
        && !rest.is_empty()
        && first.needed_bytes > bytes - first.needed_bytes
    {
        bytes -= first.needed_bytes;
        group = rest;
    }
    while let [rest @ .., last] = group
        && !rest.is_empty()
        && bytes > bytes_max
    {
        bytes -= last.needed_bytes;
        group = rest;
    }
    group
}

#[cfg(test)]
mod tests {
    use kvorum_storage::segment::{Segment, SegmentBuilder, SegmentEntry, SegmentId};

    use super::{MergeCandidate, trim_merge_group};
    use crate::Revision;

    /// Trims a group of segments with these sizes in MiB.
    fn trim(sizes: &[u64]) -> Vec<u64> {
        let mut builder = SegmentBuilder::new(SegmentId(1));
        builder.push(&SegmentEntry {
            revision: Revision::start_of(2),
            key: b"k",
            create_revision: 2,
            version: 1,
            lease: 0,
            stored_bytes: 3,
            frees_bytes: 0,
            encoded: b"\x0a\x01k",
        });
        let segment = &Segment::open(SegmentId(1), builder.finish()).unwrap();
        let candidate = |size: &u64| MergeCandidate {
            segment,
            needed_bytes: size << 20,
        };
        let group: Vec<_> = sizes.iter().map(candidate).collect();
        let trimmed = trim_merge_group(&group, crate::MERGE_BYTES_MAX).iter();
        trimmed.map(|it| it.needed_bytes >> 20).collect()
    }

    #[test]
    fn merge_group_loses_large_leading_segments_and_its_excess() {
        assert_eq!(trim(&[0, 0]), [0, 0]);
        assert_eq!(trim(&[3, 1, 2]), [3, 1, 2]);
        assert_eq!(trim(&[9, 4, 1, 2]), [1, 2]);
        assert_eq!(trim(&[4, 2, 1]), [1]);
        assert_eq!(trim(&[99, 30, 34, 0, 1]), [30, 34, 0]);
        assert_eq!(trim(&[70, 80]), [70]);
    }

    /// Guards against summing the group again for each segment that is dropped, which would time out here.
    #[test]
    fn huge_merge_group_is_trimmed_in_linear_time() {
        assert_eq!(trim(&vec![4; 4_000_000]), [4; 16]);
    }
}
