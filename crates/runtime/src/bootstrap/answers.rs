//! What running members say of their cluster to a member that starts.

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

/// Time for the other members to answer once one has told enough.
const REST_LIMIT: Duration = Duration::from_millis(100);

/// A cluster and its members as one of them knows them.
pub(super) type PeerAnswer = (ClusterId, Vec<Member>);

/// The answers of members as they come in. All are asked at once, so that a silent one delays no other.
pub(super) struct Answers {
    asked: JoinSet<Result<PeerAnswer, (String, io::Error)>>,
    end: Option<Instant>,
}

impl Answers {
    /// Asks the members at these URLs, each for at most `limit`.
    pub(super) fn ask(dialer: &Dialer, urls: &BTreeSet<String>, limit: Duration) -> Self {
        let mut asked = JoinSet::new();
        for url in urls.clone() {
            let dialer = dialer.clone();
            asked.spawn(async move {
                let answer = ask::members(&dialer, &url, limit).await;
                answer
                    .map(|it| (it.cluster, it.members))
                    .map_err(|error| (format!("{url}/members"), error))
            });
        }
        Self { asked, end: None }
    }

    /// Waits only briefly for the other answers. Members that found a cluster together answer each other only once they
    /// know how they begin, so that waiting for all of them would hold up each.
    pub(super) fn hurry(&mut self) {
        let end = Instant::now() + REST_LIMIT;
        self.end.get_or_insert(end);
    }

    /// The next one; `None` when nobody is left who might answer in time.
    pub(super) async fn next(&mut self) -> Option<PeerAnswer> {
        loop {
            let next = self.asked.join_next();
            let next = match self.end {
                Some(end) => timeout_at(end, next).await.ok()?,
                None => next.await,
            };
            match next?.expect("asking does not panic") {
                Ok(answer) => return Some(answer),
                Err((address, error)) => warn!(address, %error, "failed to get cluster response"),
            }
        }
    }
}

/// Whether a member has published itself, which it does with a log in its hands.
pub(crate) fn is_started(member: &Member) -> bool {
    !member.client_urls.is_empty()
}

/// What a list says of a member: under its id, or else at one of its peer URLs. No two members have one in common.
pub(crate) fn record_of<'a>(running: &'a [Member], member: &Member) -> Option<&'a Member> {
    let by_id = running.iter().find(|other| other.id() == member.id());
    by_id.or_else(|| {
        let has_url = |other: &&Member| share_url(&member.peer_urls, &other.peer_urls);
        running.iter().find(has_url)
    })
}

/// Whether these are the same URLs, literally or by address.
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
