//! Decides when a hung or slow disk makes a member give up the leadership or its clients.
//!
//! A leader writes its WAL in parallel with its followers, so Raft never notices that its disk hangs. But it
//! applies nothing, and so cannot answer its own clients.
//!
//! Stepping aside helps only if the others are better off, and the log shows whether they are. An entry that
//! is committed but not durable here was stored by a quorum without this member. That may have happened just
//! before all disks stalled together, so the proof is a *witness*: an entry that was appended well into the
//! stall. The member supplies one, because all writers may be waiting for it.
//!
//! Time is counted in ticks, so a pause of the whole process is not blamed on the disk.

use super::{RaftConfig, RaftRole, RaftStatus};
use crate::condition::Disk;

/// Election timeouts between two handovers by one member, unless its disk is [`Disk::Bypassed`].
const HANDOVER_PAUSE_ELECTIONS: u64 = 60;
/// Election timeouts before a bypassed leader tries again. A failed attempt delays writes by one.
pub(super) const HANDOVER_RETRY_ELECTIONS: u64 = 3;
/// Election timeouts for which a member gives up its leader priority after a handover because it was slow.
pub(super) const SLOW_PAUSE_ELECTIONS: u64 = 600;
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
    HandOver,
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
    /// Ticks at which committed entries waited for this write.
    behind_ticks: u64,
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
        if self.timeout_ticks == 0 || self.write.ticks / 2 < self.timeout_ticks {
            Disk::Working
        } else if self.write.is_bypassed() {
            Disk::Bypassed
        } else if self.write.behind_ticks > 0 {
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

    /// Whether the running write is so slow that it, and not the leader's link, may be why entries are overdue.
    pub(super) fn delays_entries(&self) -> bool {
        self.write.ticks > self.election_ticks / 2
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
        } else {
            // Only a leader hands over for being slow, and what it measured in an earlier term must not count in the
            // next.
            (self.window, self.is_slow) = (LatencyWindow::default(), false);
        }
        let (index, ticks) = self.uncommitted;
        let waits = log.committed.0 == index && log.last.0 > index;
        self.uncommitted = (log.committed.0, if waits { ticks + 1 } else { 0 });
        if self.timeout_ticks == 0 || !is_writing {
            return None;
        }
        let write = &mut self.write;
        write.ticks += 1;
        let committed = log.committed.0.max(self.announced_commit);
        let is_behind = committed > log.persisted.0;
        write.behind_ticks += u64::from(is_behind);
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
        // A slow disk alone does no harm. It matters only while committed entries wait for it.
        if is_leader && (hangs || self.is_slow && is_behind) && self.may_hand_over(now) {
            (self.handed_over_at, self.was_slow) = (Some(now), !hangs);
            return Some(DiskAction::HandOver);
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
        // A bypassed leader serves nobody, so it tries again soon. In any other state, a handover may cost more than it
        // gains.
        let elections = match self.condition() {
            Disk::Bypassed => HANDOVER_RETRY_ELECTIONS,
            _ => HANDOVER_PAUSE_ELECTIONS,
        };
        let pause = elections * self.election_ticks;
        self.handed_over_at.is_none_or(|last| now >= last + pause)
    }
}
