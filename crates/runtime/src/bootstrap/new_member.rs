//! Decides how a member without a WAL starts: by founding a cluster or by joining a running one.
//!
//! Founding members need no handshake: each derives the same ids from the same flags. But if a running peer
//! lists this member as started, this member has lost its WAL. It must not bootstrap again, because it has
//! forgotten its votes and acknowledgments. Members are matched by peer URL as well as by id: a replaced
//! member's id differs from the one derived from its flags, and it would otherwise found a second, empty
//! cluster under the old id. Peers that were founded with another token are ignored, so a cluster can be rebuilt
//! in place.
//!
//! Source: etcd v3.7.1 `server/etcdserver/bootstrap.go` (`bootstrapNewClusterNoWAL`,
//! `bootstrapExistingClusterNoWAL`), `cluster_util.go` (`isMemberBootstrapped`, `getClusterFromRemotePeers`,
//! `isCompatibleWithCluster`), `api/membership/cluster.go` (`ValidateClusterAndAssignIDs`).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

use kvorum_member::cluster::identity::{cluster_id, initial_member_id};
use kvorum_member::cluster::{ClusterMember, ReplacementInstructions, SERVER_VERSION};
use kvorum_member::history::HistoryFiles;
use kvorum_proto::ids::{ClusterId, MemberId};
use kvorum_storage::vfs::OsVfs;
use tracing::{info, warn};

use super::member_lists::{MemberListRequests, find_by_id_or_url, position_by_urls};
use super::peer_urls::own_peer_urls;
use super::{MemberStartError, admission_files, discovery, discovery_v2, election_timeout};
use crate::MemberIdentity;
use crate::peer::{Dialer, MIN_CLUSTER_VERSION, rpc};
use kvorum_config::{Config, Url};

/// Reasons a new member cannot found or join a cluster.
#[derive(Debug, thiserror::Error)]
pub enum NewMemberError {
    /// A running peer lists this member as started.
    #[error(
        "member {id} has already been bootstrapped; its data directory was lost or replaced; {}",
        replacement.for_lost_data()
    )]
    AlreadyBootstrapped {
        /// The member's id in the running cluster.
        id: MemberId,
        /// Instructions for replacing the member.
        replacement: Box<ReplacementInstructions>,
    },
    /// The member was added to a running cluster, but the flags ask for a new cluster.
    #[error(
        "member {0} was added to a running cluster and cannot bootstrap a new one: start it with \
         an empty data directory and --initial-cluster-state=existing"
    )]
    AddedToExistingCluster(MemberId),
    /// No member of the running cluster responded.
    #[error(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs"
    )]
    NoResponse,
    /// The members in the flags do not match those of the running cluster.
    #[error("error validating peerURLs {cluster}: {reason}")]
    MembershipMismatch {
        /// The running cluster's ID and members, formatted as etcd does.
        cluster: String,
        /// How the configured members differ from the running ones.
        reason: String,
    },
    /// This release does not support the running cluster's version.
    #[error("incompatible with current running cluster")]
    Incompatible,
    /// The member must not found a cluster.
    #[error("this member has no data, and may only join a running cluster")]
    MustJoin,
    /// The cluster does not replace the member.
    #[error("this member cannot be replaced automatically, because {refusal}; {reason}")]
    NotReplaced {
        /// Why the cluster refuses.
        refusal: String,
        /// Why the member cannot start, with the manual remedy.
        reason: String,
    },
    /// An operator has removed the member.
    #[error("the member has been permanently removed from the cluster")]
    Removed,
}

/// The identity of a new member and how it enters its cluster.
#[derive(Debug)]
pub(super) struct BootstrapPlan {
    pub(super) identity: MemberIdentity,
    pub(super) mode: BootstrapMode,
}

#[derive(Debug)]
pub(super) enum BootstrapMode {
    /// Found a cluster of these members, which include this one.
    NewCluster(Vec<ClusterMember>),
    /// Join a cluster of these members, which include this one.
    JoinExisting(Vec<ClusterMember>),
}

impl BootstrapPlan {
    /// Peers to contact until the membership is known from the log.
    pub(super) fn initial_peers(&self) -> BTreeMap<MemberId, Vec<String>> {
        match &self.mode {
            BootstrapMode::NewCluster(_) => BTreeMap::new(),
            BootstrapMode::JoinExisting(members) => {
                let others = members.iter();
                let others = others.filter(|member| member.id() != self.identity.member);
                others
                    .map(|member| (member.id(), member.peer_urls.clone()))
                    .collect()
            }
        }
    }
}

/// Decides whether the member founds or joins a cluster.
///
/// # Errors
/// The flags are inconsistent, or conflict with what running members report.
pub(super) async fn plan_bootstrap(
    config: &Config,
    files: &HistoryFiles<OsVfs>,
    dialer: &Dialer,
) -> Result<BootstrapPlan, MemberStartError> {
    if !config.kvorum_join.is_empty() || !matches!(admission_files(files).load(), Ok(None)) {
        return Err(NewMemberError::MustJoin.into());
    }
    let config = &with_discovered_members(config).await?;
    let timeout = Duration::from_secs(1) + election_timeout(config);
    let members = founding_members(config).await?;
    let peer_urls: BTreeSet<String> = members
        .iter()
        .filter(|member| member.name != config.name)
        .flat_map(|member| member.peer_urls.clone())
        .collect();
    if config.initial_cluster_state == "existing" {
        return Ok(plan_join((config, dialer), &members, &peer_urls, timeout).await?);
    }
    let own = members.iter().find(|member| member.name == config.name);
    // Flag validation guarantees that this member's name is in `--initial-cluster`.
    let own = own.cloned().unwrap_or_default();
    let cluster = cluster_id(members.iter().map(ClusterMember::id));
    let founding = OwnCluster::Founding {
        id: cluster,
        token: &config.initial_cluster_token,
        members: &members,
    };
    let requests = MemberListRequests::send_to_all(dialer, &peer_urls, timeout);
    check_not_started_before(requests, &own, founding).await?;
    let identity = MemberIdentity {
        cluster,
        member: own.id(),
    };
    Ok(BootstrapPlan {
        identity,
        mode: BootstrapMode::NewCluster(members),
    })
}

/// Returns `config` with `initial_cluster` filled in by discovery, if discovery is configured.
async fn with_discovered_members(config: &Config) -> Result<Config, MemberStartError> {
    let mut config = config.clone();
    if !config.discovery.srv.is_empty() {
        config.initial_cluster = discovery::discover_via_srv(&config).await?;
    } else if !config.discovery.endpoints.is_empty() {
        config
            .initial_cluster_token
            .clone_from(&config.discovery.token);
        let urls = &config.initial_advertise_peer_urls;
        let own = new_founding_member(&config.name, urls, &config.initial_cluster_token);
        config.initial_cluster = discovery::discover_via_service(&config, own.id()).await?;
    } else if !config.discovery.url.is_empty() {
        config
            .initial_cluster_token
            .clone_from(&config.discovery.url);
        let own = new_founding_member(
            &config.name,
            &config.initial_advertise_peer_urls,
            &config.discovery.url,
        );
        config.initial_cluster =
            discovery_v2::register_and_wait_for_members(&config, own.id()).await?;
    }
    Ok(config)
}

/// The members in `--initial-cluster`, with the IDs that they found a cluster under.
///
/// # Errors
/// The list is invalid, or lacks this member.
pub async fn founding_members(
    config: &Config,
) -> Result<Vec<ClusterMember>, kvorum_config::BootstrapError> {
    let mut config = config.clone();
    // The URLs of a joining member are not compared.
    if config.initial_cluster_state != "existing" {
        config.initial_advertise_peer_urls = own_peer_urls(&config).await;
    }
    let (configured, token) = (
        config.validated_founding_members()?,
        &config.initial_cluster_token,
    );
    let members = configured
        .iter()
        .map(|(name, urls)| new_founding_member(name, urls, token));
    Ok(members.collect())
}

fn new_founding_member(name: &str, urls: &[Url], token: &str) -> ClusterMember {
    let urls: Vec<String> = urls.iter().map(ToString::to_string).collect();
    let id = initial_member_id(&urls, token);
    let mut member = ClusterMember::new(id, urls, false);
    name.clone_into(&mut member.name);
    member
}

/// For a member whose log shows no activity yet, checks that no peer lists it as started. See
/// `consensus::first_start` for how unresponsive peers are handled.
pub(super) async fn check_no_peer_lists_member_as_started(
    config: &Config,
    dialer: &Dialer,
    identity: MemberIdentity,
    members: &[ClusterMember],
) -> Result<(), NewMemberError> {
    let others = members.iter().filter(|it| it.id() != identity.member);
    let others = others.flat_map(|it| it.peer_urls.clone()).collect();
    let own = members.iter().find(|it| it.id() == identity.member);
    let own = own.cloned().unwrap_or_default();
    let timeout = Duration::from_secs(1) + election_timeout(config);
    let requests = MemberListRequests::send_to_all(dialer, &others, timeout);
    check_not_started_before(requests, &own, OwnCluster::Restored(identity.cluster)).await
}

/// The cluster that a starting member takes itself to be part of.
#[derive(Clone, Copy)]
enum OwnCluster<'a> {
    /// The cluster that a snapshot was restored into.
    Restored(ClusterId),
    /// The cluster that the flags describe.
    Founding {
        id: ClusterId,
        token: &'a str,
        members: &'a [ClusterMember],
    },
}

impl OwnCluster<'_> {
    /// Whether a peer's cluster is this one. The flags of a member that joined later give another cluster ID, but
    /// the token still shows in the ID of any founding member.
    fn matches(self, cluster: ClusterId, running: &[ClusterMember]) -> bool {
        match self {
            Self::Restored(id) => id == cluster,
            Self::Founding { id, token, members } => {
                let has_our_token = |peer: &ClusterMember| {
                    peer.id() == initial_member_id(&peer.peer_urls, token)
                        || members.iter().any(|it| it.id() == peer.id())
                };
                id == cluster || running.iter().any(has_our_token)
            }
        }
    }
}

/// Fails if a peer of this member's cluster lists it as started.
async fn check_not_started_before(
    mut requests: MemberListRequests,
    own: &ClusterMember,
    cluster: OwnCluster<'_>,
) -> Result<(), NewMemberError> {
    while let Some((peer_cluster, running)) = requests.next_response().await {
        let known = find_by_id_or_url(&running, own).await;
        // `member add` does not print the token, so a member that was just added need not have it.
        let was_just_added = matches!(cluster, OwnCluster::Founding { .. })
            && known.is_some_and(|known| !known.is_started());
        if !cluster.matches(peer_cluster, &running) && !was_just_added {
            warn!(
                cluster_id = %peer_cluster,
                "ignoring a peer of another cluster; if this member belongs to that one, check \
                 --initial-cluster-token and --initial-cluster-state"
            );
            continue;
        }
        if let Some(known) = known.filter(|known| known.has_published()) {
            return Err(already_bootstrapped_error(known.id(), &running, own));
        }
        if !running.iter().any(ClusterMember::has_published) {
            // All members are still bootstrapping, so the peers that have not responded may be waiting for
            // this member.
            requests.start_grace_period();
        } else if let Some(known) = known.filter(|known| known.id() != own.id()) {
            return Err(NewMemberError::AddedToExistingCluster(known.id()));
        }
    }
    Ok(())
}

fn already_bootstrapped_error(
    id: MemberId,
    running: &[ClusterMember],
    own: &ClusterMember,
) -> NewMemberError {
    let replacement = Box::new(ReplacementInstructions::for_member(
        id,
        running,
        &own.name,
        &own.peer_urls,
    ));
    NewMemberError::AlreadyBootstrapped { id, replacement }
}

#[derive(Debug)]
struct ClusterToJoin {
    cluster: ClusterId,
    running: Vec<ClusterMember>,
    /// Each member's name according to the flags.
    names: BTreeMap<MemberId, String>,
    own_id: MemberId,
}

/// Uses the first member list that matches the flags and does not show this member as started. A mismatch is
/// not final: a lagging peer may not know the new member yet, or may still list the member it replaces.
async fn find_cluster_to_join(
    mut requests: MemberListRequests,
    configured: &[ClusterMember],
    name: &str,
) -> Result<ClusterToJoin, NewMemberError> {
    let mut error = NewMemberError::NoResponse;
    let mut found: Option<ClusterToJoin> = None;
    while let Some((cluster, running)) = requests.next_response().await {
        let names = match match_members_by_peer_urls(configured, &running).await {
            Ok(names) => names,
            Err(reason) => {
                let cluster = format_cluster(cluster, &running);
                if matches!(error, NewMemberError::NoResponse) {
                    error = NewMemberError::MembershipMismatch { cluster, reason };
                }
                continue;
            }
        };
        // Every member name in the flags was matched to a running member, including this member's.
        let own = names.iter().find(|(_, configured)| *configured == name);
        let own = own.map(|(id, _)| *id).unwrap_or_default();
        let started = running
            .iter()
            .any(|it| it.id() == own && it.has_published());
        if started {
            let flags = configured.iter().find(|it| it.name == name);
            error = already_bootstrapped_error(
                own,
                &running,
                flags.unwrap_or(&ClusterMember::default()),
            );
            if found.as_ref().is_some_and(|found| found.own_id == own) {
                found = None;
            }
        } else if !matches!(error, NewMemberError::AlreadyBootstrapped { id, .. } if id == own) {
            found.get_or_insert(ClusterToJoin {
                cluster,
                running,
                names,
                own_id: own,
            });
            requests.start_grace_period();
        }
    }
    found.ok_or(error)
}

async fn plan_join(
    (config, dialer): (&Config, &Dialer),
    configured: &[ClusterMember],
    peer_urls: &BTreeSet<String>,
    timeout: Duration,
) -> Result<BootstrapPlan, NewMemberError> {
    let requests = MemberListRequests::send_to_all(dialer, peer_urls, timeout);
    let ClusterToJoin {
        cluster,
        mut running,
        names,
        own_id: own,
    } = find_cluster_to_join(requests, configured, &config.name).await?;
    check_version_compatibility(dialer, &running, own, timeout).await?;
    for member in &mut running {
        if let Some(name) = names.get(&member.id()) {
            member.name.clone_from(name);
        }
    }
    info!(cluster_id = %cluster, members = running.len(), "joining a running cluster");
    Ok(BootstrapPlan {
        identity: MemberIdentity {
            cluster,
            member: own,
        },
        mode: BootstrapMode::JoinExisting(running),
    })
}

/// Maps each running member's id to its configured name. URLs match literally or after name resolution.
async fn match_members_by_peer_urls(
    configured: &[ClusterMember],
    running: &[ClusterMember],
) -> Result<BTreeMap<MemberId, String>, String> {
    if configured.len() != running.len() {
        return Err("member count is unequal".to_owned());
    }
    let mut unmatched = configured.to_vec();
    let mut names = BTreeMap::new();
    for member in running {
        let Some(index) = position_by_urls(&unmatched, member, BTreeSet::eq).await else {
            return Err(format!(
                "PeerURLs: no match found for existing member ({}, [{}]), last resolver error (<nil>)",
                member.id(),
                member.peer_urls.join(" ")
            ));
        };
        names.insert(member.id(), unmatched.remove(index).name);
    }
    Ok(names)
}

/// Checks that this release is compatible with the cluster version and with every reachable member.
pub(crate) async fn check_version_compatibility(
    dialer: &Dialer,
    running: &[ClusterMember],
    own: MemberId,
    timeout: Duration,
) -> Result<(), NewMemberError> {
    let mut any_responded = false;
    for member in running.iter().filter(|member| member.id() != own) {
        for url in &member.peer_urls {
            let Ok(versions) = rpc::fetch_versions(dialer, url, timeout).await else {
                continue;
            };
            let newer = versions
                .cluster
                .is_some_and(|cluster| cluster > SERVER_VERSION.without_patch());
            let min_version = MIN_CLUSTER_VERSION.parse();
            if newer || min_version.is_ok_and(|min_version| versions.server < min_version) {
                warn!(
                    "remote-peer-id" = %member.id(),
                    server = %versions.server,
                    "cannot join: the running cluster has an incompatible version"
                );
                return Err(NewMemberError::Incompatible);
            }
            any_responded = true;
            break;
        }
    }
    if any_responded || running.len() == 1 {
        Ok(())
    } else {
        Err(NewMemberError::Incompatible)
    }
}

/// Formats a cluster as etcd does in error messages.
fn format_cluster(cluster: ClusterId, members: &[ClusterMember]) -> String {
    let mut text = format!("{{ClusterID:{cluster} Members:[");
    for (index, member) in members.iter().enumerate() {
        let separator = if index == 0 { "" } else { " " };
        // Writing to a string does not fail.
        let _ = write!(
            text,
            "{separator}&{{ID:{} RaftAttributes:{{PeerURLs:[{}] IsLearner:{}}} Attributes:{{Name:{} ClientURLs:[{}]}}}}",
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
