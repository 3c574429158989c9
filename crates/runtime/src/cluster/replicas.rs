//! Finds the read replicas that `--max-learners` does not count.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use kvorum_member::cluster::ClusterMember;
use kvorum_member::core::Core;
use kvorum_proto::ids::MemberId;

use crate::MemberHandle;
use crate::peer::{Dialer, rpc};

const VERSION_TIMEOUT: Duration = Duration::from_secs(2);

/// The known replicas, or none beside official etcd. That counts all learners when it applies an addition, and
/// would be left with another membership than ours.
pub(crate) async fn uncounted_replicas(member: &MemberHandle) -> BTreeSet<MemberId> {
    match member.query_core(Core::known_replicas).await {
        Some(replicas) if !replicas.is_empty() && !has_official_peer(member).await => replicas,
        _ => BTreeSet::new(),
    }
}

/// Skips the peers that are down, because they are the reason for a replacement.
pub(super) async fn has_official_peer(member: &MemberHandle) -> bool {
    let (cluster, dialer) = (member.read_view().cluster, member.dialer());
    let mut peers = Vec::from_iter(cluster.membership.members());
    peers.retain(|it| member.is_peer_reachable(it.id()));
    let answers = join_all(peers.iter().map(|it| runs_kvorum(&dialer, it))).await;
    answers.contains(&Some(false))
}

/// Returns `None` if the peer does not answer.
pub(super) async fn runs_kvorum(dialer: &Dialer, peer: &ClusterMember) -> Option<bool> {
    for url in &peer.peer_urls {
        if let Ok(versions) = rpc::fetch_versions(dialer, url, VERSION_TIMEOUT).await {
            return Some(versions.is_kvorum);
        }
    }
    None
}
