//! Valid network input for the fuzzer to damage, and the targets that combine parsers of several crates.

use std::sync::Arc;

use kvorum_member::check;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use kvorum_proto::raftpb::{Entry, Message, MessageType};
use kvorum_runtime::peer::fuzzing as peer;
use kvorum_transport::{HalfClosePolicy, HttpRequest, browser, fuzzing, gzip, http_responses};
use prost::Message as _;

/// HPACK header blocks. The first adds its content type to the dynamic table, and the second refers to it.
const UNARY: &[u8] = b"\x83\x86\x04\x08/f/Unary\x5f\x10application/grpc\x00\x0cgrpc-timeout\x029H";
const BIDI: &[u8] = b"\x83\x86\x04\x07/f/Bidi\xbe\x00\x0dgrpc-encoding\x04gzip\x10\x05a-bin\x03AAE";
/// An HPACK table size update, then a POST with a `content-length` of 2 and a Huffman-coded authority.
const PAGE: &[u8] = b"\x3f\x45\x83\x87\x84\x41\x82\x18\xc7\x0f\x0d\x012";

/// Splits the data of a call into messages and checks each as a transaction, which can hold every key-value request.
pub(crate) fn fuzz_grpc_call(bytes: &[u8]) -> bool {
    let messages = fuzzing::fuzz_grpc_messages(bytes).into_iter();
    let requests = messages.filter_map(|message| TxnRequest::decode(message).ok());
    let mut is_accepted = false;
    for request in requests.filter(|request| check::txn(request, 128).is_ok()) {
        let again = TxnRequest::decode(&request.encode_to_vec()[..]);
        assert_eq!(
            again,
            Ok(request),
            "an accepted txn request must survive a protobuf round trip"
        );
        is_accepted = true;
    }
    is_accepted
}

pub(crate) fn fuzz_peer_input(bytes: &[u8]) -> bool {
    peer::fuzz_stream_decoder(bytes) | peer::fuzz_route_texts(bytes)
}

/// Sends `bytes` to an HTTP/1 connection, and passes all lines that look like headers to the handlers' parsers.
pub(crate) fn fuzz_http1_requests(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let headers = text.lines().filter_map(|line| line.split_once(':'));
    let request = HttpRequest {
        method: "POST".to_owned(),
        path: "/".to_owned(),
        query: String::new(),
        headers: headers
            .map(|(name, value)| (name.to_ascii_lowercase(), value.trim().to_owned()))
            .collect(),
        is_secure: false,
        peer: Arc::default(),
        half_close: HalfClosePolicy::default(),
    };
    let _ = browser::is_local(&request);
    let _ = browser::is_same_origin(&request);
    let _ = gzip::compress_if_accepted(&request, http_responses::ok_text(String::new()));
    kvorum_gateway::fuzzing::fuzz_headers(&request);
    kvorum_v2::fuzzing::fuzz_credentials(&request);
    kvorum_traces::fuzzing::fuzz_traceparent(request.header("traceparent").unwrap_or_default());
    fuzzing::fuzz_http1(bytes)
}

pub(crate) fn http1_seeds() -> Vec<Vec<u8>> {
    let requests = [
        "GET /health?serializable=true HTTP/1.1\r\nHost: [::1]:2379\r\n\r\nHEAD /metrics HTTP/1.0\r\n\r\n",
        "POST /raft HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 5\r\n\r\nhello",
        "PUT http://a/b HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n2;x=y\r\nab\r\n0\r\nA: b\r\n\r\n",
        "GET /v3 HTTP/1.1\r\nHost: localhost:1\r\nOrigin: http://localhost:1\r\nX-Kvorum-Dashboard: 1\r\n\
         Accept-Encoding: br, gzip;q=0\r\nAuthorization: Basic YTpi\r\nCookie: a=b; token=\"t\"\r\n\
         Sec-WebSocket-Protocol: Bearer, t\r\nGrpc-Timeout: 5S\r\nGrpc-Metadata-A-Bin: AAE\r\n\
         Traceparent: 00-0123456789abcdef0123456789abcdef-0123456789abcdef-01\r\n\r\n",
    ];
    requests.map(Vec::from).into()
}

/// Encodes an HTTP/2 frame.
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

pub(crate) fn http2_seeds() -> Vec<Vec<u8>> {
    let data = |flags, stream, payload: &[u8]| frame(0, flags, stream, payload);
    let headers = |flags, stream, block: &[u8]| frame(1, flags, stream, block);
    let priority = |stream| frame(2, 0, stream, &[0; 5]);
    let reset = |stream| frame(3, 0, stream, &[0, 0, 0, 8]);
    let initial_window = |bytes| frame(4, 0, 0, &[0, 4, 0, 0, 0, bytes]);
    let ping = frame(6, 0, 0, &[0; 8]);
    let window_update = |stream| frame(8, 0, stream, &[0, 0, 0, 9]);
    let continuation = |stream, block: &[u8]| frame(9, 4, stream, block);
    let (end_stream, end_headers, padded) = (1, 4, 8);
    let calls = [
        initial_window(7),
        headers(end_headers, 1, UNARY),
        data(end_stream, 1, &framed_grpc_message(0, b"hello")),
        headers(0, 3, &BIDI[..9]),
        continuation(3, &BIDI[9..]),
        data(0, 3, &framed_grpc_message(1, &gzip::compress(&[7; 1100]))),
        window_update(1),
        initial_window(0),
        ping,
        window_update(3),
        reset(3),
    ];
    let pages = [
        initial_window(200),
        headers(end_headers, 1, PAGE),
        priority(3),
        headers(end_headers, 3, PAGE),
        data(padded | end_stream, 1, b"\x01ab\0"),
        data(0, 3, b"ab"),
        headers(end_headers | end_stream, 3, b"\x00\x01a\x01b"),
        window_update(0),
    ];
    vec![calls.concat(), pages.concat()]
}

/// A member's responses to the proxy's calls on streams 1, 3 and 5.
pub(crate) fn proxy_seeds() -> Vec<Vec<u8>> {
    const OK: &[u8] = b"\x00\x0bgrpc-status\x010";
    const FAILED: &[u8] = b"\x00\x0bgrpc-status\x0214\x00\x0cgrpc-message\x05a%20b";
    let (data, headers, reset, settings, ping, go_away) = (0, 1, 3, 4, 6, 7);
    let (window_update, continuation) = (8, 9);
    let (end_stream, end_headers, padded, priority) = (1, 4, 8, 0x20);
    let message = framed_grpc_message(0, b"hello");
    let answered = [
        frame(settings, 0, 0, &[0, 3, 0, 0, 0, 100, 0, 4, 0, 1, 0, 0]),
        frame(headers, end_headers, 1, b"\x88"),
        frame(data, 0, 1, &message[..3]),
        frame(data, 0, 3, &message),
        frame(data, 0, 1, &message[3..]),
        frame(headers, end_stream | end_headers, 1, OK),
        frame(headers, end_stream | end_headers, 3, OK),
        frame(ping, 0, 0, &[0; 8]),
        frame(reset, 0, 5, &[0, 0, 0, 7]),
    ];
    let failed = [
        frame(window_update, 0, 0, &[0, 0, 0, 9]),
        frame(
            headers,
            end_stream | priority,
            1,
            &[&[0; 5][..], &FAILED[..9]].concat(),
        ),
        frame(continuation, end_headers, 1, &FAILED[9..]),
        frame(data, padded, 3, b"\x01\0\0\0\x10\0\0"),
        frame(go_away, 0, 0, &[0, 0, 0, 3, 0, 0, 0, 0]),
    ];
    vec![answered.concat(), failed.concat()]
}

pub(crate) fn hpack_seeds() -> Vec<Vec<u8>> {
    let oversized = [UNARY, &[0xbe; 80]].concat();
    vec![[UNARY, BIDI].concat(), [PAGE, UNARY].concat(), oversized]
}

pub(crate) fn grpc_seeds() -> Vec<Vec<u8>> {
    let txn = |requests: Vec<Request>| TxnRequest {
        compare: vec![Compare {
            key: "a".into(),
            ..Compare::default()
        }],
        success: requests
            .into_iter()
            .map(|request| RequestOp {
                request: Some(request),
            })
            .collect(),
        failure: Vec::new(),
    };
    let put = Request::RequestPut(PutRequest {
        key: "a".into(),
        value: "1".into(),
        ..PutRequest::default()
    });
    let range = Request::RequestRange(RangeRequest {
        key: "a".into(),
        limit: 5,
        ..RangeRequest::default()
    });
    let delete = Request::RequestDeleteRange(DeleteRangeRequest {
        key: "b".into(),
        range_end: "d".into(),
        prev_kv: true,
    });
    let request = txn(vec![put, Request::RequestTxn(txn(vec![range, delete]))]).encode_to_vec();
    let plain = framed_grpc_message(0, &request);
    let compressed = framed_grpc_message(1, &gzip::compress(&request));
    let oversized = framed_grpc_message(1, &gzip::compress(&[0; 10_000]));
    vec![plain.clone(), [compressed, plain, oversized].concat()]
}

fn framed_grpc_message(flag: u8, bytes: &[u8]) -> Vec<u8> {
    [&[flag][..], &(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

pub(crate) fn peer_seeds() -> Vec<Vec<u8>> {
    let append = |index| Message {
        r#type: Some(MessageType::MsgApp as i32),
        from: Some(1),
        to: Some(2),
        term: Some(3),
        log_term: Some(3),
        index: Some(index),
        entries: vec![Entry {
            term: Some(3),
            index: Some(index + 1),
            data: Some("entry".into()),
            ..Entry::default()
        }],
        ..Message::default()
    };
    let mut seeds = peer::encode_valid_raft_streams(&[append(4), append(5), append(6)]);
    let texts = [
        "scheme=1&from=4&to=9",
        r#"{"from":4,"to":9,"log":1,"state":4294967295}"#,
        r#"{"header":{"revision":9},"hash":7,"compact_revision":-1}"#,
        "3.7.1-rc.0+build",
    ];
    seeds.extend(texts.map(Vec::from));
    seeds
}

/// Responses with an SRV and a PTR record, whose names point to the question.
pub(crate) fn dns_seeds() -> Vec<Vec<u8>> {
    let response = |kind: u8, data: &[u8]| {
        let head = b"\0\x01\x81\x80\0\x01\0\x01\0\0\0\0\x07example\0";
        let answer = [0xc0, 12, 0, kind, 0, 1, 0, 0, 0, 60, 0, data.len() as u8];
        [&head[..], &[0, kind, 0, 1], &answer, data].concat()
    };
    vec![
        response(33, b"\0\x01\0\x02\x09\x4b\x04etcd\xc0\x0c"),
        response(12, b"\x04etcd\xc0\x0c"),
    ]
}
