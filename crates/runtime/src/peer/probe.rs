//! Probes each peer's health, round-trip time and clock. The probes also keep a pooled connection to it open.
//!
//! Source: etcd v3.7.1 `server/etcdserver/api/rafthttp/probing_status.go`.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use chrono::DateTime;
use kvorum_config::GoDuration;
use kvorum_proto::ids::MemberId;
use tokio::time::sleep;
use tracing::warn;

use super::link::PeerLink;
use super::{PeerRequest, PeerResponse};

pub(super) const PATH: &str = "/raft/probing";

/// The field that Kvorum adds to the response.
pub(super) const LINKED_FIELD: &str = "KvorumLinked";

/// Time between health probes of a peer. etcd closes a connection that is idle for a second more.
/// Source: as above, `ConnReadTimeout - time.Second`.
const INTERVAL: Duration = Duration::from_secs(4);

/// A larger difference between the clocks is logged. Source: as above, `monitorProbingStatus`.
const CLOCK_DRIFT_MAX: Duration = Duration::from_secs(1);
const DRIFT_WARNING_INTERVAL: Duration = Duration::from_secs(30);

pub(super) async fn probe_peer_periodically(link: Arc<PeerLink>) {
    let local = link.local_context();
    let round_trips = &local.published.metrics().peer_round_trip;
    let round_trips = round_trips.with_labels(&[&link.id.to_string()]);
    let (request, mut next_drift_warning) = (PeerRequest::get(PATH), Instant::now());
    loop {
        sleep(INTERVAL).await;
        let (url, sent_at) = (link.urls.current_url(), SystemTime::now());
        let response = link.request(&request, local.read_timeout, PeerResponse::require_ok);
        let response = match response.await {
            Ok(response) => response,
            Err(error) => {
                warn!("remote-peer-id" = %link.id, "remote-peer-url" = url, %error, "prober detected unhealthy status");
                continue;
            }
        };
        round_trips.observe_duration(response.round_trip);
        let drift = clock_drift(&response.body, sent_at, SystemTime::now());
        if let Some(drift) = drift.filter(|it| *it > CLOCK_DRIFT_MAX)
            && next_drift_warning <= Instant::now()
        {
            next_drift_warning = Instant::now() + DRIFT_WARNING_INTERVAL;
            warn!("remote-peer-id" = %link.id, "clock-drift" = %GoDuration::from(drift), "prober found high clock drift");
        }
    }
}

/// The peers that the author of a probe's response is linked with. etcd and older releases name none.
pub(super) fn linked_peers(body: &[u8]) -> Vec<MemberId> {
    let fields: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    let ids = fields[LINKED_FIELD].as_array().into_iter().flatten();
    ids.filter_map(|id| id.as_u64().map(MemberId)).collect()
}

/// How far the time in a probe's response is outside the probe's own start and end.
fn clock_drift(body: &[u8], start: SystemTime, end: SystemTime) -> Option<Duration> {
    let fields: serde_json::Value = serde_json::from_slice(body).ok()?;
    let theirs = SystemTime::from(DateTime::parse_from_rfc3339(fields["Now"].as_str()?).ok()?);
    // At most one of the two differences is positive. If neither is, the peer's time lies within
    // the probe and shows no drift.
    let drift = start.duration_since(theirs).or(theirs.duration_since(end));
    Some(drift.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_probe_is_no_clock_drift() {
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let body = br#"{"OK":true,"Now":"1970-01-01T01:00:10.000+01:00"}"#;
        for (start, end, drift) in [(5, 15, 0), (13, 14, 3), (5, 6, 4)] {
            let found = clock_drift(body, at(start), at(end));
            assert_eq!(found, Some(Duration::from_secs(drift)));
        }
        assert_eq!(clock_drift(b"{}", at(0), at(0)), None);
    }
}
