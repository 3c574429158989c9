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

use super::Simulation;
use super::drill::FaultDrill;
use super::node::NodeIndex;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long each partition lasts. Longer than the drill's poll interval, so that renewed partitions have no
/// gap.
const PARTITION_DURATION: Duration = Duration::from_millis(150);
/// Enough time for a follower to persist and acknowledge an entry.
const REPLICATION_TIME: Duration = Duration::from_millis(600);
const DRILL_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) struct LeaderComebackDrill {
    first: NodeIndex,
    stage: ComebackStage,
    until: Moment,
}

enum ComebackStage {
    /// The first leader is isolated.
    Isolated,
    /// A second leader was elected, and the first is connected to a bare majority.
    Reconnected(SecondLeaderAndWitnesses),
    /// From this time on, the network delivers only the first leader's old log entries.
    Replicating(SecondLeaderAndWitnesses, Moment),
    /// The second leader is connected to the same majority, so that it can overwrite the old entries.
    Overwritten(SecondLeaderAndWitnesses),
}

/// The members in the drill other than the first leader.
#[derive(Clone)]
struct SecondLeaderAndWitnesses {
    second: NodeIndex,
    /// Voters that form a bare majority with either leader.
    witnesses: Vec<NodeIndex>,
}

impl SecondLeaderAndWitnesses {
    fn majority_with(&self, leader: NodeIndex) -> Vec<NodeIndex> {
        [&[leader], &*self.witnesses].concat()
    }
}

impl Simulation {
    /// Advances the leader comeback drill and renews its network partition.
    pub(super) fn advance_comeback_drill(&mut self) {
        let Some(mut comeback) = self.drill_state.comeback.take() else {
            return self.start_comeback_drill();
        };
        let first = comeback.first;
        let side = match comeback.stage {
            ComebackStage::Isolated => vec![first],
            ComebackStage::Replicating(others, since) if since + REPLICATION_TIME <= self.now => {
                let side = others.majority_with(others.second);
                comeback.stage = ComebackStage::Overwritten(others);
                side
            }
            ComebackStage::Reconnected(ref others) | ComebackStage::Replicating(ref others, _) => {
                others.majority_with(first)
            }
            ComebackStage::Overwritten(ref others) if self.leader() == Some(others.second) => {
                return;
            }
            ComebackStage::Overwritten(ref others) => others.majority_with(others.second),
        };
        if comeback.until > self.now {
            self.partition(&side, self.now + PARTITION_DURATION);
            self.drill_state.comeback = Some(comeback);
        }
    }

    fn start_comeback_drill(&mut self) {
        let Some(first) = self.leader() else {
            return;
        };
        if self.voters().len() < 3 || !self.drill_state.random.chance(1, 20) {
            return;
        }
        self.log_and_count_fault(first, "is isolated from all peers", "leaders isolated");
        self.partition(&[first], self.now + PARTITION_DURATION);
        self.drill_state.comeback = Some(LeaderComebackDrill {
            first,
            stage: ComebackStage::Isolated,
            until: self.now + DRILL_TIMEOUT,
        });
    }

    /// Called when a member becomes leader, before its peers know.
    pub(super) fn advance_comeback_on_election(
        &mut self,
        node_index: NodeIndex,
        leadership: &Leadership,
    ) {
        if !self.is_drill_active(FaultDrill::Comebacks) || leadership.settled {
            return;
        }
        let Some(comeback) = &mut self.drill_state.comeback else {
            return;
        };
        let first = comeback.first;
        match &comeback.stage {
            ComebackStage::Isolated if node_index != first => {
                let others = self.pick_witnesses_for_second_leader(first, node_index);
                let comeback = self.drill_state.comeback.take();
                // Without uncommitted entries, the first leader cannot win again and there is nothing to
                // test.
                if let (Some(mut comeback), Some(others)) = (comeback, others)
                    && self.last_log_index(first) >= self.last_log_index(node_index)
                {
                    self.partition(&others.majority_with(first), self.now + PARTITION_DURATION);
                    comeback.stage = ComebackStage::Reconnected(others);
                    self.drill_state.comeback = Some(comeback);
                }
            }
            ComebackStage::Reconnected(_) | ComebackStage::Replicating(..)
                if node_index != first =>
            {
                self.drill_state.comeback = None;
            }
            ComebackStage::Overwritten(others) if node_index != others.second => {
                self.drill_state.comeback = None;
            }
            _ => {}
        }
    }

    /// Picks the drill's other members. Returns `None` if too few voters are running.
    fn pick_witnesses_for_second_leader(
        &mut self,
        first: NodeIndex,
        second: NodeIndex,
    ) -> Option<SecondLeaderAndWitnesses> {
        let mut voters = self.voters();
        let witnesses_wanted = voters.len() / 2;
        voters.retain(|node_index| {
            *node_index != first
                && *node_index != second
                && self.nodes[*node_index].process.is_some()
        });
        while voters.len() > witnesses_wanted {
            let one = self.drill_state.random.below(voters.len() as u64) as usize;
            voters.remove(one);
        }
        let witnesses = voters;
        (witnesses.len() == witnesses_wanted)
            .then_some(SecondLeaderAndWitnesses { second, witnesses })
    }

    fn voters(&self) -> Vec<NodeIndex> {
        let membership = self.newest_membership();
        let voters = membership.iter().flat_map(|membership| membership.voters());
        voters
            .filter_map(|voter| self.node_index_by_id(voter.id()))
            .collect()
    }

    fn last_log_index(&self, node_index: NodeIndex) -> Option<LogIndex> {
        let process = self.nodes[node_index].process.as_ref()?;
        Some(process.core.status().last)
    }

    /// Lets the returned leader send its old entries to a peer, then cuts the link.
    pub(super) fn cut_link_after_old_entries(
        &mut self,
        from: NodeIndex,
        to: NodeIndex,
        message: &Message,
    ) {
        let Some(comeback) = &mut self.drill_state.comeback else {
            return;
        };
        let entries = &message.entries;
        let are_old = entries.iter().all(|entry| entry.term() < message.term());
        if message.r#type() != MessageType::MsgApp || entries.is_empty() || !are_old {
            return;
        }
        match &comeback.stage {
            ComebackStage::Reconnected(others) if from == comeback.first => {
                comeback.stage = ComebackStage::Replicating(others.clone(), self.now);
                let what = "leads again and replicates only its old entries";
                self.log_and_count_fault(from, what, "leader comebacks");
            }
            ComebackStage::Replicating(..) if from == comeback.first => {}
            _ => return,
        }
        self.cut_link(from, to, self.now + REPLICATION_TIME + PARTITION_DURATION);
    }
}
