use std::cell::Cell;

use bytes::Bytes;
use kvorum_proto::etcdserverpb::response_op::Response;
use kvorum_proto::etcdserverpb::{RangeResponse, ResponseOp, TxnRequest, TxnResponse};
use kvorum_proto::mvccpb::KeyValue;
use prost::Message as _;

use super::encode::CHUNK_BYTES;
use super::parser::DEPTH_MAX;
use super::scalars::{parse_exact_integer, unquote};
use super::{ChunkedJsonEncoder, EncodeError, decode, encode};
use crate::schema::Route;

fn txn_route() -> &'static Route {
    Route::find("/v3/kv/txn").unwrap()
}

/// The reply to a transaction that has read `keys` keys, and its JSON form.
fn txn_reply_as_protobuf_and_json(keys: usize) -> (Vec<u8>, String) {
    let pair = KeyValue {
        key: "foo".into(),
        lease: i64::MIN,
        ..KeyValue::default()
    };
    let range = RangeResponse {
        kvs: vec![pair; keys],
        more: true,
        ..RangeResponse::default()
    };
    let response = Some(Response::ResponseRange(range));
    let reply = TxnResponse {
        responses: vec![ResponseOp { response }, ResponseOp::default()],
        ..TxnResponse::default()
    };
    let pairs = vec![r#"{"key":"Zm9v","lease":"-9223372036854775808"}"#; keys].join(",");
    let json =
        format!(r#"{{"responses":[{{"response_range":{{"kvs":[{pairs}],"more":true}}}},{{}}]}}"#);
    (reply.encode_to_vec(), json)
}

#[test]
fn large_replies_are_transcoded_in_bounded_chunks() {
    let (bytes, expected) = txn_reply_as_protobuf_and_json(10_000);
    for input_bytes in [1, 7, 4096] {
        let taken = Cell::new(0);
        let source = bytes.chunks(input_bytes).map(|chunk| {
            taken.set(taken.get() + chunk.len());
            Bytes::copy_from_slice(chunk)
        });
        let mut chunks = ChunkedJsonEncoder::new(txn_route().response, bytes.len(), source);
        let mut json = Vec::new();
        while !chunks.is_finished() {
            let chunk = chunks.next_chunk().unwrap();
            assert!((1..CHUNK_BYTES + 100).contains(&chunk.len()));
            assert!(taken.take() < CHUNK_BYTES, "input is read on demand");
            json.extend(chunk);
        }
        assert!(json == expected.as_bytes(), "{input_bytes}");
    }
}

#[test]
fn truncated_protobuf_replies_fail_json_encoding() {
    let (bytes, _) = txn_reply_as_protobuf_and_json(2);
    // The last two bytes are a complete protobuf field, so dropping both leaves a valid message.
    for length in 1..bytes.len() - 2 {
        let result = encode(txn_route().response, &bytes[..length], &mut Vec::new());
        assert_eq!(result, Err(EncodeError), "{length}");
    }
}

#[test]
fn json_integers_parse_exactly_in_every_notation() {
    for (text, expected) in [
        ("-0.0e99999999999", 0),
        ("1200e-2", 12),
        ("-0.012E+3", -12),
        ("9.223372036854775807e18", i64::MAX),
        ("-9223372036854775808", i64::MIN),
    ] {
        assert_eq!(parse_exact_integer(text), Some(expected), "{text}");
    }
    for text in [
        "",
        " 1",
        "1 ",
        "+1",
        "01",
        "1.5",
        "1e-1",
        "1e19",
        "1e2147483647",
        "0x1",
    ] {
        assert_eq!(parse_exact_integer::<i64>(text), None, "{text}");
    }
}

#[test]
fn json_strings_with_invalid_unicode_are_rejected() {
    let text = unquote(br#""a\\u\u00e4\u00e4\ud83d\ude00\/\n""#);
    assert_eq!(text.as_deref(), Some("a\\uää😀/\n"));
    for raw in [
        &br#""\ud83d""#[..],
        br#""\ude00""#,
        br#""\ud83d\u0041""#,
        b"\"\xff\"",
    ] {
        assert_eq!(unquote(raw), None);
    }
}

#[test]
fn json_nesting_is_limited_in_known_and_unknown_fields() {
    let nested = |open: &str, close: &str, times| {
        let text = format!("{}{{}}{}", open.repeat(times), close.repeat(times));
        decode(txn_route().request, text.as_bytes())
    };
    let transactions = |times| nested(r#"{"success":[{"request_txn":"#, "}]}", times);
    let deepest = transactions(32).unwrap();
    assert!(TxnRequest::decode(&deepest[..]).is_ok());
    assert_eq!(nested(r#"{"x":"#, "}", DEPTH_MAX - 1), Ok(Vec::new()));
    for levels in [33, 60, 100_000] {
        let error = transactions(levels).unwrap_err().0;
        assert_eq!(error, "etcdserver: too many operations in txn request");
    }
    for result in [
        nested(r#"{"x":"#, "}", DEPTH_MAX),
        nested("[", "]", 100_000),
    ] {
        assert_eq!(
            result.unwrap_err().0,
            "JSON is nested deeper than 128 levels"
        );
    }
}

#[test]
fn json_errors_truncate_long_invalid_values() {
    let text = format!(r#"{{"success":"{}"}}"#, "x".repeat(10_000));
    let error = decode(txn_route().request, text.as_bytes()).unwrap_err().0;
    assert!(error.len() < 400 && error.ends_with("xxx..."), "{error}");
}

#[test]
fn names_in_another_letter_case_mean_what_they_say() {
    for (path, written, exact) in [
        (
            "/v3/kv/txn",
            r#"{"Compare":[{"result":"not_equal","TARGET":"Value"},{"result":"NotEqual"}]}"#,
            r#"{"compare":[{"result":3,"target":3},{"result":3}]}"#,
        ),
        (
            "/v3/lease/grant",
            r#"{"ttl":60,"id":1}"#,
            r#"{"TTL":60,"ID":1}"#,
        ),
        ("/v3/lease/grant", r#"{"TTL":60,"ttl":5}"#, r#"{"TTL":60}"#),
        (
            "/v3/kv/put",
            r#"{"prevKV":true,"x":1}"#,
            r#"{"prev_kv":true}"#,
        ),
        (
            "/v3/auth/role/grant",
            r#"{"perm":{"perm_type":"read-write"}}"#,
            r#"{"perm":{"permType":2}}"#,
        ),
    ] {
        let decode = |text: &str| decode(Route::find(path).unwrap().request, text.as_bytes());
        assert_eq!(decode(written), Ok(decode(exact).unwrap()), "{written}");
    }
}

#[test]
fn unknown_enum_values_are_rejected_with_the_known_ones() {
    for value in [r#""!=""#, r#""""#, r#""3""#, "4", "-1"] {
        let text = format!(r#"{{"compare":[{{"result":{value}}}]}}"#);
        let error = decode(txn_route().request, text.as_bytes()).unwrap_err().0;
        let expected = format!("result: {value}; expected one of EQUAL, GREATER, LESS, NOT_EQUAL");
        assert!(error.ends_with(&expected), "{error}");
    }
}

#[test]
fn stream_replies_list_their_fields_by_number() {
    let (message, mut json) = (Route::find("/v3/maintenance/snapshot").unwrap(), Vec::new());
    encode(message.response, b"\x10\x01\x22\x01v\x1a\x01a", &mut json).unwrap();
    assert_eq!(
        json,
        br#"{"remaining_bytes":"1","blob":"YQ==","version":"v"}"#
    );
}

/// Guards against one chunk per value, of which each client that did not read held a copy.
#[test]
fn large_values_are_split_into_chunks() {
    let route = Route::find("/v3/kv/range").unwrap();
    let pair = |bytes: usize| KeyValue {
        key: "key".into(),
        value: (0..bytes).map(|it| it as u8).collect(),
        ..KeyValue::default()
    };
    let reply = RangeResponse {
        kvs: [500_000, 4097, 49_152, 49_153, 1, 200_002].map(pair).into(),
        ..RangeResponse::default()
    };
    let (bytes, mut json) = (Bytes::from(reply.encode_to_vec()), Vec::new());
    let mut chunks = ChunkedJsonEncoder::new(route.response, bytes.len(), [bytes].into_iter());
    while !chunks.is_finished() {
        let chunk = chunks.next_chunk().unwrap();
        assert!((1..CHUNK_BYTES + 100).contains(&chunk.len()));
        json.extend(chunk);
    }
    let decoded = decode(route.response, &json).unwrap();
    assert!(RangeResponse::decode(&decoded[..]).unwrap() == reply);
}
