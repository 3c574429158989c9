//! Tests importing v2 data from etcd 3.4 and 3.5, and exporting it again.

use std::process::Command;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::folder;
use kvorum_e2e::peers::{ServerUnderTest, kvorum_etcdutl_binary};
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::rng::TestRng;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_e2e::warnings::{self, causes};

use crate::v2::client::{TIMEOUT, V2Client};
use crate::v2::comparison::random_request;

/// Reads the nodes and an old event. Omits the current index, which every restart increases.
fn read_v2_contents(client: V2Client) -> [String; 3] {
    [
        "?recursive=true&sorted=true&quorum=true",
        "/_h?recursive=true&sorted=true",
        "/first?wait=true&waitIndex=1",
    ]
    .map(|query| {
        let transcript = client.send_and_normalize_response(&format!("GET /v2/keys{query}"));
        transcript
            .split_once("\"action\"")
            .unwrap_or_default()
            .1
            .to_owned()
    })
}

fn send_random_v2_requests(client: V2Client, rng: &mut TestRng) {
    client.send("PUT /v2/keys/first");
    for _ in 0..100 {
        client.send(&random_request(rng));
    }
}

fn launch_on_copied_directory(
    old: &SingleMemberServer,
    subject: ServerUnderTest,
    flags: &[&str],
) -> SingleMemberServer {
    let mut new =
        SingleMemberServer::new_unstarted(subject, flags).expect("the release is installed");
    folder::copy_recursively(&old.data_directory(), &new.data_directory());
    new.launch();
    new
}

fn check_v2_migration_round_trip(subject: ServerUnderTest, version: &str, snapshot_count: &str) {
    warnings::allow(causes::EXIT);
    let flags = ["--enable-v2", "--snapshot-count", snapshot_count];
    let Some(mut server) = SingleMemberServer::start(subject, &flags) else {
        return;
    };
    let mut rng = TestRng::new(2);
    let client = V2Client::new(server.port());
    client.expect_status(201, "PUT /v2/keys/expired ttl=0");
    server.poll_until("the expiry", || {
        (client.send("GET /v2/keys/expired").status == 404).then_some(())
    });
    for next in [ServerUnderTest::Kvorum, subject, ServerUnderTest::Kvorum] {
        let client = V2Client::new(server.port());
        send_random_v2_requests(client, &mut rng);
        let expected = read_v2_contents(client);
        assert!(expected[0].contains("/first"));
        server.terminate();
        if next == ServerUnderTest::Kvorum {
            assert!(
                launch_on_copied_directory(&server, next, &[])
                    .wait_for_log_line("start with --enable-v2", TIMEOUT)
            );
        } else {
            let mut migrate = Command::new(kvorum_etcdutl_binary());
            migrate
                .args(["migrate", "--to-etcd", version, "--data-dir"])
                .arg(server.data_directory());
            assert_eq!(run_to_completion(&mut migrate, "", TIMEOUT).code, Some(0));
        }
        server = launch_on_copied_directory(&server, next, &flags);
        server.wait_ready();
        assert_eq!(
            read_v2_contents(V2Client::new(server.port())),
            expected,
            "{next:?}"
        );
    }
}

#[test]
fn v2_data_of_3_4_is_imported_and_exported() {
    check_v2_migration_round_trip(ServerUnderTest::Official3423, "3.4", "100000");
}

#[test]
fn v2_data_of_3_5_is_imported_and_exported() {
    check_v2_migration_round_trip(ServerUnderTest::Official351, "3.5", "30");
}

#[test]
fn v2_writes_during_a_rolling_upgrade_are_kept() {
    let Some(mut cluster) =
        TestCluster::start(&[ServerUnderTest::Official351; 3], &["--enable-v2"])
    else {
        return;
    };
    let clients = [0, 1, 2].map(|member| V2Client::new(cluster.client_port(member)));
    cluster.poll_until("the cluster version", || {
        clients
            .iter()
            .all(|client| client.send("GET /version").next_json()["etcdcluster"] == "3.5.0")
            .then_some(())
    });
    let read = |cluster: &TestCluster, client| {
        cluster.poll_until("v2 data", || {
            Some(read_v2_contents(client)).filter(|found| !found[0].is_empty())
        })
    };
    let (mut rng, mut expected) = (TestRng::new(3), Default::default());
    for member in 0..3 {
        cluster.wait_for_leader();
        send_random_v2_requests(clients[2], &mut rng);
        expected = read(&cluster, clients[2]);
        cluster.terminate(member);
        cluster
            .replace_binary(member, ServerUnderTest::Kvorum)
            .unwrap();
        cluster.restart(member);
        if member == 0 {
            clients[0].expect_status(500, "GET /v2/keys");
        }
    }
    for client in clients {
        assert_eq!(read(&cluster, client), expected);
    }
    // A new member must not be sent the old v2 requests.
    let new = cluster.add_member(ServerUnderTest::Kvorum, false).unwrap();
    cluster.restart(new);
    assert_eq!(
        read(&cluster, V2Client::new(cluster.client_port(new))),
        expected
    );
    cluster.wait_for_equal_hashes();
}
