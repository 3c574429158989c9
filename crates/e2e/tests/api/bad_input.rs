//! Invalid requests get the same code and message as in official etcd, have no partial effects, and leave the
//! connection usable.

use bytes::{BufMut as _, Bytes, BytesMut};
use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, block_on, frame};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_proto::etcdserverpb::compare::TargetUnion;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, HashKvRequest, LeaseGrantRequest,
    LeaseRevokeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest,
};
use prost::Message;

const RANGE: &str = "etcdserverpb.KV/Range";
const STREAM: &str = "etcdserverpb.KV/RangeStream";
const PUT: &str = "etcdserverpb.KV/Put";
const DELETE: &str = "etcdserverpb.KV/DeleteRange";
const TXN: &str = "etcdserverpb.KV/Txn";
const COMPACT: &str = "etcdserverpb.KV/Compact";
const GRANT: &str = "etcdserverpb.Lease/LeaseGrant";
const REVOKE: &str = "etcdserverpb.Lease/LeaseRevoke";
const HASH: &str = "etcdserverpb.Maintenance/HashKV";

const MEBIBYTE: usize = 1 << 20;

on_each_server!(
    invalid_requests_get_specific_errors,
    malformed_grpc_is_rejected_and_connection_survives,
);

/// A server with a short history: 20 puts, compacted at 10.
fn start_server_with_history(subject: ServerUnderTest) -> Option<SingleMemberServer> {
    let server = SingleMemberServer::start(subject, &["--unsafe-no-fsync"])?;
    block_on(async {
        let connection = RawGrpcConnection::open(server.port())
            .await
            .expect("the server accepts connections");
        for number in 0..20 {
            let put = PutRequest {
                key: static_bytes("k"),
                value: vec![number].into(),
                ..PutRequest::default()
            };
            connection
                .call_bytes(PUT, &put.encode_to_vec())
                .await
                .expect("put");
        }
        let compaction = CompactionRequest {
            revision: 10,
            physical: true,
        };
        connection
            .call_bytes(COMPACT, &compaction.encode_to_vec())
            .await
            .expect("compact");
    });
    Some(server)
}

fn static_bytes(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

fn put_request(name: &'static str) -> PutRequest {
    PutRequest {
        key: static_bytes(name),
        value: static_bytes("v"),
        ..PutRequest::default()
    }
}

fn range_request(name: &'static str) -> RangeRequest {
    RangeRequest {
        key: static_bytes(name),
        ..RangeRequest::default()
    }
}

fn delete_request(name: &'static str, end: &'static str) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: static_bytes(name),
        range_end: static_bytes(end),
        prev_kv: false,
    }
}

fn unconditional_txn(requests: Vec<Request>) -> TxnRequest {
    let success = requests
        .into_iter()
        .map(|request| RequestOp {
            request: Some(request),
        })
        .collect();
    TxnRequest {
        success,
        ..TxnRequest::default()
    }
}

fn txn_with_compare(compare: Compare) -> TxnRequest {
    TxnRequest {
        compare: vec![compare],
        ..TxnRequest::default()
    }
}

/// Returns `ok`, or the error code and message.
fn format_status<T>(response: Result<T, RawGrpcError>) -> String {
    match response {
        Ok(_) => "ok".to_owned(),
        Err(RawGrpcError::Status { code, message }) => format!("{code} {message}"),
        Err(RawGrpcError::Transport(text)) => text,
    }
}

/// A trailing `*` in `expected` matches any suffix.
fn matches_pattern(expected: &str, observed: &str) -> bool {
    match expected.strip_suffix('*') {
        Some(start) => observed.starts_with(start),
        None => observed == expected,
    }
}

/// Takes `(name, expected, actual)` triples and reports all mismatches at once.
fn assert_all_cases_match(cases: &[(String, &str, String)]) {
    let wrong: Vec<String> = cases
        .iter()
        .filter(|(_, expected, observed)| !matches_pattern(expected, observed))
        .map(|(name, expected, observed)| {
            format!("{name}\n  expected {expected}\n  actual   {observed}")
        })
        .collect();
    assert!(
        wrong.is_empty(),
        "{} of {} differ:\n{}",
        wrong.len(),
        cases.len(),
        wrong.join("\n")
    );
}

const EMPTY_KEY: &str = "3 etcdserver: key is not provided";
const KEY_NOT_FOUND: &str = "3 etcdserver: key not found";
const FUTURE: &str = "11 etcdserver: mvcc: required revision is a future revision";
const COMPACTED: &str = "11 etcdserver: mvcc: required revision has been compacted";
const BAD_SORT: &str = "3 etcdserver: invalid sort option";
const TOO_MANY_OPS: &str = "3 etcdserver: too many operations in txn request";
const DUPLICATE_KEY: &str = "3 etcdserver: duplicate key given in txn request";
const TOO_LARGE: &str = "3 etcdserver: request is too large";
const NO_LEASE: &str = "5 etcdserver: requested lease not found";
const TTL_TOO_LARGE: &str = "11 etcdserver: too large lease TTL";

const NO_REQUEST: &str =
    "13 cardinality violation: received no request message from non-client-streaming RPC";

type RequestCase = (&'static str, &'static str, Vec<u8>, &'static str);

fn request_case(
    name: &'static str,
    method: &'static str,
    request: impl Message,
    expected: &'static str,
) -> RequestCase {
    (name, method, request.encode_to_vec(), expected)
}

fn key_value_request_cases() -> Vec<RequestCase> {
    let none = RangeRequest::default;
    vec![
        request_case("range with an empty key", RANGE, none(), EMPTY_KEY),
        request_case("stream with an empty key", STREAM, none(), EMPTY_KEY),
        request_case("put with an empty key", PUT, put_request(""), EMPTY_KEY),
        request_case(
            "delete with an empty key",
            DELETE,
            delete_request("", "z"),
            EMPTY_KEY,
        ),
        request_case(
            "delete with ends reversed",
            DELETE,
            delete_request("z", "a"),
            "ok",
        ),
        request_case(
            "range with ends reversed",
            RANGE,
            RangeRequest {
                range_end: static_bytes("a"),
                ..range_request("z")
            },
            "ok",
        ),
        request_case(
            "range with equal ends",
            RANGE,
            RangeRequest {
                range_end: static_bytes("k"),
                ..range_request("k")
            },
            "ok",
        ),
        request_case(
            "range at a future revision",
            RANGE,
            RangeRequest {
                revision: 1000,
                ..range_request("k")
            },
            FUTURE,
        ),
        request_case(
            "range at a compacted revision",
            RANGE,
            RangeRequest {
                revision: 9,
                ..range_request("k")
            },
            COMPACTED,
        ),
        request_case(
            "range at a negative revision",
            RANGE,
            RangeRequest {
                revision: -9,
                ..range_request("k")
            },
            "ok",
        ),
        request_case(
            "range with a negative limit",
            RANGE,
            RangeRequest {
                limit: -9,
                ..range_request("k")
            },
            "ok",
        ),
        request_case(
            "unknown sort order",
            RANGE,
            RangeRequest {
                sort_order: 9,
                ..range_request("k")
            },
            BAD_SORT,
        ),
        request_case(
            "unknown sort target",
            RANGE,
            RangeRequest {
                sort_target: 9,
                ..range_request("k")
            },
            BAD_SORT,
        ),
        request_case(
            "negative sort target",
            RANGE,
            RangeRequest {
                sort_target: -1,
                ..range_request("k")
            },
            BAD_SORT,
        ),
        request_case(
            "put with an unknown lease",
            PUT,
            PutRequest {
                lease: 404,
                ..put_request("k")
            },
            NO_LEASE,
        ),
        request_case(
            "ignore_value with a value",
            PUT,
            PutRequest {
                ignore_value: true,
                ..put_request("k")
            },
            "3 etcdserver: value is provided",
        ),
        request_case(
            "ignore_lease with a lease",
            PUT,
            PutRequest {
                ignore_lease: true,
                lease: 1,
                ..put_request("k")
            },
            "3 etcdserver: lease is provided",
        ),
        request_case(
            "ignore_lease on a missing key",
            PUT,
            PutRequest {
                ignore_lease: true,
                ..put_request("none")
            },
            KEY_NOT_FOUND,
        ),
        request_case(
            "compact at a future revision",
            COMPACT,
            CompactionRequest {
                revision: 1000,
                physical: false,
            },
            FUTURE,
        ),
        request_case(
            "compact again",
            COMPACT,
            CompactionRequest {
                revision: 10,
                physical: false,
            },
            COMPACTED,
        ),
        request_case(
            "compact at a negative revision",
            COMPACT,
            CompactionRequest {
                revision: -1,
                physical: true,
            },
            COMPACTED,
        ),
        request_case(
            "hash at a future revision",
            HASH,
            HashKvRequest { revision: 1000 },
            FUTURE,
        ),
        request_case(
            "hash at a compacted revision",
            HASH,
            HashKvRequest { revision: 9 },
            COMPACTED,
        ),
    ]
}

fn transaction_cases() -> Vec<RequestCase> {
    let puts = |count: usize| {
        let one = |number: usize| PutRequest {
            key: number.to_string().into(),
            ..PutRequest::default()
        };
        unconditional_txn(
            (0..count)
                .map(|number| Request::RequestPut(one(number)))
                .collect(),
        )
    };
    let nested = unconditional_txn(vec![Request::RequestTxn(puts(128))]);
    let compare = |target, union| Compare {
        target,
        key: static_bytes("k"),
        target_union: union,
        ..Compare::default()
    };
    vec![
        request_case("128 operations", TXN, puts(128), "ok"),
        request_case("129 operations", TXN, puts(129), TOO_MANY_OPS),
        request_case("129 operations in total, nested", TXN, nested, TOO_MANY_OPS),
        request_case(
            "129 compares",
            TXN,
            TxnRequest {
                compare: vec![compare(0, None); 129],
                ..TxnRequest::default()
            },
            TOO_MANY_OPS,
        ),
        request_case(
            "one key put twice",
            TXN,
            unconditional_txn(vec![
                Request::RequestPut(put_request("a")),
                Request::RequestPut(put_request("a")),
            ]),
            DUPLICATE_KEY,
        ),
        request_case(
            "put within a deleted range",
            TXN,
            unconditional_txn(vec![
                Request::RequestPut(put_request("b")),
                Request::RequestDeleteRange(delete_request("a", "c")),
            ]),
            DUPLICATE_KEY,
        ),
        request_case(
            "one key deleted twice",
            TXN,
            unconditional_txn(vec![
                Request::RequestDeleteRange(delete_request("a", "")),
                Request::RequestDeleteRange(delete_request("a", "")),
            ]),
            "ok",
        ),
        request_case(
            "empty operation",
            TXN,
            TxnRequest {
                success: vec![RequestOp::default()],
                ..TxnRequest::default()
            },
            KEY_NOT_FOUND,
        ),
        request_case(
            "txn put with an empty key",
            TXN,
            unconditional_txn(vec![Request::RequestPut(put_request(""))]),
            EMPTY_KEY,
        ),
        request_case(
            "compare with an empty key",
            TXN,
            txn_with_compare(Compare::default()),
            EMPTY_KEY,
        ),
        request_case(
            "compare without a value",
            TXN,
            txn_with_compare(compare(0, None)),
            "ok",
        ),
        request_case(
            "compare with a value of another kind",
            TXN,
            txn_with_compare(compare(3, Some(TargetUnion::Version(1)))),
            "ok",
        ),
        request_case(
            "compare of an unknown target",
            TXN,
            txn_with_compare(compare(9, None)),
            "ok",
        ),
        request_case(
            "compare by an unknown relation",
            TXN,
            txn_with_compare(Compare {
                result: 9,
                ..compare(0, Some(TargetUnion::Version(20)))
            }),
            "ok",
        ),
        request_case(
            "txn range at a future revision",
            TXN,
            unconditional_txn(vec![Request::RequestRange(RangeRequest {
                revision: 1000,
                ..range_request("k")
            })]),
            FUTURE,
        ),
        request_case(
            "txn range at a compacted revision",
            TXN,
            unconditional_txn(vec![
                Request::RequestPut(put_request("half")),
                Request::RequestRange(RangeRequest {
                    revision: 9,
                    ..range_request("k")
                }),
            ]),
            COMPACTED,
        ),
        request_case(
            "unknown lease in the second put",
            TXN,
            unconditional_txn(vec![
                Request::RequestPut(put_request("half")),
                Request::RequestPut(PutRequest {
                    lease: 404,
                    ..put_request("other")
                }),
            ]),
            NO_LEASE,
        ),
        request_case(
            "txn ignore_value on a missing key",
            TXN,
            unconditional_txn(vec![Request::RequestPut(PutRequest {
                ignore_value: true,
                value: Bytes::new(),
                ..put_request("none")
            })]),
            KEY_NOT_FOUND,
        ),
    ]
}

fn lease_and_size_cases() -> Vec<RequestCase> {
    let large = |size: usize| PutRequest {
        key: static_bytes("big"),
        value: vec![b'x'; size].into(),
        ..PutRequest::default()
    };
    vec![
        request_case("zero TTL", GRANT, LeaseGrantRequest { ttl: 0, id: 1 }, "ok"),
        request_case(
            "negative TTL",
            GRANT,
            LeaseGrantRequest { ttl: -7, id: 2 },
            "ok",
        ),
        request_case(
            "lease too long",
            GRANT,
            LeaseGrantRequest {
                ttl: 9_000_000_001,
                id: 3,
            },
            TTL_TOO_LARGE,
        ),
        request_case(
            "lease much too long",
            GRANT,
            LeaseGrantRequest {
                ttl: i64::MAX,
                id: 3,
            },
            TTL_TOO_LARGE,
        ),
        request_case(
            "longest lease",
            GRANT,
            LeaseGrantRequest {
                ttl: 9_000_000_000,
                id: 4,
            },
            "ok",
        ),
        request_case(
            "lease with an ID in use",
            GRANT,
            LeaseGrantRequest { ttl: 100, id: 4 },
            "9 etcdserver: lease already exists",
        ),
        request_case(
            "revoke of an unknown lease",
            REVOKE,
            LeaseRevokeRequest { id: 404 },
            NO_LEASE,
        ),
        request_case(
            "revoke of lease 0",
            REVOKE,
            LeaseRevokeRequest { id: 0 },
            NO_LEASE,
        ),
        request_case(
            "largest put",
            PUT,
            large(MEBIBYTE + MEBIBYTE / 2 - 1000),
            "ok",
        ),
        request_case(
            "put over 1.5 MiB",
            PUT,
            large(MEBIBYTE + MEBIBYTE / 2 + 1),
            TOO_LARGE,
        ),
        request_case(
            "put over the receive limit",
            PUT,
            large(3 * MEBIBYTE),
            "8 grpc: received message larger than max (3145738 vs. 2097152)",
        ),
    ]
}

fn invalid_requests_get_specific_errors(subject: ServerUnderTest) {
    let Some(server) = start_server_with_history(subject) else {
        return;
    };
    let cases = [
        key_value_request_cases(),
        transaction_cases(),
        lease_and_size_cases(),
    ]
    .concat();
    let observed = block_on(async {
        let connection = RawGrpcConnection::open(server.port())
            .await
            .expect("the server accepts connections");
        let mut observed = Vec::new();
        for (name, method, request, expected) in cases {
            observed.push((
                name.to_owned(),
                expected,
                format_status(connection.call_bytes(method, &request).await),
            ));
            let after = format_status(
                connection
                    .call::<RangeResponse>(RANGE, &range_request("k"))
                    .await,
            );
            observed.push((format!("{name}: the next request"), "ok", after));
        }
        let half: RangeResponse = connection
            .call(RANGE, &range_request("half"))
            .await
            .expect("range");
        observed.push((
            "keys of refused transactions".to_owned(),
            "0",
            half.count.to_string(),
        ));
        observed
    });
    assert_all_cases_match(&observed);
}

/// A call with arbitrary headers and body, and its expected status.
struct RawGrpcCase {
    name: &'static str,
    method: &'static str,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
    expected: &'static str,
}

fn raw_case(name: &'static str, body: impl Into<Bytes>, expected: &'static str) -> RawGrpcCase {
    RawGrpcCase {
        name,
        method: RANGE,
        headers: Vec::new(),
        body: body.into(),
        expected,
    }
}

/// Builds a gRPC frame whose flag and length need not match its body.
fn malformed_frame(flag: u8, length: u32, body: &[u8]) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_u8(flag);
    bytes.put_u32(length);
    bytes.put_slice(body);
    bytes.freeze()
}

/// Official etcd skips a field with the wrong wire type as unknown. Kvorum deliberately rejects the request,
/// because its meaning is unclear.
fn expected_wrong_wire_type_status(subject: ServerUnderTest) -> &'static str {
    match subject {
        ServerUnderTest::Kvorum => "13 grpc: error unmarshalling request: *",
        _ => "ok",
    }
}

fn malformed_grpc_cases(subject: ServerUnderTest) -> Vec<RawGrpcCase> {
    let good = || frame(&range_request("k").encode_to_vec());
    let with_header = |name, header, value: &str, expected| RawGrpcCase {
        headers: vec![(header, value.to_owned())],
        ..raw_case(name, good(), expected)
    };
    let with_method = |name, method, expected| RawGrpcCase {
        method,
        ..raw_case(name, good(), expected)
    };
    vec![
        raw_case(
            "not protobuf",
            frame(b"\xff\xff\xff\xff"),
            "13 grpc: error unmarshalling request: *",
        ),
        raw_case(
            "length past the end of the message",
            frame(b"\x0a\x7fk"),
            "13 grpc: error unmarshalling request: *",
        ),
        raw_case(
            "field of the wrong wire type",
            frame(b"\x0d\x01\x02\x03\x04\x0a\x01k"),
            expected_wrong_wire_type_status(subject),
        ),
        raw_case("unknown fields", frame(b"\x0a\x01k\xf8\x3f\x01"), "ok"),
        raw_case("no message at all", Bytes::new(), "2 EOF"),
        raw_case(
            "truncated frame header",
            Bytes::from_static(b"\0\0\0"),
            "2 EOF",
        ),
        raw_case(
            "frame header without a body",
            malformed_frame(0, 100, b""),
            "2 unexpected EOF",
        ),
        RawGrpcCase {
            method: STREAM,
            ..raw_case(
                "truncated frame header in a stream",
                Bytes::from_static(b"\0\0\0"),
                NO_REQUEST,
            )
        },
        RawGrpcCase {
            method: STREAM,
            ..raw_case("no message in a stream", Bytes::new(), NO_REQUEST)
        },
        RawGrpcCase {
            method: STREAM,
            ..raw_case(
                "message of a stream that ends early",
                malformed_frame(0, 100, b"\x0a\x01k"),
                "13 unexpected EOF",
            )
        },
        RawGrpcCase {
            method: "etcdserverpb.Lease/LeaseKeepAlive",
            ..raw_case(
                "truncated keep-alive frame header",
                Bytes::from_static(b"\0\0\0"),
                "ok",
            )
        },
        raw_case(
            "message that ends early",
            malformed_frame(0, 100, b"\x0a\x01k"),
            "2 unexpected EOF",
        ),
        raw_case(
            "message of 4 GiB announced",
            malformed_frame(0, u32::MAX, b"\x0a\x01k"),
            "8 grpc: received message larger than max (4294967295 vs. 2097152)",
        ),
        raw_case("two messages", [good(), good()].concat(), "ok"),
        raw_case(
            "compressed without an encoding",
            malformed_frame(1, 3, b"\x0a\x01k"),
            "13 grpc: compressed flag set with identity or empty encoding",
        ),
        raw_case(
            "unknown frame flag",
            malformed_frame(7, 3, b"\x0a\x01k"),
            "13 grpc: received unexpected payload format 7",
        ),
        RawGrpcCase {
            headers: vec![("grpc-encoding", "rot13".to_owned())],
            ..raw_case(
                "unknown compression",
                malformed_frame(1, 3, b"\x0a\x01k"),
                "12 grpc: Decompressor is not installed for grpc-encoding \"rot13\"",
            )
        },
        with_method(
            "unknown method",
            "etcdserverpb.KV/Nothing",
            "12 unknown method Nothing for service etcdserverpb.KV",
        ),
        with_method(
            "unknown service",
            "etcdserverpb.Nothing/Range",
            "12 unknown service etcdserverpb.Nothing",
        ),
        with_method(
            "path without a method",
            "etcdserverpb.KV",
            "12 malformed method name: \"/etcdserverpb.KV\"",
        ),
        with_header(
            "content type with a suffix",
            "content-type",
            "application/grpc+proto",
            "ok",
        ),
        with_header(
            "HTML content type",
            "content-type",
            "text/html",
            "3 invalid gRPC request content-type \"text/html\"",
        ),
        with_header(
            "content type that only shares the prefix",
            "content-type",
            "application/grpcx",
            "3 invalid gRPC request content-type \"application/grpcx\"",
        ),
        with_header(
            "non-numeric deadline",
            "grpc-timeout",
            "soon",
            "13 malformed grpc-timeout: strconv.ParseUint: parsing \"soo\": invalid syntax",
        ),
        with_header(
            "deadline with an unknown unit",
            "grpc-timeout",
            "1X",
            "13 malformed grpc-timeout: transport: timeout unit is not recognized: \"1X\"",
        ),
        with_header(
            "deadline of nine digits",
            "grpc-timeout",
            "123456789S",
            "13 malformed grpc-timeout: transport: timeout string is too long: \"123456789S\"",
        ),
        RawGrpcCase {
            method: "etcdserverpb.KV/Nothing",
            headers: vec![("grpc-encoding", "rot13".to_owned())],
            ..raw_case(
                "unknown compression for an unknown method",
                good(),
                "12 unknown method Nothing for service etcdserverpb.KV",
            )
        },
        with_header(
            "zero deadline",
            "grpc-timeout",
            "0S",
            "4 context deadline exceeded",
        ),
        with_header(
            "deadline that has passed",
            "grpc-timeout",
            "1n",
            "4 context deadline exceeded",
        ),
        with_header(
            "metadata of 100 KiB",
            "x-long",
            &"x".repeat(100 << 10),
            "ok",
        ),
        with_header(
            "token with authentication disabled",
            "authorization",
            "nobody.1",
            "ok",
        ),
        with_header(
            "binary metadata that is not base64",
            "x-bin",
            "Zm9v*",
            "13 malformed binary metadata \"Zm9v*\" in header \"x-bin\": illegal base64 data at input byte 4",
        ),
    ]
}

/// The cases where Kvorum deliberately differs from etcd, with the status that Kvorum returns.
const INTENDED_DIFFERENCES: [(&str, &str); 1] = [(
    "field of the wrong wire type",
    "13 grpc: error unmarshalling request: *",
)];

fn expected_status(subject: ServerUnderTest, case: &RawGrpcCase) -> &'static str {
    let ours = INTENDED_DIFFERENCES
        .iter()
        .find(|(name, _)| *name == case.name);
    match ours {
        Some((_, expected)) if subject == ServerUnderTest::Kvorum => expected,
        _ => case.expected,
    }
}

fn malformed_grpc_is_rejected_and_connection_survives(subject: ServerUnderTest) {
    let Some(server) = start_server_with_history(subject) else {
        return;
    };
    let observed = block_on(async {
        let mut observed = Vec::new();
        for case in malformed_grpc_cases(subject) {
            let connection = RawGrpcConnection::open(server.port())
                .await
                .expect("the server accepts connections");
            observed.push((
                case.name.to_owned(),
                expected_status(subject, &case),
                format_status(send_raw_case(&connection, &case).await),
            ));
            let after = format_status(
                connection
                    .call::<RangeResponse>(RANGE, &range_request("k"))
                    .await,
            );
            observed.push((format!("{}: the next request", case.name), "ok", after));
        }
        observed
    });
    assert_all_cases_match(&observed);
}

async fn send_raw_case(
    connection: &RawGrpcConnection,
    case: &RawGrpcCase,
) -> Result<Option<Bytes>, RawGrpcError> {
    let headers: Vec<(&str, &str)> = case.headers.iter().map(|(n, v)| (*n, v.as_str())).collect();
    let mut stream = connection.start_call(case.method, &headers).await?;
    // The server may already have closed the stream; the response shows that.
    let _ = stream.send_raw(case.body.clone(), true);
    let first = stream.next_bytes().await?;
    stream.next_bytes().await?;
    Ok(first)
}
