//! Tests a cluster in which one member's disk fills up suddenly. `space.rs` covers gradual exhaustion, which
//! members survive.

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::http;
use kvorum_e2e::small_disk::SmallDisk;
use kvorum_e2e::warnings::{self, causes};

use crate::faults::trial::{ClusterUnderLoad, FaultyMember};
use crate::faults::worker_threads::launch_with_varied_worker_threads;
use crate::faults::{fault_repetitions, servers_under_test};

/// Frequent checkpoints make the member need more disk space soon.
const FREQUENT_CHECKPOINTS: [&str; 1] = ["--snapshot-count=100"];
/// A disk size that fits the WAL, the reserve and the workload.
const DISK_BYTES: u64 = 512 << 20;

#[test]
fn full_disk_stops_only_the_affected_member() {
    warnings::allow(causes::EXIT);
    for &subject in servers_under_test() {
        let Some(mut cluster) = TestCluster::new_unstarted(&[subject; 3], &FREQUENT_CHECKPOINTS)
        else {
            return;
        };
        let test = "full_disk_stops_only_the_affected_member";
        let Some(disk) = SmallDisk::mount_for_member(&mut cluster, 2, DISK_BYTES, test) else {
            return;
        };
        launch_with_varied_worker_threads(&mut cluster);
        let mut trial = ClusterUnderLoad::from_running_cluster("full disk", subject, cluster);
        for next in (0..fault_repetitions()).flat_map(|_| [2, 1]) {
            // Fill member 2's disk once while it leads and once while it follows.
            trial.move_leader(&[0, 1, 2], next);
            let id = trial.cluster.member_id_hex(2);
            let (status, after) = disk.keep_full(|| trial.cluster.wait_exit(2));
            eprintln!("full disk: the member exited after {after:?}: {status}");
            let log = trial.cluster.log_lines(2);
            let reports_enospc =
                |line: &String| line.to_lowercase().contains("no space left on device");
            assert!(
                !status.success() && log.iter().any(reports_enospc),
                "{status}"
            );
            disarm_alarms_after_peer_exit(&trial.cluster, &id);
            let role = if next == 2 { "leader" } else { "follower" };
            trial.assert_available(
                &format!("{role} out of disk space"),
                &[FaultyMember::Unresponsive(2)],
            );
            disk.remove_ballast();
            trial.cluster.launch(2);
            trial.cluster.wait_ready(2);
            trial.heal_and_wait_for_leader();
            trial.assert_available("disk space freed", &[]);
        }
        trial.stop_and_check_history();
    }
}

/// A Kvorum member may raise NOSPACE just before it exits. Wait for its connections to close, so that the
/// alarm cannot arrive after the disarm.
fn disarm_alarms_after_peer_exit(cluster: &TestCluster, peer_id: &str) {
    for member in [0, 1] {
        cluster.poll_until("loss of the peer", || {
            let page = http::get(cluster.client_port(member), "/metrics").ok()?;
            let samples = http::parse_metric_samples(&page.body);
            let is_peer_series = |name: &str| {
                let end = format!("Remote=\"{peer_id}\"}}");
                name.starts_with("etcd_network_active_peers{") && name.ends_with(&end)
            };
            let active = samples.iter().find(|(name, _)| is_peer_series(name));
            active.is_none_or(|(_, count)| *count == 0.0).then_some(())
        });
    }
    cluster.poll_until("successful alarm disarm", || {
        let disarmed = cluster.etcdctl(&["alarm", "disarm"]);
        (disarmed.code == Some(0)).then_some(())
    });
}
