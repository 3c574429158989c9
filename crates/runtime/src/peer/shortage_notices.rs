//! Carries the notices of a member that is short of disk space or memory. etcd does not know the path, and ignores them.

use std::sync::Arc;

use kvorum_member::core::CoreInput;
use kvorum_transport::{HttpBody, HttpRequest, HttpResponse, http_responses};

use super::dialing::{peer_request_headers, sender_id};
use super::link::PeerLink;
use super::raft_requests::check_sender_cluster_and_version;
use super::{PeerLinks, PeerRequest};

pub(crate) const PATH: &str = "/kvorum/shortage";

const NOTICE_BYTES_MAX: usize = 1024;

/// A slow peer gets only the latest notice.
pub(super) async fn send_notices(link: Arc<PeerLink>) {
    let local = link.local_context();
    let mut notices = local.shortage_notices.subscribe();
    while notices.changed().await.is_ok() {
        let body = serde_json::to_vec(&*notices.borrow_and_update());
        let request = PeerRequest::post(PATH)
            .with_headers(peer_request_headers(local, Some(link.id)))
            .with_body("application/json", body.expect("a notice has no map"));
        // The probes report a peer that cannot be reached.
        let _ = link.request(&request, local.read_timeout, Ok).await;
    }
}

pub(crate) async fn handle_notice(
    links: &PeerLinks,
    request: &HttpRequest,
    body: HttpBody,
) -> Result<HttpResponse, HttpResponse> {
    http_responses::require_method(request, "POST")?;
    check_sender_cluster_and_version(links, request)?;
    let body = body.read_to_end(NOTICE_BYTES_MAX).await;
    let notice = body.ok().and_then(|it| serde_json::from_slice(&it).ok());
    let notice = notice.ok_or_else(|| http_responses::error(400, "invalid notice"))?;
    if let Some(peer) = sender_id(request) {
        let input = CoreInput::PeerShortage(peer, notice);
        links.local_context().send_core_input(input);
    }
    Ok(http_responses::ok("text/plain", ""))
}
