//! Schedules the comparisons of HashKV that every member makes by default.
//!
//! The digest sees wrong data only when an entry depends on it. A wrong value can lie unread by entries for years, for
//! example if it came from etcd's database, which has no checksums. So a member also compares all its keys with one voter
//! whenever it has loaded a state, and then daily. In between it compares the hashes that compactions compute anyway.
//!
//! Only a difference makes it ask all voters. It takes itself out of service if they outvote it twice in a row, and then
//! always on its current keys: a compaction's hash also covers records that are gone.
//!
//! The shell calls [`HashAudit::poll`], asks the voters that [`HashRound::choose_voters`] names, and passes the result of
//! [`judge_own_hash`](super::judge_own_hash) to [`HashAudit::finish`].

use std::time::Duration;

use kvorum_mvcc::{HashKv, View};
use kvorum_proto::ids::{LogIndex, MemberId, Moment};

use super::hash_vote::{HashVerdict, revision_to_request};
use crate::cluster::{ClusterMember, Membership};

/// The time between loading a state and its first comparison, in which the member catches up and its clients return.
const FIRST_DELAY: Duration = Duration::from_secs(5);
/// The time between two comparisons of all keys.
const FULL_INTERVAL: Duration = Duration::from_hours(24);
/// Of the compactions within this time, only the last is compared.
const COMPACTION_INTERVAL: Duration = Duration::from_mins(1);
/// The pause before a comparison is repeated. It doubles with each repetition, because every one reads all keys.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_hours(1);

/// The member's state at one moment.
#[derive(Clone, Debug)]
pub struct HashFacts {
    /// The applied index of the checkpoint or snapshot that the state was loaded from.
    pub loaded_at: LogIndex,
    /// The hash of the last finished compaction.
    pub compaction: Option<HashKv>,
    /// The other voters that this member reaches.
    pub voters: Vec<MemberId>,
}

/// A voter that can be asked for its hash.
#[derive(Clone, Copy, Debug)]
pub struct HashSource {
    /// The voter's ID.
    pub id: MemberId,
    /// Otherwise it runs etcd, whose writes wait while it reads its keys.
    pub runs_kvorum: bool,
    /// Whether it leads.
    pub is_leader: bool,
}

/// A comparison that is due.
#[derive(Clone, Copy, Debug)]
pub struct HashRound {
    /// `None` for the hash of the current keys.
    pub compaction: Option<HashKv>,
    stage: Stage,
    loaded_at: LogIndex,
    began: Moment,
    /// The number of rounds before this one since the start, and in this stage.
    turn: usize,
    attempts: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// No peer has confirmed the state since it was loaded.
    #[default]
    Loaded,
    /// The last comparison that has shown anything has found equal hashes.
    Settled,
    /// It has found a difference.
    Differing { was_outvoted: bool },
}

impl HashRound {
    /// Whether the round follows up on a difference.
    pub fn asks_all_voters(&self) -> bool {
        matches!(self.stage, Stage::Differing { .. })
    }

    /// The revision to hash here and on the voters, given this member's `keys`.
    pub fn revision_to_hash(&self, keys: &View) -> i64 {
        match self.compaction {
            Some(hash) => hash.revision,
            None => revision_to_request(keys.current_revision(), keys.compact_revision()),
        }
    }

    /// Returns the voters to ask. The Kvorum voters take turns. A voter that runs etcd is asked only about a difference, or
    /// about a newly loaded state that no Kvorum voter has confirmed, and the leader comes last.
    pub fn choose_voters(&self, sources: &[HashSource]) -> Vec<MemberId> {
        if self.asks_all_voters() {
            return sources.iter().map(|it| it.id).collect();
        }
        let (mut order, mut etcd): (Vec<&HashSource>, Vec<_>) =
            sources.iter().partition(|it| it.runs_kvorum);
        let position = if self.stage == Stage::Loaded {
            etcd.sort_by_key(|it| it.is_leader);
            order.extend(etcd);
            self.attempts as usize
        } else {
            self.turn
        };
        Vec::from_iter(position.checked_rem(order.len()).map(|at| order[at].id))
    }
}

/// Decides when a member compares its hash, and when it has to leave the service. It never judges another member.
#[derive(Debug, Default)]
pub struct HashAudit {
    loaded_at: Option<LogIndex>,
    stage: Stage,
    /// No round begins before this.
    due: Moment,
    full_due: Moment,
    /// The revision of the last compaction that was compared or left out.
    compaction: i64,
    voters: Vec<MemberId>,
    turn: usize,
    attempts: u32,
}

impl HashAudit {
    /// Returns the comparison to make now.
    pub fn poll(&mut self, now: Moment, facts: HashFacts) -> Option<HashRound> {
        if self.loaded_at.replace(facts.loaded_at) != Some(facts.loaded_at) {
            (self.stage, self.attempts, self.due) = (Stage::Loaded, 0, now + FIRST_DELAY);
            self.compaction = facts.compaction.map_or(0, |it| it.revision);
        }
        let has_newcomer = facts.voters.iter().any(|id| !self.voters.contains(id));
        self.voters = facts.voters;
        // A voter that has returned may complete a majority, or have other data by now.
        if has_newcomer && matches!(self.stage, Stage::Differing { .. }) {
            (self.attempts, self.due) = (0, self.due.min(now + FIRST_DELAY));
        }
        if now < self.due || self.voters.is_empty() {
            return None;
        }
        let mut compaction = None;
        if self.stage == Stage::Settled && now < self.full_due {
            let new = facts
                .compaction
                .filter(|it| it.revision > self.compaction)?;
            (self.compaction, compaction) = (new.revision, Some(new));
        }
        self.turn += 1;
        Some(HashRound {
            compaction,
            stage: self.stage,
            loaded_at: facts.loaded_at,
            began: now,
            turn: self.turn,
            attempts: self.attempts,
        })
    }

    /// Takes the result of `round`, and returns whether this member has diverged. `loaded_at` is that of its state now.
    pub fn finish(
        &mut self,
        now: Moment,
        loaded_at: LogIndex,
        round: &HashRound,
        verdict: &HashVerdict,
    ) -> bool {
        // The verdict is about a state that a snapshot has replaced.
        if loaded_at != round.loaded_at {
            return false;
        }
        let is_outvoted = matches!(verdict, HashVerdict::Outvoted(_));
        let stage = match (verdict, self.stage) {
            (HashVerdict::Outvoted(_), Stage::Differing { was_outvoted: true }) => return true,
            (HashVerdict::Unknown, stage) => stage,
            (HashVerdict::Equal, _) => Stage::Settled,
            _ => Stage::Differing {
                was_outvoted: is_outvoted && round.compaction.is_none(),
            },
        };
        self.attempts = match std::mem::replace(&mut self.stage, stage) == stage {
            true => self.attempts.saturating_add(1),
            false => 0,
        };
        let pause = match stage {
            Stage::Settled => COMPACTION_INTERVAL,
            _ => PAUSE_MAX.min(PAUSE_MIN * 2u32.saturating_pow(self.attempts)),
        };
        // However large the store is, comparing takes at most half of the time.
        self.due = now + pause.max(now.since(round.began));
        if round.compaction.is_none() {
            let is_equal = *verdict == HashVerdict::Equal;
            self.full_due = now + if is_equal { FULL_INTERVAL } else { PAUSE_MAX };
        }
        false
    }
}

/// The voters that `local` asks for their hashes. Each member begins with another one, so that they share the work.
pub fn voters_in_turn(membership: &Membership, local: MemberId) -> Vec<MemberId> {
    let voters = membership.voters().map(ClusterMember::id);
    let mut others = Vec::from_iter(voters.filter(|id| *id != local));
    others.sort_by_key(|id| (*id < local, *id));
    others
}
