//! One member's disk fills up suddenly. `space.rs` covers gradual exhaustion, which members survive.

use kvorum_e2e::cluster::Cluster;
use kvorum_e2e::http;
use kvorum_e2e::small_disk::SmallDisk;

use crate::trial::{Sick, Trial};
use crate::{rounds, subjects};

/// Makes the member need more disk space soon.
const OFTEN: [&str; 1] = ["--snapshot-count=100"];
/// Enough for the WAL, the reserve and the workload.
const DISK_BYTES: u64 = 512 << 20;

#[test]
fn a_disk_that_takes_no_more_ends_one_member_only() {
    for &subject in subjects() {
        let Some(mut cluster) = Cluster::prepare(&[subject; 3], &OFTEN) else {
            return;
        };
        let test = "full_disk_stops_only_the_affected_member";
        let Some(disk) = SmallDisk::give(&mut cluster, 2, DISK_BYTES, test) else {
            return;
        };
        cluster.launch_all();
        let mut trial = Trial::on("full disk", subject, cluster);
        for next in (0..rounds()).flat_map(|_| [2, 1]) {
            // Once as leader and once as follower.
            trial.move_leader(&[0, 1, 2], next);
            let id = trial.cluster.id(2);
            let (status, after) = disk.keep_full(|| trial.cluster.wait_exit(2));
            eprintln!("full disk: the member exited after {after:?}: {status}");
            let log = trial.cluster.log(2);
            let reports_enospc = |line: &String| line.to_lowercase().contains("no space left on device");
            assert!(!status.success() && log.iter().any(reports_enospc), "{status}");
            take_alarm_back(&trial.cluster, &id);
            let role = if next == 2 { "leader" } else { "follower" };
            trial.endure(&format!("{role} out of disk space"), &[Sick::Mute(2)]);
            disk.remove_ballast();
            trial.cluster.launch(2);
            trial.cluster.wait_ready(2);
            trial.recover();
            trial.endure("disk space freed", &[]);
        }
        trial.finish();
    }
}

/// A Kvorum member may raise NOSPACE just before it exits. Wait for its connections to close, so that the
/// alarm cannot arrive after the disarm.
fn take_alarm_back(cluster: &Cluster, peer_id: &str) {
    for member in [0, 1] {
        cluster.wait("loss of the peer", || {
            let page = http::get(cluster.client_port(member), "/metrics").ok()?;
            let samples = http::samples(&page.body);
            let is_peer_series = |name: &str| {
                let end = format!("Remote=\"{peer_id}\"}}");
                name.starts_with("etcd_network_active_peers{") && name.ends_with(&end)
            };
            let active = samples.iter().find(|(name, _)| is_peer_series(name));
            active.is_none_or(|(_, count)| *count == 0.0).then_some(())
        });
    }
    cluster.wait("successful alarm disarm", || {
        let disarmed = cluster.etcdctl(&["alarm", "disarm"]);
        (disarmed.code == Some(0)).then_some(())
    });
}
