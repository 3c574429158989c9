//! The leader's side of an admission.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvorum_proto::ids::{ClusterId, LogIndex, MemberId};

use super::messages::{DEFAULT_TOKEN, JoinAnswer, JoinRequest, JoinStep};
use crate::cluster::identity::initial_member_id;
use crate::cluster::{ClusterMember, Membership, MembershipChange};
use crate::consensus::PeerProgress;
use crate::history::{HistoryStamp, Relation};

/// The server's [`AdmissionPolicy::settle_time`]. etcd requires the same of healthy members.
pub const SETTLE_TIME: Duration = Duration::from_secs(5);

const ENTRIES_BEHIND_MAX: u64 = 1000;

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

/// The state of the link to a peer, and how long it has lasted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contact {
    /// The peer responds.
    Connected(Duration),
    /// The peer does not respond.
    Silent(Duration),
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
                !self.is_healthy(id),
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
                self.check_promotion(learner).map_err(JoinAnswer::Wait)?;
                Ok(MembershipChange::Promote(id))
            }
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
        if let Some(old) = predecessor.filter(|old| !self.is_gone(old.id())) {
            let (old, time) = (old.id(), self.policy.settle_time);
            return Err(format!("member {old} has not been silent for {time:?} yet"));
        }
        self.check_healthy_quorum()?;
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

    fn check_promotion(&self, learner: &ClusterMember) -> Result<(), String> {
        let id = learner.id();
        // Without published client URLs, peers could not tell later that this voter has lost its disk.
        if !learner.has_published() || !caught_up_learners(self.progress, self.leader).contains(&id)
        {
            return Err("this member has not caught up yet".to_owned());
        }
        if !self.is_healthy(id) {
            let time = self.policy.settle_time;
            return Err(format!(
                "this member has not been connected for {time:?} yet"
            ));
        }
        // With the healthy learner, this is a quorum of the new membership as well.
        self.check_healthy_quorum()
    }

    fn check_healthy_quorum(&self) -> Result<(), String> {
        let voters = self.membership.voters().count();
        let healthy = self
            .membership
            .voters()
            .filter(|it| self.is_healthy(it.id()))
            .count();
        if healthy > voters / 2 {
            return Ok(());
        }
        let time = self.policy.settle_time;
        Err(format!(
            "only {healthy} of {voters} voters have been connected for {time:?}"
        ))
    }

    fn is_healthy(&self, id: MemberId) -> bool {
        id == self.leader
            || matches!(self.contacts.get(&id), Some(Contact::Connected(time)) if *time >= self.policy.settle_time)
    }

    fn is_gone(&self, id: MemberId) -> bool {
        matches!(self.contacts.get(&id), Some(Contact::Silent(time)) if *time >= self.policy.settle_time)
    }

    fn members(&self) -> Vec<ClusterMember> {
        self.membership.members().cloned().collect()
    }
}

/// The learners that are active and close enough to the end of the log to be promoted automatically.
pub fn caught_up_learners(progress: &[PeerProgress], leader: MemberId) -> BTreeSet<MemberId> {
    let end = progress.iter().find(|peer| peer.member == leader);
    let end = end.map_or(LogIndex(0), |leader| leader.matched);
    let learners = progress
        .iter()
        .filter(|peer| peer.is_learner && peer.is_active && peer.matched > LogIndex(0));
    learners
        .filter(|learner| end.0.saturating_sub(learner.matched.0) <= ENTRIES_BEHIND_MAX)
        .map(|learner| learner.member)
        .collect()
}
