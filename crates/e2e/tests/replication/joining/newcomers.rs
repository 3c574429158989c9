//! Growing a cluster with `--kvorum-join`.

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::http;
use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_e2e::server::free_port;
use kvorum_e2e::warnings::{self, causes};

use super::{
    FINISHED, REPLACE_LOST, expect_exit, expect_line, expect_voters, supervise_until_joined,
};

/// Member 0 founds a cluster alone, and the others know only its URL.
fn founder_and_newcomers(size: usize) -> Option<TestCluster> {
    let mut cluster = TestCluster::new_unstarted(&vec![Kvorum; size], &["--bcrypt-cost=4"])?;
    cluster.replace_flags(0, &[REPLACE_LOST]);
    let join = format!("--kvorum-join={}", cluster.peer_url(0));
    for member in 1..size {
        cluster.replace_flags(member, &[&join, REPLACE_LOST, "--kvorum-rejoin-key=first"]);
    }
    Some(cluster)
}

fn metric(port: u16, name: &str) -> f64 {
    let page = http::get(port, "/metrics").expect("metrics");
    http::parse_metric_samples(&page.body)
        .get(name)
        .copied()
        .unwrap_or_default()
}

#[test]
fn newcomers_join_and_removed_ones_need_another_key() {
    let Some(mut cluster) = founder_and_newcomers(3) else {
        return;
    };
    let probes = free_port();
    let status = |path| http::get(probes, path).expect("a response").status;
    cluster.add_flags(
        1,
        &[&format!("--listen-metrics-urls=http://127.0.0.1:{probes}")],
    );
    for member in [1, 2] {
        cluster.launch(member);
        expect_line(&cluster, member, "no member responds");
    }
    assert_eq!((status("/livez"), status("/readyz")), (200, 503));
    assert_eq!(metric(probes, "kvorum_admission_pending"), 1.0);

    cluster.launch(0);
    for member in [1, 2] {
        expect_line(&cluster, member, FINISHED);
    }
    expect_voters(&cluster, 3);
    cluster.poll_until("readiness", || (status("/readyz") == 200).then_some(()));
    assert_eq!(metric(probes, "kvorum_admission_pending"), 0.0);
    assert!(
        metric(
            probes,
            r#"kvorum_admission_timestamp_seconds{kind="joined"}"#
        ) > 0.0
    );
    assert!(
        metric(
            cluster.client_port(0),
            r#"kvorum_admission_changes_total{change="add"}"#
        ) > 0.0
    );

    cluster.put("key", "value");
    cluster.change_membership(&["member", "remove", &cluster.member_id_hex(2)]);
    expect_exit(&mut cluster, 2, 0, "permanently removed");
    cluster.launch(2);
    expect_exit(&mut cluster, 2, 0, "permanently removed");
    cluster.add_flags(2, &["--kvorum-rejoin-key=second"]);
    cluster.launch(2);
    supervise_until_joined(&mut cluster, 2);
    expect_voters(&cluster, 3);
    cluster.wait_for_equal_hashes();

    // The alert and the dashboard need this time after a restart too.
    let name = r#"kvorum_admission_timestamp_seconds{kind="joined"}"#;
    let joined_at = metric(cluster.client_port(1), name);
    cluster.restart(1);
    assert_eq!(metric(cluster.client_port(1), name), joined_at);
}

#[test]
fn refused_newcomer_waits_for_member_add() {
    let Some(mut cluster) = founder_and_newcomers(2) else {
        return;
    };
    cluster.replace_flags(0, &[]);
    cluster.add_flags(1, &["--initial-cluster-token=other"]);
    cluster.restart(0);
    cluster.launch(1);
    expect_line(&cluster, 1, "the leader runs without --kvorum-replace-lost");
    cluster.add_flags(0, &[REPLACE_LOST]);
    cluster.restart(0);
    expect_line(&cluster, 1, "another --initial-cluster-token");

    cluster.kill(1);
    for command in [
        "user add root:secret",
        "user grant-role root root",
        "auth enable",
    ] {
        cluster.etcdctl_ok(&command.split(' ').collect::<Vec<_>>());
    }
    cluster.add_flags(1, &["--initial-cluster-token=etcd-cluster"]);
    cluster.launch(1);
    expect_line(&cluster, 1, "needs a peer certificate");
    let url = cluster.peer_url(1);
    cluster.etcdctl_ok_on(
        0,
        &[
            "--user=root:secret",
            "member",
            "add",
            "n1",
            "--peer-urls",
            &url,
        ],
    );
    expect_line(&cluster, 1, FINISHED);
}

#[test]
fn invalid_join_requests_change_nothing() {
    warnings::allow(causes::BAD_PEER_URL);
    let Some(cluster) = TestCluster::start(&[Kvorum], &[REPLACE_LOST]) else {
        return;
    };
    let client_url = cluster.endpoint(0);
    for (kind, id, url, expected) in [
        ("text/plain", "7", &*client_url, "must be application/json"),
        ("application/json", "x", &client_url, "invalid join request"),
        ("application/json", "0", &client_url, "needs an ID"),
        ("application/json", "7", "no url", "invalid join request"),
        (
            "application/json",
            "7",
            &client_url,
            "another process answers",
        ),
    ] {
        let body = format!(
            r#"{{"member":{{"id":{id},"name":"new","peerURLs":["{url}"]}},"step":{{"enter":{{}}}}}}"#
        );
        let request = format!(
            "POST /kvorum/join HTTP/1.1\r\nHost: peer\r\nConnection: close\r\nContent-Type: {kind}\r\n\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let response =
            http::send_raw_http(cluster.peer_port(0), request.as_bytes()).expect("a response");
        let response = String::from_utf8_lossy(&response);
        assert!(response.contains(expected), "{response}");
    }
    expect_voters(&cluster, 1);
}
