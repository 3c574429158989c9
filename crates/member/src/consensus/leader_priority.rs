//! Moves the leadership to the voter with the highest `--kvorum-leader-priority`, without flapping.
//!
//! A voter whose priority is not the default tells the leader once per *round*, which is one election timeout. While it
//! is unfit to lead, it says 0. The leader hands over to a voter that outranks it after that one has answered and kept
//! up for several rounds in a row. Each failed transfer is a *strike*, and so is a short tenure that did not end in a
//! handover. Strikes make that wait longer.
//!
//! Elections ignore priorities, because only the most recent log may win. A member with priority 0 merely starts late.

use std::collections::BTreeMap;

use kvorum_proto::ids::{LogIndex, MemberId};

use super::PeerProgress;

/// The priority of a member that has not announced one, as etcd never does.
pub const LEADER_PRIORITY_DEFAULT: u64 = 1;
/// The rounds that a voter must be healthy for, by its number of strikes. A few restarts in a row are routine.
const HEALTHY_ROUNDS: [u64; 9] = [5, 5, 5, 10, 20, 40, 80, 160, 300];
/// The member may have restarted without its flag.
const ANNOUNCEMENT_ROUNDS: u64 = 3;
const SHORT_TENURE_ROUNDS: u64 = 60;
const STRIKE_ROUNDS: u64 = 600;

#[derive(Debug, Default)]
struct Peer {
    /// Its priority, and the round in which it said so.
    announced: Option<(u64, u64)>,
    has_answered: bool,
    healthy_rounds: u64,
    strikes: usize,
    last_strike_round: u64,
}

/// One member's view of who should lead.
#[derive(Debug, Default)]
pub(super) struct LeaderPreference {
    round: u64,
    peers: BTreeMap<MemberId, Peer>,
    /// The last known leader, and the round in which it began. Followers track it too: one of them leads next.
    tenure: Option<(MemberId, u64)>,
    /// That leader has asked another member to take over.
    has_handed_over: bool,
    /// The commit index at the end of the last round.
    committed: LogIndex,
    /// The target of a transfer that began at the end of the last round.
    successor: Option<MemberId>,
}

impl LeaderPreference {
    pub(super) fn priority_of(&self, id: MemberId) -> u64 {
        let announced = self.peers.get(&id).and_then(|it| it.announced);
        let announced = announced.filter(|(_, round)| self.round < round + ANNOUNCEMENT_ROUNDS);
        announced.map_or(LEADER_PRIORITY_DEFAULT, |(priority, _)| priority)
    }

    pub(super) fn on_announcement(&mut self, from: MemberId, priority: u64) {
        self.peers.entry(from).or_default().announced = Some((priority, self.round));
    }

    pub(super) fn on_heartbeat_response(&mut self, from: MemberId) {
        self.peers.entry(from).or_default().has_answered = true;
    }

    pub(super) fn on_disconnected(&mut self, peer: MemberId) {
        if let Some(peer) = self.peers.get_mut(&peer) {
            (peer.has_answered, peer.healthy_rounds) = (false, 0);
        }
    }

    pub(super) fn on_handover(&mut self) {
        self.has_handed_over = true;
    }

    /// Returns whether `leader` is another one than before.
    pub(super) fn on_leader(&mut self, leader: MemberId) -> bool {
        if self.tenure.is_some_and(|(known, _)| known == leader) {
            return false;
        }
        let has_handed_over = std::mem::take(&mut self.has_handed_over);
        match self.tenure.replace((leader, self.round)) {
            // It may only have stood in for a preferred member that keeps failing.
            Some((_, start)) if has_handed_over && self.round < start + SHORT_TENURE_ROUNDS => {}
            Some((former, start)) if self.round < start + SHORT_TENURE_ROUNDS => {
                self.strike(former);
            }
            Some((former, _)) => self.peers.entry(former).or_default().strikes = 0,
            None => {}
        }
        self.successor = None;
        for peer in self.peers.values_mut() {
            peer.healthy_rounds = 0;
        }
        true
    }

    /// Ends a round, and returns the voter to hand over to. `voters` are the others, and empty unless this member leads.
    pub(super) fn end_round(
        &mut self,
        own_priority: u64,
        voters: &[PeerProgress],
        committed: LogIndex,
    ) -> Option<MemberId> {
        self.round += 1;
        // Writes have waited for that transfer, so it must not be repeated at once.
        if let Some(failed) = self.successor.take().filter(|_| !voters.is_empty()) {
            self.strike(failed);
        }
        let earlier = std::mem::replace(&mut self.committed, committed);
        let round = self.round;
        self.peers.retain(|id, peer| {
            let progress = voters.iter().find(|it| it.member == *id);
            let is_better =
                progress.is_some_and(|it| it.priority > own_priority && it.matched >= earlier);
            let is_healthy = std::mem::take(&mut peer.has_answered) && is_better;
            peer.healthy_rounds = if is_healthy {
                peer.healthy_rounds + 1
            } else {
                0
            };
            if round >= peer.last_strike_round + STRIKE_ROUNDS {
                peer.strikes = 0;
            }
            progress.is_some() || peer.strikes > 0
        });
        let is_due = |voter: &&PeerProgress| {
            self.peers.get(&voter.member).is_some_and(|peer| {
                let rounds = HEALTHY_ROUNDS[peer.strikes.min(HEALTHY_ROUNDS.len() - 1)];
                // An arbiter leads only because nobody else could.
                let is_urgent = own_priority == 0 && rounds == HEALTHY_ROUNDS[0];
                peer.healthy_rounds >= if is_urgent { 2 } else { rounds }
            })
        };
        let best = voters
            .iter()
            .filter(is_due)
            .max_by_key(|it| (it.priority, it.matched))?;
        assert!(
            best.priority > own_priority,
            "the leadership must only move up"
        );
        self.successor = Some(best.member);
        self.successor
    }

    fn strike(&mut self, id: MemberId) {
        let peer = self.peers.entry(id).or_default();
        (peer.strikes, peer.last_strike_round) = (peer.strikes + 1, self.round);
        peer.healthy_rounds = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::{LeaderPreference, LogIndex, MemberId, PeerProgress};

    const OWN: MemberId = MemberId(1);
    const PEER: MemberId = MemberId(2);

    /// Leads with one peer, which lags by `lag` entries while each round commits 10. Returns the rounds until a transfer.
    fn lead(preference: &mut LeaderPreference, [own, theirs]: [u64; 2], lag: u64) -> Option<u64> {
        preference.on_leader(OWN);
        (1..=400).find(|_| {
            let committed = preference.committed.0 + 10;
            preference.on_announcement(PEER, theirs);
            preference.on_heartbeat_response(PEER);
            let progress = PeerProgress {
                member: PEER,
                is_learner: false,
                matched: LogIndex(committed.saturating_sub(lag)),
                is_active: true,
                priority: preference.priority_of(PEER),
            };
            preference.end_round(own, &[progress], LogIndex(committed)) == Some(PEER)
        })
    }

    #[test]
    fn leader_hands_over_only_to_a_higher_priority_that_keeps_up() {
        let cases = [
            ([1, 2], 10, Some(5)),
            ([0, 1], 0, Some(2)),
            ([1, 2], 11, None),
            ([2, 2], 0, None),
            ([0, 0], 0, None),
        ];
        for (priorities, lag, rounds) in cases {
            assert_eq!(
                lead(&mut LeaderPreference::default(), priorities, lag),
                rounds
            );
        }
    }

    #[test]
    fn handovers_do_not_lengthen_the_wait() {
        let mut preference = LeaderPreference::default();
        for _ in 0..5 {
            assert_eq!(lead(&mut preference, [0, 1], 0), Some(2));
            preference.on_leader(PEER);
            preference.on_handover();
        }
    }

    #[test]
    fn short_tenures_and_failed_transfers_lengthen_the_wait_and_a_long_tenure_resets_it() {
        let mut preference = LeaderPreference::default();
        let waits = [(); 5].map(|()| {
            let rounds = lead(&mut preference, [1, 2], 0);
            preference.on_leader(PEER);
            rounds
        });
        assert_eq!(waits, [5, 5, 5, 10, 20].map(Some));
        assert_eq!(lead(&mut preference, [1, 2], 0), Some(40));
        assert_eq!(lead(&mut preference, [1, 2], 0), Some(80));

        preference.on_leader(PEER);
        (0..60).for_each(|_| assert_eq!(preference.end_round(1, &[], LogIndex(0)), None));
        assert_eq!(lead(&mut preference, [1, 2], 0), Some(5));
    }
}
