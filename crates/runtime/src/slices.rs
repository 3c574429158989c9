//! Paces compaction in slices short enough that a queued request barely notices, with pauses between them.
//!
//! The configured step (`--compaction-batch-limit` records, then `--compaction-sleep-interval`) is split
//! proportionally: a tenth of the records is followed by a tenth of the pause. etcd visits each record once.
//! We take up to three passes, of which only the last removes anything. The others are much faster, so they
//! get a shorter pause.

use std::time::Duration;

use kvorum_proto::ids::Moment;

/// Each removal takes a few microseconds, because it is a random access to the index.
const SLICE_RECORDS: usize = 100;

/// Shortens the pause after a slice that removed nothing.
const LOOK_PARTS: u32 = 4;

#[derive(Clone, Copy, Debug)]
pub(super) struct Slices {
    records: usize,
    /// The pause after a slice that removed records.
    pause: Duration,
    next: Moment,
}

impl Slices {
    pub(super) fn new(step_records: usize, pause: Duration) -> Self {
        let slices = step_records.div_ceil(SLICE_RECORDS).max(1);
        let slices = u32::try_from(slices).unwrap_or(u32::MAX);
        Self {
            records: step_records.min(SLICE_RECORDS),
            pause: pause / slices,
            next: Moment::default(),
        }
    }

    pub(super) fn records(&self) -> usize {
        self.records
    }

    pub(super) fn next(&self) -> Moment {
        self.next
    }

    pub(super) fn done(&mut self, now: Moment, removed_records: u64) {
        let divisor = if removed_records == 0 { LOOK_PARTS } else { 1 };
        self.next = now + self.pause / divisor;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    fn check(step_records: usize, pause: Duration, records: usize, pauses: [Duration; 2]) {
        let now = Moment(Duration::from_secs(7));
        let mut slices = Slices::new(step_records, pause);
        assert_eq!(slices.records(), records);
        for (removed, pause) in [0, 3].into_iter().zip(pauses) {
            slices.done(now, removed);
            assert_eq!(slices.next(), now + pause, "{removed} removed");
        }
    }

    #[test]
    fn a_step_is_divided_and_its_pause_with_it() {
        check(1000, 10 * MILLISECOND, 100, [MILLISECOND / 4, MILLISECOND]);
        check(50, 4 * MILLISECOND, 50, [MILLISECOND, 4 * MILLISECOND]);
        check(101, 8 * MILLISECOND, 100, [MILLISECOND, 4 * MILLISECOND]);
        check(1000, Duration::ZERO, 100, [Duration::ZERO; 2]);
    }
}
