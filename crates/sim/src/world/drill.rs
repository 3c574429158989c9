//! Drills: scripted fault sequences.
//!
//! Some bugs need timing that random faults almost never produce, such as a voter losing power right after
//! its deciding vote. A drill waits for such a moment and then injects the fault. Each rough or hostile
//! multi-member run has one drill, chosen by its seed. All checkers still apply.

use std::time::Duration;

use kvorum_member::cluster::{self, Change};
use kvorum_member::core::Machine;
use kvorum_proto::ids::{MemberId, Moment, Term};
use kvorum_proto::raftpb::{Message, MessageType};

use super::comeback::{self, Comeback};
use super::node::Place;
use super::{Event, World};
use crate::disk::Fault;
use crate::random::Random;

/// Number of leadership transfers requested from an isolated leader.
const HAND_OVERS: u32 = 7;
/// The attempts span the one to two seconds a leader needs to notice its isolation.
const HAND_OVER_PAUSE: Duration = Duration::from_millis(300);

/// A scripted fault sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Drill {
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
}

impl Drill {
    /// Every drill.
    pub const ALL: [Drill; 5] = [
        Drill::Elections,
        Drill::Links,
        Drill::Membership,
        Drill::Comebacks,
        Drill::Snapshots,
    ];

    /// Its name on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Drill::Elections => "elections",
            Drill::Links => "links",
            Drill::Membership => "membership",
            Drill::Comebacks => "comebacks",
            Drill::Snapshots => "snapshots",
        }
    }
}

pub(super) struct Drilling {
    pub(super) random: Random,
    /// The latest election term, and the targeted candidate, if any.
    election: (Term, Option<Place>),
    /// The member that will lose power during a WAL job, and the number of jobs to let pass first.
    install: Option<(Place, u64)>,
    pub(super) comeback: Option<Comeback>,
}

impl Drilling {
    pub(super) fn new(random: Random) -> Self {
        Self {
            random,
            election: (Term(0), None),
            install: None,
            comeback: None,
        }
    }

    fn millis(&mut self, low: u64, high: u64) -> Duration {
        Duration::from_millis(self.random.between(low, high))
    }
}

impl World {
    pub(super) fn plan_drill(&mut self) {
        let pause = match self.mix.drill {
            None | Some(Drill::Elections) => return,
            Some(Drill::Comebacks) => comeback::LOOKS_EVERY,
            Some(_) => self.drilling.millis(300, 3_000),
        };
        self.plan(pause, Event::Drill);
    }

    pub(super) fn end_drill(&mut self) {
        self.drilling.comeback = None;
    }

    pub(super) fn drills(&self, drill: Drill) -> bool {
        self.mix.drill == Some(drill) && !self.is_resting
    }

    pub(super) fn drill(&mut self) {
        if self.is_resting {
            return;
        }
        self.plan_drill();
        match self.mix.drill {
            Some(Drill::Links) => self.drill_link(),
            Some(Drill::Membership) => self.drill_membership(),
            Some(Drill::Snapshots) => self.drill_standstill(),
            Some(Drill::Comebacks) => self.drill_comeback(),
            Some(Drill::Elections) | None => {}
        }
    }

    fn drill_deposed(&mut self, leader: Place) {
        let to = self.drilling.random.below(self.nodes.len() as u64) as Place;
        let length = self.drilling.millis(2_500, 6_000);
        let what = "is isolated and asked to transfer leadership";
        self.tell_of_fault(leader, what, "leaders isolated");
        self.part(&[leader], self.now + length);
        let (node_index, to) = (leader, self.nodes[to].id);
        for attempt in 1..=HAND_OVERS {
            self.plan(HAND_OVER_PAUSE * attempt, Event::HandOver { place: node_index, to });
        }
    }

    /// Delays one link, usually from the leader. Sometimes isolates the leader instead.
    fn drill_link(&mut self) {
        let places = self.nodes.len() as u64;
        let leader = self.leader().filter(|_| self.drilling.random.chance(3, 4));
        if let Some(leader) = leader
            && self.drilling.random.chance(1, 2)
        {
            return self.drill_deposed(leader);
        }
        let to = self.drilling.random.below(places) as Place;
        let from = leader.unwrap_or_else(|| self.drilling.random.below(places) as Place);
        if from == to {
            return;
        }
        let late = self.drilling.millis(50, 1_800);
        let until = self.now + self.drilling.millis(500, 5_000);
        self.tell_of_fault(from, "has a lagging link to one peer", "lagging links");
        self.log.line(self.now, || {
            format!("messages from member {from} to member {to} are delayed by {late:?} until {until:?}")
        });
        self.lags.insert((from, to), (until, late));
        if Some(from) == leader && self.drilling.random.chance(1, 3) {
            self.hand_lead_over(from, self.nodes[to].id);
        }
    }

    /// Removes a learner through the leader and promotes it through a stalled member. Every member must
    /// reject the promotion when applying it.
    fn drill_membership(&mut self) {
        let (Some(membership), Some(leader)) = (self.newest_roster(), self.leader()) else {
            return;
        };
        let learner = membership.members().find(|member| member.is_learner);
        let Some(id) = learner.map(cluster::Member::id) else {
            self.add(leader, &membership, true);
            return;
        };
        let is_other = |node_index: &Place| *node_index != leader && self.nodes[*node_index].id != id;
        let others = (0..self.nodes.len()).filter(is_other);
        let others: Vec<Place> = others.filter(|it| self.serving(*it).is_some()).collect();
        if others.is_empty() {
            return;
        }
        let late = *self.drilling.random.pick(&others);
        let asks_in = self.drilling.millis(100, 1_500);
        self.tell_of_fault(late, "stops applying entries for a while", "apply stalls");
        self.nodes[late].stalled_until = self.now + asks_in + Duration::from_millis(500);
        self.propose_change(leader, &Change::Remove(id), "members removed");
        self.plan(asks_in, Event::Promote { place: late, id });
    }

    /// Stalls a member's apply, isolates the member, and reconnects it shortly before apply resumes. It then
    /// has one membership change unapplied and gets a second one in a snapshot.
    fn drill_standstill(&mut self) {
        let node_index = self.drilling.random.below(self.nodes.len() as u64) as Place;
        let connected = self.drilling.millis(50, 500);
        let isolated = self.drilling.millis(100, 2_000);
        let slack = self.drilling.millis(200, 1_200);
        self.tell_of_fault(node_index, "stops applying entries for a while", "apply stalls");
        self.nodes[node_index].stalled_until = self.now + connected + isolated + slack;
        let length = isolated;
        self.plan(connected, Event::CutOff { place: node_index, length });
        if let (Some(membership), Some(leader)) = (self.newest_roster(), self.leader()) {
            let learner = membership.members().find(|member| member.is_learner);
            let id = match learner.map(cluster::Member::id) {
                Some(id) => {
                    self.promote(leader, &membership);
                    id
                }
                None if self.add(leader, &membership, true) => self.nodes[self.nodes.len() - 1].id,
                None => return,
            };
            self.plan(connected + isolated / 2, Event::Reconfigure { id });
        }
    }

    pub(super) fn reconfigure(&mut self, id: MemberId) {
        let (Some(membership), Some(leader)) = (self.newest_roster(), self.leader()) else {
            return;
        };
        match membership.member(id) {
            Some(member) if member.is_learner => self.promote(leader, &membership),
            Some(_) => self.remove(leader, &membership, id),
            None => {}
        }
    }

    pub(super) fn cut_off(&mut self, node_index: Place, length: Duration) {
        if !self.is_resting {
            self.part(&[node_index], self.now + length);
        }
    }

    /// Returns the extra delay currently injected on a link.
    pub(super) fn lag(&self, from: Place, to: Place) -> Duration {
        match self.lags.get(&(from, to)) {
            Some((until, late)) if *until > self.now => *late,
            _ => Duration::ZERO,
        }
    }

    /// Whether a drill currently prevents this state machine from running.
    pub(super) fn is_stalled(&self, node_index: Place, machine: Machine) -> bool {
        machine == Machine::Apply && self.nodes[node_index].stalled_until > self.now
    }

    /// Called for each message before it is sent.
    pub(super) fn watch_election(&mut self, from: Place, to: Place, message: &Message) {
        if !self.drills(Drill::Elections) {
            return;
        }
        let term = Term(message.term());
        match message.r#type() {
            MessageType::MsgVote if term > self.drilling.election.0 => {
                let is_disturbed = self.drilling.random.chance(2, 3);
                self.drilling.election = (term, is_disturbed.then_some(from));
                if is_disturbed {
                    self.keep_election_quiet(from);
                }
            }
            MessageType::MsgVoteResp
                if !message.reject()
                    && self.drilling.election == (term, Some(to))
                    && self.drilling.random.chance(4, 5) =>
            {
                self.plan(Duration::ZERO, Event::LosePower { place: from });
                let back = self.drilling.millis(1, 100);
                self.plan(back, Event::Start { place: from });
            }
            _ => {}
        }
    }

    /// Cuts the links between the candidate and some of its peers.
    fn keep_election_quiet(&mut self, candidate: Place) {
        self.tell_of_fault(
            candidate,
            "campaigns while cut off from some peers",
            "elections disturbed",
        );
        let until = self.now + self.drilling.millis(1_000, 4_000);
        for other in 0..self.nodes.len() {
            if other != candidate && self.drilling.random.chance(1, 2) {
                self.cut(candidate, other, until);
                self.cut(other, candidate, until);
            }
        }
    }

    /// Isolates the targeted candidate before it can announce its victory.
    pub(super) fn silence_winner(&mut self, node_index: Place, term: Term) {
        if self.drills(Drill::Elections) && self.drilling.election == (term, Some(node_index)) {
            self.drilling.election.1 = None;
            let until: Moment = self.now + self.drilling.millis(500, 4_000);
            self.part(&[node_index], until);
        }
    }

    /// After a snapshot is received, may schedule a power loss for the WAL write that records it.
    pub(super) fn drill_install(&mut self, node_index: Place) {
        if self.drills(Drill::Snapshots) && self.drilling.random.chance(1, 2) {
            self.drilling.install = Some((node_index, self.drilling.random.below(2)));
        }
    }

    /// Called before each disk job.
    pub(super) fn disturb_install(&mut self, node_index: Place, lane: usize) {
        if self.is_resting {
            return;
        }
        match &mut self.drilling.install {
            Some((at, left)) if *at == node_index && lane == 0 && *left > 0 => *left -= 1,
            Some((at, _)) if *at == node_index && lane == 0 => {
                self.drilling.install = None;
                let disk = &self.nodes[node_index].disk;
                // The first call writes and the second syncs. Usually crash between them.
                let late = u64::from(self.drilling.random.chance(1, 4));
                disk.plan(disk.calls() + late, Fault::CrashAfter);
            }
            _ => {}
        }
    }
}
