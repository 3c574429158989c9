//! Inputs and outputs of the lease expiry state machine.

use std::time::Duration;

use kvorum_proto::ids::LeaseId;

/// Matches a keep-alive or TTL response to its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseRequestToken(pub u64);

/// Identifies a request to confirm leadership with a quorum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeadershipCheckId(pub u64);

/// A lease loaded from a checkpoint or snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestoredLease {
    /// The lease ID.
    pub id: LeaseId,
    /// The granted TTL.
    pub ttl_seconds: i64,
    /// The checkpointed remaining TTL; 0 for the full TTL.
    pub remaining_seconds: i64,
}

/// An input to the lease expiry state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseInput {
    /// A lease was granted.
    Granted {
        /// The lease ID.
        id: LeaseId,
        /// The granted TTL.
        ttl_seconds: i64,
    },
    /// A lease was revoked.
    Revoked(LeaseId),
    /// A remaining TTL was checkpointed.
    Checkpointed {
        /// The lease ID.
        id: LeaseId,
        /// The remaining TTL; 0 clears the checkpoint.
        remaining_seconds: i64,
    },
    /// Replaces all leases with those of a checkpoint or snapshot. Never sent to a leader.
    Restored(Vec<RestoredLease>),
    /// This member is the leader and has applied the first entry of its term.
    Promoted,
    /// This member is no longer the leader.
    Demoted,
    /// A client renews a lease. Each stream has one keep-alive outstanding, which keeps its responses in
    /// order.
    KeepAlive {
        /// Matches the keep-alive response to this request.
        token: LeaseRequestToken,
        /// The lease ID.
        id: LeaseId,
    },
    /// A keep-alive for which a quorum has confirmed the leadership already. No committed entry revokes its lease.
    ConfirmedKeepAlive {
        /// Matches the keep-alive response to this request.
        token: LeaseRequestToken,
        /// The lease ID.
        id: LeaseId,
    },
    /// A client requests the remaining TTL.
    TimeToLive {
        /// Matches the TTL response to this request.
        token: LeaseRequestToken,
        /// The lease ID.
        id: LeaseId,
    },
    /// A quorum confirmed leadership after the [`LeaseOutput::Confirm`].
    Confirmed(LeadershipCheckId),
    /// Precedes [`LeaseInput::Confirmed`] while the entries that were committed by then are still being applied.
    ConfirmedBeforeApply {
        /// The confirmed check.
        round: LeadershipCheckId,
        /// The leases that those entries may revoke, sorted.
        revoked: Vec<LeaseId>,
    },
    /// Leadership could not be confirmed.
    Unconfirmed(LeadershipCheckId),
    /// The member could not take keep-alives for this long.
    Blocked(Duration),
    /// Prompts a check for expired leases, overdue retries and due TTL checkpoints.
    Tick,
}

/// An output of the lease expiry state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseOutput {
    /// Confirm leadership with a quorum, and report [`LeaseInput::Confirmed`] or [`LeaseInput::Unconfirmed`].
    Confirm(LeadershipCheckId),
    /// Propose revoking an expired lease, in this leader's term only. Retried if dropped.
    Revoke(LeaseId),
    /// Propose clearing the lease's TTL checkpoint by setting it to 0. Retried if dropped.
    ClearCheckpoint(LeaseId),
    /// Propose checkpoints of these remaining TTLs, in seconds. May be dropped.
    CheckpointTtls(Vec<(LeaseId, i64)>),
    /// The response to a keep-alive.
    KeptAlive {
        /// Identifies the keep-alive request.
        token: LeaseRequestToken,
        /// The lease ID.
        id: LeaseId,
        /// The new TTL; 0 if the lease does not exist.
        ttl_seconds: i64,
    },
    /// The response to a TTL request.
    TimeToLive {
        /// Identifies the TTL request.
        token: LeaseRequestToken,
        /// The lease ID.
        id: LeaseId,
        /// The remaining TTL, rounded down; 0 if expired, -1 if the lease does not exist.
        ttl_seconds: i64,
        /// The granted TTL; 0 if the lease does not exist.
        granted_seconds: i64,
    },
    /// The request failed because this member is not the leader.
    NotPrimary(LeaseRequestToken),
}
