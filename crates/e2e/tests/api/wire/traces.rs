//! Tests the trace spans that the server exports to an OpenTelemetry Collector.

use kvorum_e2e::grpc::{RawGrpcConnection, block_on, frame};
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::process::BackgroundProcess;
use kvorum_e2e::server::{SingleMemberServer, free_port};
use kvorum_proto::etcdserverpb as pb;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use prost::Message;
use serde_json::{Value, json};

use crate::wire::{HANG_TIMEOUT, tool_command};

const SECRET: &str = "s3cret";
const CALLER_SPAN: &str = "00000000000000aa";

struct ServerWithCollector {
    server: SingleMemberServer,
    collector: BackgroundProcess,
    address: String,
}

fn start_collector(address: &str) -> Option<BackgroundProcess> {
    let collector = BackgroundProcess::spawn(tool_command("collector")?.arg(address));
    let listening = collector.wait_for_output_line("listening", 0, HANG_TIMEOUT);
    assert!(listening.is_some(), "{:?}", collector.output_lines());
    Some(collector)
}

impl ServerWithCollector {
    fn start(subject: ServerUnderTest, flags: &[&str]) -> Option<Self> {
        let address = format!("127.0.0.1:{}", free_port());
        let collector = start_collector(&address)?;
        let tracing = [
            "--enable-distributed-tracing",
            "--distributed-tracing-address",
            &address,
        ];
        let server = SingleMemberServer::start(subject, &[&tracing, flags].concat())?;
        Some(Self {
            server,
            collector,
            address,
        })
    }

    /// Makes a call, which may fail. A watch is canceled after its first reply.
    fn send_request(&self, method: &str, headers: &[(&str, &str)], request: &[u8]) {
        block_on(async {
            let connection = RawGrpcConnection::open(self.server.port())
                .await
                .expect("a connection");
            let mut stream = connection
                .start_call(&format!("etcdserverpb.{method}"), headers)
                .await
                .expect("a stream");
            stream
                .send_raw(frame(request), true)
                .expect("an open stream");
            while matches!(stream.next_bytes().await, Ok(Some(_))) && method != "Watch/Watch" {}
        });
    }

    /// Waits for at least `count` spans.
    fn wait_for_spans_and_assert_no_secrets(&self, count: usize) -> Vec<Value> {
        self.server.poll_until("spans", || {
            let lines = self.collector.output_lines();
            assert!(!lines.concat().contains(SECRET), "{lines:?}");
            let spans: Vec<_> = lines
                .iter()
                .filter_map(|line| serde_json::from_str(line).ok())
                .collect();
            (spans.len() >= count).then_some(spans)
        })
    }
}

fn put_request(key: &[u8]) -> pb::PutRequest {
    pb::PutRequest {
        key: key.to_vec().into(),
        value: SECRET.into(),
        ..Default::default()
    }
}

/// One request for each kind of internal span, and one that fails.
fn traced_requests() -> Vec<(&'static str, Vec<u8>)> {
    let range = |revision| pb::RangeRequest {
        key: "a".into(),
        range_end: "c".into(),
        limit: 3,
        revision,
        keys_only: true,
        ..Default::default()
    };
    let txn = |request| {
        let txn = pb::TxnRequest {
            compare: vec![pb::Compare {
                key: "c".into(),
                ..Default::default()
            }],
            success: vec![pb::RequestOp {
                request: Some(request),
            }],
            failure: Vec::new(),
        };
        txn.encode_to_vec()
    };
    let delete = pb::DeleteRangeRequest {
        key: "a".into(),
        range_end: "b".into(),
        prev_kv: true,
    };
    let create = pb::WatchCreateRequest {
        key: "w".into(),
        start_revision: 3,
        prev_kv: true,
        ..Default::default()
    };
    let watch = pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    let compact = pb::CompactionRequest {
        revision: 2,
        physical: true,
    };
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 600 };
    let lease = pb::LeaseRevokeRequest { id: 7 };
    vec![
        ("KV/Put", put_request(b"a").encode_to_vec()),
        ("KV/Range", range(2).encode_to_vec()),
        ("KV/Range", range(99).encode_to_vec()),
        ("KV/RangeStream", range(2).encode_to_vec()),
        ("KV/Txn", txn(Request::RequestPut(put_request(b"b")))),
        ("KV/Txn", txn(Request::RequestRange(range(0)))),
        ("KV/DeleteRange", delete.encode_to_vec()),
        ("KV/Compact", compact.encode_to_vec()),
        ("Lease/LeaseGrant", grant.encode_to_vec()),
        ("Lease/LeaseKeepAlive", lease.encode_to_vec()),
        ("Lease/LeaseRevoke", lease.encode_to_vec()),
        ("Watch/Watch", watch.encode_to_vec()),
    ]
}

/// Checks how the spans nest, then removes IDs, times and ports.
fn send_requests_and_collect_normalized_spans(subject: ServerUnderTest) -> Option<Vec<Value>> {
    let flags = [
        "--distributed-tracing-service-name=store",
        "--distributed-tracing-instance-id=one",
    ];
    let traced = ServerWithCollector::start(subject, &flags)?;
    traced.send_request("KV/Put", &[], &put_request(b"unsampled").encode_to_vec());
    for (trace, (method, request)) in (1_u32..).zip(traced_requests()) {
        let parent = format!("00-{trace:032x}-{CALLER_SPAN}-01");
        traced.send_request(
            method,
            &[("traceparent", &parent), ("tracestate", "a=b")],
            &request,
        );
    }
    let mut spans = traced.wait_for_spans_and_assert_no_secrets(2 * traced_requests().len());
    spans.sort_by_key(|span| (span["trace"].to_string(), span["kind"] != "Server"));
    for [call, child] in spans.as_chunks_mut().0 {
        assert_eq!(call["parent"], CALLER_SPAN);
        assert_eq!(child["parent"].take(), call["id"].take());
        child["id"].take();
        assert_eq!(
            call["attributes"]["server.port"].take(),
            traced.server.port()
        );
        let times = [
            call["start"].take(),
            child["start"].take(),
            child["end"].take(),
            call["end"].take(),
        ];
        // Official etcd's spans may be out of order: each reads the wall clock, which may jump.
        assert!(
            subject != ServerUnderTest::Kvorum || times.is_sorted_by_key(Value::as_u64),
            "{times:?}"
        );
        if child["name"] == "watch" && subject != ServerUnderTest::Kvorum {
            // Official servers report a lost connection as either canceled or unavailable.
            call["attributes"]["rpc.response.status_code"] = json!("CANCELLED");
            call["status"] = json!("Unset");
        }
    }
    Some(spans)
}

#[test]
fn trace_spans_match_official_etcd() {
    let [Some(official), Some(ours)] = [ServerUnderTest::Official371, ServerUnderTest::Kvorum]
        .map(send_requests_and_collect_normalized_spans)
    else {
        return;
    };
    assert_eq!(ours.len(), official.len());
    for (ours, official) in ours.iter().zip(&official) {
        assert!(ours == official, "\n{ours}\n{official}");
    }
}

#[test]
fn trace_spans_omit_secrets_and_handle_binary_keys() {
    let Some(traced) = ServerWithCollector::start(
        ServerUnderTest::Kvorum,
        &["--distributed-tracing-sampling-rate=1000000"],
    ) else {
        return;
    };
    let login = pb::AuthenticateRequest {
        name: "root".to_owned(),
        password: SECRET.to_owned(),
    };
    traced.send_request("Auth/Authenticate", &[], &login.encode_to_vec());
    let headers = [("token", SECRET), ("authorization", SECRET)];
    traced.send_request(
        "KV/Put",
        &headers,
        &put_request(&[0xff; 5000]).encode_to_vec(),
    );
    let grant = pb::LeaseGrantRequest { id: 0, ttl: 60 };
    traced.send_request("Lease/LeaseGrant", &[], &grant.encode_to_vec());
    let spans = traced.wait_for_spans_and_assert_no_secrets(5);
    let named = |name: &str| spans.iter().find(|span| span["name"] == name).unwrap();
    assert_eq!(named("etcdserverpb.Auth/Authenticate")["parent"], "");
    assert_eq!(named("put")["resource"], json!({"service.name": "etcd"}));
    assert_eq!(named("put")["attributes"]["key"], "\u{fffd}".repeat(341));
    assert!(named("lease_grant")["attributes"]["id"].as_i64() > Some(0));
}

#[test]
fn tracing_resumes_when_the_collector_returns() {
    let Some(mut traced) = ServerWithCollector::start(
        ServerUnderTest::Kvorum,
        &["--distributed-tracing-sampling-rate=1000000"],
    ) else {
        return;
    };
    let write_until_traced = |traced: &ServerWithCollector, key: &str| {
        traced.server.poll_until("span", || {
            traced.send_request("KV/Put", &[], &put_request(key.as_bytes()).encode_to_vec());
            traced
                .collector
                .output_lines()
                .concat()
                .contains(key)
                .then_some(())
        });
    };
    write_until_traced(&traced, "before");
    traced.collector.kill();
    block_on(async {
        let connection = RawGrpcConnection::open(traced.server.port()).await.unwrap();
        // Produce more than one batch of spans, so that an export fails.
        for _ in 0..300 {
            connection.put_value_of_size("meanwhile", 1).await.unwrap();
        }
    });
    traced.collector = start_collector(&traced.address).unwrap();
    write_until_traced(&traced, "after");
}
