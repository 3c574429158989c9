//! An operator that changes the membership and transfers leadership, subject to the server's safety checks.
//!
//! Responses can be lost, so it periodically reads the membership of the most up-to-date member, starts new
//! members and stops removed ones.

use std::sync::Arc;
use std::time::Duration;

use kvorum_member::apply::{ApplyResponse, RequestError};
use kvorum_member::cluster::{self, Membership, MembershipChange};
use kvorum_member::consensus::Proposal;
use kvorum_member::core::{Core, CoreInput};
use kvorum_member::reconfiguration::ChangeRules;
use kvorum_proto::ids::{LogIndex, MemberId, Moment};
use kvorum_proto::raftpb::EntryType;

use super::node::{NodeIndex, SimNode};
use super::process::{SimProposalWaiter, member_record};
use super::{FaultDrill, SimEvent, Simulation, wire};
use crate::random::SimRng;

/// Maximum cluster size.
const MEMBERS_MAX: usize = 7;
/// Maximum number of members in a run, including removed ones.
const NODES_MAX: usize = 14;
/// Maximum number of members in a run whose drill changes the membership often.
const DRILLED_NODES_MAX: usize = 24;

/// A requested membership change is in a log within this time or never.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct OperatorState {
    /// A member that lost its disk and must be removed.
    wiped: Option<MemberId>,
    /// The wiped member has been removed, but not yet replaced.
    needs_replacement: bool,
    /// The event counter's name for the last successful membership change.
    last_change: Option<&'static str>,
    /// A requested removal, or addition of a voter, may still enter a log until this time.
    change_pending_until: Moment,
}

/// Two consecutive membership changes, and the counter name for that sequence.
const CHANGE_SEQUENCES: &[(&str, &str, &str)] = &[
    (
        "learners added",
        "learners added",
        "order: learner, learner",
    ),
    (
        "learners added",
        "learners promoted",
        "order: learner, promotion",
    ),
    (
        "learners added",
        "members removed",
        "order: learner, removal",
    ),
    ("learners added", "voters added", "order: learner, voter"),
    (
        "learners promoted",
        "learners added",
        "order: promotion, learner",
    ),
    (
        "learners promoted",
        "members removed",
        "order: promotion, removal",
    ),
    (
        "learners promoted",
        "voters added",
        "order: promotion, voter",
    ),
    (
        "members removed",
        "learners added",
        "order: removal, learner",
    ),
    (
        "members removed",
        "learners promoted",
        "order: removal, promotion",
    ),
    (
        "members removed",
        "members removed",
        "order: removal, removal",
    ),
    ("members removed", "voters added", "order: removal, voter"),
    ("voters added", "learners added", "order: voter, learner"),
    (
        "voters added",
        "learners promoted",
        "order: voter, promotion",
    ),
    ("voters added", "members removed", "order: voter, removal"),
    ("voters added", "voters added", "order: voter, voter"),
];

impl Simulation {
    pub(super) fn schedule_operator_step(&mut self) {
        let (low, high) = match self.config.drill {
            Some(FaultDrill::Membership | FaultDrill::Snapshots | FaultDrill::Replicas) => {
                (200, 1_500)
            }
            _ => (300, 4_000),
        };
        let delay = Duration::from_millis(self.fault_rng.between(low, high));
        self.schedule(delay, SimEvent::StepOperator);
    }

    pub(super) fn run_operator_step(&mut self) {
        self.schedule_operator_step();
        self.check_membership_matches_raft_on_idle_members();
        // Members that are still reading their logs have no member list, and all of them may be starting.
        let newest = self.newest_membership();
        let Some(membership) = newest.filter(|membership| membership.voters().next().is_some())
        else {
            return;
        };
        self.follow_membership(&membership);
        let Some(node_index) = self.pick_serving_member() else {
            return;
        };
        if let Some(wiped) = self.operator.wiped {
            match membership.member(wiped) {
                Some(_) => return self.try_remove(node_index, wiped),
                None => {
                    self.operator.wiped = None;
                    self.operator.needs_replacement = true;
                }
            }
        }
        let keeps_sole_voter =
            self.is_drill_active(FaultDrill::Replicas) && self.founders.len() == 1;
        if self.is_recovering || keeps_sole_voter {
            return;
        }
        if self.operator.needs_replacement {
            let is_learner = self.fault_rng.chance(2, 3);
            if self.try_add_member(node_index, &membership, is_learner) {
                self.operator.needs_replacement = false;
                return self.count_fault("members wiped and replaced");
            }
        }
        match self.fault_rng.below(10) {
            0..3 => {
                let is_learner = self.fault_rng.chance(2, 3);
                self.try_add_member(node_index, &membership, is_learner);
            }
            3..5 => {
                let learner = membership.members().find(|member| member.is_learner);
                if let Some((leader, learner)) = self.leader().zip(learner) {
                    self.try_promote(leader, learner.id());
                }
            }
            5 => {
                let members: Vec<_> = membership
                    .members()
                    .map(cluster::ClusterMember::id)
                    .collect();
                let id = *self.fault_rng.pick(&members);
                self.try_remove(node_index, id);
            }
            6 => self.change_random_peer_url(node_index, &membership),
            7 => self.wipe_random_voter(&membership),
            _ => self.transfer_leadership_randomly(&membership),
        }
    }

    /// Returns the membership of the member with the highest applied index.
    pub(super) fn newest_membership(&self) -> Option<Membership> {
        let views = self.nodes.iter().filter_map(|node| node.process.as_ref());
        let newest = views.max_by_key(|process| process.view.applied)?;
        Some(newest.view.cluster.membership.clone())
    }

    /// The routine work after a membership change.
    pub(super) fn follow_membership(&mut self, membership: &Membership) {
        self.start_added_and_stop_removed_members(membership);
        self.publish_new_member_names(membership);
    }

    /// Starts new members, and stops removed ones that are still running.
    fn start_added_and_stop_removed_members(&mut self, membership: &Membership) {
        for node_index in 0..self.nodes.len() {
            let node = &self.nodes[node_index];
            if membership.member(node.id).is_some() && !node.is_launched {
                self.nodes[node_index].is_launched = true;
                let delay = Duration::from_millis(self.fault_rng.between(1, 500));
                self.schedule(delay, SimEvent::Start { node_index });
            }
            let forgotten =
                membership.is_removed(self.nodes[node_index].id) && self.fault_rng.chance(1, 20);
            if forgotten || (self.is_recovering && membership.is_removed(self.nodes[node_index].id))
            {
                self.stop_removed_member(node_index);
            }
        }
    }

    /// Has each newly started member propose its own name.
    fn publish_new_member_names(&mut self, membership: &Membership) {
        let nameless: Vec<MemberId> = membership
            .members()
            .filter(|member| !member.is_started())
            .map(cluster::ClusterMember::id)
            .collect();
        for id in nameless {
            let Some(node_index) = self
                .node_index_by_id(id)
                .filter(|it| self.boot_if_serving(*it).is_some())
            else {
                continue;
            };
            if let Some(process) = &mut self.nodes[node_index].process {
                let request = process.next_request_id();
                process
                    .proposed
                    .insert(request, SimProposalWaiter::Operator(None));
                let data = wire::encode_member_attributes_entry(request.0, id);
                let proposal = Proposal { id: request, data };
                process.input(CoreInput::Propose(vec![proposal]));
            }
        }
    }

    fn pick_serving_member(&mut self) -> Option<NodeIndex> {
        let serving: Vec<NodeIndex> = (0..self.nodes.len())
            .filter(|node_index| self.boot_if_serving_data(*node_index).is_some())
            .collect();
        (!serving.is_empty()).then(|| *self.fault_rng.pick(&serving))
    }

    pub(super) fn propose_membership_change(
        &mut self,
        node_index: NodeIndex,
        change: &MembershipChange,
        counter: &'static str,
    ) {
        let Some(process) = &mut self.nodes[node_index].process else {
            return;
        };
        let cluster = Arc::clone(&process.view.cluster);
        if cluster.membership.check_change(change).is_err() {
            return;
        }
        let id = process.next_request_id();
        let wire = change.to_wire(id.0, &cluster.membership);
        process
            .proposed
            .insert(id, SimProposalWaiter::Operator(Some(counter)));
        process.input(CoreInput::ProposeConfChange(wire));
        self.log.write_line(self.now, || {
            format!("operator asks member {node_index} for membership change {change:?}")
        });
        self.count_fault(counter);
    }

    /// Proposes adding a member, if the server allows that. Returns whether it was attempted.
    pub(super) fn try_add_member(
        &mut self,
        node_index: NodeIndex,
        membership: &Membership,
        is_learner: bool,
    ) -> bool {
        let pending = self.nodes.iter().any(|node| !node.is_launched);
        let nodes_max = match self.config.drill {
            Some(FaultDrill::Membership | FaultDrill::Snapshots) => DRILLED_NODES_MAX,
            _ => NODES_MAX,
        };
        let is_full = membership.members().count() >= MEMBERS_MAX || self.nodes.len() >= nodes_max;
        let one_learner = is_learner && membership.check_learner_limit(2).is_err();
        if pending
            || is_full
            || one_learner
            || !self.is_allowed(node_index, |rules, _| rules.may_add(is_learner))
        {
            return false;
        }
        let id = MemberId(self.nodes.len() as u64 + 1);
        let root = SimRng::new(self.seed);
        self.nodes.push(SimNode::new(id, &root, &root, true));
        let change = MembershipChange::Add(member_record(id, is_learner));
        let counter = match is_learner {
            true => "learners added",
            false => "voters added",
        };
        if !is_learner {
            self.operator.change_pending_until = self.now + CHANGE_TIMEOUT;
        }
        self.propose_membership_change(node_index, &change, counter);
        true
    }

    /// Puts a question to the server's rules, with what the member knows.
    fn is_allowed(
        &mut self,
        node_index: NodeIndex,
        ask: impl FnOnce(ChangeRules<'_>, &Core) -> Result<(), RequestError>,
    ) -> bool {
        let answer = self.ask_rules(node_index, ask);
        if matches!(answer, Some(Err(_))) {
            self.count_event("membership changes not allowed");
        }
        matches!(answer, Some(Ok(())))
    }

    /// Returns `None` if the member is not running.
    pub(super) fn ask_rules<T>(
        &self,
        node_index: NodeIndex,
        ask: impl FnOnce(ChangeRules<'_>, &Core) -> T,
    ) -> Option<T> {
        let node = &self.nodes[node_index];
        let process = node.process.as_ref()?;
        let rules = ChangeRules {
            membership: &process.view.cluster.membership,
            local: node.id,
            contacts: &process.upkeep.contacts(self.now),
            settle_time: self.config.settle_time,
            is_strict: self.config.checks_reconfig_strictly,
        };
        Some(ask(rules, &process.core))
    }

    pub(super) fn try_promote(&mut self, leader: NodeIndex, id: MemberId) {
        if self.is_allowed(leader, |rules, core| {
            rules.may_promote(id, &core.replication_progress())
        }) {
            self.propose_membership_change(
                leader,
                &MembershipChange::Promote(id),
                "learners promoted",
            );
        }
    }

    pub(super) fn try_remove(&mut self, node_index: NodeIndex, id: MemberId) {
        // No member can know that a disk is lost for good, so the operator removes that voter before any other.
        let is_out_of_turn = self.operator.wiped.is_some_and(|wiped| wiped != id);
        if !is_out_of_turn && self.is_allowed(node_index, |rules, _| rules.may_remove(id)) {
            self.operator.change_pending_until = self.now + CHANGE_TIMEOUT;
            self.propose_membership_change(
                node_index,
                &MembershipChange::Remove(id),
                "members removed",
            );
        }
    }

    fn change_random_peer_url(&mut self, node_index: NodeIndex, membership: &Membership) {
        let members: Vec<_> = membership.members().collect();
        let mut member = (*self.fault_rng.pick(&members)).clone();
        member.peer_urls = vec![format!("http://moved-{}:2380", self.events_scheduled)];
        self.propose_membership_change(
            node_index,
            &MembershipChange::Update(member),
            "addresses changed",
        );
    }

    /// Destroys a voter's disk, provided the others keep a quorum and no other loss or change is pending.
    fn wipe_random_voter(&mut self, membership: &Membership) {
        let voters: Vec<_> = membership
            .voters()
            .map(cluster::ClusterMember::id)
            .collect();
        let id = *self.fault_rng.pick(&voters);
        let Some(node_index) = self.node_index_by_id(id) else {
            return;
        };
        let is_reconfiguring =
            self.operator.change_pending_until > self.now || self.may_log_hold_a_change();
        let is_one_lost = self.operator.wiped.is_some() || is_reconfiguring;
        if voters.len() < 3 || !self.has_quorum_without(membership, id) || is_one_lost {
            return;
        }
        self.operator.wiped = Some(id);
        let settled = membership.voters().count() == membership.members().count();
        if self.fault_rng.chance(1, 2) && settled && self.nodes[node_index].process.is_some() {
            // The power loss drops acknowledged writes, which is equivalent to losing the disk.
            self.log_and_count_fault(
                node_index,
                "has a disk that ignores syncs",
                "disks ignoring syncs",
            );
            self.nodes[node_index].disk.start_ignoring_syncs();
            let delay = Duration::from_millis(self.fault_rng.between(20, 3_000));
            return self.schedule(delay, SimEvent::LosePower { node_index });
        }
        self.log_and_count_fault(node_index, "loses its disk", "members wiped");
        self.nodes[node_index].is_gone = true;
        self.kill_process(node_index);
    }

    /// An entry can wait for its commit for any time. Only a leader that has committed in its own term rules that out.
    fn may_log_hold_a_change(&self) -> bool {
        let processes = self.nodes.iter().filter_map(|node| node.process.as_ref());
        let newest = processes.map(|it| &it.core).max_by_key(|core| {
            let leadership = core.status().leadership;
            (leadership.term, leadership.settled)
        });
        let leader = newest.filter(|core| core.status().leadership.settled);
        leader.is_none_or(|core| {
            let status = core.status();
            (status.applied.0 + 1..=status.last.0)
                .filter_map(|index| core.entry(LogIndex(index)))
                .any(|entry| entry.r#type() == EntryType::EntryConfChange)
        })
    }

    /// Whether the healthy voters would form a quorum after removing `id`.
    fn has_quorum_without(&self, membership: &Membership, id: MemberId) -> bool {
        let remaining = membership.voters().filter(|member| member.id() != id);
        let (mut running, mut all) = (0, 0);
        for member in remaining {
            all += 1;
            let node_index = self.node_index_by_id(member.id());
            let is_up = node_index.is_some_and(|node_index| {
                !self.nodes[node_index].is_impaired(self.now)
                    && self.considers_itself_voter(node_index)
            });
            running += usize::from(is_up);
        }
        running > all / 2
    }

    /// A promoted learner does not campaign until it has applied its promotion.
    fn considers_itself_voter(&self, node_index: NodeIndex) -> bool {
        let node = &self.nodes[node_index];
        let process = node.process.as_ref();
        process.is_some_and(|it| it.core.conf_state().voters.contains(&node.id.0))
    }

    fn transfer_leadership_randomly(&mut self, membership: &Membership) {
        let voters: Vec<_> = membership
            .voters()
            .map(cluster::ClusterMember::id)
            .collect();
        let to = *self.fault_rng.pick(&voters);
        if let Some(leader) = self.leader() {
            self.transfer_leadership(leader, to);
        }
    }

    pub(super) fn transfer_leadership(&mut self, leader: NodeIndex, to: MemberId) {
        if let Some(process) = &mut self.nodes[leader].process {
            process.input(CoreInput::TransferLeader(to));
            self.log.write_line(self.now, || {
                format!("operator transfers leadership to {to}")
            });
            self.count_fault("leadership transfers");
        }
    }

    pub(super) fn on_operator_response(
        &mut self,
        change: Option<&'static str>,
        result: Result<ApplyResponse, RequestError>,
    ) {
        let order = |(first, second, _): &&(&str, &str, &str)| {
            self.operator.last_change == Some(first) && change == Some(second)
        };
        if let Some((_, _, name)) = CHANGE_SEQUENCES
            .iter()
            .find(order)
            .filter(|_| result.is_ok())
        {
            self.count_event(name);
        }
        if change.is_some() && result.is_ok() {
            self.operator.last_change = change;
        }
        self.log.write_line(self.now, || {
            format!("operator receives the membership change result {result:?}")
        });
        self.count_event(match result {
            Ok(_) => "membership changes made",
            Err(_) => "membership changes refused",
        });
    }
}
