//! What the peers' member lists mean for a member that has not taken part in its cluster yet.
//!
//! Founders need no handshake: each derives the same IDs from the same flags. But if a running peer lists this member as
//! started, this member has lost its WAL. It must not bootstrap again, because it has forgotten its votes and
//! acknowledgments. Members are matched by peer URL as well as by ID: a replaced member's ID differs from the one derived
//! from its flags, and it would otherwise found a second, empty cluster under the old ID. Peers that were founded with
//! another token are ignored, so a cluster can be rebuilt in place.
//!
//! Source: etcd v3.7.1 `server/etcdserver/bootstrap.go` (`bootstrapNewClusterNoWAL`,
//! `bootstrapExistingClusterNoWAL`), `cluster_util.go` (`isMemberBootstrapped`, `getClusterFromRemotePeers`),
//! `api/membership/cluster.go` (`ValidateClusterAndAssignIDs`).

use std::collections::{BTreeMap, BTreeSet};

use kvorum_proto::ids::{ClusterId, MemberId};
use kvorum_storage::wal::WalMetadata;

use super::refusal::Refusal;
use crate::admission::AdmissionRecord;
use crate::cluster::identity::{cluster_id, initial_member_id};
use crate::cluster::{ClusterMember, PeerMemberList, ReplacementInstructions};

/// Whom to ask for their member lists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// The other members in `--initial-cluster`, or those that discovery finds.
    Founders,
    /// These peer URLs.
    Members(BTreeSet<String>),
    /// These peer URLs, for a few seconds, while showing them this member's own list. Their hosts may be starting from the
    /// same mistake.
    Watch(BTreeSet<String>),
}

/// The peers' answers to a [`Question`].
#[derive(Clone, Debug, Default)]
pub struct PeerAnswers {
    /// For [`Question::Founders`]: all of them, with the IDs that the flags give.
    pub founders: Vec<ClusterMember>,
    /// The token behind those IDs.
    pub token: String,
    /// The lists that have arrived.
    pub lists: Vec<PeerMemberList>,
    /// A peer that has answered that it waits to restore the cluster.
    pub restoring: Option<String>,
    /// The [`Self::urls_to_resolve`], each with an address in place of its host name.
    pub addresses: BTreeMap<String, String>,
}

/// A member that is about to write its first WAL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewMember {
    /// Its IDs.
    pub owner: WalMetadata,
    /// The members of its cluster, including itself.
    pub members: Vec<ClusterMember>,
}

impl NewMember {
    /// The member `node` that the leader has offered to add.
    pub fn admitted(record: &AdmissionRecord, node: MemberId) -> Self {
        let (cluster, members) = (ClusterId(record.cluster), record.members.clone());
        let owner = WalMetadata { node, cluster };
        Self { owner, members }
    }

    fn of(list: &PeerMemberList, node: MemberId) -> Self {
        let (cluster, members) = (list.cluster, list.members.clone());
        let owner = WalMetadata { node, cluster };
        Self { owner, members }
    }
}

impl PeerAnswers {
    /// The URLs that may be other names of each other. A look-up can take seconds, so literal matches are left alone.
    pub fn urls_to_resolve(&self, list: &PeerMemberList) -> BTreeSet<String> {
        let urls = |members: &[ClusterMember]| {
            BTreeSet::from_iter(members.iter().flat_map(|it| it.peer_urls.clone()))
        };
        let (configured, listed) = (urls(&self.founders), urls(&list.members));
        match configured.is_subset(&listed) || listed.is_subset(&configured) {
            true => BTreeSet::new(),
            false => &configured ^ &listed,
        }
    }

    /// Whether the member need not wait for the remaining lists. Founders answer only once they have bootstrapped, so
    /// each would wait for the others.
    pub fn are_enough(&self, name: &str, is_cluster_existing: bool) -> bool {
        if is_cluster_existing && !self.founders.is_empty() {
            return self.join(name).is_ok();
        }
        let is_own = |list: &&PeerMemberList| self.founders.is_empty() || self.has_own_token(list);
        self.lists
            .iter()
            .filter(is_own)
            .any(|list| !is_in_use(list))
    }

    /// The lists of the founders that run in another cluster.
    pub(super) fn strangers(&self) -> impl Iterator<Item = &PeerMemberList> {
        let lists = self.lists.iter();
        lists.filter(|list| !self.founders.is_empty() && !self.has_own_token(list))
    }

    /// Checks that the member `name` may found the cluster of its flags.
    pub(super) fn found(&self, name: &str) -> Result<NewMember, Refusal> {
        let (own, cluster) = (self.founder(name), self.cluster());
        for list in &self.lists {
            let listed = list.find(own, &self.addresses);
            // `member add` does not print the token, so a member that was just added need not have it.
            let was_just_added = listed.is_some_and(|it| !it.is_started());
            if was_just_added || self.has_own_token(list) {
                self.check_not_started(list, own)?;
            }
        }
        let node = own.id();
        Ok(NewMember {
            owner: WalMetadata { node, cluster },
            members: self.founders.clone(),
        })
    }

    /// Checks that no other founder has, or is about to have, the data that the cluster is meant to start with.
    pub(super) fn check_none_has_data(&self) -> Result<(), Refusal> {
        if let Some(url) = &self.restoring {
            return Err(Refusal::FounderRestores(url.clone()));
        }
        let mut strangers = self.lists.iter().filter(|it| it.cluster != self.cluster());
        let alone = strangers.find(|it| it.members.len() == 1);
        alone.map_or(Ok(()), |it| Err(Refusal::FounderRunsAlone(it.url.clone())))
    }

    /// The `founder` as a newcomer, if its cluster is in use already and still waits for it.
    pub(super) fn join_late(&self, founder: WalMetadata) -> Option<NewMember> {
        let is_waiting = |list: &&PeerMemberList| {
            let is_listed = list.members.iter().any(|it| it.id() == founder.node);
            list.cluster == founder.cluster && is_in_use(list) && is_listed
        };
        Some(NewMember::of(
            self.lists.iter().find(is_waiting)?,
            founder.node,
        ))
    }

    /// Uses the first list that matches the flags, unless any shows that member as started. A mismatch is not final: a
    /// lagging peer may not know the new member yet, or may still list the member that it replaces.
    pub(super) fn join(&self, name: &str) -> Result<NewMember, Refusal> {
        let (mut refusal, mut matching) = (None, Vec::new());
        for list in &self.lists {
            match self.match_members(list, name) {
                Ok(listed) => matching.push((list, listed)),
                Err(reason) => {
                    let cluster = format_cluster(list);
                    refusal.get_or_insert(Refusal::MembershipMismatch { cluster, reason });
                }
            }
        }
        for (list, own) in &matching {
            let mut started = matching.iter().filter(|(_, it)| it.has_published());
            match started.find(|(_, it)| it.id() == own.id()) {
                Some((list, _)) => {
                    refusal = Some(already_bootstrapped(own.id(), list, self.founder(name)));
                }
                None => return Ok(NewMember::of(list, own.id())),
            }
        }
        Err(refusal.unwrap_or(Refusal::NoResponse))
    }

    /// Checks that no peer in the `cluster` of a restored member lists it as started. See `consensus::first_start` for
    /// the peers that do not answer.
    pub(super) fn check_restored(
        &self,
        own: &ClusterMember,
        cluster: ClusterId,
    ) -> Result<(), Refusal> {
        let mut lists = self.lists.iter().filter(|it| it.cluster == cluster);
        lists.try_for_each(|list| self.check_not_started(list, own))
    }

    fn check_not_started(&self, list: &PeerMemberList, own: &ClusterMember) -> Result<(), Refusal> {
        match list.find(own, &self.addresses) {
            Some(known) if known.has_published() => {
                Err(already_bootstrapped(known.id(), list, own))
            }
            // The running cluster expects this peer URL under another ID than the one that the flags give.
            Some(known) if known.id() != own.id() && is_in_use(list) => {
                Err(Refusal::AddedToExistingCluster(known.id()))
            }
            _ => Ok(()),
        }
    }

    fn founder(&self, name: &str) -> &ClusterMember {
        let found = self.founders.iter().find(|it| it.name == name);
        found.expect("a list of founders without this member is invalid")
    }

    fn cluster(&self) -> ClusterId {
        cluster_id(self.founders.iter().map(ClusterMember::id))
    }

    /// The flags of a member that joined later give another cluster ID, but the token still shows in the ID of any founder.
    fn has_own_token(&self, list: &PeerMemberList) -> bool {
        list.cluster == self.cluster()
            || list.members.iter().any(|peer| {
                peer.id() == initial_member_id(&peer.peer_urls, &self.token)
                    || self.founders.iter().any(|it| it.id() == peer.id())
            })
    }

    /// Pairs each listed member with a configured one, and returns the partner of `name`. The error has etcd's text.
    fn match_members<'a>(
        &self,
        list: &'a PeerMemberList,
        name: &str,
    ) -> Result<&'a ClusterMember, String> {
        if self.founders.len() != list.members.len() {
            return Err("member count is unequal".to_owned());
        }
        let (mut unmatched, mut own) = (Vec::from_iter(&self.founders), None);
        for member in &list.members {
            let urls = member.resolved_urls(&self.addresses);
            let is_equal = |it: &&ClusterMember| it.resolved_urls(&self.addresses) == urls;
            let index = unmatched.iter().position(is_equal).ok_or_else(|| {
                format!(
                    "PeerURLs: no match found for existing member ({}, [{}]), last resolver error (<nil>)",
                    member.id(),
                    member.peer_urls.join(" ")
                )
            })?;
            if unmatched.remove(index).name == name {
                own = Some(member);
            }
        }
        Ok(own.expect("all founders were matched, and this member is one"))
    }
}

/// Whether the cluster has got past its founding.
fn is_in_use(list: &PeerMemberList) -> bool {
    list.members.iter().any(ClusterMember::has_published)
}

fn already_bootstrapped(id: MemberId, list: &PeerMemberList, own: &ClusterMember) -> Refusal {
    let steps = ReplacementInstructions::for_member(id, &list.members, &own.name, &own.peer_urls);
    Refusal::AlreadyBootstrapped(Box::new(steps))
}

/// Formats a cluster as etcd does in error messages.
fn format_cluster(list: &PeerMemberList) -> String {
    let members = list.members.iter().map(|member| {
        format!(
            "&{{ID:{} RaftAttributes:{{PeerURLs:[{}] IsLearner:{}}} Attributes:{{Name:{} ClientURLs:[{}]}}}}",
            member.id(),
            member.peer_urls.join(" "),
            member.is_learner,
            member.name,
            member.client_urls.join(" "),
        )
    });
    let (cluster, members) = (list.cluster, Vec::from_iter(members).join(" "));
    format!("{{ClusterID:{cluster} Members:[{members}] RemovedMemberIDs:[]}}")
}
