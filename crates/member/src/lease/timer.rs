//! The expiry time and TTL checkpoint of one lease, kept small because there may be millions.

use std::time::Duration;

use kvorum_proto::ids::Moment;

pub(super) const NEVER: Moment = Moment(Duration::MAX);

#[derive(Debug)]
pub(super) struct LeaseTimer {
    pub(super) ttl_seconds: i64,
    /// When the lease expires; [`NEVER`] unless this member is the leader.
    pub(super) expiry: Moment,
    /// Allocated only once the lease's remaining TTL is checkpointed or scheduled to be.
    checkpoint: Option<Box<TtlCheckpointState>>,
}

#[derive(Debug)]
pub(super) struct TtlCheckpointState {
    /// The checkpointed remaining TTL; 0 for none.
    pub(super) remaining_seconds: i64,
    /// When clearing the lease's TTL checkpoint was last proposed.
    pub(super) clear_proposed_at: Option<Moment>,
    /// When the remaining TTL is next checkpointed; [`NEVER`] if not scheduled.
    pub(super) next_due: Moment,
    /// This leader has proposed a TTL checkpoint for the lease, which may not be applied yet.
    pub(super) is_proposed: bool,
    /// The number of this leader's unapplied proposals to clear the lease's TTL checkpoint.
    pub(super) clears_in_flight: u32,
}

const NO_CHECKPOINT: TtlCheckpointState = TtlCheckpointState {
    remaining_seconds: 0,
    clear_proposed_at: None,
    next_due: NEVER,
    is_proposed: false,
    clears_in_flight: 0,
};

impl LeaseTimer {
    pub(super) fn new(ttl_seconds: i64, remaining_seconds: i64, expiry: Moment) -> Self {
        let state = TtlCheckpointState {
            remaining_seconds,
            ..NO_CHECKPOINT
        };
        Self {
            ttl_seconds,
            expiry,
            checkpoint: (remaining_seconds != 0).then(|| Box::new(state)),
        }
    }

    pub(super) fn checkpoint(&self) -> &TtlCheckpointState {
        self.checkpoint.as_deref().unwrap_or(&NO_CHECKPOINT)
    }

    pub(super) fn checkpoint_mut(&mut self) -> &mut TtlCheckpointState {
        self.checkpoint
            .get_or_insert_with(|| Box::new(NO_CHECKPOINT))
    }

    /// The lease TTL that a new leader would start from.
    pub(super) fn checkpointed_or_granted_ttl_seconds(&self) -> i64 {
        match self.checkpoint().remaining_seconds {
            0 => self.ttl_seconds,
            remaining => remaining,
        }
    }
}
