//! Asks a peer where its log ends, to plan a recovery.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use kvorum_member::recovery::PeerAnswer;
use kvorum_transport::{OutgoingHttpBody, OutgoingRequest};

use super::{Dialer, rpc};

pub(crate) const PATH: &str = "/kvorum/position";

/// Generous, because a peer that misses it is taken for lost.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Tries a peer's URLs until one answers.
pub(crate) async fn fetch_position(dialer: &Dialer, urls: &[String]) -> PeerAnswer {
    let (mut reasons, mut has_tls_failed) = (Vec::new(), false);
    for url in urls {
        let request = OutgoingRequest {
            method: "GET",
            path: PATH.to_owned(),
            headers: Vec::new(),
            body: OutgoingHttpBody::Whole(Bytes::new()),
        };
        let error = match rpc::send_peer_request(dialer, url, request, TIMEOUT).await {
            Ok(response) if matches!(response.status, 200 | 404) => {
                return serde_json::from_slice(&response.body)
                    .map_or(PeerAnswer::Unsupported, PeerAnswer::Position);
            }
            // An empty member that waits to join, or a proxy in front of a dead one.
            Ok(response) => rpc::unexpected_status_error(&response),
            Err(error) => error,
        };
        // The kind of a rejected certificate or a TLS alert. A reset or EOF may come from a proxy.
        has_tls_failed |= error.kind() == io::ErrorKind::InvalidData;
        reasons.push(error.to_string());
    }
    if has_tls_failed {
        PeerAnswer::TlsFailure(reasons.join("; "))
    } else {
        PeerAnswer::Silent(reasons.join("; "))
    }
}
