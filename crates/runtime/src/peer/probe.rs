//! Probes each peer's health and round-trip time.
//!
//! Source: etcd v3.7.1 `server/etcdserver/api/rafthttp/probing_status.go`.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};
use tracing::warn;

use super::link::Link;
use kvorum_transport::{AnswerBody, HttpConnection, OutgoingRequest};

pub(super) const PATH: &str = "/raft/probing";

/// Source: as above, `ConnReadTimeout - time.Second`.
const INTERVAL: Duration = Duration::from_secs(4);

const ANSWER_BYTES_MAX: usize = 4096;

pub(super) async fn run(link: Arc<Link>) {
    let mut idle_connection: Option<HttpConnection> = None;
    loop {
        sleep(INTERVAL).await;
        let url = link.contact.picked();
        let result = timeout(link.local().read_timeout, probe(&link, &mut idle_connection)).await;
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

async fn probe(link: &Link, idle_connection: &mut Option<HttpConnection>) -> io::Result<Duration> {
    let mut connection = match idle_connection.take().filter(HttpConnection::is_open) {
        Some(connection) => connection,
        None => link.dial().await?,
    };
    let started = Instant::now();
    let request = OutgoingRequest {
        method: "GET",
        path: PATH.to_owned(),
        headers: Vec::new(),
        body: AnswerBody::Whole(bytes::Bytes::new()),
    };
    let response = connection.send(request).await?;
    if response.status != 200 {
        let text = format!("unexpected http status {}", response.status);
        return Err(io::Error::other(text));
    }
    let body = response.body.whole(ANSWER_BYTES_MAX).await;
    body.map_err(io::Error::other)?;
    *idle_connection = Some(connection);
    Ok(started.elapsed())
}
