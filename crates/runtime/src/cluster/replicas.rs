//! Finds the read replicas that `--max-learners` does not count.

use std::collections::BTreeSet;

use kvorum_member::core::Core;
use kvorum_proto::ids::MemberId;

use crate::MemberHandle;

/// The known replicas, or none beside official etcd. That counts all learners when it applies an addition, and
/// would be left with another membership than ours.
pub(crate) async fn uncounted_replicas(member: &MemberHandle) -> BTreeSet<MemberId> {
    match member.query_core(Core::known_replicas).await {
        Some(replicas) if !replicas.is_empty() && !member.has_official_peer().await => replicas,
        _ => BTreeSet::new(),
    }
}
