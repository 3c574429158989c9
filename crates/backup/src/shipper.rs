//! Decides what a member uploads. It never holds up apply: if the bucket is too slow, the chain ends instead.
//!
//! ```text
//! start ─bookmark─► Resuming ─the log meets the tip─► Shipping ◄─────────────┐
//!   │                  │                                 │ overflow, snapshot │ the queue has drained,
//!   └──────────────────┴──────────────► Ended ◄──────────┘                    │ and a base is captured
//!                                         └───────────────────────────────────┘
//! ```
//!
//! # Invariants
//!
//! - Log objects are uploaded one at a time, in order. So a hole after the newest base always means a lost object.
//! - A retry has the same name and content, so an upload that succeeds late does no harm.
//! - The queue and the running uploads belong to one chain.
//! - Stamps never decrease, unless the clock steps back by more than `CLOCK_STEP_MAX`.

mod lane;
mod messages;

use std::time::Duration;

use kvorum_member::apply::AppliedEntry;
use kvorum_member::history::HistoryId;
use kvorum_proto::ids::{ClusterId, LogIndex, MemberId, Moment};
use tracing::{info, warn};

use crate::name::{ChainId, Object, ObjectName, Position, WallTime};
use crate::queue::LogQueue;
use crate::retention::Sweep;
use lane::Lane;

pub use messages::{Action, BackupStatus, Bookmark, Now, Outcome, Policy};

const SNAPSHOT_INSTALLED: &str = "the member has installed a snapshot";
/// After a larger step back, stamps follow the clock. Otherwise a clock that was once years ahead would freeze them.
const CLOCK_STEP_MAX: Duration = Duration::from_hours(1);
/// The longest pause between two bases. Until its base is complete, a new chain restores nothing.
const BASE_PAUSE_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Entries are queued until it is known whether they continue the bookmarked chain.
    Resuming {
        checkpoint: Position,
        /// The chain's newest base and its tip.
        listed: Option<(Position, Object)>,
    },
    Shipping,
    /// New entries are dropped, while those in the queue are still uploaded.
    Ended,
}

/// All writes that were acknowledged before `asked` are applied at `index`.
#[derive(Clone, Copy, Debug)]
struct ConfirmedRead {
    asked: Now,
    index: LogIndex,
}

/// The state machine of one member's backup.
#[derive(Debug)]
pub struct Shipper {
    policy: Policy,
    phase: Phase,
    chain: ChainId,
    next_random: u64,
    queue: LogQueue,
    applied: LogIndex,
    /// The time of the newest entry or base.
    last_stamp: WallTime,
    /// The chain's newest stored base.
    base: Option<Position>,
    /// The end of the chain's stored log.
    shipped: Position,
    log_bytes_since_base: u64,
    store_bytes: u64,
    shipped_for: Duration,
    /// The chain of the last sweep.
    swept: Option<ChainId>,
    read_asked: Now,
    newest_read: Option<ConfirmedRead>,
    /// The oldest read that the backup does not cover. A member that is always a little behind still gets to it.
    uncovered_read: Option<ConfirmedRead>,
    status: BackupStatus,
    is_stopping: bool,
    reads: Lane,
    listings: Lane,
    logs: Lane,
    bases: Lane,
    sweeps: Lane,
}

impl Shipper {
    /// Creates the shipper of a member that is about to replay its log from `checkpoint`.
    pub fn new(
        policy: Policy,
        (cluster, member): (ClusterId, MemberId),
        checkpoint: Position,
        bookmark: Option<Bookmark>,
        random: u64,
    ) -> Self {
        let bookmark =
            bookmark.filter(|it| (it.chain.cluster, it.chain.member) == (cluster, member));
        let unstarted = ChainId {
            cluster,
            member,
            ..ChainId::default()
        };
        Self {
            policy,
            phase: bookmark.map_or(Phase::Ended, |_| Phase::Resuming {
                checkpoint,
                listed: None,
            }),
            chain: bookmark.map_or(unstarted, |it| it.chain),
            next_random: random,
            queue: LogQueue::default(),
            applied: checkpoint.index,
            last_stamp: WallTime::default(),
            base: None,
            shipped: Position::default(),
            log_bytes_since_base: 0,
            store_bytes: 0,
            shipped_for: bookmark.map_or(Duration::ZERO, |it| it.shipped_for),
            swept: None,
            read_asked: Now::default(),
            newest_read: None,
            uncovered_read: None,
            status: BackupStatus::default(),
            is_stopping: false,
            reads: Lane::default(),
            listings: Lane::default(),
            logs: Lane::default(),
            bases: Lane::default(),
            sweeps: Lane::default(),
        }
    }

    /// What is known about the backup.
    pub fn status(&self) -> BackupStatus {
        self.status
    }

    /// Takes the entries that the member has just applied.
    pub fn push(&mut self, entries: &[AppliedEntry], now: Now) {
        self.last_stamp = stamp_after(self.last_stamp, now.wall);
        for entry in entries {
            if entry.entry.index() != self.applied.0 + 1 {
                self.end_chain(SNAPSHOT_INSTALLED);
            } else if self.queue.bytes() >= self.policy.queue_bytes_max {
                self.end_chain("uploads have fallen too far behind");
            }
            self.applied = LogIndex(entry.entry.index());
            if self.phase != Phase::Ended {
                self.queue.push(
                    entry,
                    (now.moment, self.last_stamp),
                    self.policy.object_bytes,
                );
                self.log_bytes_since_base += entry.entry.data().len() as u64;
            }
        }
    }

    /// Names the base of an [`Action::PutBase`]. No entry may be applied between the capture and this call. Returns
    /// `None` if the base is no longer wanted, which is then reported as a failed upload.
    pub fn name_base(
        &mut self,
        captured: Position,
        history: Option<HistoryId>,
        now: Now,
    ) -> Option<ObjectName> {
        self.last_stamp = stamp_after(self.last_stamp, now.wall);
        let base = Position {
            time: self.last_stamp,
            ..captured
        };
        self.notice_applied_index(base.index);
        if self.phase == Phase::Ended {
            if self.queue.bytes() > 0 {
                return None;
            }
            self.chain.started = self.newest_read?.asked.wall;
            self.chain.random = self.next_random;
            if let Some(history) = history {
                self.chain.name_history(history);
            }
            // A linear congruential step, so that the IDs of successive chains differ in their first digits.
            self.next_random = self
                .next_random
                .wrapping_mul(0x9e37_79b9_7f4a_7c15)
                .wrapping_add(1);
            (self.phase, self.base, self.shipped) = (Phase::Shipping, None, base);
            info!(chain = %self.chain, revision = base.revision, "started a backup chain");
        }
        Some(self.chain.name(Object::Base(base)))
    }

    /// Uploads the queued entries without delay, and takes no more bases.
    pub fn stop(&mut self) {
        self.is_stopping = true;
    }

    /// Whether the shipper was stopped, and has uploaded its queue and the base that this depends on.
    pub fn is_flushed(&self) -> bool {
        self.is_stopping
            && self.queue.bytes() == 0
            && (self.base.is_some() || !self.bases.is_running())
    }

    /// Returns the next action that is due. Call it after each outcome, and several times per interval.
    pub fn poll(&mut self, now: Now) -> Option<Action> {
        self.try_resume();
        if !self.is_stopping && self.reads.is_ready(now.moment) {
            self.reads.start(now.moment);
            self.read_asked = now;
            return Some(Action::Confirm);
        }
        match self.phase {
            Phase::Resuming { listed: None, .. } if self.listings.is_ready(now.moment) => {
                self.listings.start(now.moment);
                Some(Action::List(self.chain))
            }
            Phase::Resuming { .. } => None,
            Phase::Shipping | Phase::Ended => self
                .poll_log(now.moment)
                .or_else(|| self.poll_base(now))
                .or_else(|| self.poll_sweep(now)),
        }
    }

    /// Takes the result of an action.
    pub fn finish(&mut self, outcome: Outcome, now: Moment) {
        match outcome {
            Outcome::Confirmed(read) => {
                self.reads.finish(now, read.is_some());
                if let Some((index, store_bytes)) = read {
                    self.reads.pause_until(now + self.policy.confirm_interval);
                    self.notice_applied_index(index);
                    self.store_bytes = store_bytes;
                    self.newest_read = Some(ConfirmedRead {
                        asked: self.read_asked,
                        index,
                    });
                    self.uncovered_read = self.uncovered_read.or(self.newest_read);
                }
            }
            Outcome::Listed(found) => {
                self.listings.finish(now, true);
                match &mut self.phase {
                    Phase::Resuming { listed, .. } if found.is_some() => *listed = found,
                    Phase::Resuming { .. } => self.end_chain("it is not in the bucket"),
                    Phase::Shipping | Phase::Ended => {}
                }
            }
            Outcome::ListingFailed => _ = self.listings.finish(now, false),
            Outcome::Log(stored) => {
                self.logs.finish(now, stored.is_some());
                if let Some(name) = stored {
                    self.shipped = name.object.end();
                    self.queue.remove_through(self.shipped.index);
                }
            }
            Outcome::Base(stored) => {
                // A slow bucket must not get one base after another.
                let took = self.bases.finish(now, stored.is_some());
                self.bases.pause_until(now + took.min(BASE_PAUSE_MAX));
                if let Some(name) = stored {
                    (self.base, self.log_bytes_since_base) = (Some(name.object.end()), 0);
                }
            }
            Outcome::Swept { broken } => {
                self.sweeps.finish(now, true);
                self.sweeps.pause_until(now + self.policy.sweep_interval);
                if broken == Some(self.chain) {
                    self.end_chain("objects have disappeared from the bucket");
                    (self.base, self.status.restorable) = (None, None);
                }
            }
        }
        self.update_status();
    }

    fn poll_log(&mut self, now: Moment) -> Option<Action> {
        if !self.logs.is_ready(now) {
            return None;
        }
        let is_last = self.is_stopping || self.phase == Phase::Ended;
        let is_due = |since| is_last || now.since(since) >= self.policy.interval;
        let (range, records) = self.queue.next_object(is_due)?;
        self.logs.start(now);
        Some(Action::PutLog(self.chain.name(Object::Log(range)), records))
    }

    fn poll_base(&mut self, now: Now) -> Option<Action> {
        let is_due = match (self.phase, self.base) {
            // A drained queue shows that the bucket works again, and a read index that the member has caught up.
            (Phase::Ended, _) => self.queue.bytes() == 0 && self.newest_read.is_some(),
            (_, None) => true,
            (_, Some(base)) => {
                let stamp = stamp_after(self.last_stamp, now.wall);
                // A base from the future, taken while the clock was wrong, must not put off the next one.
                Duration::from_millis(stamp.0.abs_diff(base.time.0)) >= self.policy.base_interval
                    || self.log_bytes_since_base > self.policy.base_log_bytes.max(self.store_bytes)
            }
        };
        (is_due && !self.is_stopping && self.bases.is_ready(now.moment)).then(|| {
            self.bases.start(now.moment);
            Action::PutBase
        })
    }

    fn poll_sweep(&mut self, now: Now) -> Option<Action> {
        let restorable = self
            .restorable()
            .filter(|_| self.phase == Phase::Shipping)?
            .index;
        // The first sweep of a chain does not wait, because it stores the bookmark.
        let is_first = self.swept != Some(self.chain);
        if self.sweeps.is_running() || !(is_first || self.sweeps.is_ready(now.moment)) {
            return None;
        }
        if !is_first {
            self.shipped_for += self.policy.sweep_interval;
        }
        self.sweeps.start(now.moment);
        self.swept = Some(self.chain);
        let (chain, shipped_for) = (self.chain, self.shipped_for);
        let sweep = Sweep {
            chain,
            restorable,
            now: now.wall,
            keep: self.policy.keep,
            shipped_for,
        };
        Some(Action::Sweep(sweep, Bookmark { chain, shipped_for }))
    }

    /// Continues the bookmarked chain if its last entry is also this member's.
    fn try_resume(&mut self) {
        let Phase::Resuming {
            checkpoint,
            listed: Some((base, tip)),
        } = self.phase
        else {
            return;
        };
        let end = tip.end();
        // The tip was committed before this start, so only another history can have a lower read index.
        if self.newest_read.is_some_and(|read| read.index < end.index) {
            return self.end_chain("the backup is ahead of the cluster");
        }
        if end.index < checkpoint.index {
            return self.end_chain("the entries after its end are no longer in the log");
        }
        if self.applied < end.index {
            return;
        }
        self.queue.seal();
        let record = self.queue.find(end.index);
        let own = record
            .as_ref()
            .map_or(checkpoint, |record| record.position());
        let has_other_sum =
            matches!((tip, record), (Object::Log(log), Some(own)) if log.sum != own.sum());
        if has_other_sum || (own.term, own.revision) != (end.term, end.revision) {
            return self.end_chain("the member has a different history");
        }
        self.queue.remove_through(end.index);
        // The queued entries were stamped before the tip was known.
        self.queue
            .restamp_sealed(|time| stamp_after(end.time, time));
        self.last_stamp = self.last_stamp.max(end.time);
        (self.phase, self.base, self.shipped) = (Phase::Shipping, Some(base), end);
        self.update_status();
        info!(chain = %self.chain, revision = end.revision, "resumed the backup chain");
    }

    /// Detects a snapshot that no entry has followed yet.
    fn notice_applied_index(&mut self, index: LogIndex) {
        if index > self.applied {
            self.applied = index;
            self.end_chain(SNAPSHOT_INSTALLED);
        }
    }

    fn end_chain(&mut self, reason: &str) {
        match std::mem::replace(&mut self.phase, Phase::Ended) {
            Phase::Ended => return,
            Phase::Resuming { .. } => self.queue = LogQueue::default(),
            Phase::Shipping => {}
        }
        self.status.gaps += 1;
        warn!(chain = %self.chain, reason, "cannot continue the backup chain; a new one will follow");
    }

    fn restorable(&self) -> Option<Position> {
        self.base.map(|base| base.max(self.shipped))
    }

    fn update_status(&mut self) {
        self.status.restorable = self.restorable().or(self.status.restorable);
        self.status.base_time = self.base.map(|base| base.time).or(self.status.base_time);
        let reach = self.status.restorable.map(|it| it.index);
        let is_covered = |read: &ConfirmedRead| Some(read.index) <= reach;
        let oldest = self.uncovered_read.take_if(|read| is_covered(read));
        if let Some(read) = self.newest_read.filter(is_covered).or(oldest) {
            self.status.covered = Some(read.asked.moment);
        }
    }
}

/// Holds the stamp while the clock is behind it. An earlier stamp would put a write into restores to times before it.
fn stamp_after(previous: WallTime, clock: WallTime) -> WallTime {
    match previous.since(clock) <= CLOCK_STEP_MAX {
        true => previous.max(clock),
        false => clock,
    }
}
