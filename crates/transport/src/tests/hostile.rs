//! Tests with broken and malicious clients.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::client::{
    TEST_TIMEOUT, block_on_with_timeout, send_and_read_to_end, start_server, with_grpc_prefix,
};
use super::encoder::frame;
use crate::frames::{DATA, END_HEADERS, END_STREAM, HEADERS, PREFACE};

const SETTINGS: &[u8] = &[0, 0, 0, 4, 0, 0, 0, 0, 0];
const SETTINGS_ACK: &[u8] = &[0, 0, 0, 4, 1, 0, 0, 0, 0];
const PING: &[u8] = &[0, 0, 8, 6, 0, 0, 0, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8];

fn preface_then_repeated(frames: &[u8], times: usize) -> Vec<u8> {
    let mut bytes = PREFACE.to_vec();
    bytes.extend_from_slice(SETTINGS);
    for _ in 0..times {
        bytes.extend_from_slice(frames);
    }
    bytes
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

#[test]
fn garbage_input_closes_only_its_own_connection() {
    block_on_with_timeout(async {
        // The protocol detection timeout is long enough for a well-behaved client on a loaded machine.
        let server = start_server(|settings| settings.sniff_timeout = Duration::from_secs(3));
        let client = server.connect().await;
        client.assert_usable().await;
        let cases: &[&[u8]] = &[
            b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
            b"\0\0\0\0\0\0\0\0",
            b"hello",
            b"PRI * HTTP/2.0\r\n\r\nXX\r\n\r\n",
            // The remaining inputs are incomplete and time out.
            b"PRI * HTTP",
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
            b"GE",
            b"",
        ];
        let mut exchanges = Vec::new();
        for bytes in cases {
            exchanges.push((
                bytes,
                tokio::spawn(send_and_read_to_end(server.connect_tcp().await, bytes)),
            ));
        }
        for (bytes, answer) in exchanges {
            let answer = answer.await.unwrap();
            assert!(!contains(&answer, b"200 OK"), "{}", bytes.escape_ascii());
            client.assert_usable().await;
        }
    });
}

#[test]
fn no_inline_reply_follows_a_fatal_goaway() {
    const HEADER_BLOCK: &[u8] = b"\x83\x86\x44\x0f/test.Echo/Here\x5f\x10application/grpc";
    const GOAWAY_PROTOCOL_ERROR: &[u8] = &[0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 1];
    block_on_with_timeout(async {
        let server = start_server(|_| {});
        let frames = [
            frame(HEADERS, END_HEADERS, 1, HEADER_BLOCK),
            frame(DATA, END_STREAM, 1, &with_grpc_prefix(b"")),
            frame(DATA, 0, 0, b"stream 0 carries no data"),
        ];
        let request = preface_then_repeated(&frames.concat(), 1);
        let answer = send_and_read_to_end(server.connect_tcp().await, &request).await;
        assert!(answer.ends_with(GOAWAY_PROTOCOL_ERROR));
    });
}

#[test]
fn broken_frames_close_their_connection() {
    block_on_with_timeout(async {
        let server = start_server(|_| {});
        let cases: &[&[u8]] = &[
            // Oversized frame, data on an idle stream, invalid header block, short ping.
            &[0xff, 0xff, 0xff, 0, 0, 0, 0, 0, 1],
            &[0, 0, 1, 0, 0, 0, 0, 0, 5, 42],
            &[0, 0, 3, 1, 5, 0, 0, 0, 1, 0xff, 0xff, 0xff],
            &[0, 0, 3, 6, 0, 0, 0, 0, 0, 1, 2, 3],
        ];
        for frame in cases {
            let answer =
                send_and_read_to_end(server.connect_tcp().await, &preface_then_repeated(frame, 1))
                    .await;
            // The server must answer with a GOAWAY frame, which has type 7.
            assert!(
                contains(&answer, &[7, 0, 0, 0, 0, 0]),
                "{}",
                frame.escape_ascii()
            );
            server.connect().await.assert_usable().await;
        }
    });
}

#[test]
fn repeated_bandwidth_probe_is_answered_after_a_later_ping() {
    let probe = |flags| frame(6, flags, 0, &[2, 4, 16, 16, 9, 14, 7, 7]);
    let expected = [probe(1), frame(6, 1, 0, &PING[9..]), probe(1)].concat();
    block_on_with_timeout(async {
        let server = start_server(|_| {});
        let mut socket = server.connect_tcp().await;
        let pings = [&probe(0), &probe(0), PING].concat();
        let sent = preface_then_repeated(&pings, 1);
        socket.write_all(&sent).await.unwrap();
        let mut received = Vec::new();
        while !received.ends_with(&expected) {
            assert_ne!(socket.read_buf(&mut received).await.unwrap(), 0);
        }
    });
}

#[test]
fn client_that_pings_too_often_is_disconnected() {
    block_on_with_timeout(async {
        let server = start_server(|_| {});
        let answer = send_and_read_to_end(
            server.connect_tcp().await,
            &preface_then_repeated(PING, 100),
        )
        .await;
        assert!(contains(&answer, b"\0\0\0\x0btoo_many_pings"));
        let server = start_server(|settings| settings.keepalive_min_time = Duration::ZERO);
        let client = server.connect().await;
        client.assert_usable().await;
    });
}

#[test]
fn server_survives_a_settings_flood() {
    block_on_with_timeout(async {
        let server = start_server(|_| {});
        let mut bytes = preface_then_repeated(SETTINGS, 10_000);
        // An invalid frame makes the server close the connection.
        bytes.extend_from_slice(&[0, 0, 3, 6, 0, 0, 0, 0, 0, 1, 2, 3]);
        let answer = send_and_read_to_end(server.connect_tcp().await, &bytes).await;
        assert!(contains(&answer, SETTINGS_ACK));
        server.connect().await.assert_usable().await;
    });
}

#[test]
fn server_survives_a_reset_flood() {
    block_on_with_timeout(async {
        let server = start_server(|_| {});
        let client = server.connect().await;
        let attacker = server.connect().await;
        for _ in 0..20_000 {
            let Ok((response, mut body)) = attacker.start_call("Hold", &[]).await else {
                break;
            };
            // The attacker's connection may be gone by now.
            let _ = body.send_data(with_grpc_prefix(b"x"), true);
            drop(response);
        }
        client.assert_usable().await;
        let held = std::mem::take(&mut *server.recorded.held.lock().unwrap());
        drop(held);
        server.connect().await.assert_usable().await;
    });
}

#[test]
fn oversized_headers_are_rejected_without_closing_connection() {
    block_on_with_timeout(async {
        let server = start_server(|_| {});
        let client = server.connect().await;
        let large = "x".repeat(15_000);
        let names: Vec<String> = (0..20).map(|number| format!("large-{number}")).collect();
        let headers: Vec<_> = names
            .iter()
            .map(|name| (name.as_str(), large.as_str()))
            .collect();
        match client
            .call_raw("Echo", &headers, with_grpc_prefix(b"x"))
            .await
        {
            Ok(answer) => assert_eq!(answer.http_status, 431),
            // The server may reject the oversized headers by resetting the stream.
            Err(error) => assert!(error.is_reset(), "{error}"),
        }
        client.assert_usable().await;
    });
}

async fn acknowledge_pings(mut socket: TcpStream, count: usize) {
    const HEAD_BYTES: usize = 9;
    const PING_KIND: u8 = 6;
    const ACK: u8 = 1;
    socket
        .write_all(&preface_then_repeated(b"", 0))
        .await
        .unwrap();
    let mut answered = 0;
    while answered < count {
        let mut head = [0; HEAD_BYTES];
        socket.read_exact(&mut head).await.unwrap();
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        let mut content = vec![0; length as usize];
        socket.read_exact(&mut content).await.unwrap();
        if head[3] == PING_KIND && head[4] & ACK == 0 {
            head[4] |= ACK;
            socket
                .write_all(&[&head, &content[..]].concat())
                .await
                .unwrap();
            answered += 1;
        }
    }
}

#[test]
fn keepalive_disconnects_only_unresponsive_clients() {
    let start_with_timeout = |timeout| {
        start_server(move |settings| {
            settings.keepalive_interval = Duration::from_millis(20);
            settings.keepalive_timeout = timeout;
        })
    };
    block_on_with_timeout(async {
        // This client never acknowledges the ping.
        let server = start_with_timeout(Duration::from_millis(20));
        let answer =
            send_and_read_to_end(server.connect_tcp().await, &preface_then_repeated(b"", 0)).await;
        assert!(contains(&answer, &[0, 0, 8, 6, 0, 0, 0, 0, 0]));
        // A responsive client stays connected. The timeout is generous for loaded machines.
        let server = start_with_timeout(TEST_TIMEOUT);
        acknowledge_pings(server.connect_tcp().await, 10).await;
        server.connect().await.assert_usable().await;
    });
}

#[test]
fn stream_limit_is_advertised_to_the_client() {
    block_on_with_timeout(async {
        let server = start_server(|settings| settings.max_concurrent_streams = 2);
        let client = server.connect().await;
        client.assert_usable().await;
        assert_eq!(client.sender.current_max_send_streams(), 2);
    });
}
