//! Tests that every valid encoding of a request is accepted.

use proptest::prelude::{Just, Strategy, any, prop_oneof, proptest};
use proptest::sample::{Index, select};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::client::{block_on_with_timeout, start_server, with_grpc_prefix};
use super::echo::EchoService;
use super::encoder::{
    ClientHpackEncoder, FieldEncoding, HeaderFraming, RequestSpec, TABLE_BYTES, frame,
};
use crate::frames::{DATA, END_STREAM, PREFACE, SETTINGS};
use crate::head::ParsedHeaders;
use crate::http2::{Http2Event, Http2Session};
use crate::routes::GrpcRouteTable;

/// `:authority` values that real clients send, and more extreme ones. Only the first three are valid in URIs.
const AUTHORITIES: [&str; 9] = [
    "localhost:2379",
    "[::1]:2379",
    "member-1.etcd.svc",
    "http://127.0.0.1:2379",
    "#initially=[http://10.0.0.1:2379;http://10.0.0.2:2379]",
    "/var/run/etcd.sock",
    "unix:%2Ftmp%2Fetcd",
    "schlüssel \" {}",
    "/",
];

fn client_preface() -> Vec<u8> {
    [PREFACE, &frame(SETTINGS, 0, 0, &[])].concat()
}

/// Feeds `bytes`, split at `cuts`, and returns the metadata of each request.
fn decode_request_metadata(bytes: &[u8], cuts: &[usize]) -> Vec<Vec<(String, String)>> {
    let routes = GrpcRouteTable::new(&EchoService::new());
    let mut http2 = Http2Session::new(u32::MAX, false, usize::MAX);
    let mut requests = Vec::new();
    let mut buffered = Vec::new();
    let mut start = 0;
    for cut in cuts.iter().copied().chain([bytes.len()]) {
        buffered.extend_from_slice(&bytes[start..cut]);
        start = cut;
        let mut rest = &buffered[..];
        while let Some(event) = http2
            .next_event(&mut rest, &routes)
            .expect("the frames are valid")
        {
            let Http2Event::Call {
                stream,
                head,
                ended,
            } = event
            else {
                panic!("expected a call event");
            };
            let ParsedHeaders::Call(call) = &*head else {
                panic!("{head:?}");
            };
            http2.accept_stream(stream, ended, ());
            requests.push(call.metadata.to_pairs());
        }
        buffered = rest.to_vec();
    }
    requests
}

fn expected_metadata(requests: &[RequestSpec]) -> Vec<Vec<(String, String)>> {
    let pairs = |request: &RequestSpec| {
        let fields = request.fields.iter();
        fields
            .map(|(name, value)| ((*name).to_owned(), value.clone()))
            .collect()
    };
    requests.iter().map(pairs).collect()
}

fn arbitrary_field_encoding() -> impl Strategy<Value = FieldEncoding> {
    (0..3_usize, any::<bool>(), any::<bool>(), any::<bool>()).prop_map(
        |(literal, refer, huffman, spell)| FieldEncoding {
            literal,
            use_index: refer,
            huffman,
            literal_name: spell,
        },
    )
}

fn arbitrary_framing() -> impl Strategy<Value = HeaderFraming> {
    let fragment_bytes = prop_oneof![Just(16_000_usize), 20..100_usize];
    let table_bytes = select(vec![
        None,
        None,
        Some(0),
        Some(150),
        Some(300),
        Some(TABLE_BYTES),
    ]);
    (
        fragment_bytes,
        any::<Option<u8>>(),
        any::<bool>(),
        table_bytes,
    )
        .prop_map(
            |(fragment_bytes, padding, priority, table_bytes)| HeaderFraming {
                fragment_bytes,
                padding,
                priority,
                table_bytes,
            },
        )
}

fn arbitrary_request(authorities: &'static [&'static str]) -> impl Strategy<Value = RequestSpec> {
    let name = select(vec![
        "te",
        "x-a",
        "x-name-that-is-long",
        "authorization",
        "x-bin",
    ]);
    let value = "[ -~]{0,3}|[a-z]{50}|trailers".prop_map(|value: String| value.trim().to_owned());
    let fields = proptest::collection::vec((name, value), 0..6);
    let styles = proptest::collection::vec(arbitrary_field_encoding(), 1..8);
    (select(authorities), fields, styles, arbitrary_framing()).prop_map(
        |(authority, fields, styles, framing)| RequestSpec {
            authority,
            fields: fields
                .into_iter()
                .filter(|(name, value)| *name != "te" || value == "trailers")
                .filter(|(name, _)| *name != "x-bin")
                .chain([("content-type", "application/grpc".to_owned())])
                .collect(),
            styles,
            framing,
        },
    )
}

fn encode_requests(requests: &[RequestSpec]) -> Vec<u8> {
    let mut encoder = ClientHpackEncoder::new();
    let mut bytes = client_preface();
    for (number, request) in requests.iter().enumerate() {
        bytes.extend_from_slice(&encoder.encode_request(request, number as u32 * 2 + 1));
    }
    bytes
}

proptest! {
    /// Also checks that the client's and server's HPACK dynamic tables stay in sync.
    #[test]
    fn headers_round_trip_with_any_encoding_and_chunking(
        requests in proptest::collection::vec(arbitrary_request(&AUTHORITIES), 1..12),
        cuts in proptest::collection::vec(any::<Index>(), 0..20),
    ) {
        let bytes = encode_requests(&requests);
        let frames = bytes.len() - PREFACE.len();
        let mut cuts: Vec<usize> = cuts.iter().map(|cut| cut.index(frames)).collect();
        cuts.sort_unstable();
        assert_eq!(decode_request_metadata(&bytes[PREFACE.len()..], &cuts), expected_metadata(&requests));
    }

    #[test]
    fn random_frames_never_panic(rest in proptest::collection::vec(any::<u8>(), 0..500)) {
        let routes = GrpcRouteTable::new(&EchoService::new());
        let mut http2: Http2Session<()> = Http2Session::new(u32::MAX, false, usize::MAX);
        let bytes = [frame(SETTINGS, 0, 0, &[]), rest].concat();
        let mut rest = &bytes[..];
        while let Ok(Some(_)) = http2.next_event(&mut rest, &routes) {}
    }
}

const PLAIN: FieldEncoding = FieldEncoding {
    literal: 0,
    use_index: true,
    huffman: true,
    literal_name: false,
};

const ONE_FRAME: HeaderFraming = HeaderFraming {
    fragment_bytes: 16_000,
    padding: None,
    priority: false,
    table_bytes: None,
};

/// A gRPC request the way Go clients write it.
fn go_client_request(authority: &'static str) -> RequestSpec {
    RequestSpec {
        authority,
        fields: vec![
            ("content-type", "application/grpc".to_owned()),
            ("te", "trailers".to_owned()),
        ],
        styles: vec![PLAIN],
        framing: ONE_FRAME,
    }
}

#[test]
fn calls_with_any_authority_header_are_answered() {
    const CALLS: u32 = 3;
    block_on_with_timeout(async {
        let server = start_server(|_| {});
        for authority in AUTHORITIES {
            let mut encoder = ClientHpackEncoder::new();
            let mut socket = server.connect_tcp().await;
            socket.write_all(&client_preface()).await.unwrap();
            for stream in (0..CALLS).map(|number| number * 2 + 1) {
                let mut headers = encoder.encode_request(&go_client_request(authority), stream);
                // Clear END_STREAM, because a request body follows.
                headers[4] &= !END_STREAM;
                socket.write_all(&headers).await.unwrap();
                let data = frame(
                    DATA,
                    END_STREAM,
                    stream,
                    &with_grpc_prefix(authority.as_bytes()),
                );
                socket.write_all(&data).await.unwrap();
            }
            let echo = with_grpc_prefix(authority.as_bytes());
            let mut answers = Vec::new();
            while answers
                .windows(echo.len())
                .filter(|part| *part == echo)
                .count()
                < CALLS as usize
            {
                let read = socket.read_buf(&mut answers).await.unwrap();
                assert!(
                    read > 0,
                    "no answer to {authority}: {}",
                    answers.escape_ascii()
                );
            }
        }
    });
}
