//! The ids of the local member and its cluster.

use kvorum_proto::ids::{ClusterId, MemberId};

/// Identifies the local member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberIdentity {
    /// The cluster id.
    pub cluster: ClusterId,
    /// The member id.
    pub member: MemberId,
}
