//! An operator that changes the membership and transfers leadership, subject to the server's safety checks.
//!
//! Responses can be lost, so it periodically reads the membership of the most up-to-date member, starts new
//! members and stops removed ones.

use std::sync::Arc;
use std::time::Duration;

use kvorum_member::apply::{RequestError, Response};
use kvorum_member::cluster::{self, Change, Roster};
use kvorum_member::consensus::Proposal;
use kvorum_member::core::Input;
use kvorum_proto::ids::{MemberId, Moment};

use super::node::{Node, Place};
use super::process::{Waiter, described};
use super::{Drill, Event, World, wire};
use crate::random::Random;

/// Maximum cluster size.
const MEMBERS_MAX: usize = 7;
/// Maximum number of members in a run, including removed ones.
const NODES_MAX: usize = 14;
/// The same limit for drills that change the membership often.
const DRILLED_NODES_MAX: usize = 24;
/// Share of the leader's log that a learner needs before it can be promoted.
/// Source: etcd 3.7.1 `server/etcdserver/server.go`, `readyPercentThreshold`.
const READY_PERCENT: u64 = 90;

/// A requested change applies within this time or never: the time a member may hold a proposal, plus time to
/// commit it.
const CHANGE_MAX: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Operator {
    /// A member that lost its disk and must be removed.
    wiped: Option<MemberId>,
    /// The wiped member has been removed, but not yet replaced.
    replaces: bool,
    /// Counter name of the last successful change.
    made: Option<&'static str>,
    /// A requested removal may still apply until this time.
    removes_until: Moment,
}

/// Two consecutive membership changes, and the counter name for that sequence.
const ORDERS: &[(&str, &str, &str)] = &[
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

impl World {
    pub(super) fn plan_operation(&mut self) {
        let (low, high) = match self.mix.drill {
            Some(Drill::Membership | Drill::Snapshots) => (200, 1_500),
            _ => (300, 4_000),
        };
        let delay = Duration::from_millis(self.weather.between(low, high));
        self.plan(delay, Event::Operate);
    }

    pub(super) fn operate(&mut self) {
        self.plan_operation();
        self.judge_membership();
        // Members that are still reading their logs have no member list, and all of them may be starting.
        let newest = self.newest_roster();
        let Some(membership) = newest.filter(|membership| membership.voters().next().is_some()) else {
            return;
        };
        self.reconcile(&membership);
        self.publish_names(&membership);
        let Some(node_index) = self.one_that_serves() else {
            return;
        };
        if let Some(wiped) = self.operator.wiped {
            match membership.member(wiped) {
                Some(_) => return self.remove(node_index, &membership, wiped),
                None => {
                    self.operator.wiped = None;
                    self.operator.replaces = true;
                }
            }
        }
        if self.is_resting {
            return;
        }
        if self.operator.replaces {
            let is_learner = self.weather.chance(2, 3);
            if self.add(node_index, &membership, is_learner) {
                self.operator.replaces = false;
                return self.struck("members wiped and replaced");
            }
        }
        match self.weather.below(10) {
            0..3 => {
                let is_learner = self.weather.chance(2, 3);
                self.add(node_index, &membership, is_learner);
            }
            3..5 => self.promote(node_index, &membership),
            5 => {
                let members: Vec<_> = membership.members().map(cluster::Member::id).collect();
                let id = *self.weather.pick(&members);
                self.remove(node_index, &membership, id);
            }
            6 => self.update(node_index, &membership),
            7 => self.wipe(&membership),
            _ => self.move_lead(&membership),
        }
    }

    /// Returns the membership of the member with the highest applied index.
    pub(super) fn newest_roster(&self) -> Option<Roster> {
        let views = self.nodes.iter().filter_map(|node| node.process.as_ref());
        let newest = views.max_by_key(|process| process.view.applied)?;
        Some(newest.view.cluster.roster.clone())
    }

    /// Starts new members, and stops removed ones that are still running.
    fn reconcile(&mut self, membership: &Roster) {
        for node_index in 0..self.nodes.len() {
            let node = &self.nodes[node_index];
            if membership.member(node.id).is_some() && !node.is_called {
                self.nodes[node_index].is_called = true;
                let delay = Duration::from_millis(self.weather.between(1, 500));
                self.plan(delay, Event::Start { place: node_index });
            }
            let forgotten = membership.is_removed(self.nodes[node_index].id) && self.weather.chance(1, 20);
            if forgotten || (self.is_resting && membership.is_removed(self.nodes[node_index].id)) {
                self.retire(node_index);
            }
        }
    }

    /// Has each newly started member propose its own name.
    fn publish_names(&mut self, membership: &Roster) {
        let nameless: Vec<MemberId> = membership
            .members()
            .filter(|member| !member.is_started())
            .map(cluster::Member::id)
            .collect();
        for id in nameless {
            let Some(node_index) = self.place_of(id).filter(|it| self.serving(*it).is_some()) else {
                continue;
            };
            if let Some(process) = &mut self.nodes[node_index].process {
                let request = process.next_request();
                process.proposed.insert(request, Waiter::Operator(None));
                let data = wire::publish(request.0, id);
                let proposal = Proposal { id: request, data };
                process.core.input(Input::Propose(vec![proposal]));
            }
        }
    }

    fn one_that_serves(&mut self) -> Option<Place> {
        let serving: Vec<Place> = (0..self.nodes.len())
            .filter(|node_index| self.serving(*node_index).is_some())
            .collect();
        (!serving.is_empty()).then(|| *self.weather.pick(&serving))
    }

    pub(super) fn propose_change(&mut self, node_index: Place, change: &Change, counter: &'static str) {
        let Some(process) = &mut self.nodes[node_index].process else {
            return;
        };
        let cluster = Arc::clone(&process.view.cluster);
        if cluster.roster.check(change).is_err() {
            return;
        }
        let id = process.next_request();
        let wire = change.to_wire(id.0, &cluster.roster);
        process.proposed.insert(id, Waiter::Operator(Some(counter)));
        process.core.input(Input::ProposeConfChange(wire));
        self.log.line(self.now, || {
            format!("operator asks member {node_index}: {change:?}")
        });
        self.struck(counter);
    }

    /// Returns whether the addition was attempted.
    pub(super) fn add(&mut self, node_index: Place, membership: &Roster, is_learner: bool) -> bool {
        let is_safe = is_learner || cluster::ready_to_add_voter(membership);
        let pending = self.nodes.iter().any(|node| !node.is_called);
        let nodes_max = match self.mix.drill {
            Some(Drill::Membership | Drill::Snapshots) => DRILLED_NODES_MAX,
            _ => NODES_MAX,
        };
        let is_full = membership.members().count() >= MEMBERS_MAX || self.nodes.len() >= nodes_max;
        let one_learner = is_learner && membership.check_learners(2).is_err();
        if !is_safe || pending || is_full || one_learner {
            return false;
        }
        let id = MemberId(self.nodes.len() as u64 + 1);
        let root = Random::new(self.seed);
        self.nodes.push(Node::new(id, &root, &root, true));
        let change = Change::Add(described(id, is_learner));
        let counter = match is_learner {
            true => "learners added",
            false => "voters added",
        };
        self.propose_change(node_index, &change, counter);
        true
    }

    pub(super) fn promote(&mut self, node_index: Place, membership: &Roster) {
        let Some(learner) = membership.members().find(|member| member.is_learner) else {
            return;
        };
        let id = learner.id();
        let processes = self.nodes.iter().filter_map(|node| node.process.as_ref());
        let progress: Vec<_> = processes
            .flat_map(|process| process.core.progress())
            .collect();
        let last = progress.iter().map(|peer| peer.matched.0).max();
        let own = progress
            .iter()
            .find(|peer| peer.member == id)
            .map(|peer| peer.matched.0);
        let in_sync = own
            .zip(last)
            .is_some_and(|(own, last)| own * 100 >= last * READY_PERCENT);
        if in_sync && cluster::ready_to_promote(membership, id) {
            self.propose_change(node_index, &Change::Promote(id), "learners promoted");
        }
    }

    pub(super) fn remove(&mut self, node_index: Place, membership: &Roster, id: MemberId) {
        let is_learner = membership.member(id).is_some_and(|member| member.is_learner);
        let enough = membership.voters().count() > 2 && cluster::ready_to_remove_voter(membership, id);
        if is_learner || (enough && self.may_do_without(membership, id)) {
            self.operator.removes_until = self.now + CHANGE_MAX;
            self.propose_change(node_index, &Change::Remove(id), "members removed");
        }
    }

    fn update(&mut self, node_index: Place, membership: &Roster) {
        let members: Vec<_> = membership.members().collect();
        let mut member = (*self.weather.pick(&members)).clone();
        member.peer_urls = vec![format!("http://moved-{}:2380", self.planned)];
        self.propose_change(node_index, &Change::Update(member), "addresses changed");
    }

    /// Destroys a voter's disk, provided the others keep a quorum and no other loss or removal is pending.
    fn wipe(&mut self, membership: &Roster) {
        let voters: Vec<_> = membership.voters().map(cluster::Member::id).collect();
        let id = *self.weather.pick(&voters);
        let Some(node_index) = self.place_of(id) else {
            return;
        };
        let is_reconfiguring = self.operator.removes_until > self.now;
        let is_one_lost = self.operator.wiped.is_some() || is_reconfiguring;
        if voters.len() < 3 || !self.may_do_without(membership, id) || is_one_lost {
            return;
        }
        self.operator.wiped = Some(id);
        let settled = membership.voters().count() == membership.members().count();
        if self.weather.chance(1, 2) && settled && self.nodes[node_index].process.is_some() {
            // The power loss drops acknowledged writes, which is equivalent to losing the disk.
            self.tell_of_fault(node_index, "has a disk that ignores syncs", "disks ignoring syncs");
            self.nodes[node_index].disk.lie();
            let delay = Duration::from_millis(self.weather.between(20, 3_000));
            return self.plan(delay, Event::LosePower { place: node_index });
        }
        self.tell_of_fault(node_index, "loses its disk", "members wiped");
        self.nodes[node_index].is_gone = true;
        self.kill(node_index);
    }

    /// Whether the healthy voters would form a quorum after removing `id`.
    fn may_do_without(&self, membership: &Roster, id: MemberId) -> bool {
        let remaining = membership.voters().filter(|member| member.id() != id);
        let (mut running, mut all) = (0, 0);
        for member in remaining {
            all += 1;
            let node_index = self.place_of(member.id());
            let is_up = node_index.is_some_and(|node_index| {
                !self.nodes[node_index].is_impaired(self.now) && self.knows_that_it_votes(node_index)
            });
            running += usize::from(is_up);
        }
        running > all / 2
    }

    /// A promoted learner does not campaign until it has applied its promotion.
    fn knows_that_it_votes(&self, node_index: Place) -> bool {
        let node = &self.nodes[node_index];
        let process = node.process.as_ref();
        process.is_some_and(|it| it.core.conf_state().voters.contains(&node.id.0))
    }

    fn move_lead(&mut self, membership: &Roster) {
        let voters: Vec<_> = membership.voters().map(cluster::Member::id).collect();
        let to = *self.weather.pick(&voters);
        if let Some(leader) = self.leader() {
            self.hand_lead_over(leader, to);
        }
    }

    pub(super) fn hand_lead_over(&mut self, leader: Place, to: MemberId) {
        if let Some(process) = &mut self.nodes[leader].process {
            process.core.input(Input::TransferLeader(to));
            self.log
                .line(self.now, || format!("operator transfers leadership to {to}"));
            self.struck("leadership transfers");
        }
    }

    pub(super) fn operator_hears(
        &mut self,
        change: Option<&'static str>,
        result: Result<Response, RequestError>,
    ) {
        let order = |(first, second, _): &&(&str, &str, &str)| {
            self.operator.made == Some(first) && change == Some(second)
        };
        if let Some((_, _, name)) = ORDERS.iter().find(order).filter(|_| result.is_ok()) {
            self.count(name);
        }
        if change.is_some() && result.is_ok() {
            self.operator.made = change;
        }
        self.log
            .line(self.now, || format!("operator receives {result:?}"));
        self.count(match result {
            Ok(_) => "membership changes made",
            Err(_) => "membership changes refused",
        });
    }
}
