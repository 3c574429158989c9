//! Fetches member lists from running peers at startup.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use kvorum_member::cluster::Member;
use kvorum_proto::ids::ClusterId;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use tracing::warn;

use crate::peer::{Dialer, ask};
use kvorum_config::{Url, resolve};

/// How long to wait for the remaining peers after a conclusive response.
const REST_LIMIT: Duration = Duration::from_millis(100);

/// A cluster id and member list, as reported by one peer.
pub(super) type PeerAnswer = (ClusterId, Vec<Member>);

/// In-flight member list requests. They run concurrently so that an unresponsive peer does not delay the
/// others.
pub(super) struct Answers {
    asked: JoinSet<Result<PeerAnswer, (String, io::Error)>>,
    end: Option<Instant>,
}

impl Answers {
    /// Requests the member list from each URL.
    pub(super) fn ask(dialer: &Dialer, urls: &BTreeSet<String>, timeout: Duration) -> Self {
        let mut pending = JoinSet::new();
        for url in urls.clone() {
            let dialer = dialer.clone();
            pending.spawn(async move {
                let response = ask::members(&dialer, &url, timeout).await;
                response
                    .map(|it| (it.cluster, it.members))
                    .map_err(|error| (format!("{url}/members"), error))
            });
        }
        Self { asked: pending, end: None }
    }

    /// Limits the wait for the remaining responses. Founding members only respond once they have
    /// bootstrapped, so waiting for all of them would stall each one.
    pub(super) fn hurry(&mut self) {
        let deadline = Instant::now() + REST_LIMIT;
        self.end.get_or_insert(deadline);
    }

    /// Returns the next response, or `None` once all requests have finished or timed out.
    pub(super) async fn next(&mut self) -> Option<PeerAnswer> {
        loop {
            let next = self.asked.join_next();
            let next = match self.end {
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
pub(crate) fn is_started(member: &Member) -> bool {
    !member.client_urls.is_empty()
}

/// Finds `member` in `running` by id, or else by peer URL. Peer URLs are unique within a cluster.
pub(crate) fn record_of<'a>(running: &'a [Member], member: &Member) -> Option<&'a Member> {
    let by_id = running.iter().find(|other| other.id() == member.id());
    by_id.or_else(|| {
        let has_url = |other: &&Member| share_url(&member.peer_urls, &other.peer_urls);
        running.iter().find(has_url)
    })
}

/// Whether both lists hold the same URLs, either literally or after name resolution.
pub(super) fn same_urls(one: &[String], other: &[String]) -> bool {
    let sorted = |urls: &[String]| urls.iter().cloned().collect::<BTreeSet<_>>();
    if sorted(one) == sorted(other) {
        return true;
    }
    match (addresses(one), addresses(other)) {
        (Some(one), Some(other)) => one == other,
        _ => false,
    }
}

fn share_url(one: &[String], other: &[String]) -> bool {
    if one.iter().any(|url| other.contains(url)) {
        return true;
    }
    match (addresses(one), addresses(other)) {
        (Some(one), Some(other)) => !one.is_disjoint(&other),
        _ => false,
    }
}

fn addresses(urls: &[String]) -> Option<BTreeSet<String>> {
    let urls: Option<Vec<Url>> = urls.iter().map(|url| Url::parse(url).ok()).collect();
    Some(resolve(&urls?))
}
