//! Followers that lack more than the leader keeps in memory.

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::http;
use kvorum_e2e::peers::ServerUnderTest::{Kvorum, Official371};

#[test]
fn absent_follower_catches_up_from_the_wal() {
    for follower in [Kvorum, Official371] {
        let flags = [
            "--max-wals=1",
            "--snapshot-count=20",
            "--election-timeout=5000",
            "--unsafe-no-fsync",
        ];
        let Some(mut cluster) = TestCluster::new_unstarted(&[Kvorum, Kvorum, follower], &flags)
        else {
            return;
        };
        cluster.add_flags(
            0,
            &["--kvorum-memory-limit=128Mi", "--kvorum-checkpoint-pause=0"],
        );
        cluster.launch_all();
        cluster.move_leader_to(0);
        cluster.wait_for_equal_hashes();
        cluster.terminate(2);
        block_on(async {
            let leader = RawGrpcConnection::open(cluster.client_port(0))
                .await
                .expect("the leader serves");
            for _ in 0..300 {
                leader
                    .put_value_of_size("key", 500_000)
                    .await
                    .expect("a put");
            }
        });
        cluster.restart(2);
        cluster.wait_for_equal_hashes();
        let page = http::get(cluster.client_port(0), "/metrics").expect("metrics");
        assert!(http::parse_metric_samples(&page.body)["kvorum_wal_entries_read_total"] > 200.0);
        assert!(
            !cluster
                .log_lines(0)
                .concat()
                .contains("sending database snapshot")
        );
    }
}
