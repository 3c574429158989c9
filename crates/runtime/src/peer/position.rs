//! Asks a peer where its log ends, to plan a recovery or to notice a clone.

use std::io;
use std::time::Duration;

use kvorum_member::recovery::PeerAnswer;

use super::{Dialer, PeerRequest};

pub(crate) const PATH: &str = "/kvorum/position";

/// Generous, because a peer that misses it is taken for lost.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Tries a peer's URLs until one answers.
pub(crate) async fn fetch_position(dialer: &Dialer, urls: &[String]) -> PeerAnswer {
    let (mut reasons, mut has_tls_failed) = (Vec::new(), false);
    for url in urls {
        dialer.look_up(url).await;
        let error = match PeerRequest::get(PATH).send(dialer, url, TIMEOUT).await {
            // A 404 comes from a peer that lacks the route. It runs, so it must not be taken for
            // lost.
            Ok(response) if matches!(response.status, 200 | 404) => {
                return serde_json::from_slice(&response.body)
                    .map_or(PeerAnswer::Unsupported, PeerAnswer::Position);
            }
            // An empty member that waits to join, or a proxy in front of a dead one.
            Ok(response) => response.unexpected_status_error(),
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
