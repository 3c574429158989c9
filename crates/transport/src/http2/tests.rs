//! Tests of the HTTP/2 session: framing, flow control and shutdown. Section numbers refer to RFC 9113.

mod validation;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use super::super::frames::{
    ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, ErrorCode, FrameHeader, GOAWAY, HEADER_BYTES,
    HEADER_TABLE_SIZE, HEADERS, INITIAL_WINDOW_SIZE, MAX_HEADER_LIST_SIZE, PADDED, PING, PRIORITY,
    PRIORITY_FRAME, PUSH_PROMISE, RST_STREAM, SETTINGS, WINDOW_UPDATE, write_frame,
};
use super::super::head::ParsedHeaders;
use super::super::hpack::HpackDecoder;
use super::super::routes::GrpcRouteTable;
use super::super::tests::echo::EchoService;
use super::super::{Code, HttpResponse, ReplyBody, Status};
use super::{ConnectionError, Http2Event, Http2Session, OUTBOX_BYTES_MAX};

/// The header block of a POST to `/test.Echo/Echo`, which leaves the HPACK table unchanged.
const REQUEST: &[u8] = b"\x83\x86\x04\x0f/test.Echo/Echo\x0f\x10\x10application/grpc";

/// Response headers and trailers once their fields are indexed.
const RESPONSE_HEADERS: &[u8] = b"\x88\xc0";
const TRAILERS: &[u8] = b"\xbf\xbe";

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_frame(&mut bytes, kind, flags, stream, payload);
    bytes
}

fn request_frame(stream: u32, flags: u8) -> Vec<u8> {
    frame(HEADERS, END_HEADERS | flags, stream, REQUEST)
}

fn settings_frame(name: u16, value: u32) -> Vec<u8> {
    let payload = [&name.to_be_bytes()[..], &value.to_be_bytes()].concat();
    frame(SETTINGS, 0, 0, &payload)
}

fn window_update_frame(stream: u32, bytes: u32) -> Vec<u8> {
    frame(WINDOW_UPDATE, 0, stream, &bytes.to_be_bytes())
}

fn rst_stream_frame(stream: u32, code: ErrorCode) -> Vec<u8> {
    frame(RST_STREAM, 0, stream, &(code as u32).to_be_bytes())
}

/// An HTTP/2 session that has completed its handshake.
struct Http2Fixture {
    http2: Http2Session<()>,
    routes: GrpcRouteTable,
}

impl Http2Fixture {
    fn new() -> Self {
        Self::with_streams_max(u32::MAX)
    }

    fn with_streams_max(streams_max: u32) -> Self {
        Self::with_options(streams_max, false)
    }

    fn with_options(streams_max: u32, has_pages: bool) -> Self {
        let mut fixture = Self {
            http2: Http2Session::new(streams_max, has_pages, usize::MAX),
            routes: GrpcRouteTable::new(&EchoService::new()),
        };
        assert_eq!(
            fixture.send_from_client(&frame(SETTINGS, 0, 0, &[])),
            Ok(vec![])
        );
        fixture.take_output();
        fixture
    }

    /// Feeds client frames to the HTTP/2 session, accepts all calls, and returns a description of each event.
    fn send_from_client(&mut self, mut bytes: &[u8]) -> Result<Vec<String>, ConnectionError> {
        let mut events = Vec::new();
        while let Some(event) = self.http2.next_event(&mut bytes, &self.routes)? {
            events.push(match event {
                Http2Event::Call {
                    stream,
                    head,
                    ended,
                } => {
                    assert!(matches!(
                        &*head,
                        ParsedHeaders::Call(_) | ParsedHeaders::Page(_)
                    ));
                    self.http2.accept_stream(stream, ended, ());
                    format!("call {stream} {ended}")
                }
                Http2Event::Data {
                    stream,
                    data,
                    ended,
                } => {
                    self.http2.release_window(stream, data.len());
                    format!("data {stream} {} {ended}", data.len())
                }
                Http2Event::Reset(()) => "reset".to_owned(),
                Http2Event::Ping { .. } => "ping".to_owned(),
            });
            self.http2.check_invariants();
        }
        assert!(bytes.is_empty(), "tests send whole frames");
        Ok(events)
    }

    fn take_output(&mut self) -> Vec<u8> {
        self.http2.fill_outbox();
        self.http2.check_invariants();
        let mut bytes = Vec::new();
        self.http2.outbox.with_unwritten(|slices| {
            slices.iter().for_each(|slice| bytes.extend(&**slice));
        });
        self.http2.outbox.mark_written(bytes.len());
        bytes
    }

    /// Drains the session's output and returns the header of each HTTP/2 frame in it.
    fn take_frames(&mut self) -> Vec<FrameHeader> {
        let bytes = self.take_output();
        let mut rest = &bytes[..];
        let mut frames = Vec::new();
        while let Some((header, more)) = rest.split_first_chunk::<HEADER_BYTES>() {
            let header = FrameHeader::parse(*header);
            rest = &more[header.length..];
            frames.push(header);
        }
        frames
    }

    /// Drains the output and returns the total length of its DATA payloads.
    fn take_data_len(&mut self) -> usize {
        let frames = self.take_frames();
        let data = frames.iter().filter(|frame| frame.kind == DATA);
        data.map(|frame| frame.length).sum()
    }
}

fn reply_of_size(bytes: usize) -> ReplyBody {
    ReplyBody::from_encoded(vec![7; bytes].into())
}

#[test]
fn small_reply_takes_one_headers_data_and_trailers_frame() {
    let mut fixture = Http2Fixture::new();
    let bytes = [
        request_frame(1, END_STREAM),
        request_frame(3, END_STREAM),
        request_frame(5, 0),
    ]
    .concat();
    fixture.send_from_client(&bytes).unwrap();
    assert!(
        fixture
            .http2
            .send_unary_reply(1, reply_of_size(0))
            .is_some()
    );
    fixture.take_output();
    assert!(
        fixture
            .http2
            .send_unary_reply(3, reply_of_size(0))
            .is_some()
    );
    let expected = [
        frame(HEADERS, END_HEADERS, 3, RESPONSE_HEADERS),
        frame(DATA, 0, 3, &[0; 5]),
        frame(HEADERS, END_HEADERS | END_STREAM, 3, TRAILERS),
    ];
    assert_eq!(fixture.take_output(), expected.concat());
    // A client that is still sending its request when the reply ends gets RST_STREAM.
    assert!(
        fixture
            .http2
            .send_unary_reply(5, reply_of_size(0))
            .is_some()
    );
    assert!(
        fixture
            .take_output()
            .ends_with(&rst_stream_frame(5, ErrorCode::None))
    );
    assert!(!fixture.http2.has_streams());
    assert!(
        fixture
            .http2
            .send_unary_reply(7, reply_of_size(0))
            .is_none(),
        "the stream is not open"
    );
    assert!(fixture.take_output().is_empty());
}

#[test]
fn consecutive_stream_messages_share_one_data_frame() {
    let mut fixture = Http2Fixture::new();
    fixture.send_from_client(&request_frame(1, 0)).unwrap();
    fixture.http2.send_headers_once(1);
    for _ in 0..3 {
        fixture.http2.send_or_buffer(1, reply_of_size(5));
    }
    let data = fixture.take_frames();
    assert_eq!((data[1].kind, data[1].length, data.len()), (DATA, 30, 2));
    fixture.http2.send_or_buffer(1, reply_of_size(20_000));
    let lengths: Vec<_> = fixture
        .take_frames()
        .iter()
        .map(|frame| frame.length)
        .collect();
    assert_eq!(lengths, [16_384, 3_621]);
}

#[test]
fn streams_respect_flow_control_windows_and_send_round_robin() {
    let mut fixture = Http2Fixture::new();
    fixture
        .send_from_client(&settings_frame(INITIAL_WINDOW_SIZE, 50_000))
        .unwrap();
    fixture
        .send_from_client(&[request_frame(1, END_STREAM), request_frame(3, END_STREAM)].concat())
        .unwrap();
    for stream in [1, 3] {
        assert!(
            fixture
                .http2
                .send_unary_reply(stream, reply_of_size(59_995))
                .is_none()
        );
    }
    // The connection's window is 65,535; both streams send while it lasts.
    let frames = fixture.take_frames();
    let streams: Vec<_> = frames
        .iter()
        .filter(|frame| frame.kind == DATA)
        .map(|frame| frame.stream)
        .collect();
    assert_eq!(streams, [1, 3, 1, 3]);
    assert_eq!(fixture.http2.unsent_bytes(), 120_000 - 65_535);
    // Stream window updates alone do not help while the connection's window is exhausted.
    fixture
        .send_from_client(
            &[
                window_update_frame(1, 10_000),
                window_update_frame(3, 9_999),
            ]
            .concat(),
        )
        .unwrap();
    assert_eq!(fixture.take_data_len(), 0);
    fixture
        .send_from_client(&window_update_frame(0, 100_000))
        .unwrap();
    assert_eq!(fixture.take_data_len(), 120_000 - 65_535 - 1);
    assert_eq!(fixture.http2.call_mut(1), None);
    assert_eq!(fixture.http2.unsent_bytes(), 1);
    fixture
        .send_from_client(&settings_frame(INITIAL_WINDOW_SIZE, 50_001))
        .unwrap();
    assert_eq!(fixture.take_data_len(), 1);
    assert!(!fixture.http2.has_streams());
}

#[test]
fn large_reply_is_encoded_as_the_client_reads() {
    const CHUNK_BYTES: usize = 10_000;
    const CHUNK_COUNT: usize = 100;
    /// Total reply size, including the 5-byte gRPC prefix.
    const ALL: usize = 5 + CHUNK_COUNT * CHUNK_BYTES;
    let encoded = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&encoded);
    let chunks = (0..CHUNK_COUNT).map(move |_| {
        count.fetch_add(1, Ordering::Relaxed);
        Bytes::from(vec![7; CHUNK_BYTES])
    });
    let mut fixture = Http2Fixture::new();
    fixture
        .send_from_client(&request_frame(1, END_STREAM))
        .unwrap();
    let reply = ReplyBody::from_lazy_chunks(CHUNK_COUNT * CHUNK_BYTES, chunks);
    assert!(fixture.http2.send_unary_reply(1, reply).is_none());
    assert_eq!(encoded.load(Ordering::Relaxed), 0);
    assert_eq!(fixture.take_data_len(), 65_535);
    assert_eq!(fixture.http2.unsent_bytes(), ALL - 65_535);
    assert_eq!(encoded.load(Ordering::Relaxed), 7);
    let more = u32::try_from(ALL).unwrap();
    let windows = [window_update_frame(0, more), window_update_frame(1, more)].concat();
    fixture.send_from_client(&windows).unwrap();
    let mut taken = 65_535;
    while fixture.http2.has_streams() {
        let before = encoded.load(Ordering::Relaxed);
        taken += fixture.take_data_len();
        let now = encoded.load(Ordering::Relaxed) - before;
        assert!(
            now * CHUNK_BYTES <= OUTBOX_BYTES_MAX + 2 * CHUNK_BYTES + 16_384,
            "{now} chunks encoded at once"
        );
    }
    assert_eq!(taken, ALL);
}

#[test]
fn oversized_reply_is_rejected_before_encoding() {
    let length = 10_000_000_000;
    let reply =
        ReplyBody::from_lazy_chunks(length, std::iter::from_fn(|| panic!("must not be encoded")));
    let refused = reply
        .check_reply_size_limit()
        .expect_err("the reply is too large");
    assert_eq!(refused.code(), Code::ResourceExhausted);
    assert!(
        refused.message().contains("10000000000 vs. 2147483647"),
        "{refused:?}"
    );
}

#[test]
fn negative_send_window_blocks_data_until_it_is_positive_again() {
    let mut fixture = Http2Fixture::new();
    fixture
        .send_from_client(&request_frame(1, END_STREAM))
        .unwrap();
    assert!(
        fixture
            .http2
            .send_unary_reply(1, reply_of_size(69_995))
            .is_none()
    );
    assert_eq!(fixture.take_data_len(), 65_535);
    fixture
        .send_from_client(
            &[
                settings_frame(INITIAL_WINDOW_SIZE, 0),
                window_update_frame(0, 100_000),
            ]
            .concat(),
        )
        .unwrap();
    fixture
        .send_from_client(&window_update_frame(1, 65_535))
        .unwrap();
    assert_eq!(fixture.take_data_len(), 0);
    fixture
        .send_from_client(&window_update_frame(1, 1))
        .unwrap();
    assert_eq!(fixture.take_data_len(), 1);
    fixture
        .send_from_client(&rst_stream_frame(1, ErrorCode::None))
        .unwrap();
    assert_eq!(fixture.http2.unsent_bytes(), 0);
}

#[test]
fn trailers_are_sent_after_buffered_data() {
    let mut fixture = Http2Fixture::new();
    fixture
        .send_from_client(&request_frame(1, END_STREAM))
        .unwrap();
    fixture.http2.send_headers_once(1);
    fixture.http2.send_or_buffer(1, reply_of_size(69_995));
    let failed = Status::new(Code::Aborted, "text");
    assert!(fixture.http2.finish_stream(1, Err(failed)).is_none());
    fixture.take_output();
    assert!(!fixture.http2.is_send_buffer_empty(1));
    fixture
        .send_from_client(&[window_update_frame(1, 9_999), window_update_frame(0, 9_999)].concat())
        .unwrap();
    let frames = fixture.take_frames();
    assert_eq!(
        (frames[0].kind, frames[1].kind, frames[1].flags),
        (DATA, HEADERS, END_HEADERS | END_STREAM)
    );
    // An HTTP/2 stream that stays open is reported as drained once its send buffer has emptied.
    fixture
        .send_from_client(&request_frame(3, END_STREAM))
        .unwrap();
    fixture.http2.send_headers_once(3);
    fixture.http2.send_or_buffer(3, reply_of_size(9_000));
    fixture.take_output();
    assert!(fixture.http2.take_drained_streams().is_empty());
    fixture
        .send_from_client(&window_update_frame(0, 9_999))
        .unwrap();
    fixture.take_output();
    assert_eq!(fixture.http2.take_drained_streams(), [3]);
}

#[test]
fn output_buffer_is_bounded_when_client_stops_reading() {
    let mut fixture = Http2Fixture::new();
    fixture
        .send_from_client(
            &[
                settings_frame(INITIAL_WINDOW_SIZE, 0x7fff_ffff),
                window_update_frame(0, 0x7000_0000),
            ]
            .concat(),
        )
        .unwrap();
    fixture.take_output();
    for stream in (1..200).step_by(2) {
        fixture
            .send_from_client(&request_frame(stream, END_STREAM))
            .unwrap();
        let _ = fixture
            .http2
            .send_unary_reply(stream, reply_of_size(100_000));
    }
    fixture.http2.fill_outbox();
    assert!(fixture.http2.outbox.unwritten_bytes() < OUTBOX_BYTES_MAX + 150_000);
    assert!(!fixture.http2.outbox.has_capacity());
    let mut sent = 0;
    while fixture.http2.has_streams() {
        sent += fixture.take_data_len();
    }
    assert_eq!(sent + fixture.take_data_len(), 100 * 100_005);
}

#[test]
fn window_updates_are_sent_as_data_is_consumed() {
    let mut fixture = Http2Fixture::new();
    fixture.send_from_client(&request_frame(1, 0)).unwrap();
    let full = frame(DATA, 0, 1, &[0; 16_384]);
    let mut updates = 0;
    for _ in 0..1000 {
        fixture.send_from_client(&full).unwrap();
        updates += fixture.take_frames().len();
    }
    // One WINDOW_UPDATE per half window: the stream's is 1 MiB, the connection's 4 MiB.
    assert_eq!(updates, 1000 / 32 + 1000 / 128);
    // If no data is released, the client overruns the receive window.
    let mut fixture = Http2Fixture::new();
    let bytes = [request_frame(1, 0), full.repeat(65)].concat();
    let mut bytes = &bytes[..];
    let result = loop {
        match fixture.http2.next_event(&mut bytes, &fixture.routes) {
            Ok(Some(Http2Event::Call { stream, ended, .. })) => {
                fixture.http2.accept_stream(stream, ended, ());
            }
            Ok(Some(_)) => {}
            other => break other,
        }
    };
    assert!(matches!(
        result,
        Err(ConnectionError(ErrorCode::FlowControl))
    ));
}

#[test]
fn shutdown_accepts_in_flight_streams_but_no_later_ones() {
    let mut fixture = Http2Fixture::new();
    fixture.http2.start_shutdown();
    fixture.http2.start_shutdown();
    let output = fixture.take_output();
    assert!(output.starts_with(&frame(GOAWAY, 0, 0, &[0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 0])));
    assert!(output.ends_with(&frame(PING, 0, 0, b"shutdown")));
    assert_eq!(
        fixture
            .send_from_client(&request_frame(1, END_STREAM))
            .unwrap(),
        ["call 1 true"]
    );
    assert!(!fixture.http2.is_shutdown_complete());
    fixture
        .send_from_client(&frame(PING, ACK, 0, b"shutdown"))
        .unwrap();
    assert_eq!(
        fixture.take_output(),
        frame(GOAWAY, 0, 0, &[0, 0, 0, 1, 0, 0, 0, 0])
    );
    assert_eq!(
        fixture.send_from_client(&request_frame(3, END_STREAM)),
        Ok(vec![])
    );
    // Frames of an ignored stream must not abort the calls that are still draining.
    for ignored in [
        request_frame(5, 0),
        frame(DATA, 0, 5, b"x"),
        window_update_frame(5, 1),
        rst_stream_frame(5, ErrorCode::Protocol),
    ] {
        assert_eq!(fixture.send_from_client(&ignored), Ok(vec![]));
    }
    assert!(!fixture.http2.is_shutdown_complete());
    assert!(
        fixture
            .http2
            .send_unary_reply(1, ReplyBody::from_encoded(Bytes::new()))
            .is_some()
    );
    assert!(fixture.http2.is_shutdown_complete());
}

#[test]
fn header_cache_is_invalidated_by_hpack_table_changes() {
    let mut fixture = Http2Fixture::new();
    fixture
        .send_from_client(&request_frame(1, END_STREAM))
        .unwrap();
    assert_eq!(fixture.http2.header_cache.len(), 1);
    fixture
        .send_from_client(&request_frame(3, END_STREAM))
        .unwrap();
    assert_eq!(fixture.http2.header_cache.len(), 1);
    // Each path is added to the HPACK table and then referenced; the second reuses the first one's index.
    let by_table = b"\x83\x86\xbe\x0f\x10\x10application/grpc";
    for (stream, path) in [(5, &b"/test.Echo/Hold"[..]), (9, b"/test.Echo/Drop")] {
        let entering = [b"\x83\x86\x44\x0f", path, b"\x0f\x10\x10application/grpc"].concat();
        fixture
            .send_from_client(&frame(HEADERS, 5, stream, &entering))
            .unwrap();
        let bytes = frame(HEADERS, 5, stream + 2, by_table);
        let mut bytes = &bytes[..];
        let event = fixture
            .http2
            .next_event(&mut bytes, &fixture.routes)
            .unwrap();
        let Some(Http2Event::Call { head, .. }) = event else {
            panic!("{event:?}");
        };
        let ParsedHeaders::Call(call) = &*head else {
            panic!("{head:?}")
        };
        assert_eq!(call.method.path.as_bytes(), path);
    }
}

/// Source: RFC 9113, section 6.5.2, and RFC 7541, section 4.2.
#[test]
fn next_header_block_acknowledges_a_smaller_hpack_table() {
    let mut fixture = Http2Fixture::new();
    let calls = [1, 3, 5]
        .map(|stream| request_frame(stream, END_STREAM))
        .concat();
    fixture.send_from_client(&calls).unwrap();
    assert!(
        fixture
            .http2
            .send_unary_reply(1, reply_of_size(0))
            .is_some()
    );
    fixture.take_output();
    let limits = [0, 200].map(|bytes| settings_frame(HEADER_TABLE_SIZE, bytes));
    fixture.send_from_client(&limits.concat()).unwrap();
    let confirmed = frame(SETTINGS, ACK, 0, &[]).repeat(2);
    assert_eq!(fixture.take_output(), confirmed, "before any header block");
    // HPACK table size updates to 0 and 200, after which the fields are indexed again.
    assert!(
        fixture
            .http2
            .send_unary_reply(3, reply_of_size(0))
            .is_some()
    );
    let first = b"\x20\x3f\xa9\x01\x88\x5f\x10application/grpc";
    let first = frame(HEADERS, END_HEADERS, 3, first);
    assert!(fixture.take_output().starts_with(&first));
    assert!(
        fixture
            .http2
            .send_unary_reply(5, reply_of_size(0))
            .is_some()
    );
    let next = frame(HEADERS, END_HEADERS, 5, RESPONSE_HEADERS);
    assert!(fixture.take_output().starts_with(&next));
}

/// RFC 9113, section 6.5.2. Clients drop the connection, or the error, when its headers are larger than they
/// accept.
#[test]
fn errors_are_truncated_to_client_header_list_limit() {
    const ACCEPTED: u32 = 1000;
    let mut fixture = Http2Fixture::new();
    fixture
        .send_from_client(&settings_frame(MAX_HEADER_LIST_SIZE, ACCEPTED))
        .unwrap();
    let calls = [1, 3]
        .map(|stream| request_frame(stream, END_STREAM))
        .concat();
    fixture.send_from_client(&calls).unwrap();
    fixture.take_output();
    let mut decoder = HpackDecoder::new(usize::MAX);
    let mut read = |frame: &[u8]| decoder.decode(&frame[HEADER_BYTES..]).unwrap();
    fixture.http2.send_headers_once(3);
    read(&fixture.take_output());
    for stream in [1, 3] {
        let error = Status::new(Code::InvalidArgument, "x".repeat(5000));
        assert!(fixture.http2.finish_stream(stream, Err(error)).is_some());
        let fields = read(&fixture.take_output());
        assert!(fields.bytes <= ACCEPTED as usize, "{}", fields.bytes);
        assert!(
            fields.bytes > ACCEPTED as usize / 2,
            "the message was truncated too much"
        );
    }
}

/// The header block of `GET /health`.
const PAGE: &[u8] = b"\x82\x87\x04\x07/health\x01\x01a";

#[test]
fn http_responses_respect_client_flow_control_windows() {
    let page = |bytes: usize| HttpResponse {
        status: 200,
        headers: vec![("Content-Type", "text/plain".to_owned())],
        body: vec![7; bytes].into(),
    };
    let page_request = |stream, flags| frame(HEADERS, END_HEADERS | flags, stream, PAGE);
    let mut fixture = Http2Fixture::with_options(u32::MAX, true);
    fixture
        .send_from_client(&page_request(1, END_STREAM))
        .unwrap();
    assert!(fixture.http2.send_http_response(1, page(0)).is_some());
    let kinds = |frames: Vec<FrameHeader>| -> Vec<(u8, bool)> {
        let kind = |frame: &FrameHeader| (frame.kind, frame.has_flag(END_STREAM));
        frames.iter().map(kind).collect()
    };
    assert_eq!(
        kinds(fixture.take_frames()),
        [(HEADERS, false), (DATA, true)]
    );
    // This response is larger than the client's flow control windows.
    fixture
        .send_from_client(&page_request(3, END_STREAM))
        .unwrap();
    assert!(fixture.http2.send_http_response(3, page(100_000)).is_none());
    assert_eq!(fixture.take_data_len(), 65_535);
    let windows = [
        window_update_frame(0, 100_000),
        window_update_frame(3, 100_000),
    ]
    .concat();
    fixture.send_from_client(&windows).unwrap();
    assert_eq!(fixture.take_data_len(), 100_000 - 65_535);
    assert!(!fixture.http2.has_streams());
    // The rest of a request is discarded, up to a limit. A canceled request gets no answer.
    fixture.send_from_client(&page_request(5, 0)).unwrap();
    assert!(fixture.http2.send_http_response(5, page(1)).is_none());
    let full = frame(DATA, 0, 5, &[0; 16_384]);
    assert_eq!(fixture.send_from_client(&full.repeat(4)), Ok(vec![]));
    assert_eq!(kinds(fixture.take_frames()).pop(), Some((DATA, true)));
    fixture.send_from_client(&full).unwrap();
    let last = kinds(fixture.take_frames()).pop();
    assert_eq!(last, Some((RST_STREAM, false)));
    fixture
        .send_from_client(&page_request(7, END_STREAM))
        .unwrap();
    fixture
        .send_from_client(&rst_stream_frame(7, ErrorCode::None))
        .unwrap();
    assert!(fixture.http2.send_http_response(7, page(1)).is_none());
    assert!(fixture.take_output().is_empty());
}
