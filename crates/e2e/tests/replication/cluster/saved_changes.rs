//! An acknowledged change of membership survives a crash.

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::hung_disk::HungDisk;
use kvorum_e2e::peers::ServerUnderTest::Kvorum;

/// Whichever member leads, and whichever is asked.
#[test]
fn last_voter_serves_after_a_crash_right_after_the_removal() {
    for (leader, asked) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        let flags = ["--strict-reconfig-check=false"];
        let Some(mut cluster) = TestCluster::start(&[Kvorum; 2], &flags) else {
            return;
        };
        cluster.move_leader_to(leader);
        let id = cluster.member_id_hex(1);
        let Some(disk) = HungDisk::slowed(cluster.pid(0), 150) else {
            return;
        };
        cluster.etcdctl_ok_on(asked, &["member", "remove", &id]);
        (0..2).for_each(|member| cluster.kill(member));
        drop(disk);
        cluster.restart(0);
        cluster.put("k", "v");
    }
}
