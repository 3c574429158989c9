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

use crate::condition::Role;

/// How long clients wait for a confirmation, in election timeouts. Watches wait as long for a leader.
const WAIT_ELECTION_TIMEOUTS: u64 = 3;

/// A replica's record of its leaders' confirmations.
#[derive(Debug, Default)]
pub(super) struct LeaderSupport {
    confirmed: Option<Term>,
    /// The tick at which a leader of a later term than `confirmed` was first heard.
    waiting_since: Option<u64>,
    is_overdue: bool,
}

impl LeaderSupport {
    /// `None` until a leader has confirmed since the start. The member acts as an ordinary learner meanwhile.
    pub(super) fn role(&self) -> Option<Role> {
        self.confirmed.map(|_| match self.is_overdue {
            true => Role::SuspendedReplica,
            false => Role::Replica,
        })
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
