//! Moves the leadership to the voter with the highest `--kvorum-leader-priority`, unless that would do harm.
//!
//! A voter whose priority is not the default tells the leader once per *round*, which is one election timeout. While it
//! is unfit to lead, it says 0. The leader hands over to a voter that outranks it, after that one has been *fit* for
//! several rounds in a row: it has kept up, and has reached every member that follows the leader (see `link_probe`).
//! So it can win the election, and no member loses its leader.
//!
//! Each lost leadership and each failed transfer is a *strike*. Strikes make the wait longer, also that for leases: a
//! new leader gives all leases their full TTL again, so frequent moves would keep a dead client's lease for ever.
//!
//! Elections ignore priorities, because only the most recent log may win. A member with priority 0 merely starts late.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvorum_proto::ids::{LogIndex, MemberId};

use crate::condition::{PeerProgress, Reason, choose_successor};

/// The priority of a member that has not announced one, as etcd never does.
pub const LEADER_PRIORITY_DEFAULT: u64 = 1;
/// The rounds that a voter must be fit for, by its number of strikes. A few restarts in a row are routine.
const FIT_ROUNDS: [u64; 9] = [5, 5, 5, 10, 20, 40, 80, 160, 300];
/// An arbiter leads only because no other voter could.
const FIT_ROUNDS_UNDER_ARBITER: u64 = 2;
/// For how long an announcement or a heartbeat response counts. The member may have restarted without its flag.
const NEWS_ROUNDS: u64 = 3;
/// Strikes are forgotten after this many rounds without a new one: six hours by default.
const STRIKE_ROUNDS: u64 = 21_600;
/// Leases up to this TTL delay every move. It covers locks and sessions, but not the hour of a Kubernetes event.
const AWAITED_TTL: Duration = Duration::from_mins(1);
/// Each strike after the first multiplies that TTL by this.
const AWAITED_TTL_FACTOR: u32 = 4;
/// A link is broken after this many failed probes in a row. One may be due to a member that has just stopped.
const BROKEN_LINK_FAILURES: u64 = 2;
/// A broken link is logged after this many.
const REPORTED_FAILURES: u64 = 5;

/// A move that only leases can still delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DueMove {
    pub(crate) to: MemberId,
    /// Each lease up to this TTL must have been renewed or have expired under the present leader.
    pub(crate) awaited_ttl: Duration,
    /// Whether the move was not yet due in the previous round.
    pub(crate) is_new: bool,
}

/// What the leader knows about another member.
#[derive(Debug, Default)]
struct Follower {
    /// Its priority, and the round in which it said so.
    announced: Option<(u64, u64)>,
    /// The round of its last heartbeat response.
    heard: Option<u64>,
    /// Whether this round began with a link probe to it.
    is_probed: bool,
    /// The members that it has exchanged a link probe with in this round, the leader included.
    reached: BTreeSet<MemberId>,
    fit_rounds: u64,
}

#[derive(Debug, Default)]
struct Strikes {
    count: usize,
    last_round: u64,
}

/// One member's view of who should lead.
#[derive(Debug, Default)]
pub(super) struct LeaderPreference {
    round: u64,
    followers: BTreeMap<MemberId, Follower>,
    /// Failed probes in a row from a contender to a member, while both answered this leader.
    link_failures: BTreeMap<(MemberId, MemberId), u64>,
    /// Followers count them too: one of them leads next.
    strikes: BTreeMap<MemberId, Strikes>,
    leader: Option<MemberId>,
    /// The commit index at the end of the last round.
    committed: LogIndex,
    due: Option<DueMove>,
    /// The target of a transfer that began at the end of the last round.
    successor: Option<MemberId>,
    /// The members that this follower has probed for its leader, and that have not answered yet.
    pub(super) probed: BTreeSet<MemberId>,
}

impl LeaderPreference {
    /// A priority above the default counts only while its member is fit, also for a leader that must leave at once.
    pub(super) fn priority_of(&self, id: MemberId) -> u64 {
        match self.followers.get(&id).is_some_and(|it| it.fit_rounds > 0) {
            true => self.announced_by(id),
            false => self.announced_by(id).min(LEADER_PRIORITY_DEFAULT),
        }
    }

    /// The members that have recently answered this leader.
    pub(super) fn active_followers(&self) -> Vec<MemberId> {
        let followers = self.followers.iter();
        let active = followers.filter(|(_, it)| it.heard.is_some_and(|at| self.is_recent(at)));
        active.map(|(id, _)| *id).collect()
    }

    /// The members to send a link probe to at the start of this round.
    pub(super) fn members_to_probe(&self) -> Vec<MemberId> {
        let probed = self.followers.iter().filter(|(_, it)| it.is_probed);
        probed.map(|(id, _)| *id).collect()
    }

    pub(super) fn on_announcement(&mut self, from: MemberId, priority: u64) {
        self.followers.entry(from).or_default().announced = Some((priority, self.round));
    }

    pub(super) fn on_heartbeat_response(&mut self, from: MemberId) {
        self.followers.entry(from).or_default().heard = Some(self.round);
    }

    pub(super) fn on_link_proven(&mut self, contender: MemberId, other: MemberId) {
        if let Some(contender) = self.followers.get_mut(&contender) {
            contender.reached.insert(other);
        }
    }

    pub(super) fn on_disconnected(&mut self, peer: MemberId) {
        self.followers.remove(&peer);
    }

    /// Returns whether `leader` is another one than before.
    pub(super) fn on_leader(&mut self, leader: MemberId) -> bool {
        let former = self.leader.replace(leader);
        if former == Some(leader) {
            return false;
        }
        // A handover counts too: a member that is restarted again and again hands over each time.
        former.into_iter().for_each(|it| self.strike(it));
        self.successor.take_if(|it| *it == leader);
        for follower in self.followers.values_mut() {
            follower.fit_rounds = 0;
        }
        true
    }

    /// Ends a round. `members` are the others, and empty unless this member leads.
    pub(super) fn end_round(
        &mut self,
        own_priority: u64,
        members: &[PeerProgress],
        committed: LogIndex,
    ) {
        self.round += 1;
        // Writes have waited for that transfer, so it must not be repeated at once.
        if let Some(failed) = self.successor.take() {
            self.strike(failed);
        }
        (self.strikes).retain(|_, it| self.round < it.last_round + STRIKE_ROUNDS);
        let is_member = |id: &MemberId| members.iter().any(|it| it.member == *id);
        self.followers.retain(|id, _| is_member(id));
        self.link_failures
            .retain(|(from, to), _| is_member(from) && (is_member(to) || Some(*to) == self.leader));
        // A follower has kept up if it has all that was committed a round ago. Under load, it always lacks the newest
        // commit.
        let earlier = std::mem::replace(&mut self.committed, committed);
        for peer in members {
            // Also at this leader's own priority, because it is the best successor at a shutdown.
            let is_contender = !peer.is_learner
                && self.announced_by(peer.member) > own_priority.min(LEADER_PRIORITY_DEFAULT)
                && self.has_just_answered(peer.member)
                && peer.matched >= earlier;
            self.judge_round(peer.member, is_contender);
        }
        let is_due = |it: &&PeerProgress| self.move_if_due(it.member, own_priority).is_some();
        let due = members.iter().filter(is_due).copied();
        let successor = choose_successor(Reason::Preference, due, MemberId(0));
        self.due = successor.and_then(|to| self.move_if_due(to, own_priority));
    }

    /// The move that the last round has made due. The next round offers it again.
    pub(super) fn take_due_move(&mut self) -> Option<DueMove> {
        self.due.take()
    }

    pub(super) fn on_transfer(&mut self, to: MemberId) {
        self.successor = Some(to);
    }

    fn judge_round(&mut self, id: MemberId, is_contender: bool) {
        let follower = self.followers.entry(id).or_default();
        let (was_probed, reached) = (follower.is_probed, std::mem::take(&mut follower.reached));
        let is_fit = is_contender && was_probed && self.judge_links(id, &reached);
        let follower = self.followers.entry(id).or_default();
        follower.fit_rounds = if is_fit { follower.fit_rounds + 1 } else { 0 };
        // Answers do not name their probe. Without a pause after a failure, late ones would pass for those of the next
        // round, and a link that is too slow for an election would look sound.
        follower.is_probed = is_fit || (is_contender && !was_probed);
    }

    /// Returns whether the contender has reached all members that it must.
    fn judge_links(&mut self, id: MemberId, reached: &BTreeSet<MemberId>) -> bool {
        self.link_failures
            .retain(|(from, to), _| *from != id || !reached.contains(to));
        let needed = self.leader.into_iter().chain(self.active_followers());
        let missing = Vec::from_iter(needed.filter(|it| *it != id && !reached.contains(it)));
        for &other in &missing {
            if Some(other) != self.leader && !self.has_just_answered(other) {
                // A member that does not answer the leader either is down, so the link to it is not at fault.
                continue;
            }
            let failures = self.link_failures.entry((id, other)).or_default();
            *failures += 1;
            if *failures == REPORTED_FAILURES {
                tracing::info!(
                    member = %id,
                    %other,
                    "ignoring a member's --kvorum-leader-priority until it shows that it reaches the other member"
                );
            }
        }
        // A member's absence does not mend its link, and it would find no leader when it returns.
        let mut links = self.link_failures.iter();
        missing.is_empty()
            && !links.any(|((from, _), failures)| *from == id && *failures >= BROKEN_LINK_FAILURES)
    }

    /// Whether the member has answered a heartbeat in the round that has just ended.
    fn has_just_answered(&self, id: MemberId) -> bool {
        self.followers
            .get(&id)
            .is_some_and(|it| it.heard == Some(self.round - 1))
    }

    fn move_if_due(&self, to: MemberId, own_priority: u64) -> Option<DueMove> {
        let strikes = self.strikes.get(&to).map_or(0, |it| it.count);
        let rounds = match FIT_ROUNDS[strikes.min(FIT_ROUNDS.len() - 1)] {
            rounds if rounds == FIT_ROUNDS[0] && own_priority == 0 => FIT_ROUNDS_UNDER_ARBITER,
            rounds => rounds,
        };
        let fit_rounds = self.followers.get(&to)?.fit_rounds;
        let factor = AWAITED_TTL_FACTOR.saturating_pow(strikes.saturating_sub(1) as u32);
        (self.priority_of(to) > own_priority && fit_rounds >= rounds).then(|| DueMove {
            to,
            awaited_ttl: AWAITED_TTL * factor,
            is_new: fit_rounds == rounds,
        })
    }

    fn announced_by(&self, id: MemberId) -> u64 {
        let announced = self.followers.get(&id).and_then(|it| it.announced);
        let announced = announced.filter(|(_, round)| self.is_recent(*round));
        announced.map_or(LEADER_PRIORITY_DEFAULT, |(priority, _)| priority)
    }

    fn is_recent(&self, round: u64) -> bool {
        self.round < round + NEWS_ROUNDS
    }

    fn strike(&mut self, id: MemberId) {
        let strikes = self.strikes.entry(id).or_default();
        (strikes.count, strikes.last_round) = (strikes.count + 1, self.round);
        if let Some(follower) = self.followers.get_mut(&id) {
            follower.fit_rounds = 0;
        }
    }
}
