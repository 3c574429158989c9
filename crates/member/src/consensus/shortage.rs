//! Decides what a member does that is short of disk space or memory.
//!
//! The rule is that of a hung disk (see `disk_health`): a member steps aside only once the log shows that the others commit
//! without it. A hung member cannot acknowledge entries. A short one could, so for a *trial* it acknowledges only those
//! that are committed anyway. That works under any leader, also one that runs etcd.
//!
//! ```text
//! Fit ─► Serving ─► (a leader hands over) ─► Trial ── the others commit ──► Aside ── room again, caught up ──► Fit
//!           ▲                                  │                              │
//!           └──────────── an entry waits for this member ◄────────────────────┘
//! ```
//!
//! A member that fails the trial is *needed*. It stays, and the cluster *holds* all writes that add data, so that the
//! member's margin is left for deletes and compactions. It repeats the trial every few seconds.
//!
//! A member that is aside refuses clients, but follows the log for as long as its margin and the zeros in its WAL last,
//! so that it can return at once. Then it *leaves the log*: it still votes, but is otherwise as silent as a dead member, for which every leader is
//! prepared. It returns when it has room, or by a snapshot that fits. If the cluster then stops for lack of it, it also
//! spends its *last resort*: on a snapshot if one fits, and otherwise on the log.
//!
//! etcd members hold no writes for anybody. So a needed member stops taking data before its disk is really full. The
//! cluster then waits for space, which is better than a member that has exited.
//!
//! A member that has no room for the snapshot that it needs has left the log too, although it may be far from full. Every
//! leader would send the next snapshot after the next heartbeat response, so it stays silent for a while after each refusal.
//!
//! Short members send their peers a [`ShortageNotice`]. If the voters with free capacity do not form a quorum, there is no
//! trial and no member steps aside. Notices expire, so a dead member cannot block writes.
//!
//! # Invariants
//!
//! - A leader is never aside, and a learner holds no writes.
//! - A member refuses an entry only while it is aside, or if its data would fill the disk. One that the quorum waits for
//!   brings it back, unless it also lacks committed entries for which it has no room. So the members that have the newest
//!   commit can commit a delete, unless such data precedes it.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use kvorum_proto::ids::MemberId;
use serde::{Deserialize, Serialize};

use super::PENDING_APPLY_ENTRIES_MAX;
use crate::condition::{Resource, Supply};

/// Ticks between two notices with the same content. A notice holds for an election timeout.
const NOTICE_INTERVAL_TICKS: u64 = 2;
/// Ticks before the first trial, in which members that run short together hear of each other.
const GRACE_TICKS: u64 = 3;
/// Election timeouts between the trials of a needed member. A failed trial delays deletes by one.
const TRIAL_PAUSE_ELECTIONS: u64 = 4;
/// Election timeouts for which writes are held beyond the start of the next trial, which then renews or ends the hold.
const TRIAL_ELECTIONS: u64 = 2;
/// Election timeouts for which a new leader may commit nothing, before a member that has left the log takes any snapshot
/// that fits.
const OUTAGE_ELECTIONS: u64 = 1;
/// Further election timeouts after which it takes the log instead. A leader that has begun a snapshot sends no entries.
const OFFER_WAIT_ELECTIONS: u64 = 2;
/// Election timeouts between two snapshots that a leader offers to the same member in one term.
const OFFER_PAUSE_ELECTIONS: u64 = 10;
/// Election timeouts for which a member is silent after each refused snapshot. The last number repeats.
const REFUSAL_PAUSE_ELECTIONS: [u64; 3] = [5, 10, 15];
/// A store has shrunk once it has lost one part in this many.
const SHRUNK_DIVISOR: u64 = 4;

/// The shell's measurement of a resource that is short.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortage {
    /// Whether the member should take no more data. Otherwise it is merely too close to that to stand in for another.
    pub is_acute: bool,
    /// The margin: how much of the log the member can still take, in bytes.
    pub spare_bytes: u64,
    /// The last resort: how much it can take if the cluster depends on it, or for a snapshot. It includes the margin.
    pub last_resort_bytes: u64,
    /// How much it can take while the quorum needs it, from members that do not hold their writes.
    pub room_bytes: u64,
    /// Whether it can create files. A snapshot needs that, and the log does not.
    pub has_inodes: bool,
}

/// What a short member tells its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShortageNotice {
    /// The resource that is short.
    pub resource: Resource,
    /// What the member does about it.
    pub stance: Stance,
    /// The member wants a snapshot if the leader's store takes fewer bytes of the resource than this.
    pub snapshot_bytes_max: u64,
}

/// How a member deals with its shortage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stance {
    /// The shortage is not acute.
    Near,
    /// The member does not know yet whether it is needed.
    Undecided,
    /// The cluster must hold all writes that add data.
    Needed,
    /// The member has stepped aside.
    Aside,
}

/// How much of each resource the replicated state takes, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoreFootprint {
    /// The history of the keys.
    pub disk_bytes: u64,
    /// The key index and the leases.
    pub memory_bytes: u64,
}

impl StoreFootprint {
    /// The bytes of this resource.
    pub fn of(self, resource: Resource) -> u64 {
        match resource {
            Resource::Disk => self.disk_bytes,
            Resource::Memory => self.memory_bytes,
        }
    }
}

/// What the rule needs to know of Raft.
#[derive(Clone, Debug, Default)]
pub(super) struct LogFacts {
    pub(super) term: u64,
    pub(super) is_leader: bool,
    pub(super) has_leader: bool,
    pub(super) is_voter: bool,
    pub(super) other_voters: Vec<MemberId>,
    pub(super) last: u64,
    /// The highest commit index that the member has heard of, which can be beyond its log.
    pub(super) committed: u64,
    pub(super) applied: u64,
}

/// What the driver must do for a trial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TrialAction {
    HandOver,
    /// Propose an entry that changes nothing, so that the others have something to commit.
    ProposeWitness,
}

/// Times are ticks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Fit,
    Serving {
        trial_at: u64,
    },
    HandingOver {
        until: u64,
    },
    Trial {
        /// The member has acknowledged no later entry.
        mark: u64,
        witness_at: u64,
    },
    Aside(Resource),
}

/// The snapshots that the member has refused since it last followed the log.
#[derive(Clone, Copy, Debug)]
struct Refusals {
    resource: Resource,
    count: usize,
    silent_until: u64,
}

/// See the module documentation. Times are ticks.
#[derive(Debug, Default)]
pub(super) struct ShortageRule {
    election_ticks: u64,
    now: u64,
    own: BTreeMap<Resource, Shortage>,
    /// Each peer's last notice, and when it came.
    peers: BTreeMap<MemberId, (ShortageNotice, u64)>,
    pub(super) footprint: StoreFootprint,
    log: LogFacts,
    phase: Phase,
    holds_until: u64,
    /// How much of its margin the member has used for entries that the quorum did not need it for. It includes the latest
    /// of these appends, even if that did not fit.
    taken_bytes: u64,
    latest_append_bytes: u64,
    /// How much of the disk's room has gone to other entries since the last measurement.
    filled_bytes: u64,
    /// What is left of the space that the WAL already had when the disk ran low. It is spent after the margin, and once.
    prepared_bytes: u64,
    /// Whether the last resort has taken the place of the margin, until the others commit without this member again.
    is_last_resort: bool,
    refusals: Option<Refusals>,
    /// The last index of the latest append that the member has refused.
    refused_index: u64,
    /// The commit index behind which an entry waits, and since when.
    waiting: Option<(u64, u64)>,
    /// Whether a member that has left the log has lost its leader, and has not seen the next one commit.
    is_in_doubt: bool,
    /// When it first heard of that next leader.
    led_since: Option<u64>,
    /// The last notice, and when it was sent.
    sent: Option<(ShortageNotice, u64)>,
    offered_at: BTreeMap<MemberId, u64>,
}

// The inputs.
impl ShortageRule {
    pub(super) fn new(election_ticks: u64) -> Self {
        Self {
            election_ticks,
            ..Self::default()
        }
    }

    /// Whether neither this member nor a peer is short, so that there is nothing to update.
    pub(super) fn is_idle(&self) -> bool {
        self.own.is_empty()
            && self.peers.is_empty()
            && self.phase == Phase::Fit
            && self.refusals.is_none()
    }

    pub(super) fn on_measured(&mut self, resource: Resource, shortage: Option<Shortage>) {
        // The free space already shows what the member has stored, and what compactions have freed since. The margin of
        // the memory is a fixed allowance instead.
        if self.acute().is_some_and(|(it, _)| it == resource) && resource == Resource::Disk {
            self.taken_bytes = u64::from(self.has_left_log()) * self.latest_append_bytes;
        }
        if resource == Resource::Disk {
            self.filled_bytes = 0;
        }
        match shortage {
            Some(shortage) => self.own.insert(resource, shortage),
            None => self.own.remove(&resource),
        };
    }

    pub(super) fn on_notice(&mut self, now: u64, from: MemberId, notice: ShortageNotice) {
        self.peers.insert(from, (notice, now));
    }

    /// Takes the zeros ahead of the WAL's records. Call it before each measurement of the disk.
    pub(super) fn set_prepared_bytes(&mut self, bytes: u64) {
        // Later zeros would come out of the last free space.
        if !self.own.contains_key(&Resource::Disk) {
            self.prepared_bytes = bytes;
        }
    }

    /// A snapshot replaces whatever the member has taken from the log.
    pub(super) fn on_snapshot(&mut self) {
        (self.taken_bytes, self.refusals) = (0, None);
    }

    pub(super) fn on_snapshot_refused(&mut self, now: u64, resource: Resource) {
        let count = self.refusals.map_or(0, |it| it.count);
        let pause = REFUSAL_PAUSE_ELECTIONS[count.min(REFUSAL_PAUSE_ELECTIONS.len() - 1)];
        self.refusals = Some(Refusals {
            resource,
            count: count + 1,
            silent_until: now + pause * self.election_ticks,
        });
    }

    /// An append continues the member's log, so it needs no snapshot.
    pub(super) fn on_log_continued(&mut self) {
        self.refusals = None;
    }

    /// The leader has committed the entry before an append, and more.
    pub(super) fn on_commit_without_this_member(&mut self) {
        (self.is_in_doubt, self.led_since) = (false, None);
    }

    /// Decides whether the member takes an append that ends at `last`. `cost` says how many bytes it adds.
    pub(super) fn takes_append(
        &mut self,
        last: u64,
        is_committed: bool,
        cost: impl Fn(Resource) -> u64,
    ) -> bool {
        let Some((resource, shortage)) = self.acute() else {
            return true;
        };
        if !self.has_left_log() && (is_committed || self.is_aside()) {
            let mut cost = cost(resource);
            let exceeds_margin = self.taken_bytes + cost > self.margin(shortage);
            if resource == Resource::Disk && exceeds_margin && cost <= self.prepared_bytes {
                self.prepared_bytes -= std::mem::take(&mut cost);
            }
            self.taken_bytes += cost;
            self.latest_append_bytes = cost;
            // Also without a trial: a committed backlog shows that the others have done without this member.
            if cost > 0 && self.taken_bytes > self.margin(shortage) {
                self.step_aside(resource);
            }
        } else if !self.has_left_log() && !self.has_room_for(cost) {
            self.refused_index = last;
            return false;
        }
        if self.has_left_log() {
            self.refused_index = last;
        }
        !self.has_left_log()
    }

    /// Decides whether the disk can take new entries that the quorum may need it for, and counts them if so.
    pub(super) fn has_room_for(&mut self, cost: impl Fn(Resource) -> u64) -> bool {
        // Deletes and compactions cost no memory, and may use the last of the disk.
        let disk = self.own.get(&Resource::Disk);
        let Some(disk) = disk.filter(|_| cost(Resource::Memory) > 0) else {
            return true;
        };
        let bytes = cost(Resource::Disk);
        if self.filled_bytes + bytes <= disk.room_bytes {
            self.filled_bytes += bytes;
        } else if bytes <= self.prepared_bytes {
            self.prepared_bytes -= bytes;
        } else {
            return false;
        }
        true
    }

    /// Called at each tick, and after each measurement or notice.
    pub(super) fn update(&mut self, now: u64, log: LogFacts) -> Option<TrialAction> {
        // After a handover, the time without a leader is too short to be seen here.
        let has_lost_leader = !log.has_leader || log.term != self.log.term;
        (self.now, self.log) = (now, log);
        let lifetime = self.election_ticks;
        self.peers.retain(|_, (_, at)| now < *at + lifetime);
        self.refusals.take_if(|_| self.log.is_leader);
        // The next term may depend on a snapshot for its first commit.
        self.offered_at.retain(|_, _| self.log.is_leader);
        // The leader may have lacked just this member's answers, and its successor may have a smaller store.
        if let Some(refusals) = self.refusals.as_mut().filter(|_| !self.log.has_leader) {
            refusals.silent_until = now;
        }
        // A snapshot has had its chance by then, which the log would spoil.
        self.is_last_resort |= self.has_outage_lasted(OUTAGE_ELECTIONS + OFFER_WAIT_ELECTIONS);
        let action = match self.acute() {
            Some((resource, _)) => self.advance(resource),
            None => {
                self.recover();
                None
            }
        };
        self.is_in_doubt = (self.is_in_doubt || has_lost_leader) && self.has_left_log();
        let led_since = self.led_since.or(self.log.has_leader.then_some(now));
        self.led_since = led_since.filter(|_| self.is_in_doubt);
        assert!(
            !(self.log.is_leader && self.is_aside()),
            "a leader must not be aside"
        );
        action
    }

    fn recover(&mut self) {
        (self.holds_until, self.taken_bytes, self.refused_index) = (0, 0, 0);
        (self.waiting, self.is_last_resort) = (None, false);
        let log = &self.log;
        let is_far_behind =
            self.is_behind() || log.committed > log.applied + PENDING_APPLY_ENTRIES_MAX;
        // Until it has caught up, the member would only keep clients waiting.
        if !self.is_aside() || !is_far_behind || log.is_leader {
            self.phase = Phase::Fit;
        }
    }

    fn advance(&mut self, resource: Resource) -> Option<TrialAction> {
        let (now, is_leader) = (self.now, self.log.is_leader);
        let is_awaited = self.track_waiting_entry();
        match self.phase {
            // No quorum needs a learner, so it steps aside without a trial.
            _ if !self.log.is_voter && !is_leader => self.step_aside(resource),
            // Its acknowledgement would come too late for any entry that waits.
            Phase::Aside(_) if self.is_behind() && !is_leader => {}
            // Too few voters have room to commit without this member, so a trial could only fail.
            _ if self.is_quorum_short() => self.hold_writes(GRACE_TICKS),
            // Memory can run out within the grace, and writes that are held for it wait instead of failing.
            Phase::Fit if resource == Resource::Memory => self.hold_writes(GRACE_TICKS),
            Phase::Fit => self.serve(GRACE_TICKS),
            Phase::Serving { trial_at } if now < trial_at => {}
            Phase::HandingOver { until } if is_leader && now < until => {}
            // The handover has not happened in time, so the cluster still depends on this member.
            Phase::HandingOver { .. } if is_leader => self.fail_trial(),
            // Its own copy counts towards each commit, so a leader's log proves nothing.
            _ if is_leader => {
                let until = now + self.election_ticks;
                self.phase = Phase::HandingOver { until };
                return Some(TrialAction::HandOver);
            }
            Phase::Serving { .. } | Phase::HandingOver { .. } => {
                let (mark, witness_at) = (self.log.last, now);
                (self.phase, self.waiting) = (Phase::Trial { mark, witness_at }, None);
            }
            // This member has acknowledged nothing beyond the mark, so the others have committed without it.
            Phase::Trial { mark, .. } if self.log.committed > mark => self.step_aside(resource),
            // An entry has waited for an election timeout, so the others cannot commit without this member.
            Phase::Trial { .. } if is_awaited => self.fail_trial(),
            // One stall of the others is no reason to refuse writes, so a trial comes first.
            Phase::Aside(_) if is_awaited => self.serve(GRACE_TICKS),
            Phase::Trial { .. } | Phase::Aside(_) => {}
        }
        self.ask_for_witness()
    }

    /// Returns whether an entry that this member has not acknowledged has waited for an election timeout.
    fn track_waiting_entry(&mut self) -> bool {
        let log = &self.log;
        let acknowledged = match self.phase {
            Phase::Trial { mark, .. } => mark,
            _ => log.committed,
        };
        let is_waiting = log.has_leader && log.last.max(self.refused_index) > acknowledged;
        let unchanged = self.waiting.filter(|(index, _)| *index == log.committed);
        self.waiting = is_waiting.then(|| unchanged.unwrap_or((log.committed, self.now)));
        (self.waiting).is_some_and(|(_, since)| self.now >= since + self.election_ticks)
    }

    fn ask_for_witness(&mut self) -> Option<TrialAction> {
        let Phase::Trial { mark, witness_at } = &mut self.phase else {
            return None;
        };
        // A proposal can get lost.
        let is_due = self.log.has_leader && self.log.last <= *mark && self.now >= *witness_at;
        is_due.then(|| {
            *witness_at = self.now + self.election_ticks;
            TrialAction::ProposeWitness
        })
    }

    fn serve(&mut self, ticks: u64) {
        let trial_at = self.now + ticks;
        (self.phase, self.refused_index) = (Phase::Serving { trial_at }, 0);
    }

    /// The hold ends by itself, because a member with a broken link may never finish its next trial.
    fn hold_writes(&mut self, ticks: u64) {
        self.serve(ticks);
        self.holds_until = self.now + ticks + TRIAL_ELECTIONS * self.election_ticks;
    }

    fn fail_trial(&mut self) {
        self.hold_writes(TRIAL_PAUSE_ELECTIONS * self.election_ticks);
    }

    fn step_aside(&mut self, resource: Resource) {
        self.is_last_resort &= !matches!(self.phase, Phase::Trial { .. });
        (self.phase, self.holds_until) = (Phase::Aside(resource), 0);
    }
}

// The decisions.
impl ShortageRule {
    /// How the member stands with this resource. `local` is this member.
    pub(super) fn supply(&self, resource: Resource, local: MemberId) -> Supply {
        let is_aside = self.phase == Phase::Aside(resource);
        let is_full = self.own.get(&resource).is_some_and(|it| it.is_acute);
        match self.holder(resource, local) {
            _ if self.refusals.is_some_and(|it| it.resource == resource) => Supply::LeftLog,
            _ if is_aside && self.has_left_log() => Supply::LeftLog,
            _ if is_aside => Supply::Aside,
            Some(_) if is_full => Supply::FullButNeeded,
            Some(_) => Supply::PeerNeeded,
            None if is_full => Supply::Full,
            None => Supply::Enough,
        }
    }

    fn is_aside(&self) -> bool {
        matches!(self.phase, Phase::Aside(_))
    }

    fn has_left_log(&self) -> bool {
        let is_spent = |(_, it): (_, Shortage)| self.taken_bytes > self.margin(it);
        self.is_aside() && self.acute().is_some_and(is_spent)
    }

    /// If set, the member acknowledges later entries only once they are committed.
    pub(super) fn acknowledges_through(&self) -> Option<u64> {
        match self.acute().map(|_| self.phase)? {
            // An earlier acknowledgement may have been lost, and the leader may send no more until it has one.
            Phase::Trial { mark, .. } => Some(mark),
            Phase::Aside(_) => Some(0),
            _ => None,
        }
    }

    /// Whether the member answers no heartbeats, so that its leader sends neither entries nor snapshots.
    pub(super) fn is_silent(&self) -> bool {
        // After a lost leader, the next one may need the answers to keep its quorum, and to serve reads.
        self.has_left_log() && self.is_behind() && !self.is_in_doubt
            || self.refusals.is_some_and(|it| self.now < it.silent_until)
    }

    /// The member for whose sake writes that add data are held, if any. `local` is this member.
    pub(super) fn holder(&self, resource: Resource, local: MemberId) -> Option<MemberId> {
        let is_own = self.acute().is_some_and(|(it, _)| it == resource);
        if is_own && self.now < self.holds_until {
            return Some(local);
        }
        let holds = |it: ShortageNotice| it.resource == resource && it.stance == Stance::Needed;
        let mut voters = self.log.other_voters.iter().copied();
        voters.find(|id| self.notice_of(*id).is_some_and(holds))
    }

    /// Whether this member is short, and the voters with room are no quorum even if all of them run.
    pub(super) fn is_quorum_short(&self) -> bool {
        let Some((resource, _)) = self.acute().filter(|_| self.log.is_voter) else {
            return false;
        };
        // Equal members reach their limits almost together, and the first should not step aside for the last.
        // But one that is aside would only stop the writes that they still take.
        let counts_near = |it: Resource| it == resource && !self.is_aside();
        let is_short = |it: ShortageNotice| it.stance != Stance::Near || counts_near(it.resource);
        let has_room = |id: &&MemberId| !self.notice_of(**id).is_some_and(is_short);
        let others = &self.log.other_voters;
        // The voters are the others and this member, so a quorum is more than half of `others.len() + 1`.
        2 * others.iter().filter(has_room).count() <= others.len() + 1
    }

    /// How much of the log this member can still take, if it is near its memory limit.
    pub(super) fn memory_margin_bytes(&self) -> Option<u64> {
        self.own.get(&Resource::Memory).map(|it| it.spare_bytes)
    }

    /// Whether this peer would have to hand the leadership on.
    pub(super) fn is_peer_short(&self, peer: MemberId) -> bool {
        self.notice_of(peer)
            .is_some_and(|it| it.stance != Stance::Near)
    }

    /// Whether another voter has stepped aside, and so might stand in for this member.
    pub(super) fn has_substitute(&self) -> bool {
        let is_aside = |id: &MemberId| {
            self.notice_of(*id)
                .is_some_and(|it| it.stance == Stance::Aside)
        };
        self.log.other_voters.iter().any(is_aside)
    }

    pub(super) fn peers_aside(&self) -> BTreeSet<MemberId> {
        let aside = self.peers.iter();
        let aside = aside.filter(|(_, (notice, _))| notice.stance == Stance::Aside);
        aside.map(|(id, _)| *id).collect()
    }

    /// The notice that is due for all peers, if any.
    pub(super) fn take_notice(&mut self) -> Option<ShortageNotice> {
        let notice = self.own_notice()?;
        let is_fresh = |(sent, at): (ShortageNotice, u64)| {
            sent.stance == notice.stance && self.now < at + NOTICE_INTERVAL_TICKS
        };
        if self.sent.is_some_and(is_fresh) {
            return None;
        }
        self.sent = Some((notice, self.now));
        Some(notice)
    }

    /// Whether this member, as the leader, should send the peer a snapshot now.
    pub(super) fn take_snapshot_offer(&mut self, peer: MemberId) -> bool {
        let (now, pause) = (self.now, OFFER_PAUSE_ELECTIONS * self.election_ticks);
        self.offered_at.retain(|_, at| now < *at + pause);
        let fits = |it: ShortageNotice| self.footprint.of(it.resource) < it.snapshot_bytes_max;
        let is_due = self.notice_of(peer).is_some_and(fits) && !self.offered_at.contains_key(&peer);
        if is_due {
            self.offered_at.insert(peer, now);
        }
        is_due
    }

    fn own_notice(&self) -> Option<ShortageNotice> {
        let Some((resource, shortage)) = self.acute() else {
            return self.own.keys().next().map(|&resource| ShortageNotice {
                resource,
                stance: Stance::Near,
                snapshot_bytes_max: 0,
            });
        };
        let stance = match self.phase {
            Phase::Aside(_) => Stance::Aside,
            // Without a leader, it would not see the delete that frees it.
            _ if self.now < self.holds_until && self.log.has_leader => Stance::Needed,
            _ => Stance::Undecided,
        };
        Some(ShortageNotice {
            resource,
            stance,
            snapshot_bytes_max: self.snapshot_bytes_max(resource, shortage),
        })
    }

    fn snapshot_bytes_max(&self, resource: Resource, shortage: Shortage) -> u64 {
        let own = self.footprint.of(resource);
        // The old state stays until the new one is complete. Memory has a reserve for that, and the disk does not.
        let capacity = match resource {
            Resource::Disk => shortage.last_resort_bytes,
            Resource::Memory => own + shortage.last_resort_bytes,
        };
        let is_outage = self.has_outage_lasted(OUTAGE_ELECTIONS);
        // Only a member that has left the log wants a snapshot. Unless the cluster depends on its return, it waits for
        // a store that has shrunk, because one of the same size would leave it just as full.
        match self.has_left_log() {
            false => 0,
            true if !shortage.has_inodes => 0,
            true if is_outage || self.is_quorum_short() => capacity,
            true => capacity.min(own - own / SHRUNK_DIVISOR),
        }
    }

    fn margin(&self, shortage: Shortage) -> u64 {
        match self.is_last_resort {
            true => shortage.last_resort_bytes,
            false => shortage.spare_bytes,
        }
    }

    fn has_outage_lasted(&self, elections: u64) -> bool {
        (self.led_since).is_some_and(|at| self.now >= at + elections * self.election_ticks)
    }

    fn acute(&self) -> Option<(Resource, Shortage)> {
        let mut own = self.own.iter().map(|(resource, it)| (*resource, *it));
        own.find(|(_, it)| it.is_acute)
    }

    fn notice_of(&self, peer: MemberId) -> Option<ShortageNotice> {
        self.peers.get(&peer).map(|(notice, _)| *notice)
    }

    /// Whether the member lacks committed entries.
    fn is_behind(&self) -> bool {
        self.log.committed > self.log.last
    }
}
