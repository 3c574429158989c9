//! Checks that no crash can undo a membership change once a member has applied it, and so may have acknowledged it.

use std::path::Path;

use kvorum_proto::ids::LogIndex;
use kvorum_proto::raftpb::EntryType;
use kvorum_storage::wal;

use super::Simulation;
use super::node::{NodeIndex, SimNode};
use super::process::LOG_DIRECTORY;

impl Simulation {
    /// Checks the entries after `from` and up to `to`, which the member has just applied.
    pub(super) fn check_changes_are_saved(
        &mut self,
        node_index: NodeIndex,
        from: LogIndex,
        to: LogIndex,
    ) {
        let node = &self.nodes[node_index];
        // A member that replays its log has the commit index from its disk.
        let Some(process) = node.process.as_ref().filter(|it| it.hub.is_some()) else {
            return;
        };
        let mut entries = (from.0 + 1..=to.0).filter_map(|it| process.core.entry(LogIndex(it)));
        let Some(change) = entries.rfind(|it| it.r#type() == EntryType::EntryConfChange) else {
            return;
        };
        let (index, membership) = (change.index(), &process.view.cluster.membership);
        // A removed member stops, so it is the others who must not forget why.
        let (is_saved, whose) = if membership.is_removed(node.id) {
            let is_voter = |it: &&SimNode| membership.voters().any(|voter| voter.id() == it.id);
            let mut voters = self.nodes.iter().filter(is_voter);
            (voters.any(|it| keeps_commit(it, index)), "any voter's")
        } else {
            (keeps_commit(node, index), "its")
        };
        self.count_event("membership changes found on disk");
        if !is_saved {
            let details = format!(
                "member {node_index} has applied entry {index}, whose commit is not on {whose} disk"
            );
            self.report_violation("an applied membership change must be on disk", details);
        }
    }
}

/// Whether the member would know after a power loss that the entry is committed. True if its disk is lost or lies.
fn keeps_commit(node: &SimNode, index: u64) -> bool {
    if node.is_gone || node.disk.ignores_syncs() {
        return true;
    }
    let disk = node.disk.deep_copy();
    disk.clear_scheduled_faults();
    disk.crash();
    disk.restart();
    wal::read(&disk, Path::new(LOG_DIRECTORY)).is_ok_and(|it| it.hard_state.commit() >= index)
}
