//! Notices settings that describe another member or cluster than the data directory does.
//!
//! As in etcd, the directory wins, and settings that are merely outdated are common. So a conflict is a warning, unless
//! a peer shows that there would be two clusters, or the settings clearly ask for a new member.

use std::collections::BTreeSet;
use std::fmt;

use kvorum_proto::ids::MemberId;
use kvorum_storage::wal::WalMetadata;

use super::{ClusterMember, Membership, PeerMemberList};
use crate::history::{HistoryId, HistoryStamp};

/// What the settings say about a member.
#[derive(Clone, Debug, Default)]
pub struct ConfiguredMember {
    /// `--name`.
    pub name: String,
    /// The advertised peer URLs; empty if the flag has its default.
    pub peer_urls: Vec<String>,
    /// The URLs of the other members in `--initial-cluster`.
    pub founder_urls: BTreeSet<String>,
    /// Whether `--kvorum-join` is set.
    pub joins: bool,
}

/// A difference between settings and data directory. Its `Display` is the warning.
#[derive(Clone, Debug)]
pub struct SettingsConflict {
    configured: ConfiguredMember,
    owner: WalMetadata,
    /// This member, as the directory has it.
    listed: ClusterMember,
    has_other_urls: bool,
    /// The directory has none of the other members that the settings name.
    lacks_founders: bool,
    is_alone: bool,
    is_just_restored: bool,
    /// The directory is a cluster of one that was never meant for these settings, as after a run with the defaults.
    is_from_other_settings: bool,
    /// It has never had another member, so the founders in the settings cannot be left over from its past.
    was_always_alone: bool,
}

/// Reasons a member does not start despite its data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingsRefusal {
    /// The directory was copied from another member.
    #[error(
        "the data directory belongs to member {name:?} ({id}) at {urls}, but the settings ask to join with \
         another name and peer URL; if this host is a clone, empty the directory; if the \
         member has moved, run `etcdctl member update {id} --peer-urls {configured_urls}` first"
    )]
    OtherMember {
        /// The member's name in the directory.
        name: String,
        /// Its ID.
        id: MemberId,
        /// Its peer URLs.
        urls: String,
        /// The peer URLs in the settings.
        configured_urls: String,
    },
    /// The settings name a member that runs in another cluster.
    #[error(
        "starting would make a second cluster: --initial-cluster names {url}, where a member runs, but the data \
         directory does not have that member; if this host has run with other settings and its data is of no use, \
         move its directory aside; after a restore, restore every member with its own --name and \
         --initial-advertise-peer-urls and the whole --initial-cluster; only to give up the data of the running \
         members, stop them, move their directories aside, and add them to this one"
    )]
    SecondCluster {
        /// The peer URL at which the other cluster answers.
        url: String,
    },
}

impl SettingsConflict {
    /// Compares the settings with the `membership` in the directory of `owner`.
    pub fn find(
        configured: ConfiguredMember,
        owner: WalMetadata,
        (membership, history): (&Membership, HistoryStamp),
        is_just_restored: bool,
    ) -> Option<Self> {
        let listed = membership.member(owner.node)?.clone();
        let has_other_urls = !configured.peer_urls.is_empty() && !has_url(&listed, &configured);
        let mut urls = membership.members().flat_map(|it| &it.peer_urls);
        let lacks_founders = !configured.founder_urls.is_empty()
            && !urls.any(|url| configured.founder_urls.contains(url));
        let is_alone = membership.members().count() == 1;
        // A cluster that has replaced all its founders is nothing to warn of.
        let lacks_founders = lacks_founders && (is_alone || has_other_urls || is_just_restored);
        // The survivor of a recovery, and a member that was restored alone, are meant to do without the others.
        let was_always_alone = is_alone
            && membership.removed_ids().next().is_none()
            && history.id().is_some_and(HistoryId::was_founded_empty);
        (has_other_urls || lacks_founders).then_some(Self {
            is_from_other_settings: is_alone && (has_other_urls || was_always_alone),
            configured,
            owner,
            listed,
            has_other_urls,
            lacks_founders,
            is_alone,
            is_just_restored,
            was_always_alone,
        })
    }

    /// Whether the member lists of the configured peers can turn the warning into a refusal, or the reverse.
    pub fn needs_peers(&self) -> bool {
        self.asks_for_new_member()
            || (self.lacks_founders && self.has_other_urls)
            || self.must_watch_peers()
    }

    /// Whether the other hosts may be starting from the same mistake, so that it pays to wait for them.
    pub fn must_watch_peers(&self) -> bool {
        self.lacks_founders && (self.is_just_restored || self.is_from_other_settings)
    }

    /// Decides whether the member starts, given the lists of the configured peers that have answered.
    ///
    /// # Errors
    /// It must not.
    pub fn check_against(&self, lists: &[PeerMemberList]) -> Result<(), SettingsRefusal> {
        let at_configured_url = |list: &PeerMemberList| {
            let mut members = list.members.iter();
            let found = members.find(|it| has_url(it, &self.configured))?;
            Some(WalMetadata {
                node: found.id(),
                cluster: list.cluster,
            })
        };
        // The member was down when the cluster moved it.
        let is_moved = lists
            .iter()
            .any(|it| at_configured_url(it) == Some(self.owner));
        if self.asks_for_new_member() && !is_moved {
            return Err(SettingsRefusal::OtherMember {
                name: self.listed.name.clone(),
                id: self.listed.id(),
                urls: self.listed.peer_urls.join(","),
                configured_urls: self.configured.peer_urls.join(","),
            });
        }
        // A founder that was started too early is no second cluster, and further ones will find this member running.
        let can_serve = |list: &PeerMemberList| {
            let running = lists.iter().filter(|it| it.cluster == list.cluster);
            let running = BTreeSet::from_iter(running.map(|it| &it.url)).len();
            list.members.iter().any(ClusterMember::has_published)
                || running > list.members.len() / 2
        };
        // Later on, a founder's address may have passed to an unrelated cluster, which must not keep this one down.
        let is_second = |list: &&PeerMemberList| {
            // The same members may be listed under other names of their hosts.
            let is_own_cluster = list.cluster == self.owner.cluster && !self.is_alone;
            self.configured.founder_urls.contains(&list.url)
                && !is_own_cluster
                && !list.members.is_empty()
                && (self.is_just_restored
                    || (self.is_from_other_settings && list.members.len() == 1)
                    || (self.was_always_alone
                        && at_configured_url(list).is_none()
                        && can_serve(list))
                    || (at_configured_url(list).is_some_and(|it| it.cluster != self.owner.cluster)
                        && (self.has_other_urls || can_serve(list))))
        };
        match lists.iter().find(is_second).filter(|_| self.lacks_founders) {
            Some(list) => Err(SettingsRefusal::SecondCluster {
                url: list.url.clone(),
            }),
            None => Ok(()),
        }
    }

    fn asks_for_new_member(&self) -> bool {
        let has_other_name = self.listed.is_started() && self.listed.name != self.configured.name;
        self.configured.joins && self.has_other_urls && has_other_name
    }
}

fn has_url(member: &ClusterMember, configured: &ConfiguredMember) -> bool {
    let mut urls = member.peer_urls.iter();
    urls.any(|url| configured.peer_urls.contains(url))
}

impl fmt::Display for SettingsConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (id, name) = (self.listed.id(), &self.listed.name);
        let (listed, configured) = (&self.listed.peer_urls, &self.configured.peer_urls);
        let mut parts = Vec::new();
        if self.lacks_founders && self.is_alone {
            parts.push(
                "it is a cluster of one, and serves without the other members in --initial-cluster"
                    .to_owned(),
            );
        } else if self.lacks_founders {
            parts.push("its cluster has none of the other members in --initial-cluster".to_owned());
        }
        if self.has_other_urls {
            parts.push(format!(
                "it belongs to member {name:?} with the peer URL {0}, not {1}; if that member has moved here, run \
                 `etcdctl member update {id} --peer-urls {1}`",
                listed.join(","),
                configured.join(",")
            ));
        }
        f.write_str(&parts.join("; "))
    }
}
