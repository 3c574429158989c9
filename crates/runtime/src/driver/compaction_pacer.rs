//! Paces compaction in slices short enough that a queued request barely notices, with pauses between them.
//!
//! The configured step (`--compaction-batch-limit` records, then `--compaction-sleep-interval`) is split
//! proportionally: a tenth of the records is followed by a tenth of the pause. etcd visits each record once.
//! We take up to three passes, of which only the last removes anything. The others are much faster, so they
//! get a shorter pause.
//!
//! Each change that clients write meanwhile *earns* more records, which need no pause, so the pace follows the writes.
//! But a record from the disk takes a hundred times as long as a cached one, and would crowd out the writes that have
//! earned it. So a compaction that is behind gets only a share of the thread's time. The share grows with each compaction
//! that arrives before the last has ended, until they keep up.

use std::time::Duration;

use kvorum_proto::ids::Moment;

/// Records per compaction slice.
const SLICE_RECORDS: usize = 100;

/// Shortens the pause after a compaction step that removed no records.
const SCAN_PAUSE_DIVISOR: u32 = 4;

/// Three passes visit each change, so a compaction takes about half the time in which its changes were written, or
/// less. A faster pace would take more CPU from the writes of a busy member.
const RECORDS_PER_CHANGE: u64 = 6;

/// The thread's time is divided by weight. Each compaction weighs 1, so the first gets a third.
const OTHER_WORK_WEIGHT: u32 = 2;

/// The highest weight of compactions. They have it at once while memory is tight.
const COMPACTION_WEIGHT_MAX: u32 = 8;

/// A share that was not used, or was exceeded, counts for this long. That covers an iteration of an overloaded member.
const SHARE_WINDOW: Duration = Duration::from_millis(30);

/// What the pacer learns after each slice.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SliceReport {
    pub(crate) ended_at: Moment,
    pub(crate) took: Duration,
    pub(crate) has_removed: bool,
    /// The number of changes that the store has had so far.
    pub(crate) changes: u64,
    /// That of the newest compaction.
    pub(crate) compacted_revision: i64,
    pub(crate) is_memory_tight: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CompactionPacer {
    records: usize,
    /// The pause after a compaction step that removed records.
    pause: Duration,
    next: Moment,
    /// `None` while no compaction is running.
    last: Option<SliceReport>,
    /// Records that the writes have earned, and that no slice has visited yet.
    earned: u64,
    /// Compactions that have arrived while another was running.
    overruns: u32,
    /// The slices so far have used the compaction's share of the time up to this moment.
    share_used_until: Moment,
}

impl CompactionPacer {
    pub(crate) fn new(step_records: usize, pause: Duration) -> Self {
        let slices = step_records.div_ceil(SLICE_RECORDS).max(1);
        let slices = u32::try_from(slices).unwrap_or(u32::MAX);
        Self {
            records: step_records.clamp(1, SLICE_RECORDS),
            pause: pause / slices,
            ..Self::default()
        }
    }

    pub(crate) fn slice_records(&self) -> usize {
        self.records
    }

    /// A moment in the past lets the next slice run in the same iteration of the thread.
    pub(crate) fn next_slice_at(&self) -> Moment {
        self.next
    }

    pub(crate) fn on_slice(&mut self, slice: SliceReport) {
        let (last, now) = (self.last.replace(slice).unwrap_or(slice), slice.ended_at);
        self.earned += slice.changes.saturating_sub(last.changes) * RECORDS_PER_CHANGE;
        self.earned = self.earned.saturating_sub(self.records as u64);
        // A new compaction has arrived before this one has ended, so its share of the time is too small.
        if slice.compacted_revision != last.compacted_revision {
            self.overruns = (self.overruns + 1).min(COMPACTION_WEIGHT_MAX - 1);
        }
        self.charge_share(&slice);
        let pause = match (slice.is_memory_tight, slice.has_removed) {
            // Requests still get their turn between two slices.
            (true, _) => Duration::from_nanos(1),
            (false, true) => self.pause,
            (false, false) => self.pause / SCAN_PAUSE_DIVISOR,
        };
        self.next = if self.earned == 0 {
            now + pause
        } else if self.share_used_until <= now {
            Moment::default()
        } else {
            self.share_used_until
        };
    }

    /// Call when no compaction is left. Writes between two compactions earn nothing.
    pub(crate) fn on_finished(&mut self) {
        (self.last, self.earned, self.overruns) = (None, 0, 0);
    }

    fn charge_share(&mut self, slice: &SliceReport) {
        let weight = match slice.is_memory_tight {
            true => COMPACTION_WEIGHT_MAX,
            false => 1 + self.overruns,
        };
        // Unused time counts only within the window, or a long pause would be followed by a long stretch of compaction.
        let oldest = Moment(slice.ended_at.0.saturating_sub(slice.took + SHARE_WINDOW));
        let span = slice.took * (weight + OTHER_WORK_WEIGHT) / weight;
        self.share_used_until =
            (self.share_used_until.max(oldest) + span).min(slice.ended_at + SHARE_WINDOW);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    /// Compacts for a second beside `writes` changes, in iterations that spend 10 ms on them. Returns the number of slices.
    fn count_slices(pacer: &mut CompactionPacer, slice: &mut SliceReport, writes: u64) -> u32 {
        let (start, changes, mut slices) = (slice.ended_at, slice.changes, 0);
        while slice.ended_at < start + Duration::from_secs(1) {
            let now = slice.ended_at;
            slice.ended_at = now + 10 * MILLISECOND;
            slice.changes =
                changes + writes * slice.ended_at.since(start).as_millis() as u64 / 1000;
            while pacer.next_slice_at() <= now {
                slice.ended_at = slice.ended_at + slice.took;
                pacer.on_slice(*slice);
                slices += 1;
            }
        }
        slices
    }

    fn default_pacer_with_slices_of(took: Duration) -> (CompactionPacer, SliceReport) {
        let slice = SliceReport {
            took,
            ..SliceReport::default()
        };
        (CompactionPacer::new(1000, 10 * MILLISECOND), slice)
    }

    #[test]
    fn pace_follows_the_writes() {
        for (writes, expected) in [(10_000, 580..=620), (100_000, 5800..=6200)] {
            let (mut pacer, mut slice) = default_pacer_with_slices_of(MILLISECOND / 50);
            let slices = count_slices(&mut pacer, &mut slice, writes);
            assert!(expected.contains(&slices), "{writes}: {slices}");
        }
    }

    /// Guards against a compaction that reads from the disk until the member refuses writes.
    #[test]
    fn slow_slices_get_a_share_that_grows_with_overruns() {
        let (mut pacer, mut slice) = default_pacer_with_slices_of(MILLISECOND);
        let mut assert_percent = |pacer: &mut _, revision, is_memory_tight, expected: u32| {
            (slice.compacted_revision, slice.is_memory_tight) = (revision, is_memory_tight);
            let percent = count_slices(pacer, &mut slice, 100_000) / 10;
            assert!(percent.abs_diff(expected) <= 4, "{revision}: {percent} %");
        };
        assert_percent(&mut pacer, 1, false, 33);
        assert_percent(&mut pacer, 2, false, 50);
        assert_percent(&mut pacer, 3, false, 60);
        pacer.on_finished();
        assert_percent(&mut pacer, 4, false, 33);
        assert_percent(&mut pacer, 4, true, 80);
    }

    fn assert_slice_size_and_pauses(
        step_records: usize,
        pause: Duration,
        records: usize,
        pauses: [Duration; 2],
    ) {
        let ended_at = Moment(Duration::from_secs(7));
        let mut slices = CompactionPacer::new(step_records, pause);
        assert_eq!(slices.slice_records(), records);
        for (has_removed, pause) in [false, true].into_iter().zip(pauses) {
            slices.on_slice(SliceReport {
                ended_at,
                has_removed,
                ..SliceReport::default()
            });
            assert_eq!(slices.next_slice_at(), ended_at + pause, "{has_removed}");
        }
    }

    #[test]
    fn compaction_batch_and_pause_are_split_proportionally() {
        assert_slice_size_and_pauses(1000, 10 * MILLISECOND, 100, [MILLISECOND / 4, MILLISECOND]);
        assert_slice_size_and_pauses(50, 4 * MILLISECOND, 50, [MILLISECOND, 4 * MILLISECOND]);
        assert_slice_size_and_pauses(101, 8 * MILLISECOND, 100, [MILLISECOND, 4 * MILLISECOND]);
        assert_slice_size_and_pauses(1000, Duration::ZERO, 100, [Duration::ZERO; 2]);
    }
}
