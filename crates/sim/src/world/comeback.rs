//! A drill in which a deposed leader returns with uncommitted entries.
//!
//! 1. The first leader is isolated and keeps appending entries.
//! 2. A second member wins a later term and is isolated before it replicates anything.
//! 3. The first leader is re-elected and replicates its old entries, but none of the new term. A majority now
//!    has them, yet they are not committed: a leader only counts replicas of entries from its own term.
//! 4. The first leader is isolated and the second returns. Its last entry has a later term, so it wins and
//!    overwrites the old entries.
//!
//! Each leader is connected to a bare majority, so no other member can win without its vote. The partitions
//! are short and renewed as long as needed.
//!
//! Source: D. Ongaro and J. Ousterhout, In Search of an Understandable Consensus Algorithm, figure 8.

use std::time::Duration;

use kvorum_member::consensus::Leadership;
use kvorum_proto::ids::{LogIndex, Moment};
use kvorum_proto::raftpb::{Message, MessageType};

use super::World;
use super::drill::Drill;
use super::node::Place;

pub(super) const LOOKS_EVERY: Duration = Duration::from_millis(100);
/// Longer than the poll interval, so that renewed partitions have no gap.
const CUT: Duration = Duration::from_millis(150);
/// Enough time for a follower to persist and acknowledge an entry.
const HEARD: Duration = Duration::from_millis(600);
const LONGEST: Duration = Duration::from_secs(20);

pub(super) struct Comeback {
    first: Place,
    stage: Stage,
    until: Moment,
}

enum Stage {
    /// The first leader is isolated.
    Alone,
    /// A second leader was elected, and the first is connected to a bare majority.
    Back(Others),
    /// Since this time, only the first leader's old entries get through.
    Heard(Others, Moment),
    /// The second leader is connected to that majority.
    Overwritten(Others),
}

/// The participants other than the first leader.
#[derive(Clone)]
struct Others {
    second: Place,
    /// Voters that form a bare majority with either leader.
    witnesses: Vec<Place>,
}

impl Others {
    fn with(&self, leader: Place) -> Vec<Place> {
        [&[leader], &*self.witnesses].concat()
    }
}

impl World {
    /// Advances the stage and renews the partition.
    pub(super) fn drill_comeback(&mut self) {
        let Some(mut comeback) = self.drilling.comeback.take() else {
            return self.begin_comeback();
        };
        let first = comeback.first;
        let side = match comeback.stage {
            Stage::Alone => vec![first],
            Stage::Heard(others, since) if since + HEARD <= self.now => {
                let side = others.with(others.second);
                comeback.stage = Stage::Overwritten(others);
                side
            }
            Stage::Back(ref others) | Stage::Heard(ref others, _) => others.with(first),
            Stage::Overwritten(ref others) if self.leader() == Some(others.second) => return,
            Stage::Overwritten(ref others) => others.with(others.second),
        };
        if comeback.until > self.now {
            self.part(&side, self.now + CUT);
            self.drilling.comeback = Some(comeback);
        }
    }

    fn begin_comeback(&mut self) {
        let Some(first) = self.leader() else {
            return;
        };
        if self.voters().len() < 3 || !self.drilling.random.chance(1, 20) {
            return;
        }
        self.tell_of_fault(first, "is isolated", "leaders isolated");
        self.part(&[first], self.now + CUT);
        self.drilling.comeback = Some(Comeback {
            first,
            stage: Stage::Alone,
            until: self.now + LONGEST,
        });
    }

    /// Called when a member becomes leader, before its peers know.
    pub(super) fn note_comeback(&mut self, node_index: Place, leadership: &Leadership) {
        if !self.drills(Drill::Comebacks) || leadership.settled {
            return;
        }
        let Some(comeback) = &mut self.drilling.comeback else {
            return;
        };
        let first = comeback.first;
        match &comeback.stage {
            Stage::Alone if node_index != first => {
                let others = self.others(first, node_index);
                let comeback = self.drilling.comeback.take();
                // Without uncommitted entries, the first leader cannot win again and there is nothing to
                // test.
                if let (Some(mut comeback), Some(others)) = (comeback, others)
                    && self.last(first) >= self.last(node_index)
                {
                    self.part(&others.with(first), self.now + CUT);
                    comeback.stage = Stage::Back(others);
                    self.drilling.comeback = Some(comeback);
                }
            }
            Stage::Back(_) | Stage::Heard(..) if node_index != first => self.drilling.comeback = None,
            Stage::Overwritten(others) if node_index != others.second => self.drilling.comeback = None,
            _ => {}
        }
    }

    /// Returns `None` if too few voters are running.
    fn others(&mut self, first: Place, second: Place) -> Option<Others> {
        let mut voters = self.voters();
        let witnesses_wanted = voters.len() / 2;
        voters.retain(|node_index| {
            *node_index != first && *node_index != second && self.nodes[*node_index].process.is_some()
        });
        while voters.len() > witnesses_wanted {
            let one = self.drilling.random.below(voters.len() as u64) as usize;
            voters.remove(one);
        }
        let witnesses = voters;
        (witnesses.len() == witnesses_wanted).then_some(Others { second, witnesses })
    }

    fn voters(&self) -> Vec<Place> {
        let membership = self.newest_roster();
        let voters = membership.iter().flat_map(|membership| membership.voters());
        voters
            .filter_map(|voter| self.place_of(voter.id()))
            .collect()
    }

    fn last(&self, node_index: Place) -> Option<LogIndex> {
        let process = self.nodes[node_index].process.as_ref()?;
        Some(process.core.status().last)
    }

    /// Lets the returned leader send its old entries to a peer, then cuts the link.
    pub(super) fn watch_comeback(&mut self, from: Place, to: Place, message: &Message) {
        let Some(comeback) = &mut self.drilling.comeback else {
            return;
        };
        let entries = &message.entries;
        let are_old = entries.iter().all(|entry| entry.term() < message.term());
        if message.r#type() != MessageType::MsgApp || entries.is_empty() || !are_old {
            return;
        }
        match &comeback.stage {
            Stage::Back(others) if from == comeback.first => {
                comeback.stage = Stage::Heard(others.clone(), self.now);
                let what = "leads again and replicates only its old entries";
                self.tell_of_fault(from, what, "leader comebacks");
            }
            Stage::Heard(..) if from == comeback.first => {}
            _ => return,
        }
        self.cut(from, to, self.now + HEARD + CUT);
    }
}
