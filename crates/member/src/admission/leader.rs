//! The leader's side of an admission.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvorum_proto::ids::{ClusterId, MemberId};

use super::messages::{DEFAULT_TOKEN, JoinAnswer, JoinRequest, JoinStep};
use crate::cluster::identity::initial_member_id;
use crate::cluster::{ClusterMember, Membership, MembershipChange};
use crate::consensus::PeerProgress;
use crate::history::{HistoryStamp, Relation};
use crate::reconfiguration::{ChangeRules, Contact};

/// The leader's settings.
#[derive(Clone, Debug)]
pub struct AdmissionPolicy {
    /// `--kvorum-accept-joins` or `--kvorum-replace-lost`.
    pub is_enabled: bool,
    /// `--initial-cluster-token`.
    pub token: String,
    /// `--max-learners`.
    pub learners_max: usize,
    /// How long a peer must be connected to count as healthy, or silent to count as gone.
    pub settle_time: Duration,
}

/// The facts that the leader decides on.
#[derive(Debug)]
pub struct LeaderView<'a> {
    /// The leader's settings.
    pub policy: &'a AdmissionPolicy,
    /// The cluster ID.
    pub cluster: ClusterId,
    /// The leader's history.
    pub history: HistoryStamp,
    /// The leader's own ID.
    pub leader: MemberId,
    /// The membership, after a read index.
    pub membership: &'a Membership,
    /// Each member's replication progress.
    pub progress: &'a [PeerProgress],
    /// The read replicas, which take no learner slot.
    pub replicas: &'a BTreeSet<MemberId>,
    /// The link to each peer.
    pub contacts: BTreeMap<MemberId, Contact>,
    /// Why the leader did not reach the applicant at the peer URLs that it claims.
    pub callback_error: Option<String>,
}

/// The leader's next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaderDecision {
    /// Send this answer.
    Answer(JoinAnswer),
    /// Propose this change, and decide again once it is applied.
    Propose(MembershipChange),
}

impl LeaderView<'_> {
    /// Decides on the next step for `request`.
    pub fn decide(&self, request: &JoinRequest) -> LeaderDecision {
        match self.next_change(request) {
            Ok(change) => {
                self.assert_concerns_only_the_applicant(&change, request);
                LeaderDecision::Propose(change)
            }
            Err(answer) => LeaderDecision::Answer(answer),
        }
    }

    fn assert_concerns_only_the_applicant(&self, change: &MembershipChange, request: &JoinRequest) {
        let (id, listed) = (
            change.member_id(),
            self.membership.member(change.member_id()),
        );
        if let MembershipChange::Remove(_) = change {
            assert!(
                !self.rules().is_healthy(id),
                "an admission must not remove a member that responds"
            );
            assert!(
                listed.is_some_and(|it| request.shares_url_with(it)),
                "an admission must remove only the member at the applicant's peer URL"
            );
        } else {
            assert_eq!(
                id,
                request.member.id(),
                "an admission must add and promote only the applicant"
            );
            assert!(
                !self.membership.is_removed(id),
                "a removed ID must never return"
            );
        }
    }

    fn next_change(&self, request: &JoinRequest) -> Result<MembershipChange, JoinAnswer> {
        self.check_cluster(request).map_err(JoinAnswer::Refused)?;
        if request.history.is_ahead_of_founder(self.history) {
            let reason = "the cluster was just founded, and may have another history";
            return Err(JoinAnswer::Wait(reason.to_owned()));
        }
        let id = request.member.id();
        if self.membership.is_removed(id) {
            return Err(JoinAnswer::Removed);
        }
        match (self.membership.member(id), request.step) {
            (Some(learner), JoinStep::Promote) if learner.is_learner => {
                self.rules()
                    .may_promote_applicant(learner, self.progress)
                    .map_err(JoinAnswer::Wait)?;
                Ok(MembershipChange::Promote(id))
            }
            // The change has been made already, so a repeated request gets the same answer and changes nothing.
            (Some(_), _) => Err(JoinAnswer::Done(self.members())),
            (None, JoinStep::Promote) => Err(JoinAnswer::Refused(format!("{id} is not a member"))),
            (None, _) => self.next_change_for_entry(request),
        }
    }

    fn next_change_for_entry(&self, request: &JoinRequest) -> Result<MembershipChange, JoinAnswer> {
        let predecessor = self
            .find_predecessor(request)
            .map_err(JoinAnswer::Refused)?;
        self.check_entry(predecessor).map_err(JoinAnswer::Wait)?;
        match (request.step, predecessor.map(ClusterMember::id)) {
            // A member is removed only once the applicant has named it. Until then, the applicant gets the list in an
            // offer.
            (JoinStep::Enter { replaces }, Some(old)) if replaces == Some(old.0) => {
                Ok(MembershipChange::Remove(old))
            }
            (JoinStep::Enter { .. }, None) => {
                let applicant = &request.member;
                let mut added =
                    ClusterMember::new(applicant.id(), applicant.peer_urls.clone(), true);
                // The name tells this entry from one of `member add`, whose ID is free for the taking.
                added.name.clone_from(&applicant.name);
                Ok(MembershipChange::Add(added))
            }
            _ => Err(JoinAnswer::Offer {
                cluster: self.cluster.0,
                members: self.members(),
            }),
        }
    }

    fn check_cluster(&self, request: &JoinRequest) -> Result<(), String> {
        if !self.policy.is_enabled {
            return Err(
                "the leader runs without --kvorum-replace-lost or --kvorum-accept-joins".to_owned(),
            );
        }
        if request
            .token
            .as_ref()
            .is_some_and(|it| self.has_other_token(it))
        {
            return Err("the running cluster has another --initial-cluster-token".to_owned());
        }
        if let Some(other) = request.cluster.filter(|id| *id != self.cluster.0) {
            let (other, own) = (ClusterId(other), self.cluster);
            return Err(format!(
                "this member belongs to cluster {other}, and the leader to cluster {own}"
            ));
        }
        if request.history.compare(self.history) == Relation::Different {
            return Err(format!(
                "this member's data and the cluster have different histories ({} and {}); if the cluster \
                 has the right data, move this member's data directory aside",
                request.history, self.history
            ));
        }
        // Data may lack the ID of its history. A member that has joined has a random ID, which tells as much.
        let is_stranger = |id: &MemberId| {
            self.membership.member(*id).is_none() && !self.membership.is_removed(*id)
        };
        if let Some(id) = request.former_id.map(MemberId).filter(is_stranger) {
            return Err(format!(
                "this member's data belongs to member {id}, which the cluster has never had; if the cluster \
                 has the right data, move this member's data directory aside"
            ));
        }
        Ok(())
    }

    /// The token is not replicated. It shows in the ID of any founding member, and in the leader's flags.
    fn has_other_token(&self, token: &str) -> bool {
        let has_founder = |token| {
            let mut members = self.membership.members();
            members.any(|it| it.id() == initial_member_id(&it.peer_urls, token))
        };
        let own = self.policy.token.as_str();
        token != own && !has_founder(token) && (own != DEFAULT_TOKEN || has_founder(own))
    }

    /// Name and URL must both match. An address can pass to another host while its member is only down.
    fn find_predecessor(&self, request: &JoinRequest) -> Result<Option<&ClusterMember>, String> {
        let has_name = |it: &ClusterMember| it.name == request.member.name;
        let mut at_url = self
            .membership
            .members()
            .filter(|it| request.shares_url_with(it));
        match (at_url.next(), at_url.next()) {
            // A member that was added by an operator and has never started has no name yet.
            (Some(old), None) if has_name(old) || old.name.is_empty() => Ok(Some(old)),
            (Some(old), None) => Err(format!(
                "this peer URL belongs to member {}, whose name is {:?}",
                old.id(),
                old.name
            )),
            (Some(_), Some(_)) => Err("these peer URLs belong to several members".to_owned()),
            (None, _) => match self.membership.members().find(|it| has_name(it)) {
                Some(other) => Err(format!(
                    "the name {:?} belongs to member {} at {}; remove that member, or choose another --name",
                    other.name,
                    other.id(),
                    other.peer_urls.join(",")
                )),
                None => Ok(None),
            },
        }
    }

    fn check_entry(&self, predecessor: Option<&ClusterMember>) -> Result<(), String> {
        // Flags that were copied to another host must not evict a member that is only down.
        if let Some(error) = &self.callback_error {
            return Err(format!(
                "the leader does not reach this process at its peer URL: {error}"
            ));
        }
        if let Some(old) = predecessor.filter(|old| !self.rules().is_gone(old.id())) {
            let (old, time) = (old.id(), self.policy.settle_time);
            return Err(format!("member {old} has not been silent for {time:?} yet"));
        }
        self.rules().may_admit()?;
        // A voter stays listed until its successor can be added. A dead learner frees a slot by leaving.
        let frees_slot = predecessor.is_some_and(|old| old.is_learner);
        let slot = self
            .membership
            .check_learner_limit_without(self.replicas, self.policy.learners_max);
        if slot.is_err() && !frees_slot {
            return Err("the cluster has as many learners as --max-learners allows".to_owned());
        }
        Ok(())
    }

    fn rules(&self) -> ChangeRules<'_> {
        ChangeRules {
            membership: self.membership,
            local: self.leader,
            contacts: &self.contacts,
            settle_time: self.policy.settle_time,
            is_strict: true,
        }
    }

    fn members(&self) -> Vec<ClusterMember> {
        self.membership.members().cloned().collect()
    }
}
