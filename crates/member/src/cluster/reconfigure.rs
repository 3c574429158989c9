//! Checks made before proposing a membership change, so that the cluster keeps a quorum of started members.
//!
//! Source: etcd v3.7.1 server/etcdserver/api/membership/cluster.go (IsReadyToAddVotingMember,
//! IsReadyToRemoveVotingMember, IsReadyToPromoteMember), server/etcdserver/server.go (moveLeader).

use kvorum_proto::ids::MemberId;

use super::{ClusterMember, Membership};
use crate::request_error::RequestError;

/// Whether the started voters still form a quorum after adding an unstarted one. A single-member cluster may
/// always add a second voter.
pub fn ready_to_add_voter(membership: &Membership) -> bool {
    let (started, voters) = count_started_and_total(membership.voters());
    (started == 1 && voters == 1) || started >= quorum(voters + 1)
}

/// Whether the started voters still form a quorum after the removal.
pub fn ready_to_remove_voter(membership: &Membership, leaving: MemberId) -> bool {
    let (started, voters) =
        count_started_and_total(membership.voters().filter(|member| member.id() != leaving));
    started >= quorum(voters)
}

/// Whether the started voters still form a quorum after the promotion.
pub fn ready_to_promote(membership: &Membership, learner: MemberId) -> bool {
    let counted = membership
        .members()
        .filter(|member| !member.is_learner || member.id() == learner);
    let (started, voters) = count_started_and_total(counted);
    started >= quorum(voters)
}

/// Validates a leadership transfer. Returns true if the target is already the leader.
///
/// # Errors
/// `NotLeader`, or `BadLeaderTransferee` if the target is not a voter.
pub fn check_move_leader(
    membership: &Membership,
    local_id: MemberId,
    leader: MemberId,
    target: MemberId,
) -> Result<bool, RequestError> {
    if local_id != leader {
        return Err(RequestError::NotLeader);
    }
    match membership.member(target) {
        Some(member) if !member.is_learner => Ok(target == leader),
        _ => Err(RequestError::BadLeaderTransferee),
    }
}

fn count_started_and_total<'a>(voters: impl Iterator<Item = &'a ClusterMember>) -> (usize, usize) {
    voters.fold((0, 0), |(started, all), member| {
        (started + usize::from(member.is_started()), all + 1)
    })
}

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}
