//! The JSON parser of the gateway, checked against `serde_json` and `prost`.
//!
//! The first byte of an input selects the message type, and the rest is the body.

use kvorum_gateway::json::{JsonObjectSplitter, decode, encode};
use kvorum_gateway::schema::Route;
use kvorum_proto::etcdserverpb::{MemberUpdateRequest, TxnRequest, WatchRequest};
use prost::Message;
use serde_json::{Deserializer, Value};

struct SampleRequest {
    path: &'static str,
    body: &'static str,
    is_message: fn(&[u8]) -> bool,
}

const SAMPLES: [SampleRequest; 3] = [
    SampleRequest {
        path: "/v3/kv/txn",
        body: r#"{"compare":[{"key":"Zm9v","target":"MOD","modRevision":0}],"failure":null,
            "success":[{"request_txn":{"success":[{"requestPut":{"key":"-_8","lease":"-12"}}]}}]}"#,
        is_message: |bytes| TxnRequest::decode(bytes).is_ok(),
    },
    SampleRequest {
        path: "/v3/watch",
        body: r#"{"create_request":{"key":"YQ==","filters":["NOPUT",1],"start_revision":1.20e2,
            "prev_kv":true,"other":[{"a":false},"}"]}} {"progress_request":{}}"#,
        is_message: |bytes| WatchRequest::decode(bytes).is_ok(),
    },
    SampleRequest {
        path: "/v3/cluster/member/update",
        body: r#"{"ID":18446744073709551615,"peerURLs":["","ä\"\\\n\u00e4\ud83d\ude00<"]}"#,
        is_message: |bytes| MemberUpdateRequest::decode(bytes).is_ok(),
    },
];

pub(crate) fn seed_inputs() -> Vec<Vec<u8>> {
    let seed = |(index, sample): (u8, SampleRequest)| [&[index], sample.body.as_bytes()].concat();
    (0..).zip(SAMPLES).map(seed).collect()
}

/// Fuzzes the gateway's JSON parser. Returns whether the body was accepted.
pub(crate) fn fuzz_json_request(input: &[u8]) -> bool {
    let Some((selector, body)) = input.split_first() else {
        return false;
    };
    let sample = &SAMPLES[usize::from(*selector) % SAMPLES.len()];
    let message = Route::find(sample.path)
        .expect("every sample path must have a gateway route")
        .request;
    let objects = split_json_objects(body);
    let reference = Deserializer::from_slice(body).into_iter::<Value>().next();
    let bytes = match decode(message, body) {
        Ok(bytes) => bytes,
        Err(error) => {
            let is_syntax_error = !error.to_string().starts_with("proto:");
            assert!(
                !is_syntax_error || !matches!(reference, Some(Ok(_))),
                "the gateway reported a syntax error in valid JSON: {error}"
            );
            return false;
        }
    };
    assert!(
        (sample.is_message)(&bytes),
        "accepted JSON must convert to valid protobuf"
    );
    let first = objects.first().map_or(&[][..], Vec::as_slice);
    assert_eq!(
        decode(message, first).as_ref(),
        Ok(&bytes),
        "streamed and unary JSON must decode to the same request"
    );
    let mut text = Vec::new();
    encode(message, &bytes, &mut text).expect("a decoded request must encode back to JSON");
    serde_json::from_slice::<Value>(&text).expect("the gateway's encoder must write valid JSON");
    assert_eq!(
        decode(message, &text),
        Ok(bytes),
        "the request must survive a JSON round trip"
    );
    true
}

/// Splits a body into JSON objects, feeding it in small chunks.
fn split_json_objects(body: &[u8]) -> Vec<Vec<u8>> {
    let (mut splitter, mut objects) = (JsonObjectSplitter::default(), Vec::new());
    for chunk in body.chunks(3) {
        splitter.push(chunk);
        objects.extend(std::iter::from_fn(|| splitter.next_object()).map(Vec::from));
    }
    objects
}
