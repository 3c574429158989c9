//! Tests of which HTTP/2 frames and requests the server accepts or rejects.

use super::*;

#[test]
fn http2_protocol_violations_close_the_connection() {
    let open = request_frame(1, 0);
    let ended = request_frame(1, END_STREAM);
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
            vec![rst_stream_frame(1, ErrorCode::None)],
            ErrorCode::Protocol,
        ),
        (
            "5.1 window of an idle stream",
            vec![window_update_frame(1, 1)],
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
            vec![request_frame(2, 0)],
            ErrorCode::Protocol,
        ),
        (
            "5.1.1 decreasing number",
            vec![request_frame(5, 0), request_frame(3, 0)],
            ErrorCode::Protocol,
        ),
        (
            "5.1 headers after a reset",
            vec![
                open.clone(),
                rst_stream_frame(1, ErrorCode::None),
                ended.clone(),
            ],
            ErrorCode::StreamClosed,
        ),
        (
            "5.1.1 number 0",
            vec![request_frame(0, 0)],
            ErrorCode::Protocol,
        ),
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
            vec![rst_stream_frame(0, ErrorCode::None)],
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
        (
            "6.5.2 push",
            vec![settings_frame(2, 2)],
            ErrorCode::Protocol,
        ),
        (
            "6.5.2 window",
            vec![settings_frame(INITIAL_WINDOW_SIZE, 1 << 31)],
            ErrorCode::FlowControl,
        ),
        (
            "6.5.2 small frames",
            vec![settings_frame(5, 16_383)],
            ErrorCode::Protocol,
        ),
        (
            "6.5.2 large frames",
            vec![settings_frame(5, 1 << 24)],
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
            vec![window_update_frame(0, 0)],
            ErrorCode::Protocol,
        ),
        (
            "6.9 short window",
            vec![frame(WINDOW_UPDATE, 0, 0, b"abc")],
            ErrorCode::FrameSize,
        ),
        (
            "6.9.1 large window",
            vec![window_update_frame(0, 0x7fff_ffff)],
            ErrorCode::FlowControl,
        ),
        (
            "6.9.2 large windows",
            vec![
                window_update_frame(0, 1),
                open.clone(),
                window_update_frame(1, 0x7fff_0000 - 1),
                settings_frame(INITIAL_WINDOW_SIZE, 0x7fff_ffff),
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
        let mut fixture = Http2Fixture::new();
        let result = frames
            .iter()
            .try_for_each(|frame| fixture.send_from_client(frame).map(drop));
        assert_eq!(result, Err(ConnectionError(code)), "{name}");
    }
    let mut unopened: Http2Session<()> = Http2Session::new(u32::MAX, false, usize::MAX);
    let early = request_frame(1, 0);
    let early = unopened.next_event(&mut &early[..], &GrpcRouteTable::new(&EchoService::new()));
    assert!(
        matches!(early, Err(ConnectionError(ErrorCode::Protocol))),
        "3.4"
    );
}

#[test]
fn valid_http2_frames_are_accepted() {
    let padded = [&b"\x03\0\0\0\0\x10"[..], REQUEST, &[0; 3]].concat();
    let cases: Vec<(&str, Vec<u8>, &[&str])> = vec![
        ("unknown frame", frame(77, 0xff, 9, b"anything"), &[]),
        ("unknown setting", settings_frame(77, 1), &[]),
        ("priority", frame(PRIORITY_FRAME, 0, 9, &[0; 5]), &[]),
        ("goaway", frame(GOAWAY, 0, 0, &[0; 8]), &[]),
        ("ping", frame(PING, 0, 0, &[1; 8]), &["ping"]),
        ("ping ACK", frame(PING, ACK, 0, &[1; 8]), &[]),
        ("call", request_frame(1, 0), &["call 1 false"]),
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
                request_frame(1, 0),
                frame(DATA, PADDED | END_STREAM, 1, b"\x02xyz\0\0"),
            ]
            .concat(),
            &["call 1 false", "data 1 3 true"],
        ),
        (
            "trailers",
            [
                request_frame(1, 0),
                frame(HEADERS, END_HEADERS | END_STREAM, 1, b"\x00\x01a\x01b"),
            ]
            .concat(),
            &["call 1 false", "data 1 0 true"],
        ),
        (
            "frames for a stream that was reset",
            [
                request_frame(1, 0),
                rst_stream_frame(1, ErrorCode::None),
                frame(DATA, END_STREAM, 1, b"late"),
                window_update_frame(1, 5),
                rst_stream_frame(1, ErrorCode::None),
                request_frame(1, END_STREAM),
            ]
            .concat(),
            &["call 1 false", "reset"],
        ),
        (
            "zero window update on a stream",
            [
                request_frame(1, 0),
                window_update_frame(1, 0),
                request_frame(3, 0),
            ]
            .concat(),
            &["call 1 false", "reset", "call 3 false"],
        ),
    ];
    for (name, bytes, expected) in cases {
        let events = Http2Fixture::new().send_from_client(&bytes);
        assert_eq!(
            events.as_deref(),
            Ok(&expected.iter().map(ToString::to_string).collect::<Vec<_>>()[..]),
            "{name}"
        );
    }
}

#[test]
fn malformed_non_grpc_and_excess_requests_are_rejected() {
    let mut fixture = Http2Fixture::new();
    assert_eq!(
        fixture.send_from_client(&frame(HEADERS, 5, 1, b"\x83\x86")),
        Ok(vec![])
    );
    assert_eq!(
        fixture.take_output(),
        rst_stream_frame(1, ErrorCode::Protocol)
    );
    // A non-gRPC content type is rejected and the upload is reset.
    assert_eq!(
        fixture.send_from_client(&frame(HEADERS, 4, 3, b"\x82\x86\x84\x0f\x10\x09text/html")),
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
    let mut fixture = Http2Fixture::with_streams_max(1);
    assert_eq!(
        fixture.send_from_client(&request_frame(1, 0)).unwrap(),
        ["call 1 false"]
    );
    assert_eq!(fixture.send_from_client(&request_frame(3, 0)), Ok(vec![]));
    assert_eq!(
        fixture.take_output(),
        rst_stream_frame(3, ErrorCode::RefusedStream)
    );
}

#[test]
fn in_flight_frames_after_server_reset_are_ignored() {
    let mut fixture = Http2Fixture::new();
    fixture
        .send_from_client(&[request_frame(1, 0), request_frame(3, END_STREAM)].concat())
        .unwrap();
    fixture.http2.send_unary_reply(1, reply_of_size(0));
    fixture.http2.send_unary_reply(3, reply_of_size(0));
    fixture.take_output();
    let late = [frame(DATA, 0, 1, b"x"), frame(HEADERS, 5, 1, b"")];
    assert_eq!(fixture.send_from_client(&late.concat()), Ok(vec![]));
    assert!(fixture.take_output().is_empty());
    // The client has already ended stream 3, so more data on it is answered with RST_STREAM.
    fixture
        .send_from_client(&frame(DATA, 0, 3, b"x").repeat(2))
        .unwrap();
    assert_eq!(
        fixture.take_output(),
        rst_stream_frame(3, ErrorCode::StreamClosed)
    );
}

#[test]
fn request_body_size_must_match_content_length() {
    let mut fixture = Http2Fixture::new();
    let block = [REQUEST, b"\x0f\x0d\x012"].concat();
    for (stream, data, event) in [
        (1, "ab", "data 1 2 true"),
        (3, "a", "reset"),
        (5, "abc", "reset"),
    ] {
        fixture
            .send_from_client(&frame(HEADERS, END_HEADERS, stream, &block))
            .unwrap();
        let events = fixture.send_from_client(&frame(DATA, END_STREAM, stream, data.as_bytes()));
        assert_eq!(events.unwrap(), [event]);
    }
}
