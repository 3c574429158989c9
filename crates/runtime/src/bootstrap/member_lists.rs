//! Fetches member lists from running peers at startup.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use kvorum_member::cluster::ClusterMember;
use kvorum_proto::ids::ClusterId;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use tracing::warn;

use crate::peer::{Dialer, rpc};
use kvorum_config::{Url, resolve_url_hosts};

/// How long to wait for the remaining peers' member lists after a conclusive response.
const GRACE_PERIOD: Duration = Duration::from_millis(100);

/// A cluster id and member list, as reported by one peer.
pub(super) type PeerMemberList = (ClusterId, Vec<ClusterMember>);

/// In-flight member list requests. They run concurrently so that an unresponsive peer does not delay the
/// others.
pub(super) struct MemberListRequests {
    pending: JoinSet<Result<PeerMemberList, (String, io::Error)>>,
    deadline: Option<Instant>,
}

impl MemberListRequests {
    /// Requests the member list from each URL.
    pub(super) fn send_to_all(dialer: &Dialer, urls: &BTreeSet<String>, timeout: Duration) -> Self {
        let mut pending = JoinSet::new();
        for url in urls.clone() {
            let dialer = dialer.clone();
            pending.spawn(async move {
                let response = rpc::fetch_members(&dialer, &url, timeout).await;
                response
                    .map(|it| (it.cluster, it.members))
                    .map_err(|error| (format!("{url}/members"), error))
            });
        }
        Self {
            pending,
            deadline: None,
        }
    }

    /// Limits the wait for the remaining member lists. Founding members only respond once they have
    /// bootstrapped, so waiting for all of them would stall each one.
    pub(super) fn start_grace_period(&mut self) {
        let deadline = Instant::now() + GRACE_PERIOD;
        self.deadline.get_or_insert(deadline);
    }

    /// Returns the next peer's member list, or `None` once all requests have finished or timed out.
    pub(super) async fn next_response(&mut self) -> Option<PeerMemberList> {
        loop {
            let next = self.pending.join_next();
            let next = match self.deadline {
                Some(deadline) => timeout_at(deadline, next).await.ok()?,
                None => next.await,
            };
            match next?.expect("member list request panicked") {
                Ok(response) => return Some(response),
                Err((address, error)) => warn!(address, %error, "failed to get cluster response"),
            }
        }
    }
}

/// Whether a member has published its client URLs, which implies that it had a WAL.
pub(crate) fn has_started_before(member: &ClusterMember) -> bool {
    !member.client_urls.is_empty()
}

/// Finds `member` in `running` by id, or else by peer URL. Peer URLs are unique within a cluster.
pub(crate) fn find_by_id_or_url<'a>(
    running: &'a [ClusterMember],
    member: &ClusterMember,
) -> Option<&'a ClusterMember> {
    let by_id = running.iter().find(|other| other.id() == member.id());
    by_id.or_else(|| {
        let has_url = |other: &&ClusterMember| urls_overlap(&member.peer_urls, &other.peer_urls);
        running.iter().find(has_url)
    })
}

/// Whether both lists hold the same URLs, either literally or after name resolution.
pub(super) fn urls_equal_after_resolution(one: &[String], other: &[String]) -> bool {
    let sorted = |urls: &[String]| urls.iter().cloned().collect::<BTreeSet<_>>();
    if sorted(one) == sorted(other) {
        return true;
    }
    match (resolve_urls(one), resolve_urls(other)) {
        (Some(one), Some(other)) => one == other,
        _ => false,
    }
}

fn urls_overlap(one: &[String], other: &[String]) -> bool {
    if one.iter().any(|url| other.contains(url)) {
        return true;
    }
    match (resolve_urls(one), resolve_urls(other)) {
        (Some(one), Some(other)) => !one.is_disjoint(&other),
        _ => false,
    }
}

fn resolve_urls(urls: &[String]) -> Option<BTreeSet<String>> {
    let urls: Option<Vec<Url>> = urls.iter().map(|url| Url::parse(url).ok()).collect();
    Some(resolve_url_hosts(&urls?))
}
