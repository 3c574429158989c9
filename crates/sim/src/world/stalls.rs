//! The `stalls` drill, and the checks on a member that applies entries before its own disk has them.
//!
//! A disk stalls for less than it takes to step aside, so its member goes on serving. Then the power fails, before the disk
//! has caught up: on that member, on it and the leader, or on all members at once. The usual checkers then find any write
//! that a client has seen, and that is lost or taken back.

use std::time::Duration;

use kvorum_member::history::HistoryStamp;
use kvorum_proto::ids::LogIndex;

use super::node::NodeIndex;
use super::{SimEvent, Simulation};

impl Simulation {
    pub(super) fn stall_disk_and_cut_power(&mut self) {
        let count = self.nodes.len();
        let leader = self.leader();
        let random = &mut self.drill_state.random;
        let any = random.below(count as u64) as NodeIndex;
        let victim = leader.filter(|_| random.chance(1, 2)).unwrap_or(any);
        let millis = random.between(50, 900);
        let failure = Duration::from_millis(random.between(millis / 2, millis));
        let (is_wal_only, outage) = (random.chance(2, 3), random.below(4));
        let node = &mut self.nodes[victim];
        // Only a data disk that works can get ahead of the WAL.
        let hung_until = match is_wal_only {
            true => &mut node.wal_disk_hung_until,
            false => &mut node.disk_hung_until,
        };
        *hung_until = self.now + Duration::from_millis(millis);
        self.log_and_count_fault(victim, "has a disk that stalls", "disk jobs hung");
        for client in &mut self.clients {
            client.member = victim;
        }
        let loses_power = |it: &NodeIndex| match outage {
            0 => false,
            1 => *it == victim,
            2 => *it == victim || Some(*it) == leader,
            _ => true,
        };
        for node_index in (0..count).filter(loses_power) {
            self.schedule(failure, SimEvent::LosePower { node_index });
        }
    }

    /// Checks what must stay behind the WAL, or near it. Call it after each step of the member.
    pub(super) fn check_distance_from_disk(&mut self, node_index: NodeIndex) {
        let Some(process) = &self.nodes[node_index].process else {
            return;
        };
        let (core, applied) = (&process.core, process.view.applied);
        let log = core.status();
        if applied <= log.persisted || process.is_installing_snapshot() {
            return;
        }
        let ahead = (log.persisted.0 + 1..=applied.0).filter_map(|it| core.entry(LogIndex(it)));
        let bytes: u64 = ahead.map(|entry| entry.data().len() as u64).sum();
        let broken = if bytes > self.config.in_flight_bytes_max() {
            "apply must not run ahead of the WAL without bound"
        } else if log.trimmed > log.persisted {
            "an entry must stay in memory until the WAL has it"
        } else if matches!(
            core.consensus().history_stamp(),
            HistoryStamp::Provisional(_)
        ) {
            "a founder must not apply ahead of its WAL before it has the history's ID"
        } else {
            return self.count_event("steps with entries applied ahead of the WAL");
        };
        self.report_violation(broken, format!("member {node_index} is at {log:?}"));
    }
}
