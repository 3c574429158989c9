//! Importing v2 data from etcd 3.4 and 3.5, and exporting it again.

use std::process::Command;

use kvorum_e2e::cluster::Cluster;
use kvorum_e2e::dice::Dice;
use kvorum_e2e::folder;
use kvorum_e2e::peers::{Subject, etcdutl};
use kvorum_e2e::process::run;
use kvorum_e2e::server::Server;

use crate::client::{Client, LIMIT};
use crate::comparison::random_request;

/// Reads the nodes and an old event. Omits the current index, which every restart increases.
fn contents(client: Client) -> [String; 3] {
    [
        "?recursive=true&sorted=true&quorum=true",
        "/_h?recursive=true&sorted=true",
        "/first?wait=true&waitIndex=1",
    ]
    .map(|query| {
        let transcript = client.transcript(&format!("GET /v2/keys{query}"));
        transcript
            .split_once("\"action\"")
            .unwrap_or_default()
            .1
            .to_owned()
    })
}

fn write_randomly(client: Client, rng: &mut Dice) {
    client.send("PUT /v2/keys/first");
    for _ in 0..100 {
        client.send(&random_request(rng));
    }
}

fn successor(old: &Server, subject: Subject, flags: &[&str]) -> Server {
    let mut new = Server::prepare(subject, flags).expect("the release is installed");
    folder::copy(&old.data_directory(), &new.data_directory());
    new.launch();
    new
}

fn round_trip(subject: Subject, version: &str, snapshot_count: &str) {
    let flags = ["--enable-v2", "--snapshot-count", snapshot_count];
    let Some(mut server) = Server::start(subject, &flags) else {
        return;
    };
    let mut rng = Dice::new(2);
    let client = Client::new(server.port());
    client.expect(201, "PUT /v2/keys/expired ttl=0");
    server.wait("the expiry", || {
        (client.send("GET /v2/keys/expired").status == 404).then_some(())
    });
    for next in [Subject::Kvorum, subject, Subject::Kvorum] {
        let client = Client::new(server.port());
        write_randomly(client, &mut rng);
        let expected = contents(client);
        assert!(expected[0].contains("/first"));
        server.terminate();
        if next == Subject::Kvorum {
            assert!(successor(&server, next, &[]).logs("start with --enable-v2", LIMIT));
        } else {
            let mut migrate = Command::new(etcdutl());
            migrate
                .args(["migrate", "--to-etcd", version, "--data-dir"])
                .arg(server.data_directory());
            assert_eq!(run(&mut migrate, "", LIMIT).code, Some(0));
        }
        server = successor(&server, next, &flags);
        server.wait_ready();
        assert_eq!(contents(Client::new(server.port())), expected, "{next:?}");
    }
}

#[test]
fn v2_data_of_3_4_is_imported_and_exported() {
    round_trip(Subject::Official3423, "3.4", "100000");
}

#[test]
fn v2_data_of_3_5_is_imported_and_exported() {
    round_trip(Subject::Official351, "3.5", "30");
}

#[test]
fn v2_writes_during_a_rolling_upgrade_are_kept() {
    let Some(mut cluster) = Cluster::start(&[Subject::Official351; 3], &["--enable-v2"]) else {
        return;
    };
    let clients = [0, 1, 2].map(|member| Client::new(cluster.client_port(member)));
    cluster.wait("the cluster version", || {
        clients
            .iter()
            .all(|client| client.send("GET /version").json()["etcdcluster"] == "3.5.0")
            .then_some(())
    });
    let read = |cluster: &Cluster, client| {
        cluster.wait("v2 data", || {
            Some(contents(client)).filter(|found| !found[0].is_empty())
        })
    };
    let (mut rng, mut expected) = (Dice::new(3), Default::default());
    for member in 0..3 {
        cluster.leader();
        write_randomly(clients[2], &mut rng);
        expected = read(&cluster, clients[2]);
        cluster.terminate(member);
        cluster.replace_binary(member, Subject::Kvorum).unwrap();
        cluster.restart(member);
        if member == 0 {
            clients[0].expect(500, "GET /v2/keys");
        }
    }
    for client in clients {
        assert_eq!(read(&cluster, client), expected);
    }
    // A new member must not be sent the old v2 requests.
    let new = cluster.add(Subject::Kvorum, false).unwrap();
    cluster.restart(new);
    assert_eq!(
        read(&cluster, Client::new(cluster.client_port(new))),
        expected
    );
    cluster.same_hash();
}
