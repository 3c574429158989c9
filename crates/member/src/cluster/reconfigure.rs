//! Checks made before proposing a membership change, so that the cluster keeps a quorum of started members.
//!
//! Source: etcd v3.7.1 server/etcdserver/api/membership/cluster.go (IsReadyToAddVotingMember,
//! IsReadyToRemoveVotingMember, IsReadyToPromoteMember), server/etcdserver/server.go (moveLeader).

use kvorum_proto::ids::MemberId;

use super::{Member, Roster};
use crate::request_error::RequestError;

/// Whether the started voters still form a quorum after adding an unstarted one. A single-member cluster may
/// always add a second voter.
pub fn ready_to_add_voter(membership: &Roster) -> bool {
    let (started, voters) = count(membership.voters());
    (started == 1 && voters == 1) || started >= quorum(voters + 1)
}

/// Whether the started voters still form a quorum after the removal.
pub fn ready_to_remove_voter(membership: &Roster, leaving: MemberId) -> bool {
    let (started, voters) = count(membership.voters().filter(|member| member.id() != leaving));
    started >= quorum(voters)
}

/// Whether the started voters still form a quorum after the promotion.
pub fn ready_to_promote(membership: &Roster, learner: MemberId) -> bool {
    let counted = membership
        .members()
        .filter(|member| !member.is_learner || member.id() == learner);
    let (started, voters) = count(counted);
    started >= quorum(voters)
}

/// Validates a leadership transfer. Returns true if the target is already the leader.
///
/// # Errors
/// `NotLeader`, or `BadLeaderTransferee` if the target is not a voter.
pub fn move_leader(
    membership: &Roster,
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

fn count<'a>(voters: impl Iterator<Item = &'a Member>) -> (usize, usize) {
    voters.fold((0, 0), |(started, all), member| {
        (started + usize::from(member.is_started()), all + 1)
    })
}

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}
