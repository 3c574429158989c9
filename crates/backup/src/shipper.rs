//! Decides what a member uploads. It never holds up apply: if the bucket is too slow, the chain ends instead.
//!
//! ```text
//! start ─bookmark─► Resuming ─the log meets the tip─► Claiming ─► Shipping ◄───────┐
//!   │                  │                                 │           │ overflow,    │ the queue has drained,
//!   │                  │                                 │           │ snapshot,    │ and a base is captured
//!   │                  ▼                                 ▼           ▼ loss, rival  │
//!   └────────────────────────────────────────────────► Ended ───────────────────────┘
//! ```
//!
//! # Invariants
//!
//! - Log objects are uploaded one at a time, in order. So a hole after the newest base always means a lost object.
//! - A retry has the same name and content, so an upload that succeeds late does no harm.
//! - The queue and the running uploads belong to one chain, and carry this process's run.
//! - Stamps never decrease, unless the clock steps back by more than an hour.

mod evidence;
mod lane;
mod messages;
mod readback;
#[cfg(test)]
mod tests;
mod upkeep;

use std::collections::BTreeSet;
use std::time::Duration;

use kvorum_member::apply::AppliedEntry;
use kvorum_member::history::HistoryStamp;
use kvorum_proto::ids::{LogIndex, Moment};
use tracing::{info, warn};

use crate::bookmark::Bookmark;
use crate::catalog::Chain;
use crate::name::{ChainId, LogRange, Object, ObjectName, Position, Run, WallTime};
use crate::queue::LogQueue;
use crate::retention::Retention;
use crate::stamps::{Now, Stamper, stamp_after};
use evidence::Evidence;
use lane::Lane;
use readback::Readback;
use upkeep::Upkeep;

pub use messages::{
    Action, BackupStatus, Obstacle, Outcome, Policy, READ_BYTES_PER_REQUEST, Reading,
    StartingMember,
};

const SNAPSHOT_INSTALLED: &str = "the member has installed a snapshot";
/// The longest pause between two bases. Until its base is complete, a new chain restores nothing.
const BASE_PAUSE_MAX: Duration = Duration::from_secs(60);
/// The time between read indexes, which measure the backup's age and show whether stamps are on time.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);
/// A base needs a read index that is no older. Otherwise it would show an old state under a new time.
const BASE_READ_AGE_MAX: Duration = Duration::from_secs(10);
const SAVE_INTERVAL_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Entries are queued until it is known whether they continue the bookmarked chain.
    Resuming,
    /// They do, and the previous writer has yet to be told.
    Claiming,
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
    start: Start,
    phase: Phase,
    chain: ChainId,
    run: Run,
    /// The bookmarked chain, from its listing until the decision.
    listed: Option<Chain>,
    next_random: u64,
    queue: LogQueue,
    applied: LogIndex,
    /// The end of the chain's stored log.
    shipped: LogIndex,
    /// The log object that is being uploaded, or whose upload has failed.
    attempt: Option<ObjectName>,
    stamper: Stamper,
    evidence: Evidence,
    readback: Readback,
    retention: Retention,
    upkeep: Upkeep,
    base_time: Option<WallTime>,
    log_bytes_since_base: u64,
    store_bytes: u64,
    read_asked: Now,
    first_read: Option<LogIndex>,
    newest_read: Option<ConfirmedRead>,
    /// The oldest read that the backup does not cover. A member that is always a little behind still gets to it.
    uncovered_read: Option<ConfirmedRead>,
    gaps: u64,
    losses: u64,
    is_stopping: bool,
    is_unsaved: bool,
    reads: Lane,
    saves: Lane,
    /// Also for the listing and the claim that come before the first log object.
    logs: Lane,
    bases: Lane,
}

/// What was true when the process started.
#[derive(Debug)]
struct Start {
    moment: Moment,
    checkpoint: Position,
    is_forced: bool,
    uptime: Duration,
    age: Duration,
    wall: WallTime,
    /// The age of the newest state that the bookmarked chain could restore.
    tip_age: Duration,
}

impl Shipper {
    /// Creates the shipper of a member that is about to replay its log.
    pub fn new(policy: Policy, member: StartingMember, now: Now) -> Self {
        let (bookmark, ids) = (member.bookmark, (member.cluster, member.member));
        let resumed = bookmark.chain.filter(|it| (it.cluster, it.member) == ids);
        let unstarted = ChainId {
            cluster: member.cluster,
            member: member.member,
            ..ChainId::default()
        };
        let age = bookmark.age.map(|(age, at)| age + now.wall.since(at));
        Self {
            policy,
            start: Start {
                moment: now.moment,
                checkpoint: member.checkpoint,
                is_forced: member.is_forced,
                uptime: bookmark.uptime,
                age: age.unwrap_or_default(),
                wall: now.wall,
                tip_age: Duration::ZERO,
            },
            phase: resumed.map_or(Phase::Ended, |_| Phase::Resuming),
            chain: resumed.unwrap_or(unstarted),
            run: Run::default(),
            listed: None,
            next_random: member.random,
            queue: LogQueue::default(),
            applied: member.checkpoint.index,
            shipped: LogIndex::default(),
            attempt: None,
            stamper: Stamper::default(),
            evidence: Evidence::default(),
            readback: Readback::new(),
            retention: Retention {
                keep: policy.keep,
                history: member.history,
                absorbed: bookmark.absorbed,
                milestones: bookmark.milestones,
                own_runs: BTreeSet::new(),
                contradicted: None,
            },
            upkeep: Upkeep::new(),
            base_time: None,
            log_bytes_since_base: 0,
            store_bytes: 0,
            read_asked: Now::default(),
            first_read: None,
            newest_read: None,
            uncovered_read: None,
            gaps: 0,
            losses: 0,
            is_stopping: false,
            is_unsaved: false,
            reads: Lane::default(),
            saves: Lane::default(),
            logs: Lane::default(),
            bases: Lane::default(),
        }
    }

    /// What is known about the backup.
    pub fn status(&self, now: Moment) -> BackupStatus {
        let reach = self.evidence.reach(now);
        let age_at_start = match self.evidence.has_lost_objects {
            true => self.start.age.max(self.start.uptime),
            false => self.start.age,
        };
        let uncovered = age_at_start + now.since(self.start.moment);
        BackupStatus {
            age: reach.covered.map_or(uncovered, |it| now.since(it)),
            restorable: reach.position,
            base_time: self.base_time,
            gaps: self.gaps,
            losses: self.losses,
            is_missing_objects: self.evidence.is_missing_objects(),
            is_unverified: self.readback.is_denied,
            has_earlier_cluster: self.upkeep.has_earlier_cluster,
            kept_chains: self.upkeep.kept.len(),
            other_clusters_chains: self.upkeep.other_clusters_chains.len(),
        }
    }

    /// The chain that new entries go to, once it has a base.
    pub fn current_chain(&self) -> Option<ChainId> {
        (self.phase == Phase::Shipping && self.evidence.base().is_some()).then_some(self.chain)
    }

    /// Takes the entries that the member has just applied.
    pub fn push(&mut self, entries: &[AppliedEntry], now: Now) {
        let stamp = self.stamper.stamp(now, self.newest_read.map(|it| it.asked));
        for entry in entries {
            if entry.entry.index() != self.applied.0 + 1 {
                self.end_chain(SNAPSHOT_INSTALLED);
            } else if self.queue.bytes() >= self.policy.queue_bytes_max {
                self.end_chain("uploads have fallen too far behind");
            }
            self.applied = LogIndex(entry.entry.index());
            if self.phase != Phase::Ended {
                (self.queue).push(entry, (now.moment, stamp), self.policy.object_bytes);
                self.log_bytes_since_base += entry.entry.data().len() as u64;
            }
        }
    }

    /// Names the base of an [`Action::PutBase`]. No entry may be applied between the capture and this call. Returns
    /// `None` if the base is no longer wanted, which is then reported as a failed upload.
    pub fn name_base(
        &mut self,
        captured: Position,
        history: HistoryStamp,
        now: Now,
    ) -> Option<ObjectName> {
        // The ID comes with the first request, and a chain that starts before it could never name it.
        if matches!(history, HistoryStamp::Provisional(_)) {
            return None;
        }
        let history = history.id();
        let time = self.stamper.stamp(now, None).time;
        self.retention.history = history;
        self.notice_applied_index(captured.index);
        if self.phase == Phase::Ended {
            if !self.is_drained() {
                return None;
            }
            // A lagging member starts several chains after one read, and has too few random bits to tell them apart.
            let (read_at, previous) = (self.newest_read?.asked.wall, self.chain.started);
            let is_taken = read_at <= previous && previous.since(read_at) < Duration::from_secs(10);
            self.chain.started = if is_taken {
                WallTime(previous.0 + 1)
            } else {
                read_at
            };
            self.chain.random = self.take_random();
            if let Some(history) = history {
                self.chain.name_history(history);
            }
            self.evidence.start_chain(now.moment);
            self.readback.forget_chain();
            self.begin_run(Phase::Shipping, Run::default(), captured.index);
            info!(chain = %self.chain, revision = captured.revision, "started a backup chain");
        }
        let run = self.run;
        Some(self.chain.name(Object::Base(Position {
            time,
            run,
            ..captured
        })))
    }

    /// Uploads the queued entries without delay, and takes no more bases.
    pub fn stop(&mut self) {
        (self.is_stopping, self.is_unsaved) = (true, true);
    }

    /// Whether the shipper was stopped, and has uploaded its queue and the base that this depends on.
    pub fn is_flushed(&self) -> bool {
        self.is_stopping
            && (self.queue.bytes() == 0 || self.is_superseded())
            && (self.evidence.base().is_some() || !self.bases.is_running())
    }

    /// Returns the next action that is due. Call it after each outcome, and several times per interval.
    pub fn poll(&mut self, now: Now) -> Option<Action> {
        // The clock is also watched while no entry comes.
        self.stamper.stamp(now, None);
        self.try_resume(now.moment);
        if !self.is_stopping && self.reads.is_ready(now.moment) {
            self.reads.start(now.moment);
            // The next start adds the time since the bookmark to its age, and would find none.
            self.is_unsaved |= now.wall < self.read_asked.wall;
            self.read_asked = now;
            return Some(Action::Confirm);
        }
        let urgent = self.poll_log(now.moment).or_else(|| self.poll_save(now));
        if urgent.is_some() || self.is_stopping {
            return urgent;
        }
        self.poll_base(now)
            .or_else(|| self.poll_check(now.moment))
            .or_else(|| self.poll_readback(now.moment))
            .or_else(|| self.poll_survey(now))
    }

    /// Takes the result of an action.
    pub fn finish(&mut self, outcome: Outcome, now: Moment) {
        match outcome {
            Outcome::Confirmed(read) => self.on_confirmed(read, now),
            Outcome::Saved(is_saved) => {
                self.saves.finish(now, is_saved);
                let pause = SAVE_INTERVAL_MAX.min(self.policy.survey_interval);
                self.saves.pause_until(now + pause);
            }
            Outcome::Listed(found) => {
                self.logs.finish(now, found.is_some());
                self.listed = found.map(|folder| folder.into_branches().swap_remove(0));
            }
            Outcome::Claimed(is_stored) => {
                self.logs.finish(now, is_stored);
                if !is_stored {
                    self.upkeep.check_soon();
                } else if self.phase == Phase::Claiming {
                    self.phase = Phase::Shipping;
                }
            }
            Outcome::Log(stored) => self.on_log_stored(stored, now),
            Outcome::Base(stored) => self.on_base_stored(stored, now),
            Outcome::Checked(found) => self.on_checked(found, now),
            Outcome::ReadBack(reading) => self.on_read_back(reading, now),
            Outcome::Surveyed(found) => self.on_surveyed(found, now),
            Outcome::CleanedUp(is_done) => self.end_survey(is_done, now),
        }
        // The bookmark's age may count objects that are gone, and no upload is making up for them.
        if self.logs.is_failing() || self.bases.is_failing() {
            self.start.age = self.start.age.max(self.start.tip_age);
        }
        let mut cover = |it: &ConfirmedRead| self.evidence.cover(it.index, it.asked.moment);
        self.uncovered_read.take_if(|read| cover(read));
        if let Some(read) = &self.newest_read {
            cover(read);
        }
    }

    fn on_confirmed(&mut self, read: Option<(LogIndex, u64)>, now: Moment) {
        self.reads.finish(now, read.is_some());
        let Some((index, store_bytes)) = read else {
            // Until the next one succeeds, stamps count as late.
            return self.reads.hasten_to(now + CONFIRM_INTERVAL);
        };
        let asked = self.read_asked;
        self.reads.pause_until(asked.moment + CONFIRM_INTERVAL);
        self.notice_applied_index(index);
        self.store_bytes = store_bytes;
        self.first_read.get_or_insert(index);
        self.newest_read = Some(ConfirmedRead { asked, index });
        self.uncovered_read = self.uncovered_read.or(self.newest_read);
    }

    fn on_log_stored(&mut self, stored: Option<ObjectName>, now: Moment) {
        self.logs.finish(now, stored.is_some());
        match stored {
            None => self.upkeep.check_soon(),
            // The chain was abandoned meanwhile.
            Some(_) if self.attempt.is_none() => {}
            Some(name) => {
                assert_eq!(
                    self.attempt.take(),
                    Some(name),
                    "a reply must fit its upload"
                );
                self.shipped = name.object.end().index;
                self.queue.remove_through(self.shipped);
                self.evidence.note_stored(name.object, now);
                // An upload that has taken longer than the next base may end before that.
                let base = self.evidence.base();
                if base.is_none_or(|base| base.index < self.shipped) {
                    self.readback.note_stored(name.object);
                }
            }
        }
    }

    fn on_base_stored(&mut self, stored: Option<ObjectName>, now: Moment) {
        // A slow bucket must not get one base after another.
        let took = self.bases.finish(now, stored.is_some());
        self.bases.pause_until(now + took.min(BASE_PAUSE_MAX));
        let is_abandoned = self.phase == Phase::Ended && self.evidence.is_missing_objects();
        if let Some(name) = stored.filter(|_| !is_abandoned) {
            assert_eq!(name.chain, self.chain, "a chain must wait for all uploads");
            self.note_base(name.object.end(), now);
            self.readback.note_stored(name.object);
            self.log_bytes_since_base = 0;
        }
    }

    fn note_base(&mut self, base: Position, now: Moment) {
        self.evidence.note_stored(Object::Base(base), now);
        self.retention.note_base(base, self.uptime(now));
        self.upkeep.check_now(now);
        (self.base_time, self.is_unsaved) = (Some(base.time), true);
    }

    fn poll_log(&mut self, now: Moment) -> Option<Action> {
        if !self.logs.is_ready(now) {
            return None;
        }
        let action = match self.phase {
            Phase::Resuming if self.listed.is_some() => return None,
            Phase::Resuming => Action::List(self.chain),
            Phase::Claiming => Action::Claim(self.chain, self.run),
            Phase::Shipping | Phase::Ended => {
                let is_last = self.is_stopping || self.phase == Phase::Ended;
                let is_due = |since| is_last || now.since(since) >= self.policy.interval;
                let (range, records) = self.queue.next_object(is_due)?;
                Action::PutLog(self.name_log(range), records)
            }
        };
        self.logs.start(now);
        Some(action)
    }

    fn name_log(&mut self, mut range: LogRange) -> ObjectName {
        let next = LogIndex(self.shipped.0 + 1);
        assert!(range.contains(next), "log objects must leave no hole");
        range.last.run = self.run;
        let name = self.chain.name(Object::Log(range));
        let attempt = *self.attempt.get_or_insert(name);
        assert_eq!(attempt, name, "a retry must have the same name");
        name
    }

    fn poll_base(&mut self, now: Now) -> Option<Action> {
        let read = self.newest_read?;
        if self.phase == Phase::Ended && self.evidence.base().is_none() && !self.bases.is_running()
        {
            // Nothing could restore these entries, and their folder may be gone.
            self.drop_queue();
        }
        let is_due = match (self.phase, self.evidence.base()) {
            (Phase::Resuming | Phase::Claiming, _) => false,
            // A drained queue shows that the bucket works again.
            (Phase::Ended, _) => self.is_drained(),
            (Phase::Shipping, None) => true,
            (Phase::Shipping, Some(base)) => {
                let stamp = self.stamper.stamp(now, None).time;
                // A base from the future, taken while the clock was wrong, must not put off the next one.
                Duration::from_millis(stamp.0.abs_diff(base.time.0)) >= self.policy.base_interval
                    || self.log_bytes_since_base > self.policy.base_log_bytes.max(self.store_bytes)
                    || self.readback.needs_base()
            }
        };
        let is_up_to_date = now.moment.since(read.asked.moment) <= BASE_READ_AGE_MAX;
        (is_due && is_up_to_date && self.bases.is_ready(now.moment)).then(|| {
            self.bases.start(now.moment);
            Action::PutBase
        })
    }

    fn poll_save(&mut self, now: Now) -> Option<Action> {
        if self.saves.is_running() || !(self.is_unsaved || self.saves.is_ready(now.moment)) {
            return None;
        }
        self.saves.start(now.moment);
        self.is_unsaved = false;
        let can_continue = self.phase == Phase::Resuming || self.evidence.base().is_some();
        Some(Action::Save(Bookmark {
            chain: (can_continue && self.phase != Phase::Ended).then_some(self.chain),
            uptime: self.uptime(now.moment),
            age: Some((self.status(now.moment).age, now.wall)),
            absorbed: self.retention.absorbed.clone(),
            milestones: self.retention.milestones.clone(),
        }))
    }

    /// Whether a restore or a recovery has ended the bookmarked chain. An upload would void its record. Only a cluster that
    /// still has a quorum may do that, and not an old host that boots alone.
    fn is_superseded(&self) -> bool {
        let has_record = |it: &Chain| it.uncontested_successions().next().is_some();
        self.newest_read.is_none() && self.listed.as_ref().is_some_and(has_record)
    }

    /// Continues the bookmarked chain if its last entry is also this member's.
    fn try_resume(&mut self, now: Moment) {
        let Some(listed) = self
            .listed
            .as_ref()
            .filter(|_| self.phase == Phase::Resuming)
        else {
            return;
        };
        let Some((&base, tip)) = listed.bases.last().zip(listed.tip()) else {
            self.evidence.has_lost_objects = true;
            return self.abandon_chain("it is not in the bucket");
        };
        let (end, checkpoint) = (tip.end(), self.start.checkpoint);
        self.start.tip_age = self.start.wall.since(end.time);
        if self.is_superseded() {
            return;
        }
        // The tip was committed before this start, so only another history can have a lower read index.
        if self.newest_read.is_some_and(|read| read.index < end.index) {
            return self.leave_other_history("the backup is ahead of the cluster");
        }
        if end.index < checkpoint.index {
            return self.end_chain("the entries after its end are no longer in the log");
        }
        if self.applied < end.index {
            return;
        }
        self.queue.seal();
        let record = self.queue.find(end.index);
        let own = record.as_ref().map_or(checkpoint, |it| it.position());
        let has_other_sum =
            matches!((tip, record), (Object::Log(log), Some(own)) if log.sum != own.sum());
        if has_other_sum || (own.term, own.revision) != (end.term, end.revision) {
            return self.leave_other_history("the member has a different history");
        }
        let history = self.retention.history;
        if self.start.is_forced || history.is_some_and(|it| self.chain.names_other_history_than(it))
        {
            self.retention.absorbed.insert(self.chain);
            (self.phase, self.is_unsaved) = (Phase::Ended, true);
            return self.drop_queue();
        }
        let logs = Vec::from_iter(listed.log_after(base).map(Object::Log));
        self.queue.remove_through(end.index);
        // The queued entries were stamped before the tip was known.
        (self.queue).restamp_sealed(|time| stamp_after(end.time, time));
        self.stamper.continue_from(end.time);
        self.note_base(base, now);
        for log in &logs {
            self.evidence.note_stored(*log, now);
        }
        (self.readback).note_resumed([Object::Base(base)].into_iter().chain(logs));
        let run = Run {
            id: (self.take_random() >> 32).max(1) as u32,
            parent: end.run.id,
            link: end.index,
        };
        self.begin_run(Phase::Claiming, run, end.index);
        info!(chain = %self.chain, revision = end.revision, "resumed the backup chain");
    }

    fn begin_run(&mut self, phase: Phase, run: Run, shipped: LogIndex) {
        assert!(self.attempt.is_none(), "an upload must belong to one run");
        (self.phase, self.run, self.shipped, self.listed) = (phase, run, shipped, None);
        self.retention.own_runs.insert((self.chain, run.id));
    }

    /// Detects a snapshot that no entry has followed yet.
    fn notice_applied_index(&mut self, index: LogIndex) {
        if index > self.applied {
            self.applied = index;
            self.end_chain(SNAPSHOT_INSTALLED);
        }
    }

    fn leave_other_history(&mut self, reason: &str) {
        self.retention.contradicted = Some(self.chain);
        self.evidence.has_lost_objects = true;
        self.end_chain(reason);
    }

    /// Ends a chain that cannot restore the entries in the queue.
    fn abandon_chain(&mut self, reason: &str) {
        self.losses += 1;
        self.end_chain(reason);
        self.drop_queue();
    }

    fn end_chain(&mut self, reason: &str) {
        match std::mem::replace(&mut self.phase, Phase::Ended) {
            Phase::Ended => return,
            Phase::Resuming | Phase::Claiming => self.drop_queue(),
            Phase::Shipping => {}
        }
        (self.gaps, self.is_unsaved) = (self.gaps + 1, true);
        warn!(chain = %self.chain, reason, "cannot continue the backup chain; a new one will follow");
    }

    fn drop_queue(&mut self) {
        (self.queue, self.attempt, self.listed) = (LogQueue::default(), None, None);
    }

    fn is_drained(&self) -> bool {
        self.queue.bytes() == 0 && !self.logs.is_running()
    }

    fn uptime(&self, now: Moment) -> Duration {
        self.start.uptime + now.since(self.start.moment)
    }

    /// A linear congruential step, so that successive IDs differ in their first digits.
    fn take_random(&mut self) -> u64 {
        let next = self.next_random.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        std::mem::replace(&mut self.next_random, next.wrapping_add(1))
    }
}
