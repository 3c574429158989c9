//! Decides when a leader is replaced because its entries do not get through.
//!
//! Heartbeats are small and have a stream of their own, so they pass a saturated link on which entries wait for minutes.
//! Raft then keeps the leader, although the other members could commit without it.
//!
//! An entry is *overdue* once it is older than the request timeout. A follower is *starved* if it answers heartbeats, lacks
//! an overdue entry, and has had no trouble of its own for that long. If the starved voters are a quorum, all writes time
//! out, so an election costs little. If all links are too slow for the writes, each new leader is replaced in turn.

use std::collections::{BTreeMap, VecDeque};

use kvorum_proto::ids::{LogIndex, MemberId};

use super::RaftConfig;
use super::disk_health::{HANDOVER_RETRY_ELECTIONS, SLOW_PAUSE_ELECTIONS};

/// Election timeouts for which a replaced leader lets the others campaign first. Its log is the longest, so it would win.
const HOLD_BACK_ELECTIONS: u64 = 10;

#[derive(Debug, Default)]
pub(super) struct LinkHealth {
    /// The leader's last index at each tick of the request timeout, oldest first.
    last_indexes: VecDeque<LogIndex>,
    /// The tick of each follower's last trouble within the request timeout.
    troubled_at: BTreeMap<MemberId, u64>,
    /// The election timeouts that have ended since this member's last handover.
    since_handover: Option<u64>,
}

impl LinkHealth {
    /// Takes the last index if this member leads. Returns the newest overdue index, unless a handover is under way.
    pub(super) fn tick(
        &mut self,
        now: u64,
        last: Option<LogIndex>,
        config: &RaftConfig,
    ) -> Option<LogIndex> {
        let is_round_over = now.is_multiple_of(config.election_ticks as u64);
        self.since_handover = self.since_handover.map(|it| it + u64::from(is_round_over));
        let timeout = config.request_timeout_ticks;
        self.troubled_at.retain(|_, at| now < *at + timeout);
        match last {
            Some(last) => self.last_indexes.push_back(last),
            None => self.last_indexes.clear(),
        }
        let is_full = self.last_indexes.len() as u64 > timeout;
        let overdue = self.last_indexes.pop_front_if(|_| is_full);
        overdue.filter(|_| (self.since_handover).is_none_or(|it| it >= HANDOVER_RETRY_ELECTIONS))
    }

    /// Records that a follower lags for a reason that another leader would not cure.
    pub(super) fn on_trouble_of(&mut self, now: u64, follower: MemberId) {
        self.troubled_at.insert(follower, now);
    }

    pub(super) fn had_trouble(&self, follower: MemberId) -> bool {
        self.troubled_at.contains_key(&follower)
    }

    pub(super) fn on_handover(&mut self) {
        self.since_handover = Some(0);
    }

    pub(super) fn holds_back(&self) -> bool {
        (self.since_handover).is_some_and(|it| it < HOLD_BACK_ELECTIONS)
    }

    /// A follower cannot tell whether its link is still saturated, so it does not ask for the leadership for a while.
    pub(super) fn was_too_slow_to_lead(&self) -> bool {
        (self.since_handover).is_some_and(|it| it < SLOW_PAUSE_ELECTIONS)
    }
}
