//! Read replicas: learners that serve clients (`--kvorum-serve-as-learner`).
//!
//! A replica reads and writes like a follower. The one hazard is a sole voter that skips the read index
//! ([`Leadership::alone`](super::Leadership::alone)): the replica may show a write that the voter has not applied yet, and a
//! later read there would miss it. Two rules prevent that:
//!
//! 1. A replica announces itself, and serves once a leader has confirmed. That leader uses the read index for the rest of its term.
//! 2. From then on, the replica ignores each later leader until that one has confirmed too.
//!
//! So the state of a replica with clients advances only under leaders that know of it. Calls and watches that are under way
//! need no check: to them, a leader without support looks like a partition.
//!
//! # Messages
//!
//! Both sides send a `Notice`. Announcements go to all members, so that the next leader knows of a replica that is
//! down. Append responses are marked too, so that no leader sees a replica catch up without learning what it is.

use kvorum_proto::ids::Term;

/// How long clients wait for a confirmation, in election timeouts. Watches wait as long for a leader.
const WAIT_ELECTION_TIMEOUTS: u64 = 3;

/// Whether a member serves clients as a read replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplicaState {
    /// The member is a voter or an ordinary learner.
    #[default]
    Off,
    /// No leader has confirmed since the start, so the member acts as an ordinary learner.
    Unconfirmed,
    /// The member serves like a follower.
    Serving,
    /// The member has served, but the current leader does not confirm. Clients should go elsewhere.
    Suspended,
}

/// A replica's record of its leaders' confirmations.
#[derive(Debug, Default)]
pub(super) struct LeaderSupport {
    confirmed: Option<Term>,
    /// The tick at which a leader of a later term than `confirmed` was first heard.
    waiting_since: Option<u64>,
    is_overdue: bool,
}

impl LeaderSupport {
    pub(super) fn state(&self) -> ReplicaState {
        match self.confirmed {
            None => ReplicaState::Unconfirmed,
            Some(_) if self.is_overdue => ReplicaState::Suspended,
            Some(_) => ReplicaState::Serving,
        }
    }

    /// Earlier terms count, because their leaders are no longer sole voters.
    pub(super) fn covers(&self, term: Term) -> bool {
        Some(term) <= self.confirmed
    }

    pub(super) fn on_confirmation(&mut self, term: Term) {
        if !self.covers(term) {
            tracing::info!(term = term.0, "serving clients as a read replica");
            *self = Self {
                confirmed: Some(term),
                ..Self::default()
            };
        }
    }

    pub(super) fn on_unconfirmed_leader(&mut self, now: u64, election_ticks: u64) {
        let waited = now - *self.waiting_since.get_or_insert(now);
        if !self.is_overdue && waited >= WAIT_ELECTION_TIMEOUTS * election_ticks {
            self.is_overdue = true;
            tracing::warn!(
                "refusing clients: the leader has not confirmed that it supports read replicas; \
                 upgrade it, or use etcdctl move-leader"
            );
        }
    }
}
