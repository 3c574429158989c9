//! How often faults and requests must occur in a thousand seeds with the default options.

use crate::batch::Totals;
use crate::workload::WorkloadKind;
use crate::world::{CORE_INPUTS, EventCounts, FAULTS, WATCH_STORMS};

const REQUESTS_PER_WORKLOAD_MIN: u64 = 30_000;
const PROCESSES_PER_INPUT_MIN: u64 = 20;

/// Faults too rare to hit every workload.
const RARE: &[&str] = &[
    "crashes during a compaction",
    "crashes while receiving a snapshot",
    "crashes while sending a snapshot",
    "snapshots timed out",
    "snapshots corrupted",
    "snapshots preempted",
];

/// Guards against a simulation that passes only because faults or traffic no longer occur.
const MINIMUM_COUNTS: &[(&str, u64)] = &[
    ("addresses changed", 400),
    ("responses lost to a snapshot", 100),
    ("apply stalls", 1_000),
    ("backup chains deleted", 200),
    ("backup points restored", 500),
    ("bucket calls that succeed unnoticed", 200),
    ("bucket outages", 80),
    ("bits flipped in the state", 600),
    ("bits flipped", 900),
    ("calls refused by diverged members", 200),
    ("calls refused by learners", 5_000),
    ("checkpoints", 80_000),
    ("checkpoints repaired", 50),
    ("quorums recovered", 10),
    ("forward clock jumps", 60),
    ("drifting clocks", 4_000),
    ("stopped clocks", 60),
    ("compactions finished", 20_000),
    ("compactions", 4_000),
    ("connections reset", 30),
    ("segment merges", 70_000),
    ("corruptions detected", 900),
    ("crashes during a checkpoint", 100),
    ("crashes during a compaction", 60),
    ("crashes during a segment merge", 10),
    ("crashes while installing a snapshot", 100),
    ("crashes while receiving a snapshot", 80),
    ("crashes while sending a snapshot", 40),
    ("digest audits passed", 10_000),
    ("disk calls failed", 100),
    ("disk calls refused by a full disk", 100),
    ("disk jobs hung", 100),
    ("disks ignoring syncs", 90),
    ("elections disturbed", 200),
    ("faults skipped to keep a quorum", 1_000),
    ("files torn", 10_000),
    ("keep-alives forwarded to a leader", 10_000),
    ("ticks of diverged leaders", 40),
    ("kills", 1_000),
    ("times known", 100_000),
    ("times known only to other members", 10_000),
    ("liveness faults survived", 200),
    ("forwarded proposals refused", 100),
    ("proposals lost with a leader", 500),
    ("leaders elected", 2_000),
    ("leaders isolated", 100),
    ("leader comebacks", 100),
    ("leadership transfers", 900),
    ("learners added", 500),
    ("learners due for automatic promotion", 50),
    ("learners promoted", 400),
    ("leases kept alive", 50_000),
    ("leases revoked", 3_000),
    ("flapping links", 50),
    ("lagging links", 500),
    ("WAL files created", 80_000),
    ("members removed", 800),
    ("slow members", 60),
    ("inbound partitions", 60),
    ("outbound partitions", 50),
    ("members wiped and replaced", 200),
    ("members wiped", 100),
    ("membership changes made", 3_000),
    ("membership changes not allowed", 2_000),
    ("messages between members", 8_000_000),
    ("messages delayed", 100_000),
    ("messages lost to a partition", 40_000),
    ("messages lost", 20_000),
    ("messages duplicated", 50_000),
    ("messages reordered", 700_000),
    ("directory changes lost", 1_000),
    ("order: learner, learner", 20),
    ("order: learner, promotion", 20),
    ("order: learner, removal", 20),
    ("order: learner, voter", 20),
    ("order: promotion, learner", 20),
    ("order: promotion, removal", 20),
    ("order: promotion, voter", 20),
    ("order: removal, learner", 20),
    ("order: removal, promotion", 20),
    ("order: removal, removal", 20),
    ("order: removal, voter", 20),
    ("order: voter, learner", 20),
    ("order: voter, promotion", 20),
    ("order: voter, removal", 20),
    ("order: voter, voter", 20),
    ("partitions", 100),
    ("process pauses", 600),
    ("power losses", 1_000),
    ("processes stopped by a failed job", 300),
    ("quotas cleared", 500),
    ("quotas reached", 500),
    ("reads allowed by a role", 2_000),
    ("reads denied", 2_000),
    ("reads of compacted revisions", 2_000),
    ("disk reads failed", 60),
    ("reads", 200_000),
    ("refusals", 50_000),
    ("segment removals", 10_000),
    ("removed members stopped", 400),
    ("removed members rejected by a peer", 500),
    ("requests without a response", 2_000),
    ("restores from a backup", 50),
    ("revisions", 200_000),
    ("runs sealed", 300_000),
    ("sectors kept", 400_000),
    ("sectors lost", 400_000),
    ("shutdowns of idle members", 80),
    ("snapshots installed", 800),
    ("snapshots timed out", 3),
    ("snapshots lost", 200),
    ("snapshots discarded", 5),
    ("snapshots rejected by a busy receiver", 200),
    ("stale snapshots", 5),
    ("snapshots preempted", 20),
    ("starts from a checkpoint", 2_000),
    ("starts that failed", 100),
    ("starts", 4_000),
    ("states compared", 30_000),
    ("steps amid a sliced entry", 50_000),
    ("syncs failed", 50),
    ("syncs ignored", 5_000),
    ("torn tails cut", 1),
    ("TTLs read", 2_000),
    ("voters added", 100),
    ("watch progress notifications", 40_000),
    ("fragmented watch messages", 5_000),
    ("watch messages", 800_000),
    ("watch streams ended without a leader", 900),
    ("watch streams closed by the client", 4_000),
    ("watch streams lost", 2_000),
    ("watches ended by a compaction", 4_000),
    ("single-member clusters", 50),
    ("seven-member clusters", 30),
    ("writes denied", 2_000),
    ("writes denied by an old auth revision", 200),
    ("writes failed", 70),
    ("writes", 300_000),
];

/// Returns the workloads that had no request pending whenever `fault` occurred.
#[must_use]
pub fn workloads_never_hit(totals: &Totals, fault: &'static str) -> Vec<&'static str> {
    let workloads = WorkloadKind::ALL.map(WorkloadKind::name);
    (workloads.into_iter().chain([WATCH_STORMS]))
        .filter(|workload| !totals.pairs.contains_key(&(fault, *workload)))
        .collect()
}

/// Describes everything that occurred too rarely.
#[must_use]
pub fn gaps(totals: &Totals) -> Vec<String> {
    let mut gaps = Vec::new();
    let mut require = |counts: &EventCounts, name: &str, floor: u64| {
        let times = counts.get(name).copied().unwrap_or_default();
        if times < floor {
            gaps.push(format!("{name}: {times} times, expected at least {floor}"));
        }
    };
    for (name, floor) in MINIMUM_COUNTS {
        require(&totals.counts, name, *floor);
    }
    for input in CORE_INPUTS {
        require(&totals.counts, input, PROCESSES_PER_INPUT_MIN);
    }
    for workload in WorkloadKind::ALL.map(WorkloadKind::name) {
        require(&totals.requests, workload, REQUESTS_PER_WORKLOAD_MIN);
    }
    for fault in FAULTS.iter().filter(|fault| !RARE.contains(fault)) {
        for workload in workloads_never_hit(totals, fault) {
            gaps.push(format!("{fault} during {workload}: never"));
        }
    }
    gaps
}

#[cfg(test)]
mod tests {
    use super::{
        MINIMUM_COUNTS, PROCESSES_PER_INPUT_MIN, REQUESTS_PER_WORKLOAD_MIN, gaps,
        workloads_never_hit,
    };
    use crate::batch::Totals;
    use crate::workload::WorkloadKind;
    use crate::world::{CORE_INPUTS, FAULTS};

    #[test]
    fn each_kind_of_shortfall_is_a_gap() {
        let workloads = WorkloadKind::ALL.map(WorkloadKind::name);
        let mut totals = Totals {
            counts: MINIMUM_COUNTS.iter().copied().collect(),
            requests: workloads.map(|it| (it, REQUESTS_PER_WORKLOAD_MIN)).into(),
            ..Totals::default()
        };
        for fault in FAULTS {
            for workload in workloads_never_hit(&totals, fault) {
                totals.pairs.insert((fault, workload), 1);
            }
        }
        totals
            .counts
            .extend(CORE_INPUTS.iter().map(|it| (*it, PROCESSES_PER_INPUT_MIN)));
        assert_eq!(gaps(&totals), [""; 0]);

        totals.counts.insert("kills", 999);
        totals.counts.remove("processes with input Flush");
        totals.requests.remove("locks");
        totals.pairs.remove(&("kills", "sets"));
        totals.pairs.remove(&("snapshots timed out", "sets"));
        assert_eq!(
            gaps(&totals),
            [
                "kills: 999 times, expected at least 1000",
                "processes with input Flush: 0 times, expected at least 20",
                "locks: 0 times, expected at least 30000",
                "kills during sets: never"
            ]
        );
    }
}
