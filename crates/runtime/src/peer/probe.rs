//! Probes each peer's health and round-trip time.
//!
//! Source: etcd v3.7.1 `server/etcdserver/api/rafthttp/probing_status.go`.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};
use tracing::warn;

use super::link::PeerLink;
use kvorum_transport::{HttpConnection, OutgoingHttpBody, OutgoingRequest};

pub(super) const PATH: &str = "/raft/probing";

/// Time between health probes of a peer. Source: as above, `ConnReadTimeout - time.Second`.
const INTERVAL: Duration = Duration::from_secs(4);

const RESPONSE_BYTES_MAX: usize = 4096;

pub(super) async fn probe_peer_periodically(link: Arc<PeerLink>) {
    let mut idle_connection: Option<HttpConnection> = None;
    loop {
        sleep(INTERVAL).await;
        let url = link.urls.current_url();
        let result = timeout(
            link.local_context().read_timeout,
            measure_round_trip(&link, &mut idle_connection),
        )
        .await;
        let timed_out = |_| Err(io::Error::new(io::ErrorKind::TimedOut, "i/o timeout"));
        match result.unwrap_or_else(timed_out) {
            Ok(took) => link.round_trip.observe_duration(took),
            Err(error) => {
                idle_connection = None;
                warn!(
                    "remote-peer-id" = %link.id,
                    "remote-peer-url" = url,
                    %error,
                    "prober detected unhealthy status"
                );
            }
        }
    }
}

async fn measure_round_trip(
    link: &PeerLink,
    idle_connection: &mut Option<HttpConnection>,
) -> io::Result<Duration> {
    let mut connection = match idle_connection.take().filter(HttpConnection::is_open) {
        Some(connection) => connection,
        None => link.dial().await?,
    };
    let started = Instant::now();
    let request = OutgoingRequest {
        method: "GET",
        path: PATH.to_owned(),
        headers: Vec::new(),
        body: OutgoingHttpBody::Whole(bytes::Bytes::new()),
    };
    let response = connection.send(request).await?;
    if response.status != 200 {
        let text = format!("unexpected http status {} from peer probe", response.status);
        return Err(io::Error::other(text));
    }
    let body = response.body.read_to_end(RESPONSE_BYTES_MAX).await;
    body.map_err(io::Error::other)?;
    *idle_connection = Some(connection);
    Ok(started.elapsed())
}
