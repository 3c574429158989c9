//! Authentication across members, snapshots, restarts, and data directories of official releases.

use std::process::Command;

use kvorum_e2e::cluster::Cluster;
use kvorum_e2e::folder;
use kvorum_e2e::grpc::LIMIT;
use kvorum_e2e::peers;
use kvorum_e2e::peers::Subject::{
    self, Kvorum, Official351, Official371, Official3423, Official3614,
};
use kvorum_e2e::process::run;
use kvorum_e2e::server::Server;
use kvorum_proto::authpb::permission::Type::Readwrite;
use kvorum_proto::etcdserverpb as pb;
use rustix::process::Signal;

use crate::client::{self, Client, DENIED, FAST_HASHES, NO_USER, OK, next};
use crate::requests::*;

/// The test client does not retry, so a busy machine must not cause an election.
pub(crate) const STEADY: &str = "--election-timeout=4000";

/// Returns the leader's index in the cluster.
pub(crate) fn leader(cluster: &Cluster, token: &str) -> usize {
    let leads = |member: &usize| {
        let client = Client::connect(cluster.client_port(*member)).with_token(token);
        let status = next::<pb::StatusResponse>(&mut client.begin(&rpc("Maintenance/Status", ())));
        status.is_ok_and(|it| {
            it.header
                .is_some_and(|header| header.member_id == it.leader)
        })
    };
    let running = || (0..cluster.size()).filter(|member| cluster.is_running(*member));
    cluster.wait("leader", || running().find(leads))
}

fn add_ann(root: &Client) {
    root.add_user("ann", &[(Readwrite, "ann/", "ann0")]);
}

#[track_caller]
fn assert_enforced(port: u16) {
    let anonymous = Client::connect(port);
    assert_eq!(anonymous.outcome(&range("ann/key", "")), NO_USER);
    let ann = anonymous.login("ann");
    assert_eq!(ann.outcome(&put("ann/key")), OK);
    assert_eq!(ann.outcome(&put("bob/key")), DENIED);
}

#[test]
fn mixed_cluster_led_by_kvorum_agrees_on_permissions() {
    check_mixed_cluster([Kvorum, Kvorum, Official371]);
}

#[test]
fn mixed_cluster_led_by_etcd_agrees_on_permissions() {
    check_mixed_cluster([Official371, Official371, Kvorum]);
}

/// The last member learns of all users from a snapshot.
fn check_mixed_cluster(subjects: [Subject; 3]) {
    let flags = [
        FAST_HASHES,
        STEADY,
        "--snapshot-count=10",
        "--snapshot-catchup-entries=5",
    ];
    let Some(mut cluster) = Cluster::start(&subjects, &flags) else {
        return;
    };
    cluster.have_lead(0);
    cluster.kill(2);
    let root = Client::connect(cluster.client_port(0)).enable_authentication();
    add_ann(&root);
    (0..250).for_each(|_| root.must(put("filler")));
    cluster.restart(2);
    let metrics = kvorum_e2e::http::get(cluster.client_port(2), "/metrics").expect("an HTTP response");
    assert!(
        metrics
            .body
            .contains("etcd_network_snapshot_receive_success{")
    );

    let members = [0, 1, 2].map(|member_index| Client::connect(cluster.client_port(member_index)));
    root.must(grant_lease(1, 3600));
    root.must(put_with_lease("secret", 1));
    for (member_index, issuer) in members.iter().enumerate() {
        assert_enforced(cluster.client_port(member_index));
        let token = issuer.login("ann").token;
        for member in &members {
            // Official members may look a token up one entry too early; a linearizable read comes first.
            let ann = member.with_token(&token);
            ann.must(range("ann/key", ""));
            for request in [
                put_with_lease("ann/key", 1),
                revoke_lease(1),
                keep_alive(1),
                time_to_live(1, true),
            ] {
                assert_eq!(ann.outcome(&request), DENIED, "{}", request.description);
            }
        }
    }
    // The leader revokes expired leases as root.
    root.must(grant_lease(2, 1));
    root.must(put_with_lease("brief", 2));
    let hashes = members.map(|member| {
        let root = member.login("root");
        cluster.wait("expiry", || {
            (root.ask::<pb::RangeResponse>(range("brief", "")).count == 0).then_some(())
        });
        // The follower forwards the token; the leader accepts it and then finds no such learner.
        let promote = rpc("Cluster/MemberPromote", pb::MemberPromoteRequest { id: 1 });
        assert_eq!(
            root.outcome(&promote),
            "code 5: etcdserver: member not found"
        );
        root.ask::<pb::HashKvResponse>(rpc("Maintenance/HashKV", ()))
            .hash
    });
    assert_eq!(hashes, [hashes[0]; 3]);
    cluster.restart(2);
    assert_enforced(cluster.client_port(2));
}

#[test]
fn lagging_member_catches_up_before_it_judges_a_token_or_write() {
    let Some(cluster) = Cluster::start(&[Kvorum; 3], &[FAST_HASHES, STEADY]) else {
        return;
    };
    let first = cluster.leader();
    let root = Client::connect(cluster.client_port(first)).enable_authentication();
    let lagging = (first + 1) % 3;
    let lagging_client = Client::connect(cluster.client_port(lagging));
    add_ann(&root);
    let old = lagging_client.login("ann");
    cluster.signal(lagging, Signal::STOP);
    // A backlog, so that the calls reach the member before the login does.
    let mut large = put_request("large", 0, false);
    large.value = vec![0; 100_000].into();
    (0..50).for_each(|_| root.must(rpc("KV/Put", large.clone())));
    root.must(grant("ann", Readwrite, "new", ""));
    let new = lagging_client.with_token(&root.login("ann").token);
    let calls = [
        (&old, put("new")),
        (&new, put("new")),
        (&new, watch("new", "")),
        (&new, keep_alive(1)),
        (&new, rpc("KV/RangeStream", range_request("new", ""))),
    ];
    let calls = calls.map(|(client, request)| (client.begin(&request), request));
    cluster.signal(lagging, Signal::CONT);
    for (mut stream, request) in calls {
        assert_eq!(
            client::outcome(&request, &mut stream),
            OK,
            "{}",
            request.description
        );
    }
}

#[test]
fn directory_with_authentication_is_taken_over_and_given_back() {
    let start_on = |subject, source: &Server| {
        let mut server = Server::prepare(subject, &[FAST_HASHES]).expect("the binary is installed");
        folder::copy(&source.data_directory(), &server.data_directory());
        server.restart();
        server
    };
    for (subject, version) in [
        (Official3423, "3.4"),
        (Official351, "3.5"),
        (Official3614, "3.6"),
        (Official371, "3.7"),
    ] {
        // Enabling authentication writes the database. Later changes are only in the log.
        let Some((mut theirs, root)) = client::start(subject, &["--backend-batch-interval=1h"])
        else {
            continue;
        };
        add_ann(&root);
        // Releases before 3.5.5 acknowledge their last write before it is on disk.
        (0..3).for_each(|_| root.must(put("filler")));
        theirs.kill();

        let mut ours = start_on(Kvorum, &theirs);
        assert_enforced(ours.port());
        Client::connect(ours.port())
            .login("root")
            .add_user("bob", &[(Readwrite, "bob/key", "")]);
        ours.restart();
        assert_enforced(ours.port());
        ours.terminate();

        let mut migrate = Command::new(peers::etcdutl());
        migrate.args(["migrate", "--to-etcd", version, "--data-dir"]);
        let migrated = run(migrate.arg(ours.data_directory()), "", LIMIT);
        assert_eq!(migrated.code, Some(0), "{migrated:?}");
        let back = start_on(subject, &ours);
        assert_enforced(back.port());
        Client::connect(back.port())
            .login("bob")
            .must(put("bob/key"));
    }
}

#[test]
fn restored_backup_enforces_its_permissions() {
    let (source, root) = client::start(Kvorum, &[]).expect("Kvorum is built");
    add_ann(&root);
    let backup = source.data_directory().with_file_name("backup");
    let mut save = Command::new(peers::etcdctl());
    save.args([
        "--endpoints",
        &source.endpoint(),
        "--user=root",
        "--password",
        client::PASSWORD,
    ]);
    let saved = run(save.args(["snapshot", "save"]).arg(&backup), "", LIMIT);
    assert_eq!(saved.code, Some(0), "{saved:?}");
    let mut restored = Server::prepare(Kvorum, &[]).expect("Kvorum is built");
    let mut restore = Command::new(peers::etcdutl());
    restore
        .args(["snapshot", "restore", "--data-dir"])
        .args([restored.data_directory(), backup]);
    assert_eq!(run(&mut restore, "", LIMIT).code, Some(0));
    restored.restart();
    assert_enforced(restored.port());
}
