//! The peer port shows log entries and flags only to callers that the client port would not keep out.

use std::process::Command;

use kvorum_e2e::certificates::TestCa;
use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::LIMIT;
use kvorum_e2e::http;
use kvorum_e2e::peers::ServerUnderTest::{Kvorum, Official3423};
use kvorum_e2e::peers::kvorum_etcdutl_binary;
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::warnings::{self, causes};
use serde_json::json;

use crate::routes::setup::{self, FLAGS, call, send};

const GUARDED: [&str; 3] = [
    "/kvorum/entry/999",
    "/kvorum/live/flags",
    "/kvorum/live/slow",
];
const OPEN: [&str; 3] = [
    "/kvorum/entry-id/999",
    "/kvorum/live",
    "/kvorum/live/history",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PeerSecurity {
    Plaintext,
    AutoTls,
    Certificates,
}

/// Starts a member whose certificates, and those of its callers, are `node.pem` and `ca.pem` in its folder.
fn start_member(peers: PeerSecurity, requires_client_certificates: bool) -> Option<TestCluster> {
    let mut cluster = TestCluster::new_unstarted(&[Kvorum], &FLAGS)?;
    TestCa::new(cluster.folder(), "ca").issue_certificate("node", "node", &["127.0.0.1"]);
    if peers != PeerSecurity::Plaintext {
        cluster.enable_peer_tls();
    }
    let peer_flags: &[_] = match peers {
        PeerSecurity::Plaintext => &[],
        PeerSecurity::AutoTls => &["--peer-auto-tls"],
        PeerSecurity::Certificates => &[
            "--peer-cert-file=node.pem",
            "--peer-key-file=node.key",
            "--peer-trusted-ca-file=ca.pem",
        ],
    };
    cluster.add_flags(0, peer_flags);
    if requires_client_certificates {
        cluster.enable_client_tls(vec!["--insecure-skip-tls-verify".to_owned()]);
        cluster.add_flags(
            0,
            &[
                "--cert-file=node.pem",
                "--key-file=node.key",
                "--trusted-ca-file=ca.pem",
            ],
        );
    }
    cluster.launch_all();
    Some(cluster)
}

/// Returns the response with its head. The caller offers its certificate, which counts only if it is verified.
fn fetch_from_peer_port(cluster: &TestCluster, path: &str, header: &str) -> String {
    let mut curl = Command::new("curl");
    curl.current_dir(cluster.folder())
        .args(["-q", "--noproxy", "*"]);
    curl.args([
        "-sSik", "--cert", "node.pem", "--key", "node.key", "-o", "page", "-H", header,
    ]);
    let output = run_to_completion(curl.arg(cluster.peer_url(0) + path), "", LIMIT);
    assert_eq!(output.stderr, "");
    String::from_utf8_lossy(&std::fs::read(cluster.folder().join("page")).expect("a page"))
        .into_owned()
}

#[track_caller]
fn assert_guarded_routes_are_served(cluster: &TestCluster, is_served: bool, setup: &str) {
    let members = fetch_from_peer_port(cluster, "/members", "Accept: */*");
    let header = members
        .lines()
        .find(|line| line.starts_with("X-Etcd-Cluster-Id"))
        .expect("the cluster ID");
    for path in GUARDED.into_iter().chain(OPEN) {
        let page = fetch_from_peer_port(cluster, path, header);
        let is_expected = match is_served || OPEN.contains(&path) {
            true => page.starts_with("HTTP/1.1 200"),
            false => page.starts_with("HTTP/1.1 403") && page.contains("--peer-trusted-ca-file"),
        };
        assert!(is_expected, "{setup}: {path}: {page}");
    }
}

#[test]
fn protected_cluster_shows_entries_and_flags_only_to_verified_peers() {
    for peers in [
        PeerSecurity::Plaintext,
        PeerSecurity::AutoTls,
        PeerSecurity::Certificates,
    ] {
        let is_verified = peers == PeerSecurity::Certificates;
        let (Some(cluster), Some(with_certificates)) =
            (start_member(peers, false), start_member(peers, true))
        else {
            return;
        };
        assert_guarded_routes_are_served(&cluster, true, &format!("{peers:?}, open"));
        setup::enable_users(cluster.client_port(0));
        assert_guarded_routes_are_served(&cluster, is_verified, &format!("{peers:?}, users"));
        assert_guarded_routes_are_served(
            &with_certificates,
            is_verified,
            &format!("{peers:?}, certificates"),
        );
    }
}

#[test]
fn entry_ids_hold_only_numbers() {
    let Some(cluster) = setup::start_member(Kvorum, &[]) else {
        return;
    };
    setup::enable_users(cluster.client_port(0));
    setup::log_in(cluster.client_port(0), "root");
    for index in 1..12 {
        let id = send(
            cluster.peer_port(0),
            format!("GET /kvorum/entry-id/{index}"),
            "",
            "",
        );
        let length: usize = id.headers["content-length"].parse().unwrap();
        assert!(id.status == 200 && length <= 15, "{id:?}");
    }
}

/// v2 users exist without v3 authentication only if they come from etcd.
#[test]
fn v2_users_guard_entries_before_and_after_their_import() {
    warnings::allow(causes::USERS);
    let Some(mut cluster) = TestCluster::start(&[Official3423; 2], &["--enable-v2"]) else {
        return;
    };
    let root = r#"{"user":"root","password":"secret"}"#;
    assert_eq!(
        send(cluster.client_port(0), "PUT /v2/auth/users/root", "", root).status,
        201
    );
    for member in 0..2 {
        cluster.terminate(member);
    }
    for member in 0..2 {
        cluster
            .replace_binary(member, Kvorum)
            .expect("Kvorum is built");
    }
    let assert_guarded = |cluster: &TestCluster| {
        let port = cluster.peer_port(0);
        // The member list waits for the replay of the log, during which every entry is guarded.
        cluster.poll_until("the replay", || {
            http::get(port, "/members")
                .ok()
                .filter(|it| it.status == 200)
        });
        assert_eq!(send(port, "GET /kvorum/entry/999", "", "").status, 403);
    };
    // Without a quorum, nothing is imported.
    cluster.launch(0);
    assert_guarded(&cluster);
    cluster.launch(1);
    cluster.poll_until("the import", || {
        http::get(cluster.client_port(0), "/v2/auth/users/root")
            .ok()
            .filter(|it| it.status == 200)
    });
    assert_guarded(&cluster);
}

/// Two members were restored and continued while the third was down, so it must notice the other history although
/// it may not read their entries.
#[test]
fn member_detects_another_history_through_guarded_peer_ports() {
    let Some(mut cluster) = TestCluster::start(&[Kvorum; 3], &FLAGS) else {
        return;
    };
    let write = |cluster: &TestCluster, count| {
        let port = cluster.client_port(1);
        let login = format!("Authorization: {}\r\n", setup::log_in(port, "root"));
        for _ in 0..count {
            call(port, "kv/put", &login, json!({ "key": "YQ==" }));
        }
    };
    cluster.move_leader_to(1);
    setup::enable_users(cluster.client_port(1));
    let backup = cluster.folder().join("backup").display().to_string();
    cluster.etcdctl_ok_on(1, &["--user=root:secret", "snapshot", "save", &backup]);
    // The same history lets a member restart.
    cluster.restart(0);
    write(&cluster, 5);
    for member in 0..3 {
        cluster.kill(member);
    }
    for member in 1..3 {
        cluster.wipe_data(member);
        let mut restore = Command::new(kvorum_etcdutl_binary());
        restore.args([
            "snapshot",
            "restore",
            &backup,
            "--name",
            &format!("n{member}"),
        ]);
        restore.args(["--initial-cluster", &cluster.initial_cluster_flag()]);
        restore.args(["--initial-advertise-peer-urls", &cluster.peer_url(member)]);
        run_to_completion(
            restore
                .arg("--data-dir")
                .arg(cluster.data_directory(member)),
            "",
            LIMIT,
        );
        cluster.launch(member);
    }
    for member in 1..3 {
        cluster.wait_ready(member);
    }
    write(&cluster, 30);
    // Without an ID, as after an upgrade, only the logs can tell.
    std::fs::remove_file(cluster.data_directory(0).join("member/history")).expect("a file");
    cluster.launch(0);
    assert!(cluster.wait_for_log_line(0, "a peer has a different committed entry", LIMIT));
    assert!(!cluster.wait_exit(0).0.success());
}
