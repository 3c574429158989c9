//! Tests the watch protocol response by response. The expected responses are those of official etcd 3.7.1.

use std::fmt::Write as _;

use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, RawGrpcStream, block_on};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse,
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest, PutResponse, RequestOp, TxnRequest,
    TxnResponse, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest,
    WatchResponse,
};
use kvorum_proto::mvccpb::KeyValue;

on_each_server!(
    watch_responses_match_etcd,
    large_history_is_fragmented_only_on_request,
    keep_alive_for_unknown_lease_returns_zero_ttl,
    thousand_watchers_on_one_stream_see_every_event,
);

/// A step of a watch test: an action and all the responses it must produce.
type WatchScriptStep = (WatchScriptAction, &'static [&'static str]);

#[derive(Clone)]
enum WatchScriptAction {
    Create(WatchCreateRequest),
    Cancel(i64),
    Progress,
    EmptyRequest,
    Put(&'static str, &'static str),
    Delete(&'static str),
    PutsInOneTxn(&'static [&'static str]),
    Compact(i64),
}

fn watch_key(key: &'static str) -> WatchCreateRequest {
    WatchCreateRequest {
        key: key.into(),
        ..WatchCreateRequest::default()
    }
}

fn watch_from_revision(key: &'static str, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest {
        start_revision,
        ..watch_key(key)
    }
}

fn watch_script() -> Vec<WatchScriptStep> {
    let all = WatchCreateRequest {
        range_end: "\0".into(),
        ..watch_key("\0")
    };
    vec![
        // These writes create revisions 2 to 5.
        (WatchScriptAction::Put("a", "1"), &[]),
        (WatchScriptAction::Put("b", "1"), &[]),
        (WatchScriptAction::Put("a", "2"), &[]),
        (WatchScriptAction::Delete("b"), &[]),
        // Watch IDs are assigned from 0, or chosen by the client.
        (
            WatchScriptAction::Create(watch_key("a")),
            &["watch 0 at 5: created"],
        ),
        (
            WatchScriptAction::Create(WatchCreateRequest {
                watch_id: 7,
                ..watch_key("b")
            }),
            &["watch 7 at 5: created"],
        ),
        (
            WatchScriptAction::Create(WatchCreateRequest {
                watch_id: 7,
                ..watch_key("c")
            }),
            &[
                "watch -1 at 5: created cancelled \"mvcc: duplicate watch ID provided on the WatchStream\"",
            ],
        ),
        (
            WatchScriptAction::Put("a", "3"),
            &["watch 0 at 6: PUT a=3@6"],
        ),
        (
            WatchScriptAction::Put("b", "3"),
            &["watch 7 at 7: PUT b=3@7"],
        ),
        (WatchScriptAction::Cancel(0), &["watch 0 at 7: cancelled"]),
        (WatchScriptAction::Cancel(0), &[]),
        (WatchScriptAction::Cancel(99), &[]),
        (WatchScriptAction::Put("a", "4"), &[]),
        // Watches that use past revisions, `prev_kv` and filters.
        (
            WatchScriptAction::Create(WatchCreateRequest {
                prev_kv: true,
                ..watch_from_revision("a", 1)
            }),
            &[
                "watch 1 at 8: created",
                "watch 1 at 8: PUT a=1@2, PUT a=2@4 over 1@2, PUT a=3@6 over 2@4, PUT a=4@8 over 3@6",
            ],
        ),
        (
            WatchScriptAction::Create(WatchCreateRequest {
                filters: vec![0],
                prev_kv: true,
                ..watch_from_revision("b", 1)
            }),
            &[
                "watch 2 at 8: created",
                "watch 2 at 8: DELETE b=@5 over 1@3",
            ],
        ),
        (
            WatchScriptAction::Create(WatchCreateRequest {
                filters: vec![1],
                ..watch_from_revision("b", 1)
            }),
            &[
                "watch 3 at 8: created",
                "watch 3 at 8: PUT b=1@3, PUT b=3@7",
            ],
        ),
        (
            WatchScriptAction::Create(WatchCreateRequest {
                filters: vec![0, 1],
                ..watch_from_revision("b", 1)
            }),
            &["watch 4 at 8: created"],
        ),
        (
            WatchScriptAction::Create(WatchCreateRequest {
                filters: vec![9],
                ..watch_from_revision("b", 8)
            }),
            &["watch 5 at 8: created"],
        ),
        // A watch that starts at a future revision.
        (
            WatchScriptAction::Create(watch_from_revision("f", 11)),
            &["watch 6 at 8: created"],
        ),
        (WatchScriptAction::Put("f", "9"), &[]),
        (WatchScriptAction::Put("f", "10"), &[]),
        (
            WatchScriptAction::Put("f", "11"),
            &["watch 6 at 11: PUT f=11@11"],
        ),
        // A transaction's events arrive in one response.
        (
            WatchScriptAction::Create(WatchCreateRequest {
                watch_id: 20,
                ..all
            }),
            &["watch 20 at 11: created"],
        ),
        (
            WatchScriptAction::PutsInOneTxn(&["x", "y"]),
            &["watch 20 at 12: PUT x=x@12, PUT y=y@12"],
        ),
        (
            WatchScriptAction::Cancel(20),
            &["watch 20 at 12: cancelled"],
        ),
        // A reversed range is empty.
        (
            WatchScriptAction::Create(WatchCreateRequest {
                range_end: "a".into(),
                ..watch_key("z")
            }),
            &["watch -1 at 12: created cancelled \"mvcc: watcher range is empty\""],
        ),
        (
            WatchScriptAction::Create(watch_from_revision("a", -5)),
            &[
                "watch -1 at 12: created cancelled \"etcdserver: mvcc: required revision has been compacted\"",
            ],
        ),
        // Official etcd drops progress requests while a watcher is catching up, so wait for that first.
        (
            WatchScriptAction::Create(watch_from_revision("f", 9)),
            &[
                "watch 8 at 12: created",
                "watch 8 at 12: PUT f=9@9, PUT f=10@10, PUT f=11@11",
            ],
        ),
        (WatchScriptAction::Progress, &["watch -1 at 12:"]),
        // The compaction revision can be watched, but earlier ones cannot.
        (WatchScriptAction::Compact(6), &[]),
        (
            WatchScriptAction::Create(watch_from_revision("a", 5)),
            &[
                "watch 9 at 12: created",
                "watch 9 at 0: cancelled compacted 6",
            ],
        ),
        (
            WatchScriptAction::Create(watch_from_revision("a", 6)),
            &[
                "watch 10 at 12: created",
                "watch 10 at 12: PUT a=3@6, PUT a=4@8",
            ],
        ),
        (WatchScriptAction::EmptyRequest, &[]),
        // An empty key means the key `\0`.
        (
            WatchScriptAction::Create(watch_key("")),
            &["watch 11 at 12: created"],
        ),
    ]
}

fn format_response(response: &WatchResponse) -> String {
    let revision = response.header.as_ref().map_or(0, |header| header.revision);
    let mut line = format!("watch {} at {revision}:", response.watch_id);
    for (flag, word) in [
        (response.created, " created"),
        (response.canceled, " cancelled"),
        (response.fragment, " fragment"),
    ] {
        line.push_str(if flag { word } else { "" });
    }
    if response.compact_revision != 0 {
        let _ = write!(line, " compacted {}", response.compact_revision);
    }
    if !response.cancel_reason.is_empty() {
        let _ = write!(line, " {:?}", response.cancel_reason);
    }
    let events: Vec<String> = response.events.iter().map(format_event).collect();
    if !events.is_empty() {
        let _ = write!(line, " {}", events.join(", "));
    }
    line
}

fn format_event(event: &kvorum_proto::mvccpb::Event) -> String {
    let text = |pair: &KeyValue| {
        format!(
            "{}@{}",
            String::from_utf8_lossy(&pair.value),
            pair.mod_revision
        )
    };
    let pair = event.kv.clone().unwrap_or_default();
    let kind = if event.r#type == 0 { "PUT" } else { "DELETE" };
    let over = event
        .prev_kv
        .as_ref()
        .map(|pair| format!(" over {}", text(pair)));
    let key = String::from_utf8_lossy(&pair.key);
    format!("{kind} {key}={}{}", text(&pair), over.unwrap_or_default())
}

fn watch_request(union: RequestUnion) -> WatchRequest {
    WatchRequest {
        request_union: Some(union),
    }
}

async fn perform_action(
    connection: &RawGrpcConnection,
    stream: &mut RawGrpcStream,
    action: WatchScriptAction,
) -> Result<(), RawGrpcError> {
    let put = |key: &str, value: &str| PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..PutRequest::default()
    };
    match action {
        WatchScriptAction::Create(request) => {
            stream.send(&watch_request(RequestUnion::CreateRequest(request)))
        }
        WatchScriptAction::Cancel(watch_id) => stream.send(&watch_request(
            RequestUnion::CancelRequest(WatchCancelRequest { watch_id }),
        )),
        WatchScriptAction::Progress => stream.send(&watch_request(RequestUnion::ProgressRequest(
            WatchProgressRequest {},
        ))),
        WatchScriptAction::EmptyRequest => stream.send(&WatchRequest::default()),
        WatchScriptAction::Put(key, value) => {
            let response = connection
                .call("etcdserverpb.KV/Put", &put(key, value))
                .await;
            response.map(|_: PutResponse| ())
        }
        WatchScriptAction::Delete(key) => {
            let request = DeleteRangeRequest {
                key: key.into(),
                ..DeleteRangeRequest::default()
            };
            let response = connection
                .call("etcdserverpb.KV/DeleteRange", &request)
                .await;
            response.map(|_: DeleteRangeResponse| ())
        }
        WatchScriptAction::PutsInOneTxn(keys) => {
            let one = |key: &&str| RequestOp {
                request: Some(Request::RequestPut(put(key, key))),
            };
            let success = keys.iter().map(one).collect();
            let request = TxnRequest {
                success,
                ..TxnRequest::default()
            };
            let response = connection.call("etcdserverpb.KV/Txn", &request).await;
            response.map(|_: TxnResponse| ())
        }
        WatchScriptAction::Compact(revision) => {
            let request = CompactionRequest {
                revision,
                physical: true,
            };
            let response = connection.call("etcdserverpb.KV/Compact", &request).await;
            response.map(|_: CompactionResponse| ())
        }
    }
}

fn watch_responses_match_etcd(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &["--unsafe-no-fsync"]) else {
        return;
    };
    block_on(async {
        let connection = RawGrpcConnection::open(server.port())
            .await
            .expect("the server accepts connections");
        let mut stream = connection
            .start_call("etcdserverpb.Watch/Watch", &[])
            .await
            .expect("open succeeds");
        let mut observed = Vec::new();
        let mut expected = Vec::new();
        for (action, expected_lines) in watch_script() {
            perform_action(&connection, &mut stream, action)
                .await
                .expect("the request is accepted");
            for expected_line in expected_lines {
                expected.push((*expected_line).to_owned());
                match stream.next::<WatchResponse>().await {
                    Ok(Some(response)) => observed.push(format_response(&response)),
                    other => panic!("after {observed:#?}: {other:?}"),
                }
            }
        }
        assert_eq!(observed, expected);
    });
}

/// History larger than the request limit arrives completely, in any number of responses.
fn large_history_is_fragmented_only_on_request(subject: ServerUnderTest) {
    const KEYS: usize = 6;
    const VALUE_BYTES: usize = 600_000;
    let Some(server) = SingleMemberServer::start(subject, &["--unsafe-no-fsync"]) else {
        return;
    };
    block_on(async {
        let connection = RawGrpcConnection::open(server.port())
            .await
            .expect("the server accepts connections");
        for number in 0..KEYS {
            let put = PutRequest {
                key: number.to_string().into(),
                value: vec![b'x'; VALUE_BYTES].into(),
                ..PutRequest::default()
            };
            let result = connection.call("etcdserverpb.KV/Put", &put).await;
            result.map(|_: PutResponse| ()).expect("put");
        }
        for fragment in [false, true] {
            let create = WatchCreateRequest {
                range_end: "\0".into(),
                fragment,
                ..watch_from_revision("\0", 2)
            };
            let request = watch_request(RequestUnion::CreateRequest(create));
            let stream = connection
                .open_stream("etcdserverpb.Watch/Watch", &request)
                .await;
            let mut stream = stream.expect("open succeeds");
            stream.next::<WatchResponse>().await.expect("created");
            let mut observed = Vec::new();
            while observed.len() < KEYS {
                let response = stream.next::<WatchResponse>().await.expect("a response");
                let response = response.expect("the stream is open");
                assert!(
                    fragment || !response.fragment,
                    "received a fragment without requesting fragments"
                );
                let pairs = response.events.iter().filter_map(|event| event.kv.as_ref());
                observed.extend(pairs.map(|pair| pair.mod_revision));
            }
            assert_eq!(observed, (2..2 + KEYS as i64).collect::<Vec<_>>());
        }
    });
}

/// Guards against a stall: watchers must be woken when a full stream drains.
fn thousand_watchers_on_one_stream_see_every_event(subject: ServerUnderTest) {
    const WATCHERS: usize = 1000;
    const EVENTS: usize = 300;
    let Some(server) = SingleMemberServer::start(subject, &["--unsafe-no-fsync"]) else {
        return;
    };
    block_on(async {
        let connection = RawGrpcConnection::open(server.port())
            .await
            .expect("the server accepts connections");
        let mut stream = connection
            .start_call("etcdserverpb.Watch/Watch", &[])
            .await
            .expect("open succeeds");
        for _ in 0..WATCHERS {
            let create = watch_request(RequestUnion::CreateRequest(watch_key("k")));
            stream.send(&create).expect("the request is sent");
            let created: WatchResponse = stream
                .next()
                .await
                .expect("a response")
                .expect("the stream is open");
            assert!(created.created);
        }
        let writer = RawGrpcConnection::open(server.port())
            .await
            .expect("the server accepts connections");
        for number in 0..EVENTS {
            let put = PutRequest {
                key: "k".into(),
                value: number.to_string().into(),
                ..PutRequest::default()
            };
            let _: PutResponse = writer
                .call("etcdserverpb.KV/Put", &put)
                .await
                .expect("the put succeeds");
            let mut observed = 0;
            while observed < WATCHERS {
                let response: WatchResponse = stream
                    .next()
                    .await
                    .expect("a response")
                    .expect("the stream is open");
                observed += response.events.len();
            }
            assert_eq!(observed, WATCHERS, "event {number}");
        }
    });
}

fn keep_alive_for_unknown_lease_returns_zero_ttl(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &["--unsafe-no-fsync"]) else {
        return;
    };
    block_on(async {
        let connection = RawGrpcConnection::open(server.port())
            .await
            .expect("the server accepts connections");
        let request = LeaseKeepAliveRequest { id: 404 };
        let stream = connection
            .open_stream("etcdserverpb.Lease/LeaseKeepAlive", &request)
            .await;
        let mut stream = stream.expect("open succeeds");
        for id in [404, 405] {
            let response = stream.next::<LeaseKeepAliveResponse>().await;
            let response = response.expect("a response").expect("the stream is open");
            assert_eq!((response.id, response.ttl), (id, 0));
            stream
                .send(&LeaseKeepAliveRequest { id: id + 1 })
                .expect("the request is accepted");
        }
        stream.close_send().expect("the stream is closed");
        stream
            .next::<LeaseKeepAliveResponse>()
            .await
            .expect("a response");
        assert_eq!(stream.next::<LeaseKeepAliveResponse>().await, Ok(None));
    });
}
