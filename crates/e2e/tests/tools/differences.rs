//! Tests for the known differences from official etcd. `docs/compatibility.md` lists each one with its reason.

use std::fs;
use std::process::Command;
use std::time::Duration;

use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::http::{get, parse_metric_samples};
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_e2e::warnings::{self, causes};
use kvorum_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, HashKvRequest, HashKvResponse, HashRequest,
    HashResponse, LeaseGrantRequest, LeaseGrantResponse, PutRequest, PutResponse,
};

/// HTTP paths that are not served by default.
const MISSING_PAGES: [&str; 4] = ["/v2/keys", "/debug/pprof/", "/debug/requests", "/members"];

/// etcd metrics that stay at zero because Kvorum does not do the work that they measure.
const ALWAYS_ZERO_METRICS: [&str; 17] = [
    "etcd_debugging_disk_backend_commit_rebalance_duration_seconds_count",
    "etcd_debugging_disk_backend_commit_spill_duration_seconds_count",
    "etcd_debugging_disk_backend_commit_write_duration_seconds_count",
    "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds_count",
    "etcd_debugging_snap_save_marshalling_duration_seconds_count",
    "etcd_debugging_snap_save_total_duration_seconds_count",
    "etcd_snap_fsync_duration_seconds_count",
    "etcd_mvcc_db_open_read_transactions",
    "etcd_debugging_store_expires_total",
    "etcd_debugging_store_watch_requests_total",
    "etcd_debugging_store_watchers",
    "etcd_disk_defrag_inflight",
    "etcd_grpc_proxy_cache_hits_total",
    "etcd_grpc_proxy_cache_keys_total",
    "etcd_grpc_proxy_cache_misses_total",
    "etcd_grpc_proxy_events_coalescing_total",
    "etcd_grpc_proxy_watchers_coalescing_total",
];

fn start_kvorum(flags: &[&str]) -> SingleMemberServer {
    SingleMemberServer::start(ServerUnderTest::Kvorum, flags).expect("Kvorum is built")
}

async fn put(connection: &RawGrpcConnection, key: &'static str) {
    let request = PutRequest {
        key: key.into(),
        value: "value".into(),
        ..PutRequest::default()
    };
    let response = connection.call("etcdserverpb.KV/Put", &request).await;
    response.map(|_: PutResponse| ()).expect("put");
}

async fn hash_kv(connection: &RawGrpcConnection) -> HashKvResponse {
    connection
        .call(
            "etcdserverpb.Maintenance/HashKV",
            &HashKvRequest { revision: 0 },
        )
        .await
        .expect("a hash")
}

#[test]
fn http_paths_not_served_by_default_return_404() {
    let server = start_kvorum(&[]);
    for path in MISSING_PAGES {
        let page = get(server.port(), path).expect("an HTTP response");
        assert_eq!((page.status, page.body.trim()), (404, "404 page not found"));
    }
}

#[test]
fn log_omits_stack_traces_and_etcd_specific_lines() {
    let server = start_kvorum(&[]);
    for line in server.log_lines() {
        let value: serde_json::Value = serde_json::from_str(&line).expect("a line is JSON");
        assert!(value["ts"].as_str().is_some_and(|time| time.ends_with('Z')));
        assert!(value.get("stacktrace").is_none(), "{line}");
        assert!(!line.contains("server on single port"), "{line}");
    }
    let binary = ServerUnderTest::Kvorum
        .etcd_binary()
        .expect("Kvorum is built");
    let mut command = Command::new(binary);
    let refused = run_to_completion(
        command.arg("--heartbeat-interval=0"),
        "",
        Duration::from_secs(60),
    );
    assert_eq!(refused.code, Some(1));
    let occurrences = refused.stderr.matches("failed to verify flags").count();
    assert_eq!(occurrences, 1, "{}", refused.stderr);
}

#[test]
fn kvorum_version_is_reported_alongside_etcd_version() {
    let server = start_kvorum(&[]);
    let page = get(server.port(), "/version").expect("an HTTP response");
    let version: serde_json::Value = serde_json::from_str(&page.body).expect("JSON");
    let own = version["kvorum"].as_str().expect("our own version");
    let metrics = get(server.port(), "/metrics")
        .expect("an HTTP response")
        .body;
    assert!(metrics.contains(&format!("kvorum_build_info{{version=\"{own}\"}} 1\n")));
    let binary = ServerUnderTest::Kvorum
        .etcd_binary()
        .expect("Kvorum is built");
    let limit = Duration::from_secs(60);
    let printed = run_to_completion(Command::new(binary).arg("--version"), "", limit);
    assert_eq!(
        printed.stdout.lines().last(),
        Some(format!("Kvorum Version: {own}").as_str())
    );
}

#[test]
fn hash_rpc_equals_hashkv_and_ignores_leases() {
    let server = start_kvorum(&[]);
    block_on(async {
        let connection = RawGrpcConnection::open(server.port())
            .await
            .expect("the server accepts connections");
        put(&connection, "a").await;
        let grant = LeaseGrantRequest { ttl: 100, id: 7 };
        let granted = connection
            .call("etcdserverpb.Lease/LeaseGrant", &grant)
            .await;
        granted.map(|_: LeaseGrantResponse| ()).expect("grant");
        let whole: HashResponse = connection
            .call("etcdserverpb.Maintenance/Hash", &HashRequest {})
            .await
            .expect("a hash");
        assert_eq!(whole.hash, hash_kv(&connection).await.hash);
    });
}

#[test]
fn inapplicable_metrics_stay_at_zero() {
    let server = start_kvorum(&[]);
    block_on(async {
        let connection = RawGrpcConnection::open(server.port())
            .await
            .expect("the server accepts connections");
        put(&connection, "a").await;
        put(&connection, "a").await;
        let compact = CompactionRequest {
            revision: 3,
            physical: true,
        };
        let compacted = connection.call("etcdserverpb.KV/Compact", &compact).await;
        compacted.map(|_: CompactionResponse| ()).expect("compact");
    });
    let now = parse_metric_samples(
        &get(server.port(), "/metrics")
            .expect("an HTTP response")
            .body,
    );
    for name in ALWAYS_ZERO_METRICS {
        assert_eq!(now.get(name), Some(&0.0), "{name}");
    }
}

#[test]
fn data_directory_round_trips_through_official_etcd() {
    warnings::allow(causes::SWITCH);
    let mut ours = start_kvorum(&[]);
    let folder = ours.data_directory();
    assert!(folder.join("member/state/format").exists());
    assert!(
        !folder.join("member/snap/db").exists(),
        "a copy of member/snap/db must fail rather than be empty"
    );
    let before = block_on(async {
        let connection = RawGrpcConnection::open(ours.port())
            .await
            .expect("the server accepts connections");
        put(&connection, "a").await;
        put(&connection, "b").await;
        hash_kv(&connection).await
    });
    ours.terminate();

    let Some(mut official) = SingleMemberServer::new_unstarted(ServerUnderTest::Official371, &[])
    else {
        return;
    };
    fs::rename(&folder, official.data_directory()).expect("the directory is renamed");
    official.launch();
    official.wait_ready();
    let after = block_on(async {
        let connection = RawGrpcConnection::open(official.port())
            .await
            .expect("the server accepts connections");
        hash_kv(&connection).await
    });
    let shown = |hash: &HashKvResponse| (hash.hash, hash.hash_revision, hash.compact_revision);
    assert_eq!(shown(&before), shown(&after));
    official.terminate();

    fs::rename(official.data_directory(), &folder).expect("the directory is renamed");
    ours.launch();
    ours.wait_ready();
    let back = block_on(async {
        let connection = RawGrpcConnection::open(ours.port())
            .await
            .expect("the server accepts connections");
        hash_kv(&connection).await
    });
    assert_eq!(shown(&back), shown(&after));
    assert!(
        !folder.join("member/snap/db").exists(),
        "member/snap/db must be moved aside"
    );
}
