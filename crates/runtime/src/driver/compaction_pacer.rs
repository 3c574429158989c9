//! Paces compaction in slices short enough that a queued request barely notices, with pauses between them.
//!
//! The configured step (`--compaction-batch-limit` records, then `--compaction-sleep-interval`) is split
//! proportionally: a tenth of the records is followed by a tenth of the pause. etcd visits each record once.
//! We take up to three passes, of which only the last removes anything. The others are much faster, so they
//! get a shorter pause.
//!
//! That is the slowest pace. Each change that clients write meanwhile earns more records, which need no pause, so a
//! compaction ends before the next is due at any write rate.

use std::time::Duration;

use kvorum_proto::ids::Moment;

/// Records per compaction slice. Removing one takes a few microseconds, because it is a random access to the
/// index.
const SLICE_RECORDS: usize = 100;

/// Shortens the pause after a compaction step that removed no records.
const SCAN_PAUSE_DIVISOR: u32 = 4;

/// Three passes visit each change, so a compaction takes about half the time in which its changes were written, or
/// less. A faster pace would take more CPU from the writes of a busy member.
const RECORDS_PER_CHANGE: u64 = 6;

/// The pace of the last pass, which costs the most, while writes wait for apply. At the usual pace, a member that is short
/// of CPU would refuse writes. At this one, all passes together take five sixths of the time between two compactions.
const REMOVALS_PER_CHANGE_IN_BACKLOG: u64 = 2;

/// While the compaction is behind, a slice may be this many times as long.
const SLICE_FACTOR_MAX: usize = 10;

/// An overloaded member applies thousands of changes between two slices, and short ones would never catch up. A slice
/// therefore also takes half of what those changes have earned, up to this many records.
const OVERLOAD_SLICE_RECORDS_MAX: usize = 16_384;

#[derive(Clone, Copy, Debug)]
pub(crate) struct CompactionPacer {
    records: usize,
    /// The pause after a compaction step that removed records.
    pause: Duration,
    next: Moment,
    /// The store's count of changes at the last slice of the running compaction.
    changes: Option<u64>,
    /// Records that the writes have earned, and that no slice has visited yet.
    earned: usize,
    /// The last slice has removed records.
    is_removing: bool,
}

impl CompactionPacer {
    pub(crate) fn new(step_records: usize, pause: Duration) -> Self {
        let slices = step_records.div_ceil(SLICE_RECORDS).max(1);
        let slices = u32::try_from(slices).unwrap_or(u32::MAX);
        Self {
            records: step_records.min(SLICE_RECORDS),
            pause: pause / slices,
            next: Moment::default(),
            changes: None,
            earned: 0,
            is_removing: false,
        }
    }

    /// Returns the records of the next slice, given the number of changes that the store has had so far.
    pub(crate) fn start_slice(&mut self, changes: u64, has_backlog: bool) -> usize {
        let written = changes.saturating_sub(self.changes.replace(changes).unwrap_or(changes));
        let pace = match has_backlog && self.is_removing {
            true => REMOVALS_PER_CHANGE_IN_BACKLOG,
            false => RECORDS_PER_CHANGE,
        };
        let earned = (written * pace) as usize;
        self.earned += earned;
        let records_max =
            (earned / 2).clamp(SLICE_FACTOR_MAX * self.records, OVERLOAD_SLICE_RECORDS_MAX);
        let records = self.earned.clamp(self.records, records_max);
        self.earned = self.earned.saturating_sub(records);
        records
    }

    /// Writes between two compactions earn nothing.
    pub(crate) fn on_finished(&mut self) {
        (self.changes, self.earned) = (None, 0);
    }

    pub(crate) fn next_slice_at(&self) -> Moment {
        self.next
    }

    pub(crate) fn skip_pause(&mut self, now: Moment) {
        self.next = now + Duration::from_nanos(1);
    }

    pub(crate) fn schedule_next_slice(&mut self, now: Moment, removed_records: u64) {
        self.is_removing = removed_records > 0 && self.changes.is_some();
        if self.earned > 0 {
            return self.skip_pause(now);
        }
        let divisor = if removed_records == 0 {
            SCAN_PAUSE_DIVISOR
        } else {
            1
        };
        self.next = now + self.pause / divisor;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    fn assert_slice_size_and_pauses(
        step_records: usize,
        pause: Duration,
        records: usize,
        pauses: [Duration; 2],
    ) {
        let now = Moment(Duration::from_secs(7));
        let mut slices = CompactionPacer::new(step_records, pause);
        assert_eq!(slices.start_slice(0, false), records);
        for (removed, pause) in [0, 3].into_iter().zip(pauses) {
            slices.schedule_next_slice(now, removed);
            assert_eq!(slices.next_slice_at(), now + pause, "{removed} removed");
        }
    }

    #[test]
    fn pace_follows_the_writes() {
        let (now, mut pacer) = (
            Moment::default(),
            CompactionPacer::new(1000, 10 * MILLISECOND),
        );
        assert_eq!(
            [5000, 5200].map(|changes| pacer.start_slice(changes, false)),
            [100, 1000]
        );
        pacer.schedule_next_slice(now, 1);
        assert!(pacer.next_slice_at() < now + MILLISECOND / 100);
        assert_eq!(pacer.start_slice(5200, false), 200);
        pacer.schedule_next_slice(now, 1);
        assert_eq!(pacer.next_slice_at(), now + MILLISECOND);
        pacer.on_finished();
        assert_eq!(pacer.start_slice(9000, false), 100);
        assert_eq!(
            [10_000, 10_000, 90_000].map(|changes| pacer.start_slice(changes, false)),
            [3000, 1000, 16_384]
        );
    }

    #[test]
    fn removals_slow_down_while_writes_wait() {
        let slice_after = |removed, has_backlog| {
            let mut pacer = CompactionPacer::new(1000, 10 * MILLISECOND);
            pacer.start_slice(0, has_backlog);
            pacer.schedule_next_slice(Moment::default(), removed);
            pacer.start_slice(100, has_backlog)
        };
        assert_eq!(slice_after(50, true), 200);
        assert_eq!([slice_after(0, true), slice_after(50, false)], [600; 2]);
    }

    #[test]
    fn compaction_batch_and_pause_are_split_proportionally() {
        assert_slice_size_and_pauses(1000, 10 * MILLISECOND, 100, [MILLISECOND / 4, MILLISECOND]);
        assert_slice_size_and_pauses(50, 4 * MILLISECOND, 50, [MILLISECOND, 4 * MILLISECOND]);
        assert_slice_size_and_pauses(101, 8 * MILLISECOND, 100, [MILLISECOND, 4 * MILLISECOND]);
        assert_slice_size_and_pauses(1000, Duration::ZERO, 100, [Duration::ZERO; 2]);
    }
}
