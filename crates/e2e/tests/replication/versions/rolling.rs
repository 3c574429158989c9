//! Rolling upgrades: members are replaced one at a time under a recorded workload.

use std::time::Instant;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::peers::ServerUnderTest::{
    self, Kvorum, Official351, Official371, Official3614, PreviousRelease,
};
use kvorum_e2e::recorder::{RecordingWorkload, find_violations};

use crate::histories::{assert_no_alarm_about_histories, history_of, wait_for_one_history};
use crate::versions::{
    TIMEOUT, get_page, has_logged, keep_leader_until_logged, members_with_alarms,
    migrate_to_official_format, retry_etcdctl,
};

/// Target write rate. A busy machine may not reach it.
const WRITES_PER_SECOND: u64 = 500;

/// Entries between two truncations of the in-memory raft log.
const SNAPSHOT_COUNT: u64 = 300;

/// Entries that a leader keeps for slow followers. 3.5.1 has no flag for it.
const CATCH_UP_ENTRIES: u64 = 500;
const CATCH_UP_ENTRIES_3_5: u64 = 5_000;

/// Number of acknowledged writes to wait for after each member is replaced.
const WRITES_PER_STEP: u64 = 50;

struct RollingUpgrade {
    cluster: TestCluster,
    load: RecordingWorkload,
    started: Instant,
}

impl RollingUpgrade {
    /// Leases are left out at first: an old leader may deny a lease whose grant it has not applied yet.
    fn start(subject: ServerUnderTest, version: &str) -> Option<Self> {
        let cluster = TestCluster::start(
            &[subject; 3],
            &[&format!("--snapshot-count={SNAPSHOT_COUNT}")],
        )?;
        let addresses: Vec<_> = (0..3)
            .map(|member| cluster.client_address(member))
            .collect();
        let load = RecordingWorkload::start_at_rate(&addresses, 1, WRITES_PER_SECOND);
        let rollout = Self {
            cluster,
            load,
            started: Instant::now(),
        };
        rollout.wait_for_cluster_version(version);
        rollout.wait_for_writes(WRITES_PER_STEP);
        Some(rollout)
    }

    fn wait_for_writes(&self, count: u64) {
        let start = self.load.acknowledged_writes();
        // Wait in steps, so that the timeout applies to progress rather than total time.
        for goal in (start..=start + count).step_by(WRITES_PER_STEP as usize) {
            let is_reached = || (self.load.acknowledged_writes() >= goal).then_some(());
            self.cluster.poll_until("writes", is_reached);
        }
    }

    fn wait_for_cluster_version(&self, version: &str) {
        let field = format!(r#""etcdcluster":"{version}.0""#);
        let has_it = |member| {
            get_page(&self.cluster, member, "/version")
                .body
                .contains(&field)
        };
        self.cluster
            .poll_until(&field, || (0..3).all(has_it).then_some(()));
    }

    /// Stops a member, converts its directory for a release if one is given, and chooses the binary of its next start.
    fn stop_and_swap_binary(
        &mut self,
        member: usize,
        convert_for: Option<&str>,
        next: ServerUnderTest,
    ) {
        self.cluster.terminate(member);
        if let Some(version) = convert_for {
            migrate_to_official_format(&self.cluster, member, version);
        }
        let replaced = self.cluster.replace_binary(member, next);
        replaced.expect("the cluster was started with these releases");
        let list = self.cluster.initial_cluster_flag();
        self.cluster
            .replace_flags(member, &["--initial-cluster", &list]);
        if next != Official351 {
            let flag = format!("--snapshot-catchup-entries={CATCH_UP_ENTRIES}");
            self.cluster.add_flags(member, &[&flag]);
        }
    }

    fn restart_member_with_binary(
        &mut self,
        member: usize,
        convert_for: Option<&str>,
        next: ServerUnderTest,
    ) {
        self.stop_and_swap_binary(member, convert_for, next);
        self.cluster.restart(member);
        self.wait_for_writes(WRITES_PER_STEP);
    }

    /// Starts a stopped member so late that it needs a snapshot.
    fn restart_needing_snapshot(&mut self, member: usize, kept_entries: u64) {
        // An official leader keeps its whole log for 30 s after sending any snapshot.
        for _ in 0..30 {
            self.wait_for_writes(kept_entries + 2 * SNAPSHOT_COUNT);
            let earlier = self.cluster.log_lines(member).len();
            self.cluster.restart(member);
            self.wait_for_writes(WRITES_PER_STEP);
            let log = self.cluster.log_lines(member).split_off(earlier).concat();
            if log.contains("received and saved database snapshot") {
                return;
            }
            self.cluster.terminate(member);
        }
        panic!("member {member} never needed a snapshot");
    }

    fn enable_downgrade(&self) {
        self.cluster.poll_until("downgrade", || {
            self.cluster.etcdctl(&["downgrade", "enable", "3.6"]);
            let status = self
                .cluster
                .etcdctl_on(0, &["endpoint", "status", "-w", "json"]);
            status
                .stdout
                .contains(r#""targetVersion":"3.6.0""#)
                .then_some(())
        });
        self.wait_for_cluster_version("3.6");
    }

    fn stop_and_check_history(self) {
        let Self {
            cluster,
            load,
            started,
        } = self;
        eprintln!(
            "{} writes in {:.0?}",
            load.acknowledged_writes(),
            started.elapsed()
        );
        let found = find_violations(&load.stop_and_collect());
        assert!(found.is_empty(), "{}", found.join("\n"));
        cluster.wait_for_equal_hashes();
        assert!(members_with_alarms(&cluster).is_empty());
        assert_no_alarm_about_histories(&cluster);
        assert!(!(0..3).any(|member| has_logged(&cluster, member, r#""digests":"#)));
    }
}

#[test]
fn rolling_upgrade_from_3_5_and_rollback_under_load() {
    let Some(mut rollout) = RollingUpgrade::start(Official351, "3.5") else {
        return;
    };
    rollout.stop_and_swap_binary(0, None, Kvorum);
    rollout.restart_needing_snapshot(0, CATCH_UP_ENTRIES_3_5);
    rollout.restart_member_with_binary(1, None, Kvorum);
    // Rollback is possible while an old member remains. 3.5 publishes itself with a v2 request, which Kvorum
    // must apply.
    rollout.cluster.move_leader_to(0);
    rollout.restart_member_with_binary(1, Some("3.5"), Official351);
    rollout.restart_member_with_binary(2, None, Kvorum);
    rollout.wait_for_cluster_version("3.5");
    assert_eq!(history_of(&rollout.cluster, 0), None);
    rollout.restart_member_with_binary(1, None, Kvorum);
    rollout.wait_for_cluster_version("3.7");
    wait_for_one_history(&rollout.cluster);
    rollout.load.use_leases();

    for (convert_for, next) in [(Some("3.7"), Official371), (None, Kvorum)] {
        rollout.stop_and_swap_binary(0, convert_for, next);
        rollout.restart_needing_snapshot(0, CATCH_UP_ENTRIES);
        rollout.restart_member_with_binary(1, convert_for, next);
        rollout.restart_member_with_binary(2, convert_for, next);
    }
    wait_for_one_history(&rollout.cluster);
    rollout.stop_and_check_history();
}

#[test]
fn history_keeps_its_id_through_a_return_to_the_previous_release() {
    let Some(mut rollout) = RollingUpgrade::start(PreviousRelease, "3.7") else {
        return;
    };
    let roll = |rollout: &mut RollingUpgrade, next| {
        rollout.stop_and_swap_binary(0, None, next);
        rollout.restart_needing_snapshot(0, CATCH_UP_ENTRIES);
        (1..3).for_each(|member| rollout.restart_member_with_binary(member, None, next));
    };
    // This gives the old leaders a short log.
    (1..3).for_each(|member| rollout.restart_member_with_binary(member, None, PreviousRelease));
    roll(&mut rollout, Kvorum);
    let history = wait_for_one_history(&rollout.cluster);
    roll(&mut rollout, PreviousRelease);
    roll(&mut rollout, Kvorum);
    assert_eq!(wait_for_one_history(&rollout.cluster), history);
    rollout.stop_and_check_history();
}

#[test]
fn rolling_upgrade_from_3_6_and_downgrade_under_load() {
    let Some(mut rollout) = RollingUpgrade::start(Official3614, "3.6") else {
        return;
    };
    rollout.restart_member_with_binary(0, None, Kvorum);
    rollout.restart_member_with_binary(0, Some("3.6"), Official3614);
    for member in 0..3 {
        rollout.wait_for_cluster_version("3.6");
        rollout.restart_member_with_binary(member, None, Kvorum);
    }
    rollout.wait_for_cluster_version("3.7");

    // A conversion that comes too late lowers the version in that directory, and the operator goes back to Kvorum.
    rollout.restart_member_with_binary(0, Some("3.6"), Kvorum);
    rollout.wait_for_cluster_version("3.7");

    // A member that was stopped during a downgrade may restart with the same binary.
    rollout.enable_downgrade();
    rollout.restart_member_with_binary(0, None, Kvorum);
    let is_reported = || {
        let doctor = rollout.cluster.kvorum_etcdctl_on(1, &["doctor"]);
        (doctor.stdout).contains("A downgrade to etcd 3.6 is in progress.")
    };
    assert!(is_reported());
    retry_etcdctl(&rollout.cluster, 0, &["downgrade", "cancel"]);
    rollout.wait_for_cluster_version("3.7");
    assert!(!is_reported());

    rollout.enable_downgrade();
    keep_leader_until_logged(
        &rollout.cluster,
        2,
        "remotes server has mismatching etcd version",
    );
    for member in 0..3 {
        let cluster = &rollout.cluster;
        assert!(cluster.wait_for_log_line(member, "The server is ready to downgrade", TIMEOUT));
        assert!(
            get_page(cluster, member, "/version")
                .body
                .contains(r#""storage":"3.6.0""#)
        );
        rollout.restart_member_with_binary(member, None, Official3614);
    }
    let has_ended =
        |member| has_logged(&rollout.cluster, member, "the cluster has been downgraded");
    rollout.cluster.poll_until("end of the downgrade", || {
        (0..3).any(has_ended).then_some(())
    });
    rollout.stop_and_check_history();
}
