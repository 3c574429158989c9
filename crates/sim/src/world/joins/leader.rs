//! The members' side of an admission, and the checks of each change that a leader decides on.

use std::time::Duration;

use kvorum_member::admission::{JoinAnswer, JoinRequest, LeaderDecision, LeaderView};
use kvorum_member::cluster::MembershipChange;
use kvorum_member::consensus::Proposal;
use kvorum_member::core::CoreInput;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::ids::ClusterId;
use kvorum_proto::membershippb::{Attributes, ClusterMemberAttrSetRequest};

use super::{CLUSTER, Host};
use crate::random::SimRng;
use crate::world::node::{NodeIndex, SimNode};
use crate::world::process::SimProposalWaiter;
use crate::world::{SimEvent, Simulation, wire};

impl Simulation {
    /// Updates the newest membership.
    pub(super) fn observe_members(&mut self) {
        for process in self.nodes.iter().filter_map(|it| it.process.as_ref()) {
            if process.view.applied > self.joins.known.0 {
                self.joins.known = (
                    process.view.applied,
                    process.view.cluster.membership.clone(),
                );
            }
        }
    }

    /// A leader whose membership is current, as after a read index. It may have been deposed since.
    pub(super) fn informed_leader(&self) -> Option<NodeIndex> {
        self.nodes.iter().position(|node| {
            node.process.as_ref().is_some_and(|it| {
                it.core.status().leadership.settled
                    && node.paused_until <= self.now
                    && it.view.cluster.membership == self.joins.known.1
            })
        })
    }

    pub(super) fn ask_leader(&mut self, host: &Host, request: &JoinRequest) -> JoinAnswer {
        let unanswered = JoinAnswer::NotLeader(Vec::new());
        let Some(leader) = self.informed_leader().filter(|_| !self.is_unlucky(10)) else {
            return unanswered;
        };
        let process = self.nodes[leader].process.as_ref().expect("a leader runs");
        let boot = process.boot;
        let view = LeaderView {
            policy: &self.joins.policy,
            cluster: ClusterId(CLUSTER),
            history: process.core.history(),
            leader: self.nodes[leader].id,
            membership: &process.view.cluster.membership,
            progress: &process.core.replication_progress(),
            replicas: &process.core.known_replicas(),
            contacts: process.upkeep.contacts(self.now),
            callback_error: host.is_impostor.then(|| "another machine".to_owned()),
        };
        match view.decide(request) {
            LeaderDecision::Answer(answer) => answer,
            LeaderDecision::Propose(change) => {
                if let Some(property) = self.find_violated_property(host, &change) {
                    self.report_violation(property, format!("{change:?} for {}", host.url));
                }
                let millis = if self.is_unlucky(8) {
                    self.joins.random.below(2_000)
                } else {
                    0
                };
                self.joins
                    .decided
                    .push((self.now + Duration::from_millis(millis), boot, change));
                unanswered
            }
        }
    }

    fn find_violated_property(
        &self,
        host: &Host,
        change: &MembershipChange,
    ) -> Option<&'static str> {
        let membership = &self.joins.known.1;
        let learners = membership.members().filter(|it| it.is_learner).count();
        let is_voter = membership.voters().any(|it| it.id() == change.member_id());
        host.barred_by.or(match change {
            MembershipChange::Remove(id) if self.is_intact(*id) => {
                Some("only members without data may be replaced")
            }
            MembershipChange::Remove(_)
                if is_voter && learners >= self.joins.policy.learners_max =>
            {
                Some("a voter must stay listed until its successor can be added")
            }
            MembershipChange::Promote(_) if !host.may_vote && !host.flags.joins => {
                Some("a replaced member must keep its role")
            }
            _ => None,
        })
    }

    pub(super) fn propose_decided_changes(&mut self) {
        let decided = std::mem::take(&mut self.joins.decided).into_iter();
        let due: Vec<_>;
        (due, self.joins.decided) = decided.partition(|(at, _, _)| *at <= self.now);
        for (_, boot, change) in due {
            let Some(leader) = self.node_index_by_boot(boot) else {
                continue;
            };
            if self.node_index_by_id(change.member_id()).is_none() {
                let root = SimRng::new(self.seed);
                let node = SimNode::new(change.member_id(), &root, &root, true);
                // The applicant may never hear that this ID was added.
                self.nodes.push(SimNode {
                    is_gone: true,
                    ..node
                });
            }
            let counter = match change {
                MembershipChange::Remove(_) => "members removed",
                MembershipChange::Promote(_) => "learners promoted",
                _ => "learners added",
            };
            self.propose_membership_change(leader, &change, counter);
            if self.is_unlucky(15) {
                let delay = Duration::from_micros(self.joins.random.below(10_000));
                self.schedule(delay, SimEvent::Kill { node_index: leader });
            }
        }
    }

    /// Has each member without client URLs publish them.
    pub(super) fn publish_attributes(&mut self) {
        for node in &mut self.nodes {
            let listed = self
                .joins
                .known
                .1
                .member(node.id)
                .filter(|it| it.client_urls.is_empty());
            let (Some(listed), Some(process)) = (listed, &mut node.process) else {
                continue;
            };
            if self.joins.random.chance(1, 2) {
                continue;
            }
            let attributes = Attributes {
                name: listed.peer_urls[0].clone(),
                client_urls: listed.peer_urls.clone(),
            };
            let request = ClusterMemberAttrSetRequest {
                member_id: node.id.0,
                member_attributes: Some(attributes),
            };
            let id = process.next_request_id();
            let data = wire::encode_anonymous_entry(id.0, Payload::ClusterMemberAttrSet(request));
            process
                .proposed
                .insert(id, SimProposalWaiter::Administrator);
            process.input(CoreInput::Propose(vec![Proposal { id, data }]));
        }
    }
}
