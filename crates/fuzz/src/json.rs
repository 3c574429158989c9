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
    normalize: fn(&[u8]) -> Option<Vec<u8>>,
}

/// Encodes a message again, because the gateway writes fields in the order of the JSON text.
fn normalize<M: Message + Default>(bytes: &[u8]) -> Option<Vec<u8>> {
    M::decode(bytes).ok().map(|message| message.encode_to_vec())
}

const SAMPLES: [SampleRequest; 3] = [
    SampleRequest {
        path: "/v3/kv/txn",
        body: r#"{"compare":[{"key":"Zm9v","target":"MOD","modRevision":0}],"failure":null,
            "success":[{"request_txn":{"success":[{"requestPut":{"key":"-_8","lease":"-12"}}]}}]}"#,
        normalize: normalize::<TxnRequest>,
    },
    SampleRequest {
        path: "/v3/watch",
        body: r#"{"create_request":{"key":"YQ==","filters":["NOPUT",1],"start_revision":1.20e2,
            "prev_kv":true,"other":[{"a":false},"}"]}} {"progress_request":{}}"#,
        normalize: normalize::<WatchRequest>,
    },
    SampleRequest {
        path: "/v3/cluster/member/update",
        body: r#"{"ID":18446744073709551615,"peerURLs":["","ä\"\\\n\u00e4\ud83d\ude00<"]}"#,
        normalize: normalize::<MemberUpdateRequest>,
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
    let request = (sample.normalize)(&bytes).expect("accepted JSON must convert to valid protobuf");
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
        decode(message, &text).map(|again| (sample.normalize)(&again)),
        Ok(Some(request)),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_out_of_order_survive_a_round_trip() {
        assert!(fuzz_json_request(b"\0{\"failure\":[{}],\"success\":[{}]}"));
    }
}
