//! Access to a member's peer connections.

use futures_util::future::join_all;
use kvorum_member::recovery::PeerPosition;
use kvorum_proto::ids::MemberId;

use super::MemberHandle;
use crate::peer::rpc::runs_kvorum;
use crate::peer::{Dialer, PeerLinks};
use crate::telemetry::forwarding::ForwardingFailures;

impl MemberHandle {
    /// The links to the peers; `None` only while the member is starting.
    pub(crate) fn peer_links(&self) -> Option<&PeerLinks> {
        self.0.links.get()
    }

    pub(crate) fn set_peer_links(&self, links: PeerLinks) {
        // Cannot fail: the peer links are set only once.
        let _ = self.0.links.set(links);
    }

    /// Whether the latest attempt to communicate with the peer succeeded.
    #[must_use]
    pub fn is_peer_reachable(&self, peer: MemberId) -> bool {
        self.peer_links()
            .is_some_and(|links| links.active_since(peer).is_some())
    }

    /// A voter that the leader reaches, and that this member has not reached since its recent start.
    pub async fn awaited_voter(&self) -> Option<MemberId> {
        self.peer_links()?.awaited_voter().await
    }

    /// What this member tells a peer that plans a recovery; `None` if it is stopping.
    pub(crate) async fn position(&self) -> Option<PeerPosition> {
        let member = self.clone();
        let position = self.query_core(move |core| {
            PeerPosition::of(core, member.identity().cluster, |peer| {
                member.is_peer_reachable(peer)
            })
        });
        position.await
    }

    pub(crate) fn forwarding_failures(&self) -> &ForwardingFailures {
        &self.0.forwarding_failures
    }

    /// The header with which a peer recognizes a request from its own cluster.
    #[must_use]
    pub fn cluster_header(&self) -> [(&'static str, String); 1] {
        [("X-Etcd-Cluster-ID", self.identity().cluster.to_string())]
    }

    /// Returns the dialer for peer connections. During startup it has no TLS settings.
    pub fn dialer(&self) -> Dialer {
        let links = self.peer_links();
        links
            .map(|links| links.local_context().dialer.clone())
            .unwrap_or_default()
    }

    /// Whether a peer runs etcd. Skips those that are down, because they are the reason for a replacement.
    pub(crate) async fn has_official_peer(&self) -> bool {
        let (cluster, dialer) = (self.read_view().cluster, self.dialer());
        let mut peers = Vec::from_iter(cluster.membership.members());
        peers.retain(|it| self.is_peer_reachable(it.id()));
        let answers = join_all(peers.iter().map(|it| runs_kvorum(&dialer, it))).await;
        answers.contains(&Some(false))
    }
}
