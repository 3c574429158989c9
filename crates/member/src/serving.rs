//! Decides which requests a member serves in its present condition. gRPC, v2, the dashboard and the simulator ask here.

use crate::consensus::ReplicaState;

/// What a request reveals or changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// The cluster's keys and leases.
    Data,
    /// This member's copy of them, which may be outdated.
    OwnCopy,
    /// Members, users and alarms, which an operator needs in order to replace a diverged member.
    Administration,
    /// The member itself.
    Diagnosis,
}

/// The facts that restrict what a member serves.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemberCondition {
    /// The member has left the cluster.
    pub is_removed: bool,
    /// The majority has outvoted its state.
    pub has_diverged: bool,
    /// It has added itself to the cluster, and has not finished joining.
    pub is_joining: bool,
    /// Whether it serves as a read replica; `None` for a voter.
    pub learner: Option<ReplicaState>,
}

/// Reasons a member does not serve a request. The request has had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The member has left the cluster.
    Removed,
    /// Its data is wrong.
    Diverged,
    /// It is a learner, and no read replica.
    Learner,
    /// It is a learner only until it has joined. If it replaces itself, clients already use its address.
    Joining,
    /// It is a read replica that the leader has not confirmed again.
    SuspendedReplica,
}

impl MemberCondition {
    /// Checks whether the member serves requests about `subject`.
    ///
    /// # Errors
    /// It does not.
    #[inline]
    pub fn may_serve(self, subject: Subject) -> Result<(), Refusal> {
        let (needs_right_data, needs_vote) = match subject {
            Subject::Data => (true, true),
            Subject::OwnCopy => (true, false),
            Subject::Administration => (false, true),
            Subject::Diagnosis => (false, false),
        };
        if self.is_removed {
            return Err(Refusal::Removed);
        }
        if self.has_diverged && needs_right_data {
            return Err(Refusal::Diverged);
        }
        match self.learner.filter(|_| needs_vote) {
            None | Some(ReplicaState::Serving) => Ok(()),
            Some(ReplicaState::Suspended) => Err(Refusal::SuspendedReplica),
            Some(_) if self.is_joining => Err(Refusal::Joining),
            Some(ReplicaState::Off | ReplicaState::Unconfirmed) => Err(Refusal::Learner),
        }
    }
}
