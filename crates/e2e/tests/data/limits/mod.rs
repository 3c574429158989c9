//! The memory limit, history that gives way, and the quotas of prefixes.

mod admission;
mod compact_when_full;
mod connections;
mod memory;
mod prefix_quotas;
mod random_life;
mod unread;

use std::process::Command;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{LIMIT, RawGrpcConnection, RawGrpcError};
use kvorum_e2e::http;
use kvorum_e2e::peers::kvorum_etcdctl_binary;
use kvorum_e2e::process::{ProcessOutput, run_to_completion};
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::etcdserverpb::{
    PutRequest, RequestOp, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest,
};
use kvorum_proto::prefix_end;

const MIB: u64 = 1 << 20;
const ASIDE_FOR_MEMORY: &str = "kvorum_stepped_aside{cause=\"full-memory\"}";
const CAMPAIGN: &str = "v3electionpb.Election/Campaign";
const WATCH: &str = "etcdserverpb.Watch/Watch";

/// A series that does not exist yet counts as 0.
fn metric(cluster: &TestCluster, index: usize, name: &str) -> f64 {
    let page = http::get(cluster.client_port(index), "/metrics").expect("the member is alive");
    http::parse_metric_samples(&page.body)
        .get(name)
        .copied()
        .unwrap_or(0.0)
}

async fn connect(cluster: &TestCluster, index: usize) -> RawGrpcConnection {
    RawGrpcConnection::open_insisting(cluster.client_address(index), None)
        .await
        .expect("the member is alive")
}

/// Runs our own `etcdctl` against the first member.
fn own_etcdctl(cluster: &TestCluster, words: &str) -> ProcessOutput {
    let mut command = Command::new(kvorum_etcdctl_binary());
    command
        .args(["--endpoints", &cluster.endpoint(0), "--command-timeout=60s"])
        .args(words.split(' '));
    run_to_completion(&mut command, "", LIMIT)
}

/// Waits until `doctor` prints `text`, however it wraps its lines, and returns its output.
fn wait_for_finding(cluster: &TestCluster, text: &str) -> ProcessOutput {
    cluster.poll_until(text, || {
        let output = own_etcdctl(cluster, "doctor --ignore=unstable,slow-writes");
        Vec::from_iter(output.stdout.split_whitespace())
            .join(" ")
            .contains(text)
            .then_some(output)
    })
}

async fn put_all(
    client: &RawGrpcConnection,
    keys: impl Iterator<Item = String>,
    value_bytes: usize,
    lease: i64,
) -> Result<TxnResponse, RawGrpcError> {
    let put = |key: String| RequestOp {
        request: Some(Request::RequestPut(PutRequest {
            key: key.into(),
            value: vec![b'v'; value_bytes].into(),
            lease,
            ..PutRequest::default()
        })),
    };
    let txn = TxnRequest {
        success: keys.map(put).collect(),
        ..TxnRequest::default()
    };
    client.call("etcdserverpb.KV/Txn", &txn).await
}

fn watch_prefix(prefix: &str, start_revision: i64, prev_kv: bool) -> WatchRequest {
    let create = WatchCreateRequest {
        key: prefix.to_owned().into(),
        range_end: prefix_end(prefix.as_bytes()),
        start_revision,
        prev_kv,
        ..WatchCreateRequest::default()
    };
    WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    }
}
