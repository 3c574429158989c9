//! Fetches member lists from running peers at startup.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use kvorum_config::Config;
use kvorum_member::cluster::{ClusterMember, PeerMemberList};
use kvorum_member::start::{PeerAnswers, Question, Start};
use kvorum_net::dns::resolve_url_hosts;
use kvorum_proto::ids::ClusterId;
use kvorum_storage::vfs::OsVfs;
use kvorum_transport::{HttpRequest, HttpResponseFuture, PageHandler, http_responses};
use tokio::time::{Instant, timeout_at};
use tracing::{info, warn};

use super::new_member::{founding_members, with_discovered_members};
use super::{MemberStartError, StartContext, election_timeout};
use crate::peer::{Dialer, restore, rpc};

/// How long to wait for the remaining peers' member lists after a conclusive response.
const GRACE_PERIOD: Duration = Duration::from_millis(100);
/// The length of a [`Question::Watch`]. All members that are started together must see each other, so none leaves early.
const WATCH_TIME: Duration = Duration::from_secs(3);
const WATCH_INTERVAL: Duration = Duration::from_millis(200);
const WATCH_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn peer_timeout(config: &Config) -> Duration {
    Duration::from_secs(1) + election_timeout(config)
}

/// Carries out [`Step::AskPeers`](kvorum_member::start::Step::AskPeers).
///
/// # Errors
/// See [`ask_peers`].
pub fn consult_peers(
    start: &mut Start<OsVfs>,
    context: &StartContext<'_>,
    question: Question,
) -> Result<(), MemberStartError> {
    let &StartContext { config, dialer, .. } = context;
    let mut earlier = Vec::new();
    if let (Question::Watch(urls), Some(member)) = (&question, start.member()) {
        info!(
            "checking that the other members in --initial-cluster do not run as a second cluster"
        );
        let members = Vec::from_iter(member.membership.members());
        let members = serde_json::to_vec(&members).expect("strings and numbers serialize to JSON");
        let port = MemberListPort(member.history.owner.cluster, members);
        context.answer_peers(Some(Arc::new(port)));
        let end = Instant::now() + WATCH_TIME;
        while Instant::now() < end {
            earlier.extend(context.wait_for(fetch_member_lists(dialer, urls, WATCH_TIMEOUT))?);
            // A peer that starts later does not announce itself, so poll.
            std::thread::sleep(WATCH_INTERVAL);
        }
    }
    let answers = context.wait_for(ask_peers(config, dialer, question))??;
    start.answers.peers.insert(answers).lists.extend(earlier);
    Ok(())
}

/// Asks all peers. A member that joins asks the silent ones again while none has answered.
///
/// # Errors
/// The founders cannot be discovered, or their list is invalid.
pub async fn ask_peers(
    config: &Config,
    dialer: &Dialer,
    question: Question,
) -> Result<PeerAnswers, MemberStartError> {
    let mut answers = PeerAnswers::default();
    let is_existing = config.initial_cluster_state == "existing";
    let joins = is_existing && matches!(question, Question::Founders);
    let urls = match question {
        Question::Founders => {
            let config = &with_discovered_members(config).await?;
            answers.founders = founding_members(config).await?;
            answers.token.clone_from(&config.initial_cluster_token);
            let others = answers.founders.iter().filter(|it| it.name != config.name);
            others.flat_map(|it| it.peer_urls.clone()).collect()
        }
        Question::Members(urls) | Question::Watch(urls) => urls,
    };
    // All at once, so that an unresponsive peer does not delay the others.
    let timeout = peer_timeout(config);
    let ask = async |url| (url, rpc::fetch_members(dialer, url, timeout).await);
    let mut pending = FuturesUnordered::from_iter(urls.iter().map(|url| ask(url.as_str())));
    // etcd asks one peer after the other, so it outlasts an outage of this length.
    let repeats_until = Instant::now() + timeout * urls.len() as u32;
    let mut deadline = Instant::now() + Duration::from_hours(1);
    while let Ok(Some((url, response))) = timeout_at(deadline, pending.next()).await {
        let address = format!("{url}/members");
        let warn = |error: &_| warn!(address, %error, "failed to get cluster response");
        let failure = response.as_ref().err().map(std::io::Error::kind);
        let is_waiting = joins && answers.lists.is_empty() && Instant::now() < repeats_until;
        if is_waiting && failure == Some(ErrorKind::TimedOut) {
            pending.push(ask(url));
        }
        // The peer runs but has not started its member. Only a second request tells whether it has
        // stopped for a restore.
        if failure == Some(ErrorKind::ResourceBusy) && restore::is_restoring(dialer, url).await {
            answers.restoring = Some(url.to_owned());
        }
        if let Ok(list) = response.inspect_err(warn) {
            let addresses = resolve_each(answers.urls_to_resolve(&list)).await;
            answers.addresses.extend(addresses);
            answers.lists.push(list);
        }
        if answers.are_enough(&config.name, is_existing) {
            // Only the first conclusive answer starts the grace period. Later ones do not extend
            // it.
            deadline = deadline.min(Instant::now() + GRACE_PERIOD);
        }
    }
    Ok(answers)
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

/// Finds `own` in `list`. Each look-up may take seconds, so they are a last resort.
pub(crate) async fn find_resolving<'a>(
    list: &'a PeerMemberList,
    own: &ClusterMember,
) -> Option<&'a ClusterMember> {
    let found = list.find(own, &BTreeMap::new());
    if found.is_some() || list.members.is_empty() {
        return found;
    }
    let members = list.members.iter().chain([own]);
    let urls = members.flat_map(|it| it.peer_urls.clone()).collect();
    list.find(own, &resolve_each(urls).await)
}

/// Looks up all hosts at once.
async fn resolve_each(urls: BTreeSet<String>) -> BTreeMap<String, String> {
    let urls = Vec::from_iter(urls);
    let resolved = join_all(urls.chunks(1).map(resolve_url_hosts)).await;
    BTreeMap::from_iter(urls.into_iter().zip(resolved.into_iter().flatten()))
}

/// The peer port of a member that has yet to start: it only shows its cluster ID and its members.
struct MemberListPort(ClusterId, Vec<u8>);

impl PageHandler for MemberListPort {
    fn handle(&self, request: HttpRequest) -> HttpResponseFuture {
        let response = match request.path.as_str() {
            "/members" => http_responses::ok("application/json", self.1.clone()),
            _ => http_responses::error(503, "this member is starting"),
        };
        let response = response.with_header("X-Etcd-Cluster-ID", self.0.to_string());
        Box::pin(async { response })
    }
}

#[cfg(test)]
mod tests;
