//! Fetches one kind of report from all peers. Open dashboard pages share the requests.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use kvorum_findings::FailureReason;
use kvorum_findings::report::HexMemberId;
use kvorum_runtime::MemberHandle;
use kvorum_runtime::peer::PeerRequest;
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long to wait for a disconnected peer whose previous report request failed. A later response is used by the
/// next poll.
const FAILING_WAIT: Duration = Duration::from_millis(30);

/// A failure to fetch a peer's report is forgotten once its retry is this overdue.
const FAILURE_MEMORY: Duration = Duration::from_secs(10);

#[derive(Clone, Default)]
pub(super) struct MemberReportResult<T> {
    /// The member's last dashboard report and when it arrived. Official members, those with the dashboard off
    /// and those that keep the report from this member have none.
    pub(super) report: Option<(Arc<T>, Instant)>,
    /// Why fetching the member's report fails, and since when.
    pub(super) failure: Option<(FailureReason, Instant)>,
}

impl<T> MemberReportResult<T> {
    pub(super) fn report_if_reachable(&self) -> Option<&T> {
        self.report
            .as_ref()
            .filter(|_| self.failure.is_none())
            .map(|(report, _)| &**report)
    }
}

pub(super) struct PeerReportCollector<T> {
    path: &'static str,
    interval: Duration,
    peers: Mutex<BTreeMap<HexMemberId, PeerFetchState<T>>>,
}

#[derive(Default)]
struct PeerFetchState<T> {
    result: MemberReportResult<T>,
    last_requested_at: Option<Instant>,
    /// Index of the peer URL to fetch the report from. Each failure advances it.
    url_index: usize,
    request: Option<JoinHandle<io::Result<FetchedReport<T>>>>,
}

type FetchedReport<T> = Option<(Arc<T>, Instant)>;

impl<T: Clone + Default + DeserializeOwned + Send + Sync + 'static> PeerReportCollector<T> {
    /// Asks each member for `path` at most once per `interval`, unless one has failed and is connected again.
    pub(super) fn new(path: &'static str, interval: Duration) -> Self {
        Self {
            path,
            interval,
            peers: Mutex::default(),
        }
    }

    /// Returns all members' reports, using `own` for this member.
    pub(super) async fn collect_reports(
        &self,
        member: &MemberHandle,
        own: T,
    ) -> BTreeMap<HexMemberId, MemberReportResult<T>> {
        let own = MemberReportResult {
            report: Some((Arc::new(own), Instant::now())),
            failure: None,
        };
        let mut peers = self.peers.lock().await;
        let (cluster, local, now) = (
            member.read_view().cluster,
            member.identity().member,
            Instant::now(),
        );
        peers.retain(|id, _| cluster.membership.member(id.0).is_some());
        for peer in peers.values_mut() {
            if peer.request.as_ref().is_some_and(JoinHandle::is_finished) {
                peer.wait_for_response(now).await;
            }
        }
        // The leader's last report still calls a peer silent that is back, so all reports are then out of date.
        let is_any_back = (peers.iter())
            .any(|(id, it)| it.result.failure.is_some() && member.is_peer_reachable(id.0));
        for listed in cluster.membership.members() {
            if listed.id() == local || listed.peer_urls.is_empty() {
                continue;
            }
            let peer = peers.entry(HexMemberId(listed.id())).or_default();
            let elapsed = peer
                .last_requested_at
                .map_or(Duration::MAX, |requested_at| now - requested_at);
            if elapsed > self.interval + FAILURE_MEMORY {
                peer.result.failure = None;
            }
            if peer.request.is_none() && (elapsed >= self.interval || is_any_back) {
                let url = listed.peer_urls[peer.url_index % listed.peer_urls.len()].clone();
                let fetched = fetch_report(member.clone(), url, self.path);
                peer.last_requested_at = Some(now);
                peer.request = Some(tokio::spawn(fetched));
            }
        }
        let mut results = BTreeMap::from([(HexMemberId(local), own)]);
        for (id, peer) in &mut *peers {
            // A peer that is back must not keep its old failure only because it is far away.
            let wait_limit = if peer.result.failure.is_some() && !member.is_peer_reachable(id.0) {
                FAILING_WAIT
            } else {
                2 * REPORT_TIMEOUT
            };
            peer.wait_for_response(now + wait_limit).await;
            results.insert(*id, peer.result.clone());
        }
        results
    }
}

impl<T> PeerFetchState<T> {
    async fn wait_for_response(&mut self, deadline: Instant) {
        let (Some(request), Some(requested_at)) = (&mut self.request, self.last_requested_at)
        else {
            return;
        };
        let Ok(joined) = timeout_at(deadline, request).await else {
            return;
        };
        self.request = None;
        match joined.unwrap_or_else(|error| Err(error.into())) {
            Ok(report) => {
                self.result = MemberReportResult {
                    report,
                    failure: None,
                };
            }
            Err(error) => {
                let since = self.result.failure.map_or(requested_at, |(_, since)| since);
                self.result.failure = Some((classify_fetch_error(&error), since));
                self.url_index += 1;
            }
        }
    }
}

async fn fetch_report<T: DeserializeOwned>(
    member: MemberHandle,
    url: String,
    path: &'static str,
) -> io::Result<FetchedReport<T>> {
    let request = PeerRequest::get(path).with_headers(member.cluster_header());
    let response = request.send(&member.dialer(), &url, REPORT_TIMEOUT).await?;
    match response.status {
        200 => Ok(Some((
            Arc::new(serde_json::from_slice(&response.body)?),
            Instant::now(),
        ))),
        403 | 404 => Ok(None),
        // A member that is waiting says for what.
        _ => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            String::from_utf8_lossy(&response.body),
        )),
    }
}

fn classify_fetch_error(error: &io::Error) -> FailureReason {
    match (
        error.kind(),
        FailureReason::from_error_text(&format!("{error:?}")),
    ) {
        (io::ErrorKind::ConnectionRefused, _) => FailureReason::Refused,
        (io::ErrorKind::TimedOut, _) => FailureReason::TimedOut,
        (_, Some(reason)) => reason,
        (io::ErrorKind::InvalidData, _) => FailureReason::BadAnswer,
        _ => FailureReason::Disconnected,
    }
}
