//! Drills: scripted fault sequences.
//!
//! Some bugs need timing that random faults almost never produce, such as a voter losing power right after
//! its deciding vote. A drill waits for such a moment and then injects the fault. Each rough or hostile
//! multi-member run has one drill, chosen by its seed. All checkers still apply.

use std::time::Duration;

use kvorum_member::cluster::{self, MembershipChange};
use kvorum_member::core::MemberComponent;
use kvorum_proto::ids::{MemberId, Moment, Term};
use kvorum_proto::raftpb::{Message, MessageType};

use super::comeback::{self, LeaderComebackDrill};
use super::node::NodeIndex;
use super::{SimEvent, Simulation};
use crate::disk::DiskFault;
use crate::random::SimRng;

/// Number of leadership transfers requested from an isolated leader.
const LEADER_TRANSFER_ATTEMPTS: u32 = 7;
/// Spaces the leadership transfer attempts over the one to two seconds a leader needs to notice its
/// isolation.
const LEADER_TRANSFER_INTERVAL: Duration = Duration::from_millis(300);

/// A scripted fault sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultDrill {
    /// A candidate is cut off from some members, its voters lose power right after voting, and the winner is
    /// isolated.
    Elections,
    /// Links lag for longer than the retry interval. Leadership is transferred over such a link, or from an
    /// isolated leader.
    Links,
    /// A learner is removed, then promoted through a member that has not applied the removal.
    Membership,
    /// A deposed leader replicates its old entries, which are then overwritten (figure 8 of the Raft paper).
    Comebacks,
    /// A member with unapplied entries receives a snapshot and loses power while recording it in the WAL.
    Snapshots,
    /// A short run in which members lose their data, and add or replace themselves; see `joins`.
    Joins,
    /// Single faults with deadlines, instead of random ones; see `liveness`. Some quiet runs have this drill.
    Liveness,
    /// Likewise, with members that are short of disk space or memory; see `shortages`.
    Shortages,
    /// Likewise, with two faults at once on any cluster; see `pairs`.
    Pairs,
    /// A short run in which checkpoints are damaged and repaired all the time; see `damage`.
    Repairs,
    /// A short run that loses its quorum; see `lost_quorum`.
    Recoveries,
    /// A short run in which learners serve clients; see `replicas`.
    Replicas,
    /// A short run in which a member is down while others join and leave; see `absences`.
    Absences,
    /// A short run in which a disk stalls, and the power fails before it has caught up; see `stalls`.
    Stalls,
    /// A run of its own kind, in which an operator makes mistakes; see `mistakes`.
    Mistakes,
    /// Another of its own kind, on retention and the backup's age; see `backups`.
    Backups,
    /// Leader priorities under partial partitions; see `mistakes::priorities`.
    Priorities,
}

impl FaultDrill {
    /// The drills that run together with random faults.
    pub const WITH_RANDOM_FAULTS: [FaultDrill; 5] = [
        FaultDrill::Elections,
        FaultDrill::Links,
        FaultDrill::Membership,
        FaultDrill::Comebacks,
        FaultDrill::Snapshots,
    ];

    /// The short, dense runs, which only the command line selects.
    pub const SHORT: &[FaultDrill] = &[
        FaultDrill::Joins,
        FaultDrill::Repairs,
        FaultDrill::Recoveries,
        FaultDrill::Replicas,
        FaultDrill::Absences,
        FaultDrill::Stalls,
        FaultDrill::Mistakes,
        FaultDrill::Backups,
        FaultDrill::Priorities,
    ];

    /// Whether nothing but the drill's own faults may delay a request.
    pub(super) fn has_deadlines(self) -> bool {
        matches!(self, Self::Liveness | Self::Shortages | Self::Pairs)
    }

    /// The drill's name on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            FaultDrill::Elections => "elections",
            FaultDrill::Links => "links",
            FaultDrill::Membership => "membership",
            FaultDrill::Comebacks => "comebacks",
            FaultDrill::Joins => "joins",
            FaultDrill::Snapshots => "snapshots",
            FaultDrill::Liveness => "liveness",
            FaultDrill::Shortages => "shortages",
            FaultDrill::Pairs => "pairs",
            FaultDrill::Repairs => "repairs",
            FaultDrill::Recoveries => "recoveries",
            FaultDrill::Replicas => "replicas",
            FaultDrill::Absences => "absences",
            FaultDrill::Stalls => "stalls",
            FaultDrill::Mistakes => "mistakes",
            FaultDrill::Backups => "backups",
            FaultDrill::Priorities => "priorities",
        }
    }
}

pub(super) struct DrillState {
    pub(super) random: SimRng,
    /// The latest election term, and the targeted candidate, if any.
    election: (Term, Option<NodeIndex>),
    /// The member that will lose power during a WAL job, and the number of jobs to let pass first.
    install: Option<(NodeIndex, u64)>,
    pub(super) comeback: Option<LeaderComebackDrill>,
}

impl DrillState {
    pub(super) fn new(random: SimRng) -> Self {
        Self {
            random,
            election: (Term(0), None),
            install: None,
            comeback: None,
        }
    }

    fn random_millis(&mut self, low: u64, high: u64) -> Duration {
        Duration::from_millis(self.random.between(low, high))
    }
}

impl Simulation {
    pub(super) fn schedule_drill_step(&mut self) {
        let pause = match self.config.drill {
            None
            | Some(
                FaultDrill::Elections
                | FaultDrill::Liveness
                | FaultDrill::Shortages
                | FaultDrill::Pairs
                | FaultDrill::Absences,
            ) => {
                return;
            }
            Some(FaultDrill::Comebacks) => comeback::POLL_INTERVAL,
            Some(FaultDrill::Replicas) => self.drill_state.random_millis(200, 800),
            Some(_) => self.drill_state.random_millis(300, 3_000),
        };
        self.schedule(pause, SimEvent::Drill);
    }

    pub(super) fn cancel_comeback_drill(&mut self) {
        self.drill_state.comeback = None;
    }

    pub(super) fn is_drill_active(&self, drill: FaultDrill) -> bool {
        self.config.drill == Some(drill) && !self.is_recovering
    }

    pub(super) fn run_drill_step(&mut self) {
        if self.is_recovering {
            return;
        }
        self.schedule_drill_step();
        match self.config.drill {
            Some(FaultDrill::Links) => self.lag_link_or_isolate_leader(),
            Some(FaultDrill::Membership) => self.race_learner_removal_and_promotion(),
            Some(FaultDrill::Snapshots) => self.stall_member_across_membership_changes(),
            Some(
                FaultDrill::Joins
                | FaultDrill::Repairs
                | FaultDrill::Recoveries
                | FaultDrill::Mistakes
                | FaultDrill::Priorities
                | FaultDrill::Backups,
            ) => {}
            Some(FaultDrill::Comebacks) => self.advance_comeback_drill(),
            Some(FaultDrill::Replicas) => self.run_replicas_drill_step(),
            Some(FaultDrill::Stalls) => self.stall_disk_and_cut_power(),
            Some(
                FaultDrill::Elections
                | FaultDrill::Liveness
                | FaultDrill::Shortages
                | FaultDrill::Pairs
                | FaultDrill::Absences,
            )
            | None => {}
        }
    }

    fn isolate_leader_and_request_transfers(&mut self, leader: NodeIndex) {
        let to = self.drill_state.random.below(self.nodes.len() as u64) as NodeIndex;
        let length = self.drill_state.random_millis(2_500, 6_000);
        let what = "is isolated and asked to transfer leadership";
        self.log_and_count_fault(leader, what, "leaders isolated");
        self.partition(&[leader], self.now + length);
        let (node_index, to) = (leader, self.nodes[to].id);
        for attempt in 1..=LEADER_TRANSFER_ATTEMPTS {
            self.schedule(
                LEADER_TRANSFER_INTERVAL * attempt,
                SimEvent::TransferLeadership { node_index, to },
            );
        }
    }

    /// Delays one link, usually from the leader. Sometimes isolates the leader instead, or saturates its link.
    fn lag_link_or_isolate_leader(&mut self) {
        let places = self.nodes.len() as u64;
        let leader = self
            .leader()
            .filter(|_| self.drill_state.random.chance(3, 4));
        if let Some(leader) = leader
            && self.drill_state.random.chance(1, 2)
        {
            return self.isolate_leader_and_request_transfers(leader);
        }
        let to = self.drill_state.random.below(places) as NodeIndex;
        let from = leader.unwrap_or_else(|| self.drill_state.random.below(places) as NodeIndex);
        if from == to {
            return;
        }
        let late = self.drill_state.random_millis(50, 1_800);
        let until = self.now + self.drill_state.random_millis(500, 5_000);
        if Some(from) == leader && late < Duration::from_millis(150) {
            return self.saturate_link(from);
        }
        self.log_and_count_fault(from, "has a lagging link to one peer", "lagging links");
        self.log.write_line(self.now, || {
            format!(
                "messages from member {from} to member {to} are delayed by {late:?} until {until:?}"
            )
        });
        self.lags.insert((from, to), (until, late));
        if Some(from) == leader && self.drill_state.random.chance(1, 3) {
            self.transfer_leadership(from, self.nodes[to].id);
        }
    }

    /// Removes a learner through the leader and promotes it through a stalled member. Every member must
    /// reject the promotion when applying it.
    fn race_learner_removal_and_promotion(&mut self) {
        let (Some(membership), Some(leader)) = (self.newest_membership(), self.leader()) else {
            return;
        };
        let learner = membership.members().find(|member| member.is_learner);
        let Some(id) = learner.map(cluster::ClusterMember::id) else {
            self.try_add_member(leader, &membership, true);
            return;
        };
        let is_other =
            |node_index: &NodeIndex| *node_index != leader && self.nodes[*node_index].id != id;
        let others = (0..self.nodes.len()).filter(is_other);
        let others: Vec<NodeIndex> = others
            .filter(|it| self.boot_if_serving_data(*it).is_some())
            .collect();
        if others.is_empty() {
            return;
        }
        let late = *self.drill_state.random.pick(&others);
        let asks_in = self.drill_state.random_millis(100, 1_500);
        self.log_and_count_fault(late, "stops applying entries for a while", "apply stalls");
        self.nodes[late].stalled_until = self.now + asks_in + Duration::from_millis(500);
        self.propose_membership_change(leader, &MembershipChange::Remove(id), "members removed");
        self.schedule(
            asks_in,
            SimEvent::Promote {
                node_index: late,
                id,
            },
        );
    }

    /// Stalls a member's apply, isolates the member, and reconnects it shortly before apply resumes. It then
    /// has one membership change unapplied and gets a second one in a snapshot.
    fn stall_member_across_membership_changes(&mut self) {
        let node_index = self.drill_state.random.below(self.nodes.len() as u64) as NodeIndex;
        let connected = self.drill_state.random_millis(50, 500);
        let isolated = self.drill_state.random_millis(100, 2_000);
        let slack = self.drill_state.random_millis(200, 1_200);
        self.log_and_count_fault(
            node_index,
            "stops applying entries for a while",
            "apply stalls",
        );
        self.nodes[node_index].stalled_until = self.now + connected + isolated + slack;
        self.note_trouble(node_index, self.nodes[node_index].stalled_until);
        let length = isolated;
        self.schedule(connected, SimEvent::Isolate { node_index, length });
        if let (Some(membership), Some(leader)) = (self.newest_membership(), self.leader()) {
            let learner = membership.members().find(|member| member.is_learner);
            let id = match learner.map(cluster::ClusterMember::id) {
                Some(id) => {
                    self.try_promote(leader, id);
                    id
                }
                None if self.try_add_member(leader, &membership, true) => {
                    self.nodes[self.nodes.len() - 1].id
                }
                None => return,
            };
            self.schedule(connected + isolated / 2, SimEvent::Reconfigure { id });
        }
    }

    pub(super) fn promote_learner_or_remove_voter(&mut self, id: MemberId) {
        let (Some(membership), Some(leader)) = (self.newest_membership(), self.leader()) else {
            return;
        };
        match membership.member(id) {
            Some(member) if member.is_learner => self.try_promote(leader, id),
            Some(_) => self.try_remove(leader, id),
            None => {}
        }
    }

    pub(super) fn isolate_member(&mut self, node_index: NodeIndex, length: Duration) {
        if !self.is_recovering {
            self.partition(&[node_index], self.now + length);
        }
    }

    /// Returns the extra delay currently injected on a link.
    pub(super) fn link_lag(&self, from: NodeIndex, to: NodeIndex) -> Duration {
        match self.lags.get(&(from, to)) {
            Some((until, late)) if *until > self.now => *late,
            _ => Duration::ZERO,
        }
    }

    /// Whether a drill currently prevents this state machine from running.
    pub(super) fn is_stalled(&self, node_index: NodeIndex, machine: MemberComponent) -> bool {
        machine == MemberComponent::Apply && self.nodes[node_index].stalled_until > self.now
    }

    /// Called before each peer message is sent, to disrupt elections.
    pub(super) fn inject_election_faults(
        &mut self,
        from: NodeIndex,
        to: NodeIndex,
        message: &Message,
    ) {
        if !self.is_drill_active(FaultDrill::Elections) {
            return;
        }
        let term = Term(message.term());
        match message.r#type() {
            MessageType::MsgVote if term > self.drill_state.election.0 => {
                let is_disturbed = self.drill_state.random.chance(2, 3);
                self.drill_state.election = (term, is_disturbed.then_some(from));
                if is_disturbed {
                    self.partition_candidate(from);
                }
            }
            MessageType::MsgVoteResp
                if !message.reject()
                    && self.drill_state.election == (term, Some(to))
                    && self.drill_state.random.chance(4, 5) =>
            {
                self.schedule(Duration::ZERO, SimEvent::LosePower { node_index: from });
                let back = self.drill_state.random_millis(1, 100);
                self.schedule(back, SimEvent::Start { node_index: from });
            }
            _ => {}
        }
    }

    /// Cuts the links between the candidate and some of its peers.
    fn partition_candidate(&mut self, candidate: NodeIndex) {
        self.log_and_count_fault(
            candidate,
            "campaigns while cut off from some peers",
            "elections disturbed",
        );
        let until = self.now + self.drill_state.random_millis(1_000, 4_000);
        for other in 0..self.nodes.len() {
            if other != candidate && self.drill_state.random.chance(1, 2) {
                self.cut_link(candidate, other, until);
                self.cut_link(other, candidate, until);
            }
        }
    }

    /// Isolates the targeted candidate before it can announce its victory.
    pub(super) fn isolate_election_winner(&mut self, node_index: NodeIndex, term: Term) {
        if self.is_drill_active(FaultDrill::Elections)
            && self.drill_state.election == (term, Some(node_index))
        {
            self.drill_state.election.1 = None;
            let until: Moment = self.now + self.drill_state.random_millis(500, 4_000);
            self.partition(&[node_index], until);
        }
    }

    /// After a snapshot is received, may schedule a power loss for the WAL write that records it.
    pub(super) fn maybe_arm_install_crash(&mut self, node_index: NodeIndex) {
        if self.is_drill_active(FaultDrill::Snapshots) && self.drill_state.random.chance(1, 2) {
            self.drill_state.install = Some((node_index, self.drill_state.random.below(2)));
        }
    }

    /// Called before each disk job, to trigger a power loss that was scheduled for a snapshot install.
    pub(super) fn trigger_armed_install_crash(&mut self, node_index: NodeIndex, lane: usize) {
        if self.is_recovering {
            return;
        }
        match &mut self.drill_state.install {
            Some((at, left)) if *at == node_index && lane == 0 && *left > 0 => *left -= 1,
            Some((at, _)) if *at == node_index && lane == 0 => {
                self.drill_state.install = None;
                let disk = &self.nodes[node_index].disk;
                // The job's first disk call writes and the second syncs. Usually crash between them.
                let late = u64::from(self.drill_state.random.chance(1, 4));
                disk.schedule_fault(disk.call_count() + late, DiskFault::CrashAfter);
            }
            _ => {}
        }
    }
}
