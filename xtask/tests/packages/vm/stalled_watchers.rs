//! gRPC clients in the guest that open a watch, and never read.
//!
//! They cannot run outside, because QEMU and this machine's sockets would take the events off the member's hands.

use kvorum_e2e::grpc;
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use prost::Message as _;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// What the clients allow the member to send. grpc-java starts with this much.
const WINDOW_BYTES: u32 = 1 << 20;
const HEADER_FIELDS: [(&str, &str); 6] = [
    (":method", "POST"),
    (":scheme", "http"),
    (":path", "/etcdserverpb.Watch/Watch"),
    (":authority", "localhost"),
    ("content-type", "application/grpc"),
    ("te", "trailers"),
];

// The types of frames in HTTP/2, each with its flags.
const DATA: [u8; 2] = [0, 0];
const COMPLETE_HEADERS: [u8; 2] = [1, 4];
const SETTINGS: [u8; 2] = [4, 0];
const WINDOW_UPDATE: [u8; 2] = [8, 0];
const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];

/// A script that opens a connection for each watcher in the background, and prints the ID of the process that has them.
pub(super) fn script(watchers: usize, key: &'static str) -> String {
    let request = String::from_iter(request(key).iter().map(|it| format!("\\x{it:02x}")));
    format!(
        "(for _ in {{1..{watchers}}}; do exec {{fd}}<>/dev/tcp/127.0.0.1/2379; printf '{request}' >&$fd; done
          exec sleep infinity) </dev/null &>/dev/null &
         echo $!"
    )
}

fn request(key: &'static str) -> Vec<u8> {
    // HPACK's plainest form: a zero, and then the name and the value, each behind its length.
    let field = |(name, value): (&str, &str)| {
        let text = |it: &str| [&[it.len() as u8], it.as_bytes()].concat();
        [vec![0], text(name), text(value)].concat()
    };
    let watch = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest {
            key: key.into(),
            ..WatchCreateRequest::default()
        })),
    };
    let window = WINDOW_BYTES.to_be_bytes();
    [
        PREFACE.to_vec(),
        frame(SETTINGS, 0, &[&INITIAL_WINDOW_SIZE[..], &window].concat()),
        frame(WINDOW_UPDATE, 0, &window),
        frame(COMPLETE_HEADERS, 1, &HEADER_FIELDS.map(field).concat()),
        frame(DATA, 1, &grpc::frame(&watch.encode_to_vec())),
    ]
    .concat()
}

fn frame(kind: [u8; 2], stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &kind, &stream.to_be_bytes(), payload].concat()
}
