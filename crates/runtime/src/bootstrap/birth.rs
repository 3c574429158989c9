//! How a member without a log begins: with others that the flags name, or in a cluster that runs already.
//!
//! Members of a new cluster are not asked for their consent: each computes the same ids from the same flags. But one
//! that answers already and knows this member as started tells that this one had a log and lost it. It must not begin
//! again, because it may have promised what it now forgets. It is known by its peer URLs: a member that was replaced has
//! another id than its flags give, and would found a second, empty cluster under the old one.
//!
//! Source: etcd v3.7.1 `server/etcdserver/bootstrap.go` (`bootstrapNewClusterNoWAL`,
//! `bootstrapExistingClusterNoWAL`), `cluster_util.go` (`isMemberBootstrapped`, `getClusterFromRemotePeers`,
//! `isCompatibleWithCluster`), `api/membership/cluster.go` (`ValidateClusterAndAssignIDs`).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

use kvorum_member::cluster::identity::{cluster_id, initial_member_id};
use kvorum_member::cluster::{Member as RosterMember, Replacement, SERVER_VERSION};
use kvorum_proto::ids::{ClusterId, MemberId};
use tracing::{info, warn};

use super::answers::{Answers, is_started, record_of, same_urls};
use super::{StartError, discovery, discovery_v2, election_timeout};
use crate::Identity;
use crate::peer::{Dialer, MIN_CLUSTER_VERSION, ask};
use kvorum_config::{Config, Url};

/// Why the other members do not let this one in.
#[derive(Debug, thiserror::Error)]
pub enum BirthError {
    /// A running member knows this one as started.
    #[error(
        "member {id} has already been bootstrapped; its data directory was lost, or is not the one it had; {replacement}"
    )]
    Bootstrapped {
        /// The id that it has in the running cluster.
        id: MemberId,
        /// What to do.
        replacement: Box<Replacement>,
    },
    /// The member was added to a running cluster, and the flags ask for a new one.
    #[error(
        "member {0} was added to a running cluster and cannot found a new one: \
         start it with an empty data directory and --initial-cluster-state=existing"
    )]
    Added(MemberId),
    /// No member of the running cluster answers.
    #[error(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs"
    )]
    NoAnswer,
    /// The flags name other members than the running cluster has.
    #[error("error validating peerURLs {cluster}: {reason}")]
    Differs {
        /// The running cluster.
        cluster: String,
        /// What differs.
        reason: String,
    },
    /// The running cluster speaks a version that this release does not.
    #[error("incompatible with current running cluster")]
    Incompatible,
}

/// How a member begins.
#[derive(Debug)]
pub(super) struct Birth {
    /// Who it will be.
    pub(super) identity: Identity,
    pub(super) way: Way,
}

#[derive(Debug)]
pub(super) enum Way {
    /// With these members, this one among them.
    Found(Vec<RosterMember>),
    /// In a cluster of these members, this one among them.
    Join(Vec<RosterMember>),
}

impl Birth {
    /// Members to be spoken to before the log tells of any.
    pub(super) fn introduced(&self) -> BTreeMap<MemberId, Vec<String>> {
        match &self.way {
            Way::Found(_) => BTreeMap::new(),
            Way::Join(members) => {
                let others = members.iter();
                let others = others.filter(|member| member.id() != self.identity.member);
                others
                    .map(|member| (member.id(), member.peer_urls.clone()))
                    .collect()
            }
        }
    }
}

/// Finds out how the member begins.
///
/// # Errors
/// The flags contradict each other or what running members say.
pub(super) async fn find(config: &Config, dialer: &Dialer) -> Result<Birth, StartError> {
    let config = &with_list(config).await?;
    let listed = config.founding_members()?;
    let limit = Duration::from_secs(1) + election_timeout(config);
    let members: Vec<RosterMember> = listed
        .iter()
        .map(|(name, urls)| named_member(name, urls, &config.initial_cluster_token))
        .collect();
    let others: BTreeSet<String> = members
        .iter()
        .filter(|member| member.name != config.name)
        .flat_map(|member| member.peer_urls.clone())
        .collect();
    if config.initial_cluster_state == "existing" {
        return Ok(join((config, dialer), &members, &others, limit).await?);
    }
    let own = members.iter().find(|member| member.name == config.name);
    // Checked with the flags: the own name is in the list.
    let own = own.cloned().unwrap_or_default();
    check_not_started(Answers::ask(dialer, &others, limit), &own, None).await?;
    let cluster = cluster_id(members.iter().map(RosterMember::id));
    let identity = Identity {
        cluster,
        member: own.id(),
    };
    Ok(Birth {
        identity,
        way: Way::Found(members),
    })
}

/// The configuration with the list of members, wherever that comes from.
async fn with_list(config: &Config) -> Result<Config, StartError> {
    let mut config = config.clone();
    if !config.discovery.srv.is_empty() {
        config.initial_cluster = discovery::by_records(&config).await?;
    } else if !config.discovery.endpoints.is_empty() {
        config
            .initial_cluster_token
            .clone_from(&config.discovery.token);
        let urls = &config.initial_advertise_peer_urls;
        let own = named_member(&config.name, urls, &config.initial_cluster_token);
        config.initial_cluster = discovery::by_service(&config, own.id()).await?;
    } else if !config.discovery.url.is_empty() {
        config
            .initial_cluster_token
            .clone_from(&config.discovery.url);
        let own = named_member(
            &config.name,
            &config.initial_advertise_peer_urls,
            &config.discovery.url,
        );
        config.initial_cluster = discovery_v2::find_members(&config, own.id()).await?;
    }
    Ok(config)
}

fn named_member(name: &str, urls: &[Url], token: &str) -> RosterMember {
    let urls: Vec<String> = urls.iter().map(ToString::to_string).collect();
    let id = initial_member_id(&urls, token);
    let mut member = RosterMember::new(id, urls, false);
    name.clone_into(&mut member.name);
    member
}

/// Asks the members that a state names whether they know this one as started, which has taken part in nothing yet as
/// far as its log tells. See the module `first_start` of consensus for what is done about those that do not answer.
pub(super) async fn check_first_start(
    config: &Config,
    dialer: &Dialer,
    identity: Identity,
    members: &[RosterMember],
) -> Result<(), BirthError> {
    let others = members.iter().filter(|it| it.id() != identity.member);
    let others = others.flat_map(|it| it.peer_urls.clone()).collect();
    let own = members.iter().find(|it| it.id() == identity.member);
    let own = own.cloned().unwrap_or_default();
    let limit = Duration::from_secs(1) + election_timeout(config);
    let answers = Answers::ask(dialer, &others, limit);
    check_not_started(answers, &own, Some(identity.cluster)).await
}

/// Refuses a member that somebody knows as started. With `cluster` given, members of other clusters do not count.
async fn check_not_started(
    mut answers: Answers,
    own: &RosterMember,
    cluster: Option<ClusterId>,
) -> Result<(), BirthError> {
    while let Some((of, running)) = answers.next().await {
        if cluster.is_some_and(|cluster| cluster != of) {
            continue;
        }
        let known = record_of(&running, own);
        if let Some(known) = known.filter(|known| is_started(known)) {
            return Err(bootstrapped(known.id(), &running, own));
        }
        if !running.iter().any(is_started) {
            // Founders wait for each other; see there.
            answers.hurry();
        } else if let Some(known) = known.filter(|known| known.id() != own.id()) {
            return Err(BirthError::Added(known.id()));
        }
    }
    Ok(())
}

fn bootstrapped(id: MemberId, running: &[RosterMember], own: &RosterMember) -> BirthError {
    let replacement = Box::new(Replacement::of(id, running, &own.name, &own.peer_urls));
    BirthError::Bootstrapped { id, replacement }
}

/// The running cluster that a member joins.
#[derive(Debug)]
struct Joined {
    cluster: ClusterId,
    running: Vec<RosterMember>,
    /// The listed name of each member.
    names: BTreeMap<MemberId, String>,
    own: MemberId,
}

/// Finds the member in the first list that has all members that the flags name and does not know this one as started. A
/// member that is behind does not know yet of one that was just added, or still has the one before it, so that other
/// answers are waited for.
async fn find_in_list(
    mut answers: Answers,
    listed: &[RosterMember],
    name: &str,
) -> Result<Joined, BirthError> {
    let mut why = BirthError::NoAnswer;
    let mut found: Option<Joined> = None;
    while let Some((cluster, running)) = answers.next().await {
        let names = match match_members(listed, &running) {
            Ok(names) => names,
            Err(reason) => {
                let cluster = print(cluster, &running);
                if matches!(why, BirthError::NoAnswer) {
                    why = BirthError::Differs { cluster, reason };
                }
                continue;
            }
        };
        // Each listed name has found its member, and the own name is listed.
        let own = names.iter().find(|(_, listed)| *listed == name);
        let own = own.map(|(id, _)| *id).unwrap_or_default();
        let started = running.iter().any(|it| it.id() == own && is_started(it));
        if started {
            let flags = listed.iter().find(|it| it.name == name);
            why = bootstrapped(own, &running, flags.unwrap_or(&RosterMember::default()));
            if found.as_ref().is_some_and(|found| found.own == own) {
                found = None;
            }
        } else if !matches!(why, BirthError::Bootstrapped { id, .. } if id == own) {
            found.get_or_insert(Joined {
                cluster,
                running,
                names,
                own,
            });
            answers.hurry();
        }
    }
    found.ok_or(why)
}

async fn join(
    (config, dialer): (&Config, &Dialer),
    listed: &[RosterMember],
    others: &BTreeSet<String>,
    limit: Duration,
) -> Result<Birth, BirthError> {
    let answers = Answers::ask(dialer, others, limit);
    let Joined {
        cluster,
        mut running,
        names,
        own,
    } = find_in_list(answers, listed, &config.name).await?;
    check_versions(dialer, &running, own, limit).await?;
    for member in &mut running {
        if let Some(name) = names.get(&member.id()) {
            member.name.clone_from(name);
        }
    }
    info!(cluster_id = %cluster, members = running.len(), "joining a running cluster");
    Ok(Birth {
        identity: Identity {
            cluster,
            member: own,
        },
        way: Way::Join(running),
    })
}

/// The listed name of each member: members are the same when their peer URLs are, literally or by address.
fn match_members(
    listed: &[RosterMember],
    running: &[RosterMember],
) -> Result<BTreeMap<MemberId, String>, String> {
    if listed.len() != running.len() {
        return Err("member count is unequal".to_owned());
    }
    let mut left: Vec<&RosterMember> = listed.iter().collect();
    let mut names = BTreeMap::new();
    for member in running {
        let place = left
            .iter()
            .position(|other| same_urls(&member.peer_urls, &other.peer_urls));
        let Some(place) = place else {
            return Err(format!(
                "PeerURLs: no match found for existing member ({}, [{}]), last resolver error (<nil>)",
                member.id(),
                member.peer_urls.join(" ")
            ));
        };
        names.insert(member.id(), left.remove(place).name.clone());
    }
    Ok(names)
}

/// Whether every member that answers can live with this release, and this release with the cluster.
async fn check_versions(
    dialer: &Dialer,
    running: &[RosterMember],
    own: MemberId,
    limit: Duration,
) -> Result<(), BirthError> {
    let mut answered = false;
    for member in running.iter().filter(|member| member.id() != own) {
        for url in &member.peer_urls {
            let Ok(versions) = ask::versions(dialer, url, limit).await else {
                continue;
            };
            let newer = versions
                .cluster
                .is_some_and(|cluster| cluster > SERVER_VERSION.of_cluster());
            let least = MIN_CLUSTER_VERSION.parse();
            if newer || least.is_ok_and(|least| versions.server < least) {
                warn!(
                    "remote-peer-id" = %member.id(),
                    server = %versions.server,
                    "the running cluster has another version"
                );
                return Err(BirthError::Incompatible);
            }
            answered = true;
            break;
        }
    }
    if answered || running.len() == 1 {
        Ok(())
    } else {
        Err(BirthError::Incompatible)
    }
}

/// A cluster as official servers print it in errors.
fn print(cluster: ClusterId, members: &[RosterMember]) -> String {
    let mut text = format!("{{ClusterID:{cluster} Members:[");
    for (place, member) in members.iter().enumerate() {
        let gap = if place == 0 { "" } else { " " };
        // Writing to a string does not fail.
        let _ = write!(
            text,
            "{gap}&{{ID:{} RaftAttributes:{{PeerURLs:[{}] IsLearner:{}}} Attributes:{{Name:{} ClientURLs:[{}]}}}}",
            member.id(),
            member.peer_urls.join(" "),
            member.is_learner,
            member.name,
            member.client_urls.join(" "),
        );
    }
    text.push_str("] RemovedMemberIDs:[]}");
    text
}

#[cfg(test)]
mod tests;
