//! Comparing digests of applied entries finds the entry at which a member diverges, without any flag.

use std::process::Command;
use std::thread;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, block_on};
use kvorum_e2e::http;
use kvorum_e2e::peers::ServerUnderTest::{self, Kvorum, Official371};
use kvorum_e2e::peers::kvorum_etcdctl_binary;
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::warnings::{self, causes};
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};

use crate::versions::{
    GENUINE, NO_DEFAULT_COMPARISON, TIMEOUT, get_page, members_with_alarms, read_metric,
    retry_etcdctl, stop_and_corrupt_value, wait_for_alarms,
};

const DIVERGED_INDEX: &str = "kvorum_digest_diverged_index";

/// Starts a cluster whose member 0 leads and has a wrong value that no entry has touched yet.
fn start_with_latent_corruption(third: ServerUnderTest) -> Option<TestCluster> {
    warnings::allow(causes::DIVERGENCE);
    let mut cluster = TestCluster::start(&[Kvorum, Kvorum, third], &[])?;
    cluster.put("k", GENUINE);
    stop_and_corrupt_value(&mut cluster, 0);
    cluster.add_flags(0, &["--kvorum-repair=false", NO_DEFAULT_COMPARISON]);
    cluster.restart(0);
    cluster.move_leader_to(0);
    let applied = applied_index(&cluster);
    cluster.poll_until("verified digest", || {
        (read_metric(&cluster, 0, "kvorum_digest_verified_index") >= applied).then_some(())
    });
    assert!(members_with_alarms(&cluster).is_empty());
    Some(cluster)
}

/// Reads the applied index from member 1, after a linearizable read has made that member catch up.
fn applied_index(cluster: &TestCluster) -> u64 {
    cluster.etcdctl_ok_on(1, &["get", "k"]);
    cluster
        .poll_until("status", || cluster.endpoint_status(1))
        .applied
}

fn assert_refused_as_diverged(cluster: &TestCluster, words: &str) {
    let mut command = Command::new(kvorum_etcdctl_binary());
    command.env_clear().current_dir(cluster.folder());
    command.args(["--endpoints", &cluster.endpoint(0)]);
    let outcome = run_to_completion(command.args(words.split(' ')), "", TIMEOUT);
    let names_cause = outcome.stderr.contains("this member has diverged");
    assert!(
        matches!(outcome.code, Some(1..)) && names_cause,
        "{words}: {outcome:?}"
    );
}

/// Commits an entry whose result depends on the wrong value, and checks that member 0 is blamed for it.
fn trigger_and_verify_divergence(cluster: &TestCluster) {
    let before = applied_index(cluster);
    cluster.poll_until("put", || {
        let put = cluster.etcdctl_on(1, &["put", "k", "--ignore-value"]);
        (put.code == Some(0) || put.stderr.contains("corrupt cluster")).then_some(())
    });
    let after = applied_index(cluster);
    assert_eq!(wait_for_alarms(cluster), [cluster.member_id_hex(0)]);
    let index = read_metric(cluster, 0, DIVERGED_INDEX);
    assert!(
        (before + 1..=after).contains(&index),
        "{before} {index} {after}"
    );
    assert!(cluster.wait_for_log_line(0, &format!(r#""index":{index},"digests":"#), TIMEOUT));
    assert_eq!(read_metric(cluster, 1, DIVERGED_INDEX), 0);
}

#[test]
fn diverged_member_reports_first_differing_entry_and_stops_serving() {
    let Some(cluster) = start_with_latent_corruption(Kvorum) else {
        return;
    };
    let watched = block_on(async {
        let create = WatchCreateRequest {
            key: "other".into(),
            ..WatchCreateRequest::default()
        };
        let request = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        let connection = RawGrpcConnection::open(cluster.client_port(0)).await?;
        let mut watch = connection
            .open_stream("etcdserverpb.Watch/Watch", &request)
            .await?;
        watch.next::<WatchResponse>().await?;
        trigger_and_verify_divergence(&cluster);
        watch.next::<WatchResponse>().await
    });
    assert!(
        matches!(watched, Err(RawGrpcError::Status { code: 14, .. })),
        "{watched:?}"
    );
    cluster.wait_for_leader_among(&[1, 2]);

    retry_etcdctl(&cluster, 1, &["alarm", "disarm"]);
    cluster.etcdctl_ok_on(1, &["put", "after", "disarm"]);
    assert_refused_as_diverged(&cluster, "put k v");
    assert_eq!(get_page(&cluster, 0, "/readyz/data_corruption").status, 503);
    assert_eq!(get_page(&cluster, 1, "/readyz/data_corruption").status, 200);
    let request = b"POST /dashboard/api/keys HTTP/1.0\r\nHost: localhost\r\nX-Kvorum-Dashboard: 1\r\nContent-Length: 2\r\n\r\n{}";
    let page = http::send_raw_http(cluster.client_port(0), request).unwrap();
    let page = String::from_utf8_lossy(&page);
    assert!(page.contains("this member's data has diverged"), "{page}");
    // A client with all endpoints fails over from the diverged member.
    for _ in 0..6 {
        assert!(cluster.etcdctl_ok(&["get", "k"]).contains(GENUINE));
        cluster.etcdctl_ok(&["put", "after", "failover"]);
    }
}

#[test]
fn commands_fail_with_a_clear_error_on_a_diverged_member() {
    let Some(cluster) = &start_with_latent_corruption(Kvorum) else {
        return;
    };
    trigger_and_verify_divergence(cluster);
    thread::scope(|scope| {
        for command in [
            "get k",
            "get k --stream",
            "watch k",
            "lease keep-alive 1",
            "lease keep-alive --once 1",
            "lock l",
            "elect -l e",
            "export k",
            "history k",
            "snapshot save first",
        ] {
            let words = format!("{command} --command-timeout=5s");
            scope.spawn(move || assert_refused_as_diverged(cluster, &words));
        }
        // Without a timeout, this command waits for a slow member. It must not mistake a refusal for slowness.
        assert_refused_as_diverged(cluster, "snapshot save second");
    });
}

#[test]
fn etcd_member_hashkv_decides_which_kvorum_member_diverged() {
    if let Some(cluster) = start_with_latent_corruption(Official371) {
        trigger_and_verify_divergence(&cluster);
    }
}

#[test]
fn diverged_member_serves_again_only_after_a_repair() {
    let Some(mut cluster) = start_with_latent_corruption(Kvorum) else {
        return;
    };
    trigger_and_verify_divergence(&cluster);
    cluster.restart(0);
    assert_refused_as_diverged(&cluster, "get k --consistency=s");
    cluster.add_flags(0, &["--kvorum-repair=true"]);
    cluster.restart(0);
    assert!(cluster.etcdctl_ok_on(0, &["get", "k"]).contains(GENUINE));
}

#[test]
fn digest_endpoint_validates_queries_and_can_be_disabled() {
    let Some(mut cluster) = TestCluster::start(&[Kvorum], &[]) else {
        return;
    };
    let port = cluster.peer_port(0);
    let status = |query: &str| {
        http::get(port, &format!("/kvorum/digest?{query}"))
            .expect("an HTTP response")
            .status
    };
    let everything = format!("scheme=1&from=0&to={}", u64::MAX);
    assert_eq!(status(&everything), 200);
    assert_eq!(status("scheme=0&from=1&to=2"), 404);
    assert_eq!(status("scheme=1&from=2&to=1"), 404);
    assert_eq!(status("scheme=1&from=-1&to=x"), 400);
    cluster.add_flags(0, &["--kvorum-digest=false"]);
    cluster.restart(0);
    assert_eq!(status(&everything), 404);
}
