//! Fetches member lists from running peers at startup.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use futures_util::future::join_all;
use kvorum_member::cluster::{ClusterMember, PeerMemberList};
use kvorum_net::dns::resolve_url_hosts;
use kvorum_proto::ids::ClusterId;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use tracing::warn;

use crate::peer::{Dialer, rpc};

/// How long to wait for the remaining peers' member lists after a conclusive response.
const GRACE_PERIOD: Duration = Duration::from_millis(100);

/// A cluster id and member list, as reported by one peer.
type ClusterAndMembers = (ClusterId, Vec<ClusterMember>);

/// In-flight member list requests. They run concurrently so that an unresponsive peer does not delay the
/// others.
pub(super) struct MemberListRequests {
    pending: JoinSet<Result<ClusterAndMembers, (String, io::Error)>>,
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
    pub(super) async fn next_response(&mut self) -> Option<ClusterAndMembers> {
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

/// Asks all `urls` at once. Leaves out the peers that fail, and those that know no members yet.
pub(crate) async fn fetch_member_lists(
    dialer: &Dialer,
    urls: &BTreeSet<String>,
    timeout: Duration,
) -> Vec<PeerMemberList> {
    let requests = urls
        .iter()
        .map(|url| rpc::fetch_members(dialer, url, timeout));
    let lists = join_all(requests).await.into_iter().flatten();
    lists.filter(|list| !list.members.is_empty()).collect()
}

/// Finds `member` in `running` by id, or else by peer URL. Peer URLs are unique within a cluster.
pub(crate) async fn find_by_id_or_url<'a>(
    running: &'a [ClusterMember],
    member: &ClusterMember,
) -> Option<&'a ClusterMember> {
    if let Some(found) = running.iter().find(|other| other.id() == member.id()) {
        return Some(found);
    }
    let index = position_by_urls(running, member, |one, other| !one.is_disjoint(other));
    running.get(index.await?)
}

/// Finds the candidate whose peer URLs match those of `member`, literally or else after name resolution. Each look-up
/// may take seconds, so they are a last resort, and run at once.
pub(super) async fn position_by_urls(
    candidates: &[ClusterMember],
    member: &ClusterMember,
    matches: fn(&BTreeSet<String>, &BTreeSet<String>) -> bool,
) -> Option<usize> {
    let literal = |member: &ClusterMember| member.peer_urls.iter().cloned().collect();
    let mut others = candidates.iter();
    let found = others.position(|other| matches(&literal(member), &literal(other)));
    if found.is_some() || candidates.is_empty() {
        return found;
    }
    let others = join_all(candidates.iter().map(|it| resolve_url_hosts(&it.peer_urls)));
    let (own, others) = tokio::join!(resolve_url_hosts(&member.peer_urls), others);
    others.iter().position(|other| matches(&own, other))
}
