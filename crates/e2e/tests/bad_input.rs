//! Invalid requests get the same code and message as in official etcd, have no partial effects, and leave the
//! connection usable.

use bytes::{BufMut as _, Bytes, BytesMut};
use kvorum_e2e::grpc::{Connection, Failure, block_on, frame};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::Subject;
use kvorum_e2e::server::Server;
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
    requests_that_mean_nothing_are_refused_by_name,
    bytes_that_are_no_request_are_refused_and_the_connection_lives,
);

/// A server with a short history: 20 puts, compacted at 10.
fn server(subject: Subject) -> Option<Server> {
    let server = Server::start(subject, &["--unsafe-no-fsync"])?;
    block_on(async {
        let connection = Connection::open(server.port()).await.expect("the server accepts connections");
        for number in 0..20 {
            let put = PutRequest {
                key: key("k"),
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

fn key(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

fn put(name: &'static str) -> PutRequest {
    PutRequest {
        key: key(name),
        value: key("v"),
        ..PutRequest::default()
    }
}

fn range(name: &'static str) -> RangeRequest {
    RangeRequest {
        key: key(name),
        ..RangeRequest::default()
    }
}

fn delete(name: &'static str, end: &'static str) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: key(name),
        range_end: key(end),
        prev_kv: false,
    }
}

fn all(requests: Vec<Request>) -> TxnRequest {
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

fn when(compare: Compare) -> TxnRequest {
    TxnRequest {
        compare: vec![compare],
        ..TxnRequest::default()
    }
}

/// Returns `ok`, or the error code and message.
fn line<T>(response: Result<T, Failure>) -> String {
    match response {
        Ok(_) => "ok".to_owned(),
        Err(Failure::Status { code, message }) => format!("{code} {message}"),
        Err(Failure::Transport(text)) => text,
    }
}

/// A trailing `*` in `expected` matches any suffix.
fn fits(expected: &str, observed: &str) -> bool {
    match expected.strip_suffix('*') {
        Some(start) => observed.starts_with(start),
        None => observed == expected,
    }
}

/// Takes `(name, expected, actual)` triples and reports all mismatches at once.
fn assert_all(cases: &[(String, &str, String)]) {
    let wrong: Vec<String> = cases
        .iter()
        .filter(|(_, expected, observed)| !fits(expected, observed))
        .map(|(name, expected, observed)| format!("{name}\n  expected {expected}\n  actual   {observed}"))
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
const NO_KEY: &str = "3 etcdserver: key not found";
const FUTURE: &str = "11 etcdserver: mvcc: required revision is a future revision";
const COMPACTED: &str = "11 etcdserver: mvcc: required revision has been compacted";
const BAD_SORT: &str = "3 etcdserver: invalid sort option";
const TOO_MANY: &str = "3 etcdserver: too many operations in txn request";
const TWICE: &str = "3 etcdserver: duplicate key given in txn request";
const TOO_LARGE: &str = "3 etcdserver: request is too large";
const NO_LEASE: &str = "5 etcdserver: requested lease not found";
const LONG_LEASE: &str = "11 etcdserver: too large lease TTL";

const NO_REQUEST: &str =
    "13 cardinality violation: received no request message from non-client-streaming RPC";

type Case = (&'static str, &'static str, Vec<u8>, &'static str);

fn case(
    name: &'static str,
    method: &'static str,
    request: impl Message,
    expected: &'static str,
) -> Case {
    (name, method, request.encode_to_vec(), expected)
}

fn key_cases() -> Vec<Case> {
    let none = RangeRequest::default;
    vec![
        case("range with an empty key", RANGE, none(), EMPTY_KEY),
        case("stream with an empty key", STREAM, none(), EMPTY_KEY),
        case("put with an empty key", PUT, put(""), EMPTY_KEY),
        case("delete with an empty key", DELETE, delete("", "z"), EMPTY_KEY),
        case("delete with ends reversed", DELETE, delete("z", "a"), "ok"),
        case(
            "range with ends reversed",
            RANGE,
            RangeRequest {
                range_end: key("a"),
                ..range("z")
            },
            "ok",
        ),
        case(
            "range with equal ends",
            RANGE,
            RangeRequest {
                range_end: key("k"),
                ..range("k")
            },
            "ok",
        ),
        case(
            "range at a future revision",
            RANGE,
            RangeRequest {
                revision: 1000,
                ..range("k")
            },
            FUTURE,
        ),
        case(
            "range at a compacted revision",
            RANGE,
            RangeRequest {
                revision: 9,
                ..range("k")
            },
            COMPACTED,
        ),
        case(
            "range at a negative revision",
            RANGE,
            RangeRequest {
                revision: -9,
                ..range("k")
            },
            "ok",
        ),
        case(
            "range with a negative limit",
            RANGE,
            RangeRequest {
                limit: -9,
                ..range("k")
            },
            "ok",
        ),
        case(
            "unknown sort order",
            RANGE,
            RangeRequest {
                sort_order: 9,
                ..range("k")
            },
            BAD_SORT,
        ),
        case(
            "unknown sort target",
            RANGE,
            RangeRequest {
                sort_target: 9,
                ..range("k")
            },
            BAD_SORT,
        ),
        case(
            "negative sort target",
            RANGE,
            RangeRequest {
                sort_target: -1,
                ..range("k")
            },
            BAD_SORT,
        ),
        case(
            "put with an unknown lease",
            PUT,
            PutRequest {
                lease: 404,
                ..put("k")
            },
            NO_LEASE,
        ),
        case(
            "ignore_value with a value",
            PUT,
            PutRequest {
                ignore_value: true,
                ..put("k")
            },
            "3 etcdserver: value is provided",
        ),
        case(
            "ignore_lease with a lease",
            PUT,
            PutRequest {
                ignore_lease: true,
                lease: 1,
                ..put("k")
            },
            "3 etcdserver: lease is provided",
        ),
        case(
            "ignore_lease on a missing key",
            PUT,
            PutRequest {
                ignore_lease: true,
                ..put("none")
            },
            NO_KEY,
        ),
        case(
            "compact at a future revision",
            COMPACT,
            CompactionRequest {
                revision: 1000,
                physical: false,
            },
            FUTURE,
        ),
        case(
            "compact again",
            COMPACT,
            CompactionRequest {
                revision: 10,
                physical: false,
            },
            COMPACTED,
        ),
        case(
            "compact at a negative revision",
            COMPACT,
            CompactionRequest {
                revision: -1,
                physical: true,
            },
            COMPACTED,
        ),
        case(
            "hash at a future revision",
            HASH,
            HashKvRequest { revision: 1000 },
            FUTURE,
        ),
        case(
            "hash at a compacted revision",
            HASH,
            HashKvRequest { revision: 9 },
            COMPACTED,
        ),
    ]
}

fn transaction_cases() -> Vec<Case> {
    let puts = |count: usize| {
        let one = |number: usize| PutRequest {
            key: number.to_string().into(),
            ..PutRequest::default()
        };
        all((0..count)
            .map(|number| Request::RequestPut(one(number)))
            .collect())
    };
    let nested = all(vec![Request::RequestTxn(puts(128))]);
    let compare = |target, union| Compare {
        target,
        key: key("k"),
        target_union: union,
        ..Compare::default()
    };
    vec![
        case("128 operations", TXN, puts(128), "ok"),
        case("129 operations", TXN, puts(129), TOO_MANY),
        case("129 operations in total, nested", TXN, nested, TOO_MANY),
        case(
            "129 compares",
            TXN,
            TxnRequest {
                compare: vec![compare(0, None); 129],
                ..TxnRequest::default()
            },
            TOO_MANY,
        ),
        case(
            "one key put twice",
            TXN,
            all(vec![
                Request::RequestPut(put("a")),
                Request::RequestPut(put("a")),
            ]),
            TWICE,
        ),
        case(
            "put within a deleted range",
            TXN,
            all(vec![
                Request::RequestPut(put("b")),
                Request::RequestDeleteRange(delete("a", "c")),
            ]),
            TWICE,
        ),
        case(
            "one key deleted twice",
            TXN,
            all(vec![
                Request::RequestDeleteRange(delete("a", "")),
                Request::RequestDeleteRange(delete("a", "")),
            ]),
            "ok",
        ),
        case(
            "empty operation",
            TXN,
            TxnRequest {
                success: vec![RequestOp::default()],
                ..TxnRequest::default()
            },
            NO_KEY,
        ),
        case(
            "txn put with an empty key",
            TXN,
            all(vec![Request::RequestPut(put(""))]),
            EMPTY_KEY,
        ),
        case(
            "compare with an empty key",
            TXN,
            when(Compare::default()),
            EMPTY_KEY,
        ),
        case("compare without a value", TXN, when(compare(0, None)), "ok"),
        case(
            "compare with a value of another kind",
            TXN,
            when(compare(3, Some(TargetUnion::Version(1)))),
            "ok",
        ),
        case(
            "compare of an unknown target",
            TXN,
            when(compare(9, None)),
            "ok",
        ),
        case(
            "compare by an unknown relation",
            TXN,
            when(Compare {
                result: 9,
                ..compare(0, Some(TargetUnion::Version(20)))
            }),
            "ok",
        ),
        case(
            "txn range at a future revision",
            TXN,
            all(vec![Request::RequestRange(RangeRequest {
                revision: 1000,
                ..range("k")
            })]),
            FUTURE,
        ),
        case(
            "txn range at a compacted revision",
            TXN,
            all(vec![
                Request::RequestPut(put("half")),
                Request::RequestRange(RangeRequest {
                    revision: 9,
                    ..range("k")
                }),
            ]),
            COMPACTED,
        ),
        case(
            "unknown lease in the second put",
            TXN,
            all(vec![
                Request::RequestPut(put("half")),
                Request::RequestPut(PutRequest {
                    lease: 404,
                    ..put("other")
                }),
            ]),
            NO_LEASE,
        ),
        case(
            "txn ignore_value on a missing key",
            TXN,
            all(vec![Request::RequestPut(PutRequest {
                ignore_value: true,
                value: Bytes::new(),
                ..put("none")
            })]),
            NO_KEY,
        ),
    ]
}

fn lease_and_size_cases() -> Vec<Case> {
    let large = |size: usize| PutRequest {
        key: key("big"),
        value: vec![b'x'; size].into(),
        ..PutRequest::default()
    };
    vec![
        case(
            "zero TTL",
            GRANT,
            LeaseGrantRequest { ttl: 0, id: 1 },
            "ok",
        ),
        case(
            "negative TTL",
            GRANT,
            LeaseGrantRequest { ttl: -7, id: 2 },
            "ok",
        ),
        case(
            "lease too long",
            GRANT,
            LeaseGrantRequest {
                ttl: 9_000_000_001,
                id: 3,
            },
            LONG_LEASE,
        ),
        case(
            "lease much too long",
            GRANT,
            LeaseGrantRequest {
                ttl: i64::MAX,
                id: 3,
            },
            LONG_LEASE,
        ),
        case(
            "longest lease",
            GRANT,
            LeaseGrantRequest {
                ttl: 9_000_000_000,
                id: 4,
            },
            "ok",
        ),
        case(
            "lease with an ID in use",
            GRANT,
            LeaseGrantRequest { ttl: 100, id: 4 },
            "9 etcdserver: lease already exists",
        ),
        case(
            "revoke of an unknown lease",
            REVOKE,
            LeaseRevokeRequest { id: 404 },
            NO_LEASE,
        ),
        case(
            "revoke of lease 0",
            REVOKE,
            LeaseRevokeRequest { id: 0 },
            NO_LEASE,
        ),
        case(
            "largest put",
            PUT,
            large(MEBIBYTE + MEBIBYTE / 2 - 1000),
            "ok",
        ),
        case(
            "put over 1.5 MiB",
            PUT,
            large(MEBIBYTE + MEBIBYTE / 2 + 1),
            TOO_LARGE,
        ),
        case(
            "put over the receive limit",
            PUT,
            large(3 * MEBIBYTE),
            "8 grpc: received message larger than max (3145738 vs. 2097152)",
        ),
    ]
}

fn requests_that_mean_nothing_are_refused_by_name(subject: Subject) {
    let Some(server) = server(subject) else {
        return;
    };
    let cases = [key_cases(), transaction_cases(), lease_and_size_cases()].concat();
    let observed = block_on(async {
        let connection = Connection::open(server.port()).await.expect("the server accepts connections");
        let mut observed = Vec::new();
        for (name, method, request, expected) in cases {
            observed.push((
                name.to_owned(),
                expected,
                line(connection.call_bytes(method, &request).await),
            ));
            let after = line(connection.call::<RangeResponse>(RANGE, &range("k")).await);
            observed.push((format!("{name}: the next request"), "ok", after));
        }
        let half: RangeResponse = connection.call(RANGE, &range("half")).await.expect("range");
        observed.push((
            "keys of refused transactions".to_owned(),
            "0",
            half.count.to_string(),
        ));
        observed
    });
    assert_all(&observed);
}

/// A call with arbitrary headers and body, and its expected status.
struct Raw {
    name: &'static str,
    method: &'static str,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
    expected: &'static str,
}

fn raw(name: &'static str, body: impl Into<Bytes>, expected: &'static str) -> Raw {
    Raw {
        name,
        method: RANGE,
        headers: Vec::new(),
        body: body.into(),
        expected,
    }
}

/// Builds a gRPC frame whose flag and length need not match its body.
fn false_frame(flag: u8, length: u32, body: &[u8]) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_u8(flag);
    bytes.put_u32(length);
    bytes.put_slice(body);
    bytes.freeze()
}

/// Official etcd skips a field with the wrong wire type as unknown. Kvorum deliberately rejects the request,
/// because its meaning is unclear.
fn wrong_wire_type(subject: Subject) -> &'static str {
    match subject {
        Subject::Kvorum => "13 grpc: error unmarshalling request: *",
        _ => "ok",
    }
}

fn raw_cases(subject: Subject) -> Vec<Raw> {
    let good = || frame(&range("k").encode_to_vec());
    let with_header = |name, header, value: &str, expected| Raw {
        headers: vec![(header, value.to_owned())],
        ..raw(name, good(), expected)
    };
    let with_method = |name, method, expected| Raw {
        method,
        ..raw(name, good(), expected)
    };
    vec![
        raw(
            "not protobuf",
            frame(b"\xff\xff\xff\xff"),
            "13 grpc: error unmarshalling request: *",
        ),
        raw(
            "length past the end of the message",
            frame(b"\x0a\x7fk"),
            "13 grpc: error unmarshalling request: *",
        ),
        raw(
            "field of the wrong wire type",
            frame(b"\x0d\x01\x02\x03\x04\x0a\x01k"),
            wrong_wire_type(subject),
        ),
        raw("unknown fields", frame(b"\x0a\x01k\xf8\x3f\x01"), "ok"),
        raw("no message at all", Bytes::new(), "2 EOF"),
        raw("truncated frame header", Bytes::from_static(b"\0\0\0"), "2 EOF"),
        raw(
            "frame header without a body",
            false_frame(0, 100, b""),
            "2 unexpected EOF",
        ),
        Raw {
            method: STREAM,
            ..raw(
                "truncated frame header in a stream",
                Bytes::from_static(b"\0\0\0"),
                NO_REQUEST,
            )
        },
        Raw {
            method: STREAM,
            ..raw("no message in a stream", Bytes::new(), NO_REQUEST)
        },
        Raw {
            method: STREAM,
            ..raw(
                "message of a stream that ends early",
                false_frame(0, 100, b"\x0a\x01k"),
                "13 unexpected EOF",
            )
        },
        Raw {
            method: "etcdserverpb.Lease/LeaseKeepAlive",
            ..raw(
                "truncated keep-alive frame header",
                Bytes::from_static(b"\0\0\0"),
                "ok",
            )
        },
        raw(
            "message that ends early",
            false_frame(0, 100, b"\x0a\x01k"),
            "2 unexpected EOF",
        ),
        raw(
            "message of 4 GiB announced",
            false_frame(0, u32::MAX, b"\x0a\x01k"),
            "8 grpc: received message larger than max (4294967295 vs. 2097152)",
        ),
        raw("two messages", [good(), good()].concat(), "ok"),
        raw(
            "compressed without an encoding",
            false_frame(1, 3, b"\x0a\x01k"),
            "13 grpc: compressed flag set with identity or empty encoding",
        ),
        raw(
            "unknown frame flag",
            false_frame(7, 3, b"\x0a\x01k"),
            "13 grpc: received unexpected payload format 7",
        ),
        Raw {
            headers: vec![("grpc-encoding", "rot13".to_owned())],
            ..raw(
                "unknown compression",
                false_frame(1, 3, b"\x0a\x01k"),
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
        Raw {
            method: "etcdserverpb.KV/Nothing",
            headers: vec![("grpc-encoding", "rot13".to_owned())],
            ..raw(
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

/// Case names and the status that Kvorum returns for them.
const ON_PURPOSE: [(&str, &str); 1] = [(
    "field of the wrong wire type",
    "13 grpc: error unmarshalling request: *",
)];

fn expected(subject: Subject, case: &Raw) -> &'static str {
    let ours = ON_PURPOSE.iter().find(|(name, _)| *name == case.name);
    match ours {
        Some((_, expected)) if subject == Subject::Kvorum => expected,
        _ => case.expected,
    }
}

fn bytes_that_are_no_request_are_refused_and_the_connection_lives(subject: Subject) {
    let Some(server) = server(subject) else {
        return;
    };
    let observed = block_on(async {
        let mut observed = Vec::new();
        for case in raw_cases(subject) {
            let connection = Connection::open(server.port()).await.expect("the server accepts connections");
            observed.push((
                case.name.to_owned(),
                expected(subject, &case),
                line(exchange(&connection, &case).await),
            ));
            let after = line(connection.call::<RangeResponse>(RANGE, &range("k")).await);
            observed.push((format!("{}: the next request", case.name), "ok", after));
        }
        observed
    });
    assert_all(&observed);
}

async fn exchange(connection: &Connection, case: &Raw) -> Result<Option<Bytes>, Failure> {
    let headers: Vec<(&str, &str)> = case.headers.iter().map(|(n, v)| (*n, v.as_str())).collect();
    let mut stream = connection.start(case.method, &headers).await?;
    // The server may already have closed the stream; the response shows that.
    let _ = stream.send_raw(case.body.clone(), true);
    let first = stream.next_bytes().await?;
    stream.next_bytes().await?;
    Ok(first)
}
