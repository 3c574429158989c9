//! Protocol tests. Section numbers refer to RFC 9113.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use super::super::frames::{
    ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, ErrorCode, FrameHeader, GOAWAY, HEADER_BYTES,
    HEADER_TABLE_SIZE, HEADERS, INITIAL_WINDOW_SIZE, MAX_HEADER_LIST_SIZE, PADDED, PING, PRIORITY,
    PRIORITY_FRAME, PUSH_PROMISE, RST_STREAM, SETTINGS, WINDOW_UPDATE, write,
};
use super::super::head::Head;
use super::super::hpack::Decoder;
use super::super::routes::Routes;
use super::super::tests::echo::Echo;
use super::super::{Body, Code, HttpResponse, Status};
use super::{Broken, Event, Http2, OUTBOX_BYTES_MAX};

/// A POST to `/test.Echo/Echo` that changes no table.
const REQUEST: &[u8] = b"\x83\x86\x04\x0f/test.Echo/Echo\x0f\x10\x10application/grpc";

/// Response headers and trailers once their fields are indexed.
const ANSWER: &[u8] = b"\x88\xc0";
const TRAILERS: &[u8] = b"\xbf\xbe";

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(&mut bytes, kind, flags, stream, payload);
    bytes
}

fn request(stream: u32, flags: u8) -> Vec<u8> {
    frame(HEADERS, END_HEADERS | flags, stream, REQUEST)
}

fn setting(name: u16, value: u32) -> Vec<u8> {
    let payload = [&name.to_be_bytes()[..], &value.to_be_bytes()].concat();
    frame(SETTINGS, 0, 0, &payload)
}

fn window_update(stream: u32, bytes: u32) -> Vec<u8> {
    frame(WINDOW_UPDATE, 0, stream, &bytes.to_be_bytes())
}

fn reset(stream: u32, code: ErrorCode) -> Vec<u8> {
    frame(RST_STREAM, 0, stream, &(code as u32).to_be_bytes())
}

/// A session that has completed its handshake.
struct World {
    http2: Http2<()>,
    routes: Routes,
}

impl World {
    fn new() -> Self {
        Self::with_streams_max(u32::MAX)
    }

    fn with_streams_max(streams_max: u32) -> Self {
        Self::with(streams_max, false)
    }

    fn with(streams_max: u32, has_pages: bool) -> Self {
        let mut fixture = Self {
            http2: Http2::new(streams_max, has_pages),
            routes: Routes::new(&Echo::new()),
        };
        assert_eq!(fixture.send(&frame(SETTINGS, 0, 0, &[])), Ok(vec![]));
        fixture.take();
        fixture
    }

    /// Accepts all calls and returns a description of each event.
    fn send(&mut self, mut bytes: &[u8]) -> Result<Vec<String>, Broken> {
        let mut events = Vec::new();
        while let Some(event) = self.http2.next(&mut bytes, &self.routes)? {
            events.push(match event {
                Event::Call {
                    stream,
                    head,
                    ended,
                } => {
                    assert!(matches!(&*head, Head::Call(_) | Head::Page(_)));
                    self.http2.open(stream, ended, ());
                    format!("call {stream} {ended}")
                }
                Event::Data {
                    stream,
                    data,
                    ended,
                } => {
                    self.http2.release(stream, data.len());
                    format!("data {stream} {} {ended}", data.len())
                }
                Event::Reset(()) => "reset".to_owned(),
                Event::Ping => "ping".to_owned(),
            });
            self.http2.check_invariants();
        }
        assert!(bytes.is_empty(), "tests send whole frames");
        Ok(events)
    }

    fn take(&mut self) -> Vec<u8> {
        self.http2.pump();
        self.http2.check_invariants();
        let bytes = self.http2.outbox.unwritten().to_vec();
        self.http2.outbox.written(bytes.len());
        bytes
    }

    /// The headers of the frames that wait to be written.
    fn take_frames(&mut self) -> Vec<FrameHeader> {
        let bytes = self.take();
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
    fn take_data(&mut self) -> usize {
        let frames = self.take_frames();
        let data = frames.iter().filter(|frame| frame.kind == DATA);
        data.map(|frame| frame.length).sum()
    }
}

fn body(bytes: usize) -> Body {
    Body::from_encoded(vec![7; bytes].into())
}

#[test]
fn frames_that_break_the_rules_end_the_connection() {
    let open = request(1, 0);
    let ended = request(1, END_STREAM);
    let first_half = frame(HEADERS, 0, 1, REQUEST);
    let cases: Vec<(&str, Vec<Vec<u8>>, ErrorCode)> = vec![
        (
            "4.2 too large",
            vec![frame(DATA, 0, 1, &[0; 16_385])],
            ErrorCode::FrameSize,
        ),
        (
            "4.3 no header block",
            vec![frame(HEADERS, 5, 1, b"\xff\xff\xff\xff\xff\xff")],
            ErrorCode::Compression,
        ),
        (
            "5.1 data on an idle stream",
            vec![frame(DATA, 0, 1, b"x")],
            ErrorCode::Protocol,
        ),
        (
            "5.1 reset of an idle stream",
            vec![reset(1, ErrorCode::None)],
            ErrorCode::Protocol,
        ),
        (
            "5.1 window of an idle stream",
            vec![window_update(1, 1)],
            ErrorCode::Protocol,
        ),
        (
            "5.1 data after the end",
            vec![ended.clone(), frame(DATA, 0, 1, b"x")],
            ErrorCode::StreamClosed,
        ),
        (
            "5.1 headers after the end",
            vec![ended.clone(), ended.clone()],
            ErrorCode::StreamClosed,
        ),
        (
            "5.1.1 even number",
            vec![request(2, 0)],
            ErrorCode::Protocol,
        ),
        (
            "5.1.1 decreasing number",
            vec![request(5, 0), request(3, 0)],
            ErrorCode::Protocol,
        ),
        (
            "5.1 headers after a reset",
            vec![open.clone(), reset(1, ErrorCode::None), ended.clone()],
            ErrorCode::StreamClosed,
        ),
        ("5.1.1 number 0", vec![request(0, 0)], ErrorCode::Protocol),
        (
            "6.1 data without a stream",
            vec![frame(DATA, 0, 0, b"x")],
            ErrorCode::Protocol,
        ),
        (
            "6.1 too much padding",
            vec![open.clone(), frame(DATA, PADDED, 1, b"\x02x")],
            ErrorCode::Protocol,
        ),
        (
            "6.2 too much padding",
            vec![frame(HEADERS, END_HEADERS | PADDED, 1, b"\x09x")],
            ErrorCode::Protocol,
        ),
        (
            "6.2 truncated priority",
            vec![frame(HEADERS, END_HEADERS | PRIORITY, 1, b"abc")],
            ErrorCode::FrameSize,
        ),
        (
            "6.3 priority without a stream",
            vec![frame(PRIORITY_FRAME, 0, 0, b"abcde")],
            ErrorCode::Protocol,
        ),
        (
            "6.3 short priority",
            vec![frame(PRIORITY_FRAME, 0, 1, b"abcd")],
            ErrorCode::FrameSize,
        ),
        (
            "6.4 short reset",
            vec![open.clone(), frame(RST_STREAM, 0, 1, b"abc")],
            ErrorCode::FrameSize,
        ),
        (
            "6.4 reset without a stream",
            vec![reset(0, ErrorCode::None)],
            ErrorCode::Protocol,
        ),
        (
            "6.5 settings of a stream",
            vec![frame(SETTINGS, 0, 1, &[])],
            ErrorCode::Protocol,
        ),
        (
            "6.5 truncated settings",
            vec![frame(SETTINGS, 0, 0, b"abc")],
            ErrorCode::FrameSize,
        ),
        (
            "6.5 settings in an ACK",
            vec![frame(SETTINGS, ACK, 0, b"abcdef")],
            ErrorCode::FrameSize,
        ),
        ("6.5.2 push", vec![setting(2, 2)], ErrorCode::Protocol),
        (
            "6.5.2 window",
            vec![setting(INITIAL_WINDOW_SIZE, 1 << 31)],
            ErrorCode::FlowControl,
        ),
        (
            "6.5.2 small frames",
            vec![setting(5, 16_383)],
            ErrorCode::Protocol,
        ),
        (
            "6.5.2 large frames",
            vec![setting(5, 1 << 24)],
            ErrorCode::Protocol,
        ),
        (
            "6.6 push by a client",
            vec![frame(PUSH_PROMISE, END_HEADERS, 1, &[0; 8])],
            ErrorCode::Protocol,
        ),
        (
            "6.7 short ping",
            vec![frame(PING, 0, 0, b"abc")],
            ErrorCode::FrameSize,
        ),
        (
            "6.7 ping of a stream",
            vec![frame(PING, 0, 1, &[0; 8])],
            ErrorCode::Protocol,
        ),
        (
            "6.8 goaway of a stream",
            vec![frame(GOAWAY, 0, 1, &[0; 8])],
            ErrorCode::Protocol,
        ),
        (
            "6.8 short goaway",
            vec![frame(GOAWAY, 0, 0, &[0; 7])],
            ErrorCode::FrameSize,
        ),
        (
            "6.9 no window",
            vec![window_update(0, 0)],
            ErrorCode::Protocol,
        ),
        (
            "6.9 short window",
            vec![frame(WINDOW_UPDATE, 0, 0, b"abc")],
            ErrorCode::FrameSize,
        ),
        (
            "6.9.1 large window",
            vec![window_update(0, 0x7fff_ffff)],
            ErrorCode::FlowControl,
        ),
        (
            "6.9.2 large windows",
            vec![
                window_update(0, 1),
                open.clone(),
                window_update(1, 0x7fff_0000 - 1),
                setting(INITIAL_WINDOW_SIZE, 0x7fff_ffff),
            ],
            ErrorCode::FlowControl,
        ),
        (
            "6.10 continuation without headers",
            vec![frame(CONTINUATION, END_HEADERS, 1, &[])],
            ErrorCode::Protocol,
        ),
        (
            "6.10 continuation on another stream",
            vec![first_half.clone(), frame(CONTINUATION, END_HEADERS, 3, &[])],
            ErrorCode::Protocol,
        ),
        (
            "6.10 data in between",
            vec![first_half.clone(), frame(DATA, 0, 1, &[])],
            ErrorCode::Protocol,
        ),
        (
            "6.10 unknown in between",
            vec![first_half.clone(), frame(77, 0, 1, &[])],
            ErrorCode::Protocol,
        ),
        (
            "8.1 trailers without END_STREAM",
            vec![open.clone(), open.clone()],
            ErrorCode::Protocol,
        ),
        (
            "endless block",
            vec![first_half, frame(CONTINUATION, 0, 1, &[]).repeat(60_000)],
            ErrorCode::EnhanceYourCalm,
        ),
        (
            "endless empty data",
            vec![open.clone(), frame(DATA, 0, 1, &[]).repeat(1025)],
            ErrorCode::EnhanceYourCalm,
        ),
        (
            "endless errors",
            (0..1025)
                .map(|n| frame(HEADERS, 5, 2 * n + 1, b"\x83"))
                .collect(),
            ErrorCode::EnhanceYourCalm,
        ),
    ];
    for (name, frames, code) in cases {
        let mut fixture = World::new();
        let result = frames
            .iter()
            .try_for_each(|frame| fixture.send(frame).map(drop));
        assert_eq!(result, Err(Broken(code)), "{name}");
    }
    let mut unopened: Http2<()> = Http2::new(u32::MAX, false);
    let early = request(1, 0);
    let early = unopened.next(&mut &early[..], &Routes::new(&Echo::new()));
    assert!(matches!(early, Err(Broken(ErrorCode::Protocol))), "3.4");
}

#[test]
fn frames_that_may_come_are_taken() {
    let padded = [&b"\x03\0\0\0\0\x10"[..], REQUEST, &[0; 3]].concat();
    let cases: Vec<(&str, Vec<u8>, &[&str])> = vec![
        ("unknown frame", frame(77, 0xff, 9, b"anything"), &[]),
        ("unknown setting", setting(77, 1), &[]),
        ("priority", frame(PRIORITY_FRAME, 0, 9, &[0; 5]), &[]),
        ("goaway", frame(GOAWAY, 0, 0, &[0; 8]), &[]),
        ("ping", frame(PING, 0, 0, &[1; 8]), &["ping"]),
        ("ping ACK", frame(PING, ACK, 0, &[1; 8]), &[]),
        ("call", request(1, 0), &["call 1 false"]),
        (
            "padded call",
            frame(HEADERS, END_HEADERS | PADDED | PRIORITY, 1, &padded),
            &["call 1 false"],
        ),
        (
            "fragmented call",
            [
                frame(HEADERS, END_STREAM, 1, &REQUEST[..9]),
                frame(CONTINUATION, 0, 1, &[]),
                frame(CONTINUATION, END_HEADERS, 1, &REQUEST[9..]),
            ]
            .concat(),
            &["call 1 true"],
        ),
        (
            "padded data",
            [
                request(1, 0),
                frame(DATA, PADDED | END_STREAM, 1, b"\x02xyz\0\0"),
            ]
            .concat(),
            &["call 1 false", "data 1 3 true"],
        ),
        (
            "trailers",
            [
                request(1, 0),
                frame(HEADERS, END_HEADERS | END_STREAM, 1, b"\x00\x01a\x01b"),
            ]
            .concat(),
            &["call 1 false", "data 1 0 true"],
        ),
        (
            "frames for a stream that was reset",
            [
                request(1, 0),
                reset(1, ErrorCode::None),
                frame(DATA, END_STREAM, 1, b"late"),
                window_update(1, 5),
                reset(1, ErrorCode::None),
                request(1, END_STREAM),
            ]
            .concat(),
            &["call 1 false", "reset"],
        ),
        (
            "zero window update on a stream",
            [request(1, 0), window_update(1, 0), request(3, 0)].concat(),
            &["call 1 false", "reset", "call 3 false"],
        ),
    ];
    for (name, bytes, expected) in cases {
        let events = World::new().send(&bytes);
        assert_eq!(
            events.as_deref(),
            Ok(&expected.iter().map(ToString::to_string).collect::<Vec<_>>()[..]),
            "{name}"
        );
    }
}

#[test]
fn malformed_calls_are_reset_and_foreign_ones_refused() {
    let mut fixture = World::new();
    assert_eq!(fixture.send(&frame(HEADERS, 5, 1, b"\x83\x86")), Ok(vec![]));
    assert_eq!(fixture.take(), reset(1, ErrorCode::Protocol));
    // A non-gRPC content type is rejected and the upload is reset.
    assert_eq!(
        fixture.send(&frame(HEADERS, 4, 3, b"\x82\x86\x84\x0f\x10\x09text/html")),
        Ok(vec![])
    );
    let kinds: Vec<_> = fixture
        .take_frames()
        .iter()
        .map(|frame| (frame.kind, frame.flags))
        .collect();
    assert_eq!(
        kinds,
        [(HEADERS, END_HEADERS | END_STREAM), (RST_STREAM, 0)]
    );
    let mut fixture = World::with_streams_max(1);
    assert_eq!(fixture.send(&request(1, 0)).unwrap(), ["call 1 false"]);
    assert_eq!(fixture.send(&request(3, 0)), Ok(vec![]));
    assert_eq!(fixture.take(), reset(3, ErrorCode::RefusedStream));
}

#[test]
fn frames_in_flight_after_a_reset_by_the_server_are_ignored() {
    let mut fixture = World::new();
    fixture
        .send(&[request(1, 0), request(3, END_STREAM)].concat())
        .unwrap();
    fixture.http2.answer(1, body(0));
    fixture.http2.answer(3, body(0));
    fixture.take();
    let late = [frame(DATA, 0, 1, b"x"), frame(HEADERS, 5, 1, b"")];
    assert_eq!(fixture.send(&late.concat()), Ok(vec![]));
    assert!(fixture.take().is_empty());
    // The client itself has ended the other stream.
    fixture.send(&frame(DATA, 0, 3, b"x").repeat(2)).unwrap();
    assert_eq!(fixture.take(), reset(3, ErrorCode::StreamClosed));
}

#[test]
fn data_must_match_the_content_length() {
    let mut fixture = World::new();
    let block = [REQUEST, b"\x0f\x0d\x012"].concat();
    for (stream, data, event) in [
        (1, "ab", "data 1 2 true"),
        (3, "a", "reset"),
        (5, "abc", "reset"),
    ] {
        fixture
            .send(&frame(HEADERS, END_HEADERS, stream, &block))
            .unwrap();
        let events = fixture.send(&frame(DATA, END_STREAM, stream, data.as_bytes()));
        assert_eq!(events.unwrap(), [event]);
    }
}

#[test]
fn small_answers_are_three_frames_in_few_bytes() {
    let mut fixture = World::new();
    let bytes = [
        request(1, END_STREAM),
        request(3, END_STREAM),
        request(5, 0),
    ]
    .concat();
    fixture.send(&bytes).unwrap();
    assert!(fixture.http2.answer(1, body(0)).is_some());
    fixture.take();
    assert!(fixture.http2.answer(3, body(0)).is_some());
    let expected = [
        frame(HEADERS, END_HEADERS, 3, ANSWER),
        frame(DATA, 0, 3, &[0; 5]),
        frame(HEADERS, END_HEADERS | END_STREAM, 3, TRAILERS),
    ];
    assert_eq!(fixture.take(), expected.concat());
    // A client that is still sending gets a reset.
    assert!(fixture.http2.answer(5, body(0)).is_some());
    assert!(fixture.take().ends_with(&reset(5, ErrorCode::None)));
    assert!(!fixture.http2.has_streams());
    assert!(
        fixture.http2.answer(7, body(0)).is_none(),
        "the stream is not open"
    );
    assert!(fixture.take().is_empty());
}

#[test]
fn messages_of_a_stream_share_a_frame() {
    let mut fixture = World::new();
    fixture.send(&request(1, 0)).unwrap();
    fixture.http2.begin_answer(1);
    for _ in 0..3 {
        fixture.http2.push(1, body(5));
    }
    let data = fixture.take_frames();
    assert_eq!((data[1].kind, data[1].length, data.len()), (DATA, 30, 2));
    fixture.http2.push(1, body(20_000));
    let lengths: Vec<_> = fixture
        .take_frames()
        .iter()
        .map(|frame| frame.length)
        .collect();
    assert_eq!(lengths, [16_384, 3_621]);
}

#[test]
fn data_waits_for_both_windows_and_streams_take_turns() {
    let mut fixture = World::new();
    fixture.send(&setting(INITIAL_WINDOW_SIZE, 50_000)).unwrap();
    fixture
        .send(&[request(1, END_STREAM), request(3, END_STREAM)].concat())
        .unwrap();
    for stream in [1, 3] {
        assert!(fixture.http2.answer(stream, body(59_995)).is_none());
    }
    // The connection's window is 65,535; both streams send while it lasts.
    let frames = fixture.take_frames();
    let streams: Vec<_> = frames
        .iter()
        .filter(|frame| frame.kind == DATA)
        .map(|frame| frame.stream)
        .collect();
    assert_eq!(streams, [1, 3, 1, 3]);
    assert_eq!(fixture.http2.unsent(), 120_000 - 65_535);
    // Stream window updates alone do not help while the connection's window is exhausted.
    fixture
        .send(&[window_update(1, 10_000), window_update(3, 9_999)].concat())
        .unwrap();
    assert_eq!(fixture.take_data(), 0);
    fixture.send(&window_update(0, 100_000)).unwrap();
    assert_eq!(fixture.take_data(), 120_000 - 65_535 - 1);
    assert_eq!(fixture.http2.call(1), None);
    assert_eq!(fixture.http2.unsent(), 1);
    fixture.send(&setting(INITIAL_WINDOW_SIZE, 50_001)).unwrap();
    assert_eq!(fixture.take_data(), 1);
    assert!(!fixture.http2.has_streams());
}

#[test]
fn a_large_reply_is_made_as_the_client_takes_it() {
    const PIECE: usize = 10_000;
    const PIECES: usize = 100;
    /// Includes the 5-byte gRPC prefix.
    const ALL: usize = 5 + PIECES * PIECE;
    let encoded = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&encoded);
    let chunks = (0..PIECES).map(move |_| {
        count.fetch_add(1, Ordering::Relaxed);
        Bytes::from(vec![7; PIECE])
    });
    let mut fixture = World::new();
    fixture.send(&request(1, END_STREAM)).unwrap();
    let reply = Body::in_pieces(PIECES * PIECE, chunks);
    assert!(fixture.http2.answer(1, reply).is_none());
    assert_eq!(encoded.load(Ordering::Relaxed), 0);
    assert_eq!(fixture.take_data(), 65_535);
    assert_eq!(fixture.http2.unsent(), ALL - 65_535);
    assert_eq!(encoded.load(Ordering::Relaxed), 7);
    let more = u32::try_from(ALL).unwrap();
    let windows = [window_update(0, more), window_update(1, more)].concat();
    fixture.send(&windows).unwrap();
    let mut taken = 65_535;
    while fixture.http2.has_streams() {
        let before = encoded.load(Ordering::Relaxed);
        taken += fixture.take_data();
        let now = encoded.load(Ordering::Relaxed) - before;
        assert!(
            now * PIECE <= OUTBOX_BYTES_MAX + 2 * PIECE + 16_384,
            "{now} chunks encoded at once"
        );
    }
    assert_eq!(taken, ALL);
}

#[test]
fn a_reply_that_is_too_long_is_refused_before_it_is_made() {
    let length = 10_000_000_000;
    let reply = Body::in_pieces(length, std::iter::from_fn(|| panic!("must not be encoded")));
    let refused = reply.check_size().expect_err("the reply is too large");
    assert_eq!(refused.code(), Code::ResourceExhausted);
    assert!(
        refused.message().contains("10000000000 vs. 2147483647"),
        "{refused:?}"
    );
}

#[test]
fn a_window_may_shrink_below_nothing() {
    let mut fixture = World::new();
    fixture.send(&request(1, END_STREAM)).unwrap();
    assert!(fixture.http2.answer(1, body(69_995)).is_none());
    assert_eq!(fixture.take_data(), 65_535);
    fixture
        .send(&[setting(INITIAL_WINDOW_SIZE, 0), window_update(0, 100_000)].concat())
        .unwrap();
    fixture.send(&window_update(1, 65_535)).unwrap();
    assert_eq!(fixture.take_data(), 0);
    fixture.send(&window_update(1, 1)).unwrap();
    assert_eq!(fixture.take_data(), 1);
    fixture.send(&reset(1, ErrorCode::None)).unwrap();
    assert_eq!(fixture.http2.unsent(), 0);
}

#[test]
fn a_stream_ends_after_what_waits() {
    let mut fixture = World::new();
    fixture.send(&request(1, END_STREAM)).unwrap();
    fixture.http2.begin_answer(1);
    fixture.http2.push(1, body(69_995));
    let failed = Status::new(Code::Aborted, "text");
    assert!(fixture.http2.finish(1, Err(failed)).is_none());
    fixture.take();
    assert!(!fixture.http2.is_drained(1));
    fixture
        .send(&[window_update(1, 9_999), window_update(0, 9_999)].concat())
        .unwrap();
    let frames = fixture.take_frames();
    assert_eq!(
        (frames[0].kind, frames[1].kind, frames[1].flags),
        (DATA, HEADERS, END_HEADERS | END_STREAM)
    );
    // A stream that stays open is reported as drained.
    fixture.send(&request(3, END_STREAM)).unwrap();
    fixture.http2.begin_answer(3);
    fixture.http2.push(3, body(9_000));
    fixture.take();
    assert!(fixture.http2.take_drained().is_empty());
    fixture.send(&window_update(0, 9_999)).unwrap();
    fixture.take();
    assert_eq!(fixture.http2.take_drained(), [3]);
}

#[test]
fn a_client_that_does_not_read_fills_the_outbox_and_no_more() {
    let mut fixture = World::new();
    fixture
        .send(
            &[
                setting(INITIAL_WINDOW_SIZE, 0x7fff_ffff),
                window_update(0, 0x7000_0000),
            ]
            .concat(),
        )
        .unwrap();
    fixture.take();
    for stream in (1..200).step_by(2) {
        fixture.send(&request(stream, END_STREAM)).unwrap();
        let _ = fixture.http2.answer(stream, body(100_000));
    }
    fixture.http2.pump();
    assert!(fixture.http2.outbox.unwritten().len() < OUTBOX_BYTES_MAX + 150_000);
    assert!(!fixture.http2.outbox.has_room());
    let mut sent = 0;
    while fixture.http2.has_streams() {
        sent += fixture.take_data();
    }
    assert_eq!(sent + fixture.take_data(), 100 * 100_005);
}

#[test]
fn what_a_client_may_send_is_told_as_it_is_worked_off() {
    let mut fixture = World::new();
    fixture.send(&request(1, 0)).unwrap();
    let full = frame(DATA, 0, 1, &[0; 16_384]);
    let mut updates = 0;
    for _ in 0..1000 {
        fixture.send(&full).unwrap();
        updates += fixture.take_frames().len();
    }
    // One update per half window: the stream's is 1 MiB, the connection's 4 MiB.
    assert_eq!(updates, 1000 / 32 + 1000 / 128);
    // If no data is released, the client overruns the window.
    let mut fixture = World::new();
    let bytes = [request(1, 0), full.repeat(65)].concat();
    let mut bytes = &bytes[..];
    let result = loop {
        match fixture.http2.next(&mut bytes, &fixture.routes) {
            Ok(Some(Event::Call { stream, ended, .. })) => fixture.http2.open(stream, ended, ()),
            Ok(Some(_)) => {}
            other => break other,
        }
    };
    assert!(matches!(result, Err(Broken(ErrorCode::FlowControl))));
}

#[test]
fn shutdown_takes_what_is_on_its_way_and_nothing_later() {
    let mut fixture = World::new();
    fixture.http2.start_shutdown();
    fixture.http2.start_shutdown();
    let output = fixture.take();
    assert!(output.starts_with(&frame(GOAWAY, 0, 0, &[0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 0])));
    assert!(output.ends_with(&frame(PING, 0, 0, b"shutdown")));
    assert_eq!(
        fixture.send(&request(1, END_STREAM)).unwrap(),
        ["call 1 true"]
    );
    assert!(!fixture.http2.is_finished());
    fixture.send(&frame(PING, ACK, 0, b"shutdown")).unwrap();
    assert_eq!(fixture.take(), frame(GOAWAY, 0, 0, &[0, 0, 0, 1, 0, 0, 0, 0]));
    assert_eq!(fixture.send(&request(3, END_STREAM)), Ok(vec![]));
    assert!(!fixture.http2.is_finished());
    assert!(
        fixture
            .http2
            .answer(1, Body::from_encoded(Bytes::new()))
            .is_some()
    );
    assert!(fixture.http2.is_finished());
}

#[test]
fn blocks_are_remembered_while_they_mean_the_same() {
    let mut fixture = World::new();
    fixture.send(&request(1, END_STREAM)).unwrap();
    assert_eq!(fixture.http2.heads.len(), 1);
    fixture.send(&request(3, END_STREAM)).unwrap();
    assert_eq!(fixture.http2.heads.len(), 1);
    // Each path is indexed and then referenced; the second reuses the first one's index.
    let by_table = b"\x83\x86\xbe\x0f\x10\x10application/grpc";
    for (stream, path) in [(5, &b"/test.Echo/Hold"[..]), (9, b"/test.Echo/Drop")] {
        let entering = [b"\x83\x86\x44\x0f", path, b"\x0f\x10\x10application/grpc"].concat();
        fixture.send(&frame(HEADERS, 5, stream, &entering)).unwrap();
        let bytes = frame(HEADERS, 5, stream + 2, by_table);
        let mut bytes = &bytes[..];
        let event = fixture.http2.next(&mut bytes, &fixture.routes).unwrap();
        let Some(Event::Call { head, .. }) = event else {
            panic!("{event:?}");
        };
        let Head::Call(call) = &*head else {
            panic!("{head:?}")
        };
        assert_eq!(call.method.path.as_bytes(), path);
    }
}

/// Section 6.5.2, and RFC 7541, section 4.2.
#[test]
fn a_smaller_header_table_is_confirmed_in_the_next_header_block() {
    let mut fixture = World::new();
    let calls = [1, 3, 5].map(|stream| request(stream, END_STREAM)).concat();
    fixture.send(&calls).unwrap();
    assert!(fixture.http2.answer(1, body(0)).is_some());
    fixture.take();
    let limits = [0, 200].map(|bytes| setting(HEADER_TABLE_SIZE, bytes));
    fixture.send(&limits.concat()).unwrap();
    let confirmed = frame(SETTINGS, ACK, 0, &[]).repeat(2);
    assert_eq!(fixture.take(), confirmed, "before any header block");
    // Size updates to 0 and 200, after which the fields are indexed again.
    assert!(fixture.http2.answer(3, body(0)).is_some());
    let first = b"\x20\x3f\xa9\x01\x88\x5f\x10application/grpc";
    let first = frame(HEADERS, END_HEADERS, 3, first);
    assert!(fixture.take().starts_with(&first));
    assert!(fixture.http2.answer(5, body(0)).is_some());
    let next = frame(HEADERS, END_HEADERS, 5, ANSWER);
    assert!(fixture.take().starts_with(&next));
}

/// Section 6.5.2. Clients drop the connection, or the error, when its headers are larger than they accept.
#[test]
fn errors_are_cut_to_the_header_list_that_the_client_accepts() {
    const ACCEPTED: u32 = 1000;
    let mut fixture = World::new();
    fixture
        .send(&setting(MAX_HEADER_LIST_SIZE, ACCEPTED))
        .unwrap();
    let calls = [1, 3].map(|stream| request(stream, END_STREAM)).concat();
    fixture.send(&calls).unwrap();
    fixture.take();
    let mut decoder = Decoder::new(usize::MAX);
    let mut read = |frame: &[u8]| decoder.decode(&frame[HEADER_BYTES..]).unwrap();
    fixture.http2.begin_answer(3);
    read(&fixture.take());
    for stream in [1, 3] {
        let error = Status::new(Code::InvalidArgument, "x".repeat(5000));
        assert!(fixture.http2.finish(stream, Err(error)).is_some());
        let fields = read(&fixture.take());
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
fn pages_are_sent_within_the_clients_windows() {
    let page = |bytes: usize| HttpResponse {
        status: 200,
        headers: vec![("Content-Type", "text/plain".to_owned())],
        body: vec![7; bytes].into(),
    };
    let page_request = |stream, flags| frame(HEADERS, END_HEADERS | flags, stream, PAGE);
    let mut fixture = World::with(u32::MAX, true);
    fixture.send(&page_request(1, END_STREAM)).unwrap();
    assert!(fixture.http2.answer_page(1, page(0)).is_some());
    let kinds = |frames: Vec<FrameHeader>| -> Vec<(u8, bool)> {
        let kind = |frame: &FrameHeader| (frame.kind, frame.has(END_STREAM));
        frames.iter().map(kind).collect()
    };
    assert_eq!(kinds(fixture.take_frames()), [(HEADERS, false), (DATA, true)]);
    // Larger than the client's windows.
    fixture.send(&page_request(3, END_STREAM)).unwrap();
    assert!(fixture.http2.answer_page(3, page(100_000)).is_none());
    assert_eq!(fixture.take_data(), 65_535);
    let windows = [window_update(0, 100_000), window_update(3, 100_000)].concat();
    fixture.send(&windows).unwrap();
    assert_eq!(fixture.take_data(), 100_000 - 65_535);
    assert!(!fixture.http2.has_streams());
    // The rest of a request is discarded, up to a limit. A canceled request gets no answer.
    fixture.send(&page_request(5, 0)).unwrap();
    assert!(fixture.http2.answer_page(5, page(1)).is_none());
    let full = frame(DATA, 0, 5, &[0; 16_384]);
    assert_eq!(fixture.send(&full.repeat(4)), Ok(vec![]));
    assert_eq!(kinds(fixture.take_frames()).pop(), Some((DATA, true)));
    fixture.send(&full).unwrap();
    let last = kinds(fixture.take_frames()).pop();
    assert_eq!(last, Some((RST_STREAM, false)));
    fixture.send(&page_request(7, END_STREAM)).unwrap();
    fixture.send(&reset(7, ErrorCode::None)).unwrap();
    assert!(fixture.http2.answer_page(7, page(1)).is_none());
    assert!(fixture.take().is_empty());
}
