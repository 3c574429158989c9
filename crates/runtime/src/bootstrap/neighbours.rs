//! Asks the members of a cluster what a newcomer must know about them.

use futures_util::future::join_all;
use kvorum_config::Config;
use kvorum_member::cluster::ClusterMember;
use kvorum_member::start::{Arrival, Neighbour, NewMember, Refusal, StartSettings};
use kvorum_proto::ids::MemberId;
use kvorum_storage::wal::WalMetadata;

use super::member_lists::{fetch_member_lists, peer_timeout};
use crate::peer::{Dialer, rpc, store_use};

/// Carries out [`Step::AskNeighbours`](kvorum_member::start::Step::AskNeighbours). Leaves out those that do not answer.
pub async fn ask_neighbours(config: &Config, dialer: &Dialer, arrival: &Arrival) -> Vec<Neighbour> {
    let timeout = peer_timeout(config);
    let ask = async |member: &ClusterMember| {
        for url in &member.peer_urls {
            let Ok(versions) = rpc::fetch_versions(dialer, url, timeout).await else {
                continue;
            };
            let store = match versions.store {
                None if arrival.needs_stores() && !member.is_learner => {
                    store_use::fetch_from_metrics(dialer, member, timeout).await
                }
                // The quota of a learner stops no write.
                store => store.filter(|_| arrival.needs_stores() && !member.is_learner),
            };
            return Some(Neighbour {
                url: url.clone(),
                server: versions.server,
                cluster: versions.cluster,
                is_kvorum: versions.is_kvorum,
                store,
            });
        }
        None
    };
    let answers = join_all(arrival.others.iter().map(ask)).await;
    answers.into_iter().flatten().collect()
}

/// Puts the planner's question for an applicant, which finds its cluster only while it applies.
///
/// # Errors
/// The member must not join that cluster.
pub(crate) async fn check_applicant(
    config: &Config,
    dialer: &Dialer,
    settings: &StartSettings,
    new: &NewMember,
) -> Result<(), Refusal> {
    let arrival = Arrival::joining(new);
    let neighbours = ask_neighbours(config, dialer, &arrival).await;
    arrival.check(settings, &neighbours).map_err(Refusal::Harm)
}

/// Makes the applicant's check for `--kvorum-check`, if the peers in the settings show one cluster.
///
/// # Errors
/// The member must not join that cluster.
pub async fn preview_application(
    config: &Config,
    dialer: &Dialer,
    settings: &StartSettings,
) -> Result<(), Refusal> {
    let lists = fetch_member_lists(dialer, &settings.peer_urls, peer_timeout(config)).await;
    let Some(list) =
        (lists.first()).filter(|first| lists.iter().all(|it| it.cluster == first.cluster))
    else {
        return Ok(());
    };
    let own_urls = &settings.member.peer_urls;
    let mut members = list.members.clone();
    let is_own = |it: &ClusterMember| it.peer_urls.iter().any(|url| own_urls.contains(url));
    // A member that has started is replaced, and one that `member add` has prepared is adopted.
    members.retain(|it| !(is_own(it) && it.has_published()));
    let node = members.iter().find(|it| is_own(it));
    let (node, cluster) = (node.map_or(MemberId(0), ClusterMember::id), list.cluster);
    let owner = WalMetadata { node, cluster };
    check_applicant(config, dialer, settings, &NewMember { owner, members }).await
}
