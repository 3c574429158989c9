//! Tells the peers while this member has no memory for more data, because it must apply whatever they admit.
//!
//! A notice expires, so a member that dies holds nobody back. Releases that do not know the path ignore it.

use std::sync::Arc;
use std::time::Duration;

use kvorum_proto::ids::MemberId;
use kvorum_transport::{HttpRequest, HttpResponse, http_responses};
use tokio::time::sleep;

use super::dialing::{peer_request_headers, sender_id};
use super::link::PeerLink;
use super::raft_requests::check_sender_cluster_and_version;
use super::{PeerLinks, PeerRequest};
use crate::memory::MemoryGate;

pub(crate) const PATH: &str = "/kvorum/memory-full";

const INTERVAL: Duration = Duration::from_millis(100);

/// How long a notice holds. It outlasts the interval and a round trip between continents.
const LIFETIME: Duration = Duration::from_millis(600);

pub(super) async fn notify_peer_while_full(link: Arc<PeerLink>) {
    let local = link.local_context();
    let mut is_full = local.is_memory_full.clone();
    while is_full.wait_for(|it| *it).await.is_ok() {
        // Without a leader it applies nothing, and would not see the delete that frees its memory.
        if local.published.has_leader() {
            let headers = peer_request_headers(local, Some(link.id));
            let request = PeerRequest::post(PATH).with_headers(headers);
            // The probes report a peer that cannot be reached.
            let _ = link.request(&request, local.read_timeout, Ok).await;
        }
        sleep(INTERVAL).await;
    }
}

pub(crate) fn handle_notice(
    memory: &MemoryGate,
    links: &PeerLinks,
    request: &HttpRequest,
) -> HttpResponse {
    if request.method != "POST" {
        return http_responses::method_not_allowed("POST");
    }
    if let Err(rejection) = check_sender_cluster_and_version(links, request) {
        return rejection;
    }
    // The cluster does not depend on a learner or a replica, so it does not wait for one.
    let published = &links.local_context().published;
    let is_voter = |id: &MemberId| {
        published.with_read_view(|view| view.cluster.membership.voters().any(|it| it.id() == *id))
    };
    if let Some(peer) = sender_id(request).filter(is_voter) {
        memory.hold_back_for_peer(peer, LIFETIME);
    }
    http_responses::ok("text/plain", "")
}
