//! Paces compaction in slices short enough that a queued request barely notices, with pauses between them.
//!
//! The configured step (`--compaction-batch-limit` records, then `--compaction-sleep-interval`) is split
//! proportionally: a tenth of the records is followed by a tenth of the pause. etcd visits each record once.
//! We take up to three passes, of which only the last removes anything. The others are much faster, so they
//! get a shorter pause.

use std::time::Duration;

use kvorum_proto::ids::Moment;

/// Records per compaction slice. Removing one takes a few microseconds, because it is a random access to the
/// index.
const SLICE_RECORDS: usize = 100;

/// Shortens the pause after a compaction step that removed no records.
const SCAN_PAUSE_DIVISOR: u32 = 4;

#[derive(Clone, Copy, Debug)]
pub(crate) struct CompactionPacer {
    records: usize,
    /// The pause after a compaction step that removed records.
    pause: Duration,
    next: Moment,
}

impl CompactionPacer {
    pub(crate) fn new(step_records: usize, pause: Duration) -> Self {
        let slices = step_records.div_ceil(SLICE_RECORDS).max(1);
        let slices = u32::try_from(slices).unwrap_or(u32::MAX);
        Self {
            records: step_records.min(SLICE_RECORDS),
            pause: pause / slices,
            next: Moment::default(),
        }
    }

    pub(crate) fn records_per_slice(&self) -> usize {
        self.records
    }

    pub(crate) fn next_slice_at(&self) -> Moment {
        self.next
    }

    pub(crate) fn skip_pause(&mut self, now: Moment) {
        self.next = now + Duration::from_nanos(1);
    }

    pub(crate) fn schedule_next_slice(&mut self, now: Moment, removed_records: u64) {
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
        assert_eq!(slices.records_per_slice(), records);
        for (removed, pause) in [0, 3].into_iter().zip(pauses) {
            slices.schedule_next_slice(now, removed);
            assert_eq!(slices.next_slice_at(), now + pause, "{removed} removed");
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
