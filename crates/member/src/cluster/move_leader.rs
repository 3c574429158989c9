//! Validates leadership transfers.
//!
//! Source: etcd v3.7.1 server/etcdserver/server.go (moveLeader).

use kvorum_proto::ids::MemberId;

use super::Membership;
use crate::request_error::RequestError;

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
