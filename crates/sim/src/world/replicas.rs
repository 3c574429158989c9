//! The `replicas` drill: every added member has `--kvorum-serve-as-learner`, and clients move between all members.
//!
//! The leader's apply stalls again and again, so that replicas are ahead of it. Some processes of the founders act as an older
//! release, which ignores announcements, and so keeps skipping the read index as a sole voter.

use std::time::Duration;

use kvorum_member::condition::Role;
use kvorum_proto::raftpb::{Message, MessageType};

use super::drill::FaultDrill;
use super::node::NodeIndex;
use super::{SimEvent, Simulation};

/// One process in this many acts as an older release.
const OLD_RELEASE_ONE_IN: u64 = 3;

impl Simulation {
    pub(super) fn run_replicas_drill_step(&mut self) {
        let (Some(membership), Some(leader)) = (self.newest_membership(), self.leader()) else {
            return;
        };
        if self.try_add_member(leader, &membership, true) {
            return;
        }
        for client in 0..self.clients.len() {
            self.clients[client].member = self.random_member();
        }
        if self.drill_state.random.chance(1, 10) {
            return self.kill_with_reason(leader, "killed to start another term");
        }
        let length = Duration::from_millis(self.drill_state.random.between(50, 400));
        self.log_and_count_fault(leader, "stops applying entries for a while", "apply stalls");
        self.nodes[leader].stalled_until = self.now + length;
        self.schedule(length, SimEvent::ApplyDone);
    }

    /// Whether `message` is a replica's notice, and its recipient too old to understand it.
    pub(super) fn is_notice_to_old_release(&self, to: NodeIndex, message: &Message) -> bool {
        let node = &self.nodes[to];
        let boot = node.process.as_ref().map_or(0, |process| process.boot);
        self.is_drill_active(FaultDrill::Replicas)
            && !node.joins
            && boot % OLD_RELEASE_ONE_IN == self.seed % OLD_RELEASE_ONE_IN
            && message.r#type() == MessageType::MsgPreVoteResp
            && message.term() == 0
    }

    /// Call with a new view, before its revisions are recorded. A learner that does not serve as a replica may be
    /// ahead of a sole voter, but a real one shows that to serializable reads only.
    pub(super) fn track_withheld_revisions(&mut self, node_index: NodeIndex) {
        let Some(process) = &self.nodes[node_index].process else {
            return;
        };
        let (history, current) = (&mut self.history, process.published);
        if matches!(process.core.condition().role, Role::Learner | Role::Joining) {
            let newest = history.published.keys().next_back().unwrap_or(&1);
            history
                .withheld
                .extend((newest + 1..=current).map(|revision| (revision, None)));
        } else {
            for (_, shown) in history.withheld.range_mut(..=current) {
                shown.get_or_insert(self.now);
            }
        }
    }
}
