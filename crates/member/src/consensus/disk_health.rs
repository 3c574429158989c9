//! Decides when a hung or slow disk makes a member give up the leadership or its clients.
//!
//! A leader writes its WAL in parallel with its followers, so Raft never notices that its disk hangs. It
//! applies what the others commit, as a follower does, but only up to a bound (`driver::delivery`). After that it cannot
//! answer its own clients.
//!
//! Stepping aside helps only if the others are better off, and the log shows whether they are. An entry that
//! is committed but not durable here was stored by a quorum without this member. That may have happened just
//! before all disks stalled together, so the proof is a *witness*: an entry that was appended well into the
//! stall. The member supplies one, because all writers may be waiting for it.
//!
//! The data disk can hang on its own. Apply then stops once too many segments are unwritten, while the WAL still works. The
//! rule looks only at that symptom, so it covers whatever else *blocks* apply. The log cannot show whether the others
//! apply, so they say it: each heartbeat and each response tells whether its sender is [delayed](DiskHealth::is_delayed).
//! A blocked leader hands over to a voter that is not, and a blocked follower steps aside under a leader that is not. It
//! goes on storing entries, because the quorum may need that. If all are blocked, nobody acts.
//!
//! A full voter that has left the log stands in only after it has lost its leader, and hung members keep their leader by
//! answering heartbeats. So while a voter is aside, they [make way](DiskHealth::makes_way) for it: a follower falls silent,
//! as in etcd, and a leader that commits nothing hands over.
//!
//! Time is counted in ticks, so a pause of the whole process is not blamed on the disk.

use super::{RaftConfig, RaftRole, RaftStatus};
use crate::condition::{Disk, Reason};

/// Election timeouts between two handovers by one member, unless its disk is [`Disk::Bypassed`].
const HANDOVER_PAUSE_ELECTIONS: u64 = 60;
/// Election timeouts before a bypassed leader tries again. A failed attempt delays writes by one.
pub(super) const HANDOVER_RETRY_ELECTIONS: u64 = 3;
/// Election timeouts for which a member gives up its leader priority after a handover because it was slow.
pub(super) const SLOW_PAUSE_ELECTIONS: u64 = 600;
/// Apply counts as stalled after this many disk timeouts. It waits for whole segments, which take longer than WAL writes.
const APPLY_STALL_TIMEOUTS: u64 = 6;
/// A slow disk is judged over this many ticks.
const SLOW_WINDOW_TICKS: u64 = 100;
/// Fewer writes in a window could be a single stall.
const SLOW_WRITES_MIN: u64 = 10;
/// A disk is slow if entries wait this many times as long for it as for their commit.
const SLOW_FACTOR: u64 = 4;

/// What a member must do about its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DiskAction {
    AppendWitness,
    HandOver(Reason),
}

#[derive(Debug, Default)]
pub(super) struct DiskHealth {
    /// 0 disables all checks.
    timeout_ticks: u64,
    election_ticks: u64,
    /// The highest commit index in a leader's append. It can be beyond the local log: after a lost append, the
    /// request to repeat it waits for the disk too.
    announced_commit: u64,
    write: RunningWrite,
    /// The commit index at the last tick, and for how many ticks entries have waited behind it.
    uncommitted: (u64, u64),
    /// The ticks in a row for which entries have waited for apply, and it has taken no step.
    blocked_ticks: u64,
    /// Whether the last heartbeat came from a leader whose own disks keep up.
    is_leader_sound: bool,
    /// Whether a full voter has stepped aside.
    has_substitute: bool,
    window: LatencyWindow,
    /// The verdict on the last complete window.
    is_slow: bool,
    handed_over_at: Option<u64>,
    /// Whether that was because of a slow disk, as opposed to a hung one.
    was_slow: bool,
}

#[derive(Debug, Default)]
struct RunningWrite {
    ticks: u64,
    /// Ticks at which this write lacked committed entries.
    behind_ticks: u64,
    /// Whether apply waited for it at the last tick, instead of running ahead.
    holds_apply: bool,
    witness_index: Option<u64>,
    ticks_since_witness_committed: u64,
}

impl RunningWrite {
    /// When a shared stall ends, some disk is the last to finish. It gets a whole tick to do so.
    fn is_bypassed(&self) -> bool {
        self.ticks_since_witness_committed > 1
    }
}

/// Queue lengths, summed over ticks. By Little's law, they are in the same ratio as the mean waiting times.
#[derive(Debug, Default)]
struct LatencyWindow {
    ticks: u64,
    writing_ticks: u64,
    writes: u64,
    unpersisted: u64,
    uncommitted: u64,
}

impl LatencyWindow {
    fn is_slow(&self) -> bool {
        let writes_take_half_a_tick = 2 * self.writing_ticks >= self.writes;
        self.writes >= SLOW_WRITES_MIN
            && writes_take_half_a_tick
            && self.unpersisted > SLOW_FACTOR * self.uncommitted.max(SLOW_WRITES_MIN / 2)
    }
}

impl DiskHealth {
    pub(super) fn new(config: &RaftConfig) -> Self {
        Self {
            timeout_ticks: config.disk_timeout_ticks,
            election_ticks: config.election_ticks as u64,
            ..Self::default()
        }
    }

    pub(super) fn condition(&self) -> Disk {
        let apply = match self.is_apply_stalled() {
            false => Disk::Working,
            true if self.is_leader_sound && !self.are_commits_stalled() => Disk::OnlyStoring,
            true => Disk::Behind,
        };
        self.wal_condition().max(apply)
    }

    pub(super) fn is_apply_stalled(&self) -> bool {
        self.blocked_ticks > APPLY_STALL_TIMEOUTS * self.timeout_ticks
    }

    /// Whether the next tick may change the condition.
    pub(super) fn is_apply_blocked(&self) -> bool {
        self.blocked_ticks > 0
    }

    pub(super) fn wal_condition(&self) -> Disk {
        if self.timeout_ticks == 0 || self.write.ticks / 2 < self.timeout_ticks {
            Disk::Working
        } else if self.write.is_bypassed() {
            Disk::Bypassed
        } else if self.write.holds_apply {
            Disk::Behind
        } else {
            Disk::Stalled
        }
    }

    /// Members with hung disks still answer heartbeats, so only this shows that the quorum stores nothing. In etcd they
    /// fall silent, and the leader is gone within two election timeouts.
    pub(super) fn are_commits_stalled(&self) -> bool {
        self.timeout_ticks > 0
            && self.uncommitted.1 / 2 >= self.timeout_ticks.max(self.election_ticks)
    }

    /// Whether the member waits for a disk, which it tells its peers long before it acts on that. It then makes no good
    /// leader, and the leader's link is not to blame for entries that it lacks.
    pub(super) fn is_delayed(&self) -> bool {
        self.write.ticks.max(self.blocked_ticks) > self.election_ticks / 2
    }

    /// A leader that runs etcd or 0.4 never says that it is delayed.
    pub(super) fn on_heartbeat(&mut self, is_leader_delayed: bool) {
        self.is_leader_sound = !is_leader_delayed;
    }

    /// Called before each [`tick`](Self::tick).
    pub(super) fn track_apply(&mut self, is_blocked: bool) {
        self.blocked_ticks = match is_blocked && self.timeout_ticks > 0 {
            true => self.blocked_ticks + 1,
            false => 0,
        };
    }

    /// Called before each [`tick`](Self::tick).
    pub(super) fn track_substitute(&mut self, has_substitute: bool) {
        self.has_substitute = has_substitute;
    }

    /// Whether the WAL hangs while a full voter could take this member's place in the quorum.
    pub(super) fn makes_way(&self) -> bool {
        self.has_substitute && self.wal_condition() >= Disk::Stalled
    }

    /// A follower cannot tell whether its disk is still slow, so it does not ask for the leadership for a while.
    pub(super) fn was_too_slow_to_lead(&self, now: u64) -> bool {
        let pause = SLOW_PAUSE_ELECTIONS * self.election_ticks;
        self.was_slow && self.handed_over_at.is_some_and(|last| now < last + pause)
    }

    pub(super) fn on_commit_announced(&mut self, index: u64) {
        self.announced_commit = self.announced_commit.max(index);
    }

    pub(super) fn announced_commit(&self) -> u64 {
        self.announced_commit
    }

    pub(super) fn on_write_done(&mut self) {
        self.write = RunningWrite::default();
        self.window.writes += 1;
    }

    pub(super) fn tick(
        &mut self,
        now: u64,
        log: &RaftStatus,
        is_writing: bool,
    ) -> Option<DiskAction> {
        let is_leader = log.leadership.role == RaftRole::Leader;
        if is_leader {
            self.sample_latency(log, is_writing);
            self.is_leader_sound = false;
        } else {
            // Only a leader hands over for being slow, and what it measured in an earlier term must not count in the
            // next.
            (self.window, self.is_slow) = (LatencyWindow::default(), false);
        }
        let (index, ticks) = self.uncommitted;
        let waits = log.committed.0 == index && log.last.0 > index;
        self.uncommitted = (log.committed.0, if waits { ticks + 1 } else { 0 });
        let is_only_blocked = self.is_apply_stalled() && !self.are_commits_stalled();
        if is_leader && is_only_blocked && self.may_hand_over(now) {
            (self.handed_over_at, self.was_slow) = (Some(now), false);
            return Some(DiskAction::HandOver(Reason::Unfit));
        }
        if is_leader && self.makes_way() && self.are_commits_stalled() && self.may_hand_over(now) {
            (self.handed_over_at, self.was_slow) = (Some(now), false);
            return Some(DiskAction::HandOver(Reason::Unfit));
        }
        if self.timeout_ticks == 0 || !is_writing {
            return None;
        }
        let write = &mut self.write;
        write.ticks += 1;
        let committed = log.committed.0.max(self.announced_commit);
        let is_behind = committed > log.persisted.0;
        write.behind_ticks += u64::from(is_behind);
        write.holds_apply = is_behind && committed > log.applied.0;
        match write.witness_index {
            Some(index) => {
                write.ticks_since_witness_committed += u64::from(committed >= index);
            }
            // The witness is appended only well into the stall, so its commit proves that the other disks still work.
            None if write.behind_ticks > self.timeout_ticks / 2 => {
                write.witness_index = Some(log.last.0.max(committed) + 1);
                return Some(DiskAction::AppendWitness);
            }
            None => {}
        }
        let hangs = write.ticks >= self.timeout_ticks && write.is_bypassed();
        // A slow disk matters only while the others commit without it.
        if is_leader && (hangs || self.is_slow && is_behind) && self.may_hand_over(now) {
            (self.handed_over_at, self.was_slow) = (Some(now), !hangs);
            return Some(DiskAction::HandOver(Reason::MustLeave));
        }
        None
    }

    fn sample_latency(&mut self, log: &RaftStatus, is_writing: bool) {
        let window = &mut self.window;
        window.ticks += 1;
        window.writing_ticks += u64::from(is_writing);
        window.unpersisted += log.last.0 - log.persisted.0;
        window.uncommitted += log.last.0 - log.committed.0;
        if window.ticks == SLOW_WINDOW_TICKS {
            self.is_slow = std::mem::take(window).is_slow();
        }
    }

    fn may_hand_over(&self, now: u64) -> bool {
        // A bypassed or blocked leader serves nobody, so it tries again soon. In any other state, a handover may cost more
        // than it gains.
        let is_urgent = self.condition() == Disk::Bypassed || self.is_apply_stalled();
        let elections = match is_urgent || self.makes_way() {
            true => HANDOVER_RETRY_ELECTIONS,
            false => HANDOVER_PAUSE_ELECTIONS,
        };
        let pause = elections * self.election_ticks;
        self.handed_over_at.is_none_or(|last| now >= last + pause)
    }
}
