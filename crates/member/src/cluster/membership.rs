//! The members of the cluster.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_proto::etcdserverpb;
use kvorum_proto::ids::MemberId;

use super::{ClusterMember, MembershipChange};
use crate::request_error::RequestError;

/// The cluster's members and the IDs of removed members.
///
/// Invariants: each member is keyed by its own ID; no ID is both present and removed; removal is permanent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    members: BTreeMap<MemberId, ClusterMember>,
    removed: BTreeSet<MemberId>,
}

impl Membership {
    /// Creates an empty membership.
    pub fn new() -> Self {
        Self::default()
    }

    /// The member with this id.
    pub fn member(&self, id: MemberId) -> Option<&ClusterMember> {
        self.members.get(&id)
    }

    /// The members by ascending id.
    pub fn members(&self) -> impl Iterator<Item = &ClusterMember> {
        self.members.values()
    }

    /// The voters by ascending id.
    pub fn voters(&self) -> impl Iterator<Item = &ClusterMember> {
        self.members().filter(|member| !member.is_learner)
    }

    /// Whether this id once belonged to a member that was removed.
    pub fn is_removed(&self, id: MemberId) -> bool {
        self.removed.contains(&id)
    }

    /// The IDs of removed members, ascending.
    pub fn removed_ids(&self) -> impl Iterator<Item = MemberId> {
        self.removed.iter().copied()
    }

    /// The members as clients see them, by ascending id.
    pub fn to_wire(&self) -> Vec<etcdserverpb::Member> {
        self.members().map(ClusterMember::to_wire).collect()
    }

    /// Validates a change against the current membership.
    ///
    /// The learner limit is a local setting, so [`Membership::check_learner_limit`] checks it separately.
    ///
    /// # Errors
    /// `MemberNotFound`, `MemberExist`, `PeerUrlExist`, `MemberNotLearner`, or `MemberNotEnoughStarted` for the
    /// removal of the last voter.
    ///
    /// Source: etcd v3.7.1 server/etcdserver/api/membership/cluster.go
    /// (ValidateConfigurationChange).
    pub fn check_change(&self, change: &MembershipChange) -> Result<(), RequestError> {
        let id = change.member_id();
        if self.is_removed(id) {
            // Peers refuse a removed ID for good, so a member with it could never take part again.
            return Err(RequestError::MemberNotFound);
        }
        let present = self.members.get(&id);
        match change {
            MembershipChange::Add(member) if present.is_none() => {
                self.check_peer_urls_unused(member)
            }
            MembershipChange::Add(_) => Err(RequestError::MemberExist),
            MembershipChange::Promote(_) if present.is_some_and(|member| !member.is_learner) => {
                Err(RequestError::MemberNotLearner)
            }
            _ if present.is_none() => Err(RequestError::MemberNotFound),
            MembershipChange::Update(member) => self.check_peer_urls_unused(member),
            // Two members can each accept a removal that leaves a voter. etcd panics at the second, on every start.
            MembershipChange::Remove(_) if self.voters().map(ClusterMember::id).eq([id]) => {
                Err(RequestError::MemberNotEnoughStarted)
            }
            MembershipChange::Promote(_) | MembershipChange::Remove(_) => Ok(()),
        }
    }

    /// Checks, before proposing it, that another learner may be added.
    ///
    /// # Errors
    /// `TooManyLearners` if there are already `learners_max`.
    pub fn check_learner_limit(&self, learners_max: usize) -> Result<(), RequestError> {
        self.check_learner_limit_without(&BTreeSet::new(), learners_max)
    }

    /// Like [`Membership::check_learner_limit`], but does not count `replicas`.
    ///
    /// # Errors
    /// `TooManyLearners` if there are already `learners_max` others.
    pub fn check_learner_limit_without(
        &self,
        replicas: &BTreeSet<MemberId>,
        learners_max: usize,
    ) -> Result<(), RequestError> {
        let learners = self
            .members()
            .filter(|it| it.is_learner && !replicas.contains(&it.id()));
        if learners.count() < learners_max {
            Ok(())
        } else {
            Err(RequestError::TooManyLearners)
        }
    }

    /// Applies a validated membership change.
    pub fn apply(&mut self, change: MembershipChange) {
        match change {
            MembershipChange::Add(member) => {
                self.members.insert(member.id(), member);
            }
            MembershipChange::Promote(id) => {
                if let Some(member) = self.members.get_mut(&id) {
                    member.is_learner = false;
                }
            }
            MembershipChange::Update(update) => {
                if let Some(member) = self.members.get_mut(&update.id()) {
                    member.peer_urls = update.peer_urls;
                }
            }
            MembershipChange::Remove(id) => {
                self.members.remove(&id);
                self.removed.insert(id);
            }
        }
    }

    /// Records a member's name and client URLs. Returns false for an unknown ID; a removed ID is ignored.
    pub fn set_attributes(&mut self, id: MemberId, name: String, client_urls: Vec<String>) -> bool {
        match self.members.get_mut(&id) {
            Some(member) => {
                member.name = name;
                member.client_urls = client_urls;
                true
            }
            // A member may have been removed while its request was on its way, which is no error.
            None => self.is_removed(id),
        }
    }

    fn check_peer_urls_unused(&self, member: &ClusterMember) -> Result<(), RequestError> {
        // An update may keep the member's own URLs.
        let others = self.members().filter(|other| other.id() != member.id());
        let taken: BTreeSet<&String> = others.flat_map(|other| &other.peer_urls).collect();
        if member.peer_urls.iter().any(|url| taken.contains(url)) {
            return Err(RequestError::PeerUrlExist);
        }
        Ok(())
    }
}
