//! A peer's answer to the question of who is in its cluster.

use kvorum_proto::ids::ClusterId;

use super::ClusterMember;
use crate::history::HistoryStamp;

/// A member list, as reported at one peer URL.
#[derive(Clone, Debug)]
pub struct PeerMemberList {
    /// The URL that was asked.
    pub url: String,
    /// The peer's cluster ID.
    pub cluster: ClusterId,
    /// The peer's history.
    pub history: HistoryStamp,
    /// The members. The list is empty until the peer has applied a membership.
    pub members: Vec<ClusterMember>,
    /// The peer's initial revision, if its log has only the founding entries. etcd members do not report it.
    pub founding_revision: Option<i64>,
}
