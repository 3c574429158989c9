//! Decides when history has to give way, for `--kvorum-compact-when-full`.
//!
//! Each member watches its own quota, memory and disk, and proposes an ordinary compaction when one of them is nearly
//! full. It knows the age of a revision only from having seen it, so after a start or a lag it waits for the minimum age.
//!
//! # Invariants
//!
//! - No revision is compacted that was still current the minimum age ago.
//! - A compaction frees a quarter of the store, or else all that is old enough. It also frees all once writes are
//!   held back.

use std::collections::VecDeque;
use std::time::Duration;

use kvorum_mvcc::View;
use kvorum_proto::ids::Moment;
use kvorum_storage::segment::SegmentDamage;

use crate::quota::Quota;

/// History gives way at this share of the quota, which is below the one at which monitoring warns.
const QUOTA_PERCENT: u64 = 75;

/// One compaction frees the store's size divided by this.
const FREED_DIVISOR: u64 = 4;

/// A compaction that frees less than the store's size divided by this is *petty*.
const PETTY_DIVISOR: u64 = 200;

/// The time between petty compactions, and after any for memory or the disk, which are freed with a delay. Those do
/// not wait if the store has grown back, or writes are held back.
const PAUSE: Duration = Duration::from_secs(5);

/// History is kept for longer than the minimum age by at most one part in this many.
const SAMPLES_PER_AGE: u32 = 32;
const SAMPLE_INTERVAL_MIN: Duration = Duration::from_millis(10);

/// The resource that is nearly full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FullResource {
    /// `--quota-backend-bytes`.
    Quota,
    /// `--kvorum-memory-limit`.
    Memory,
    /// The disk of the data directory or the WAL.
    Disk,
}

impl FullResource {
    /// The name in logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Quota => "quota",
            Self::Memory => "memory",
            Self::Disk => "disk",
        }
    }
}

/// A member's limits, as they are now.
#[derive(Clone, Copy, Debug)]
pub struct Fullness {
    /// The member's quota.
    pub quota: Quota,
    /// Whether writes will soon wait for memory.
    pub is_memory_tight: bool,
    /// Whether the disk will soon be too full for writes.
    pub is_disk_filling: bool,
    /// Whether writes already wait for memory, or are refused for the disk.
    pub holds_back_writes: bool,
    /// Whether an earlier compaction is still removing records.
    pub is_compacting: bool,
}

/// A compaction to propose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DueCompaction {
    /// The revision to compact to.
    pub revision: i64,
    /// Why it is due.
    pub cause: FullResource,
    /// How much it frees of the quota.
    pub freed_bytes: u64,
}

/// See the module documentation.
#[derive(Debug)]
pub struct CompactWhenFull {
    age_min: Duration,
    /// Revisions and when they were seen, oldest first. Only the first may have reached the minimum age.
    samples: VecDeque<(Moment, i64)>,
    paused_until: Moment,
    size_before_compaction: u64,
}

impl CompactWhenFull {
    /// Keeps the history of the last `age_min`.
    pub fn new(age_min: Duration) -> Self {
        Self {
            age_min,
            samples: VecDeque::new(),
            paused_until: Moment::default(),
            size_before_compaction: 0,
        }
    }

    /// The size of the store from which its history gives way to `quota`.
    pub fn threshold_bytes(quota: Quota) -> u64 {
        match quota {
            Quota::Bytes(quota) => quota / 100 * QUOTA_PERCENT,
            Quota::Unlimited => u64::MAX,
        }
    }

    /// How often [`CompactWhenFull::poll`] should be called at least.
    pub fn sample_interval(&self) -> Duration {
        (self.age_min / SAMPLES_PER_AGE).max(SAMPLE_INTERVAL_MIN)
    }

    /// Returns the compaction that is due, if any. `view` must have been published before `now`.
    ///
    /// # Errors
    /// [`SegmentDamage`] if a segment is corrupt.
    pub fn poll(
        &mut self,
        now: Moment,
        view: &View,
        fullness: Fullness,
    ) -> Result<Option<DueCompaction>, SegmentDamage> {
        let old_enough = self.sample(now, view.current_revision());
        let (size, is_paused) = (view.quota_bytes(), now < self.paused_until);
        let is_urgent = fullness.holds_back_writes || size > self.size_before_compaction;
        let cause = match fullness {
            _ if size >= Self::threshold_bytes(fullness.quota) => FullResource::Quota,
            // Memory and disk space are freed with a delay, so they still look full right after a compaction.
            _ if (is_paused && !is_urgent) || fullness.is_compacting => return Ok(None),
            Fullness {
                is_memory_tight: true,
                ..
            } => FullResource::Memory,
            Fullness {
                is_disk_filling: true,
                ..
            } => FullResource::Disk,
            _ => return Ok(None),
        };
        let Some(newest) = old_enough else {
            return Ok(None);
        };
        let freeable = view.bytes_freed_by_compacting(newest)?;
        // A store that stays nearly full would otherwise be compacted at each poll, for a few bytes each time.
        if freeable == 0 || (is_paused && freeable < size / PETTY_DIVISOR) {
            return Ok(None);
        }
        let wanted = match fullness.holds_back_writes {
            true => freeable,
            false => freeable.min(size / FREED_DIVISOR),
        };
        // Search for the oldest revision that frees enough, so that as much history as possible stays.
        let (mut too_old, mut revision) = (view.compact_revision(), newest);
        while too_old + 1 < revision {
            let middle = too_old.midpoint(revision);
            match view.bytes_freed_by_compacting(middle)? >= wanted {
                true => revision = middle,
                false => too_old = middle,
            }
        }
        assert!(
            revision <= newest,
            "history must not be compacted before its minimum age"
        );
        (self.paused_until, self.size_before_compaction) = (now + PAUSE, size);
        Ok(Some(DueCompaction {
            revision,
            cause,
            freed_bytes: view.bytes_freed_by_compacting(revision)?,
        }))
    }

    /// Returns the newest revision that is known to have the minimum age.
    fn sample(&mut self, now: Moment, revision: i64) -> Option<i64> {
        if (self.samples.back()).is_none_or(|(at, _)| now.since(*at) >= self.sample_interval()) {
            self.samples.push_back((now, revision));
        }
        let is_old = |(at, _): &&(Moment, i64)| now.since(*at) >= self.age_min;
        while self.samples.get(1).filter(is_old).is_some() {
            self.samples.pop_front();
        }
        self.samples
            .front()
            .filter(is_old)
            .map(|(_, revision)| *revision)
    }
}

#[cfg(test)]
mod tests {
    use kvorum_mvcc::Store;
    use kvorum_proto::ids::LeaseId;

    use super::*;

    const QUOTA_BYTES: u64 = 1 << 20;
    const ROOMY: Fullness = Fullness {
        quota: Quota::Bytes(QUOTA_BYTES),
        is_memory_tight: false,
        is_disk_filling: false,
        holds_back_writes: false,
        is_compacting: false,
    };

    /// Writes about a thousandth of the quota each second. Returns the largest size, and each compaction with its time.
    fn run(age_seconds: u64, keys: u64, fullness: Fullness) -> (u64, Vec<(u64, DueCompaction)>) {
        let mut machine = CompactWhenFull::new(Duration::from_secs(age_seconds));
        let (mut store, mut compactions) = (Store::new(), Vec::new());
        for second in 2..5000 {
            let mut txn = store.begin();
            txn.put(&(second % keys).to_be_bytes(), &[0; 950], LeaseId(0));
            assert_eq!(txn.finish().unwrap().revision as u64, second);
            let now = Moment(Duration::from_secs(second));
            if let Some(due) = machine.poll(now, &store.view(), fullness).unwrap() {
                let before = store.view().quota_bytes();
                store.compact(due.revision).unwrap();
                assert_eq!(before - store.view().quota_bytes(), due.freed_bytes);
                assert!(
                    due.revision as u64 + age_seconds <= second,
                    "{due:?} at {second}"
                );
                compactions.push((second, due));
            }
        }
        (store.view().sizes().total_bytes, compactions)
    }

    #[test]
    fn only_the_oldest_history_gives_way_to_the_quota() {
        let (peak, compactions) = run(10, 1, ROOMY);
        assert!(peak < QUOTA_BYTES * 76 / 100, "{peak}");
        for (second, due) in compactions {
            assert!(due.revision as u64 + 500 < second, "{due:?} at {second}");
        }
    }

    #[test]
    fn young_history_stays_even_if_the_quota_is_exceeded() {
        assert!(run(900, 1, ROOMY).0 < QUOTA_BYTES);
        assert!(run(1200, 1, ROOMY).0 > QUOTA_BYTES);
    }

    #[test]
    fn history_that_arrives_late_ages_from_its_arrival() {
        let mut machine = CompactWhenFull::new(Duration::from_secs(10));
        let old_enough =
            [(0, 5), (60, 5), (61, 90), (70, 90), (71, 90)].map(|(second, revision)| {
                machine.sample(Moment(Duration::from_secs(second)), revision)
            });
        assert_eq!(old_enough, [None, Some(5), Some(5), Some(5), Some(90)]);
    }

    #[test]
    fn store_without_history_is_not_compacted() {
        assert_eq!(run(10, u64::MAX, ROOMY).1, []);
    }

    #[test]
    fn store_stops_growing_while_memory_or_disk_is_short() {
        let unlimited = Fullness {
            quota: Quota::Unlimited,
            ..ROOMY
        };
        let tight = Fullness {
            is_memory_tight: true,
            ..unlimited
        };
        let filling = Fullness {
            is_disk_filling: true,
            ..unlimited
        };
        for (fullness, cause) in [(tight, FullResource::Memory), (filling, FullResource::Disk)] {
            let (peak, compactions) = run(10, 1, fullness);
            assert_eq!(compactions[0].1.cause, cause);
            assert!(compactions.is_sorted_by(|one, next| one.0 + 1 < next.0));
            assert!(peak < QUOTA_BYTES / 20, "{peak}");
        }
        assert_eq!(
            run(
                10,
                1,
                Fullness {
                    is_compacting: true,
                    ..tight
                }
            )
            .1,
            []
        );
        assert_eq!(run(10, 1, unlimited).1, []);
        let held_back = Fullness {
            holds_back_writes: true,
            ..tight
        };
        for (second, due) in run(10, 1, held_back).1 {
            assert_eq!(due.revision as u64 + 10, second);
        }
    }
}
