//! Tests that authentication works across members, snapshots, restarts, and migrations from and to official
//! etcd.

use std::process::Command;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::folder;
use kvorum_e2e::grpc::LIMIT;
use kvorum_e2e::peers;
use kvorum_e2e::peers::ServerUnderTest::{
    self, Kvorum, Official351, Official371, Official3423, Official3614,
};
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_proto::authpb::permission::Type::Readwrite;
use kvorum_proto::etcdserverpb as pb;
use rustix::process::Signal;

use crate::auth::client::{self, AuthClient, DENIED, FAST_HASHES, NO_USER, OK, next_response};
use crate::auth::requests::*;

/// The test client does not retry, so a busy machine must not cause an election.
pub(crate) const LONG_ELECTION_TIMEOUT: &str = "--election-timeout=4000";

/// Returns the leader's index in the cluster.
pub(crate) fn wait_for_leader(cluster: &TestCluster, token: &str) -> usize {
    let leads = |member: &usize| {
        let client = AuthClient::connect(cluster.client_port(*member)).with_token(token);
        let status = next_response::<pb::StatusResponse>(
            &mut client.start_call(&rpc("Maintenance/Status", ())),
        );
        status.is_ok_and(|it| {
            it.header
                .is_some_and(|header| header.member_id == it.leader)
        })
    };
    let running = || (0..cluster.size()).filter(|member| cluster.is_running(*member));
    cluster.poll_until("leader", || running().find(leads))
}

fn add_user_ann(root: &AuthClient) {
    root.add_user("ann", &[(Readwrite, "ann/", "ann0")]);
}

#[track_caller]
fn assert_permissions_enforced(port: u16) {
    let anonymous = AuthClient::connect(port);
    assert_eq!(anonymous.call_status(&range("ann/key", "")), NO_USER);
    let ann = anonymous.login("ann");
    assert_eq!(ann.call_status(&put("ann/key")), OK);
    assert_eq!(ann.call_status(&put("bob/key")), DENIED);
}

#[test]
fn mixed_cluster_led_by_kvorum_agrees_on_permissions() {
    check_mixed_cluster_enforces_permissions([Kvorum, Kvorum, Official371]);
}

#[test]
fn mixed_cluster_led_by_etcd_agrees_on_permissions() {
    check_mixed_cluster_enforces_permissions([Official371, Official371, Kvorum]);
}

/// Checks that all members of a mixed cluster enforce the same permissions. The last member learns of all
/// users from a snapshot.
fn check_mixed_cluster_enforces_permissions(subjects: [ServerUnderTest; 3]) {
    let flags = [
        FAST_HASHES,
        LONG_ELECTION_TIMEOUT,
        "--snapshot-count=10",
        "--snapshot-catchup-entries=5",
    ];
    let Some(mut cluster) = TestCluster::start(&subjects, &flags) else {
        return;
    };
    cluster.move_leader_to(0);
    cluster.kill(2);
    let root = AuthClient::connect(cluster.client_port(0)).enable_authentication();
    add_user_ann(&root);
    (0..250).for_each(|_| root.assert_ok(put("filler")));
    cluster.wait_until_log_is_shorter(0, 250);
    cluster.restart(2);
    let metrics =
        kvorum_e2e::http::get(cluster.client_port(2), "/metrics").expect("an HTTP response");
    assert!(
        metrics
            .body
            .contains("etcd_network_snapshot_receive_success{")
    );

    let members =
        [0, 1, 2].map(|member_index| AuthClient::connect(cluster.client_port(member_index)));
    root.assert_ok(grant_lease(1, 3600));
    root.assert_ok(put_with_lease("secret", 1));
    for (member_index, issuer) in members.iter().enumerate() {
        assert_permissions_enforced(cluster.client_port(member_index));
        let token = issuer.login("ann").token;
        for member in &members {
            // Official members may look a token up one entry too early; a linearizable read comes first.
            let ann = member.with_token(&token);
            ann.assert_ok(range("ann/key", ""));
            for request in [
                put_with_lease("ann/key", 1),
                revoke_lease(1),
                keep_alive(1),
                time_to_live(1, true),
            ] {
                assert_eq!(ann.call_status(&request), DENIED, "{}", request.description);
            }
        }
    }
    // The leader revokes expired leases as root.
    root.assert_ok(grant_lease(2, 1));
    root.assert_ok(put_with_lease("brief", 2));
    let hashes = members.map(|member| {
        let root = member.login("root");
        cluster.poll_until("expiry", || {
            (root
                .expect_response::<pb::RangeResponse>(range("brief", ""))
                .count
                == 0)
                .then_some(())
        });
        // The follower forwards the token; the leader accepts it and then finds no such learner.
        let promote = rpc("Cluster/MemberPromote", pb::MemberPromoteRequest { id: 1 });
        assert_eq!(
            root.call_status(&promote),
            "code 5: etcdserver: member not found"
        );
        root.expect_response::<pb::HashKvResponse>(rpc("Maintenance/HashKV", ()))
            .hash
    });
    assert_eq!(hashes, [hashes[0]; 3]);
    cluster.restart(2);
    assert_permissions_enforced(cluster.client_port(2));
}

#[test]
fn lagging_member_catches_up_before_checking_authorization() {
    let Some(cluster) = TestCluster::start(&[Kvorum; 3], &[FAST_HASHES, LONG_ELECTION_TIMEOUT])
    else {
        return;
    };
    let first = cluster.wait_for_leader();
    let root = AuthClient::connect(cluster.client_port(first)).enable_authentication();
    let lagging = (first + 1) % 3;
    let lagging_client = AuthClient::connect(cluster.client_port(lagging));
    add_user_ann(&root);
    let old = lagging_client.login("ann");
    cluster.signal(lagging, Signal::STOP);
    // Create a replication backlog, so that the calls reach the member before it has applied the login.
    let mut large = put_request("large", 0, false);
    large.value = vec![0; 100_000].into();
    (0..50).for_each(|_| root.assert_ok(rpc("KV/Put", large.clone())));
    root.assert_ok(grant_permission("ann", Readwrite, "new", ""));
    let new = lagging_client.with_token(&root.login("ann").token);
    let calls = [
        (&old, put("new")),
        (&new, put("new")),
        (&new, watch("new", "")),
        (&new, keep_alive(1)),
        (&new, rpc("KV/RangeStream", range_request("new", ""))),
    ];
    let calls = calls.map(|(client, request)| (client.start_call(&request), request));
    cluster.signal(lagging, Signal::CONT);
    for (mut stream, request) in calls {
        assert_eq!(
            client::read_call_status(&request, &mut stream),
            OK,
            "{}",
            request.description
        );
    }
}

#[test]
fn authentication_survives_migration_from_and_to_etcd() {
    let start_on = |subject, source: &SingleMemberServer| {
        let mut server = SingleMemberServer::new_unstarted(subject, &[FAST_HASHES])
            .expect("the binary is installed");
        folder::copy_recursively(&source.data_directory(), &server.data_directory());
        server.restart();
        server
    };
    for (subject, version) in [
        (Official3423, "3.4"),
        (Official351, "3.5"),
        (Official3614, "3.6"),
        (Official371, "3.7"),
    ] {
        // Enabling authentication makes etcd flush its database. Later changes are only in its WAL.
        let Some((mut theirs, root)) =
            client::start_with_auth(subject, &["--backend-batch-interval=1h"])
        else {
            continue;
        };
        add_user_ann(&root);
        // Releases before 3.5.5 acknowledge their last write before it is on disk.
        (0..3).for_each(|_| root.assert_ok(put("filler")));
        theirs.kill();

        let mut ours = start_on(Kvorum, &theirs);
        assert_permissions_enforced(ours.port());
        AuthClient::connect(ours.port())
            .login("root")
            .add_user("bob", &[(Readwrite, "bob/key", "")]);
        ours.restart();
        assert_permissions_enforced(ours.port());
        ours.terminate();

        let mut migrate = Command::new(peers::kvorum_etcdutl_binary());
        migrate.args(["migrate", "--to-etcd", version, "--data-dir"]);
        let migrated = run_to_completion(migrate.arg(ours.data_directory()), "", LIMIT);
        assert_eq!(migrated.code, Some(0), "{migrated:?}");
        let back = start_on(subject, &ours);
        assert_permissions_enforced(back.port());
        AuthClient::connect(back.port())
            .login("bob")
            .assert_ok(put("bob/key"));
    }
}

#[test]
fn restored_backup_enforces_its_permissions() {
    let (source, root) = client::start_with_auth(Kvorum, &[]).expect("Kvorum is built");
    add_user_ann(&root);
    let backup = source.data_directory().with_file_name("backup");
    let mut save = Command::new(peers::kvorum_etcdctl_binary());
    save.args([
        "--endpoints",
        &source.endpoint(),
        "--user=root",
        "--password",
        client::PASSWORD,
    ]);
    let saved = run_to_completion(save.args(["snapshot", "save"]).arg(&backup), "", LIMIT);
    assert_eq!(saved.code, Some(0), "{saved:?}");
    let mut restored = SingleMemberServer::new_unstarted(Kvorum, &[]).expect("Kvorum is built");
    let mut restore = Command::new(peers::kvorum_etcdutl_binary());
    restore
        .args(["snapshot", "restore", "--data-dir"])
        .args([restored.data_directory(), backup]);
    assert_eq!(run_to_completion(&mut restore, "", LIMIT).code, Some(0));
    restored.restart();
    assert_permissions_enforced(restored.port());
}
