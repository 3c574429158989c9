//! A trial: a learner with `--kvorum-serve-as-learner` that has started beside voters that run etcd.
//!
//! To Raft it is an ordinary learner, so it follows every leader. It proposes only its own name, and gives no peer a hash, a
//! digest or its state. Instead it asks the voters for their hashes. [`Trial`] decides when, and keeps the score.
//!
//! etcd has the hash of a finished compaction at hand. For any other, it reads all keys while its writes wait. So a
//! comparison gives the voters time to finish, and is repeated ever more slowly if it shows nothing.

mod record;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use kvorum_mvcc::HashKv;
use kvorum_proto::ids::{LogIndex, Moment};

pub use record::TrialRecord;

/// After this long without a match, the current keys are compared.
const INTERVAL: Duration = Duration::from_hours(1);
/// The time that etcd gets for a compaction, plus a second for each [`COMPACTED_BYTES_PER_SECOND`] of the store.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const COMPACTED_BYTES_PER_SECOND: u64 = 4 << 20;
/// A match that is later than its schedule by more than this ends a time in which nothing was compared.
const DELAY_MAX: Duration = Duration::from_mins(5);
/// A voter that has restarted has lost the hash of a compaction for good.
const COMPACTION_ATTEMPTS_MAX: u32 = 3;
/// Without a sample, entries are only counted by a later match.
const SAMPLES_MAX: usize = 1 << 16;

/// The member's state at one moment.
#[derive(Clone, Copy, Debug)]
pub struct TrialFacts {
    /// The store's revision.
    pub revision: i64,
    /// The last applied entry.
    pub applied: LogIndex,
    /// The entries up to this one came in a snapshot or checkpoint, so a match does not count them.
    pub restored: LogIndex,
    /// The size of the store.
    pub bytes: u64,
    /// The hash of the last finished compaction.
    pub compaction: Option<HashKv>,
}

/// A comparison that is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Comparison {
    /// `None` for the hash of the current keys.
    pub compaction: Option<HashKv>,
    /// The number of attempts before this one.
    pub attempts: u32,
    due: Moment,
    has_differed: bool,
}

/// The result of a comparison at a revision.
#[derive(Clone, Copy, Debug)]
pub enum Verdict {
    /// A voter that runs etcd has this member's hash.
    Match(i64),
    /// Another voter has it. That proves nothing about etcd, because Kvorum would share this member's bugs.
    MatchWithoutEtcd(i64),
    /// Most voters have another.
    Mismatch(i64),
}

/// Schedules the comparisons. It makes none after a mismatch.
#[derive(Debug, Default)]
pub struct Trial {
    /// The score, which the shell saves.
    pub record: TrialRecord,
    pending: Option<Comparison>,
    pause: Duration,
    /// Revisions with the last entry that was seen at each, oldest first. A compaction vouches only for an old one.
    samples: VecDeque<(i64, LogIndex)>,
    /// When this process last matched etcd.
    matched_at: Option<Moment>,
}

impl Trial {
    /// Continues from a saved record.
    pub fn new(record: TrialRecord) -> Self {
        Self {
            record,
            ..Self::default()
        }
    }

    /// Returns the comparison to make now. `time` is the Unix time in seconds.
    pub fn poll(&mut self, now: Moment, time: u64, facts: TrialFacts) -> Option<Comparison> {
        let record = &mut self.record;
        // The revision at `restored` is not known, so the writes since then are passed over too.
        if facts.restored.0 > record.index || record.counted_revision.is_none() {
            record.counted_revision = Some(facts.revision);
        }
        record.index = record.index.max(facts.restored.0);
        self.samples.pop_back_if(|it| it.0 == facts.revision);
        if self.samples.len() < SAMPLES_MAX {
            self.samples.push_back((facts.revision, facts.applied));
        }
        self.pause = PAUSE_MIN + Duration::from_secs(facts.bytes / COMPACTED_BYTES_PER_SECOND);
        let compaction = (facts.compaction).filter(|it| it.revision > record.compaction);
        let is_overdue = time.abs_diff(record.last_match) >= INTERVAL.as_secs();
        if self.pending.is_none() && (compaction.is_some() || is_overdue) {
            self.pending = Some(Comparison {
                // Otherwise frequent compactions that cannot be compared would prevent all comparisons.
                compaction: compaction.filter(|_| !is_overdue),
                attempts: 0,
                due: now + self.pause,
                has_differed: false,
            });
        }
        (self.pending).filter(|it| it.due <= now && record.mismatch.is_none())
    }

    /// Takes the result of the comparison, which is `None` if it has shown nothing. A mismatch has to show twice.
    pub fn finish(&mut self, now: Moment, time: u64, verdict: Option<Verdict>) {
        let Some(mut done) = self.pending.take() else {
            return;
        };
        let record = &mut self.record;
        done.attempts += 1;
        match verdict {
            Some(Verdict::Match(revision)) => {
                while let Some((_, index)) = self.samples.pop_front_if(|it| it.0 <= revision) {
                    record.entries += index.0.saturating_sub(record.index);
                    record.index = record.index.max(index.0);
                }
                let counted = record.counted_revision.get_or_insert(revision);
                record.writes += u64::try_from(revision - *counted).unwrap_or(0);
                *counted = revision.max(*counted);
                let gap = self
                    .matched_at
                    .replace(now)
                    .map(|at| now.0.as_secs() - at.0.as_secs());
                let gap_max = (INTERVAL + self.pause + DELAY_MAX).as_secs();
                record.matched_seconds += gap.filter(|it| *it <= gap_max).unwrap_or(0);
                record.first_match.get_or_insert(time);
                (record.last_match, record.revision) = (time, record.revision.max(revision));
                record.comparisons += 1;
            }
            Some(Verdict::MatchWithoutEtcd(revision)) => {
                (record.last_match, record.revision) = (time, record.revision.max(revision));
                self.matched_at = None;
            }
            Some(Verdict::Mismatch(revision)) if done.has_differed => {
                record.revision = record.revision.min(revision - 1);
                record.mismatch = Some(revision);
            }
            // The voters may have lost the hash of this compaction for good, so it is given up.
            None if done.compaction.is_some() && done.attempts >= COMPACTION_ATTEMPTS_MAX => {}
            _ => {
                let pause = (self.pause).saturating_mul(2u32.saturating_pow(done.attempts - 1));
                done.due = now + pause.min(INTERVAL);
                done.has_differed |= verdict.is_some();
                self.pending = Some(done);
                return;
            }
        }
        record.compaction = done.compaction.map_or(record.compaction, |it| it.revision);
    }
}
