//! A Kvorum leader with two etcd followers behind bad links. etcd does not check a leader's appends: after an invalid
//! one it acknowledges entries that it lacks, and soon panics.

use std::net::TcpListener;
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::network::{FaultInjectingProxy, LinkFaults};
use kvorum_e2e::peers::ServerUnderTest::{Kvorum, Official371};
use kvorum_e2e::rng::TestRng;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

const LEADER: usize = 0;
const WRITERS: usize = 16;
/// How long each set of faults lasts. Shorter than the election timeout, so that Kvorum keeps leading.
const ROUND: Duration = Duration::from_secs(2);

#[test]
fn etcd_followers_survive_bad_links() {
    run_with_bad_links(1, 4);
}

mod full_tier {
    #[test]
    fn etcd_followers_survive_ten_minutes_of_bad_links() {
        super::run_with_bad_links(15, 20);
    }
}

/// In two phases out of three the followers cannot dial the leader. Its messages then reach them as single requests,
/// which overtake each other and fail one by one.
fn run_with_bad_links(phases: u64, rounds: u64) {
    let subjects = [Kvorum, Official371, Official371];
    let Some(mut cluster) = TestCluster::new_unstarted(&subjects, &["--election-timeout=4000"])
    else {
        return;
    };
    let network = FaultInjectingProxy::between_members(&mut cluster, 1);
    cluster.launch_all();
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let silent_url = format!("http://{}", silent.local_addr().expect("it is bound"));
    let mut rng = TestRng::new(1);
    let mut writes = 0;
    for phase in 0..phases {
        cluster.move_leader_to(LEADER);
        let url = match phase % 3 {
            2 => cluster.peer_url(LEADER),
            _ => silent_url.clone(),
        };
        let id = cluster.member_id_hex(LEADER);
        cluster.change_membership(&["member", "update", &id, "--peer-urls", &url]);
        cluster.wait_for_equal_hashes();
        network.reset_all_connections();
        for round in 0..rounds {
            inject_faults(&network, round, &mut rng);
            writes += write_for_one_round(&cluster);
            network.heal();
            assert_no_member_is_harmed(&mut cluster);
        }
        cluster.put("last", "v");
        let (_, revision) = cluster.wait_for_equal_hashes();
        assert!(revision > writes, "{writes} writes, revision {revision}");
        assert_no_member_is_harmed(&mut cluster);
    }
    let resets = network.connection_reset_count();
    eprintln!("{writes} writes, {resets} connections reset");
    assert!(
        writes > 0 && resets > 0,
        "the load or the faults did nothing"
    );
}

/// One follower gets a slow and lossy link. The other mostly keeps a good one, so that commits go on.
fn inject_faults(network: &FaultInjectingProxy, round: u64, rng: &mut TestRng) {
    let (bad, other) = rng.pick(&[(1, 2), (2, 1)]);
    let slow = LinkFaults {
        delay: Duration::from_millis(rng.random_below(10)),
        jitter: Duration::from_millis(rng.random_below(30)),
        ..LinkFaults::default()
    };
    let lossy = LinkFaults {
        reset_one_in: rng.pick(&[10, 30, 100]),
        ..slow
    };
    let cut = LinkFaults {
        is_cut: true,
        ..slow
    };
    network.set_link_faults(LEADER, bad, slow);
    network.set_link_faults(bad, LEADER, lossy);
    match round % 8 {
        3 => network.set_link_faults(bad, LEADER, cut),
        5 => network.set_link_faults(LEADER, other, lossy),
        7 => network.set_link_faults(LEADER, bad, cut),
        _ => {}
    }
}

/// Returns the number of acknowledged writes.
fn write_for_one_round(cluster: &TestCluster) -> i64 {
    block_on(async {
        let open = RawGrpcConnection::open(cluster.client_port(LEADER)).await;
        let connection = open.expect("the leader accepts connections");
        let (end, mut writers) = (Instant::now() + ROUND, JoinSet::new());
        for writer in 0..WRITERS {
            let (connection, key) = (connection.clone(), writer.to_string());
            writers.spawn(async move {
                let mut writes = 0;
                while let Ok(result) = timeout_at(end, connection.put_value_of_size(&key, 8)).await
                {
                    writes += i64::from(result.is_ok());
                }
                writes
            });
        }
        writers.join_all().await.into_iter().sum()
    })
}

fn assert_no_member_is_harmed(cluster: &mut TestCluster) {
    for member in 0..cluster.size() {
        let mut lines = cluster.log_lines(member).into_iter();
        let harm = lines.find(|it| it.contains("panic") || it.contains("from peer refused"));
        assert_eq!(harm, None, "member {member}");
        assert_eq!(cluster.take_exit_status(member), None, "member {member}");
    }
}
