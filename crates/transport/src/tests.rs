//! Tests that run a transport server and its clients in one process, over real sockets.

mod caller;
mod client;
pub(super) mod echo;
mod encoder;
mod flow;
mod gate;
mod hostile;
mod overload;
mod requests;
mod slow_clients;
mod wakeups;

use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UnixStream};

use super::{Code, Metadata, ReplyBody, SocketAddress, gzip};
use client::{
    TEST_TIMEOUT, block_on_with_timeout, next_message, read_response, read_trailers,
    send_and_read_to_end, start_server, start_server_at, wait_until, with_grpc_prefix,
};

#[test]
fn concurrent_calls_get_replies_from_another_thread() {
    block_on_with_timeout(async {
        let server = start_server(|_| {});
        let client = server.connect().await;
        let calls: Vec<_> = (0..1000)
            .map(|number| (number, format!("message {number}")))
            .collect();
        let mut pending = Vec::new();
        for (_, message) in &calls {
            let (response, mut body) = client.start_call("Thread", &[]).await.unwrap();
            body.send_data(with_grpc_prefix(message.as_bytes()), true)
                .unwrap();
            pending.push(response);
        }
        for (response, (_, message)) in pending.into_iter().zip(&calls) {
            assert_eq!(
                read_response(response).await.unwrap().message(),
                message.as_bytes()
            );
        }
        let text = server.metrics.render();
        let labels = r#"grpc_method="Thread",grpc_service="test.Echo",grpc_type="unary""#;
        for line in [
            format!("grpc_server_started_total{{{labels}}} 1000\n"),
            format!("grpc_server_handled_total{{grpc_code=\"OK\",{labels}}} 1000\n"),
            format!("grpc_server_msg_received_total{{{labels}}} 1000\n"),
            format!("grpc_server_msg_sent_total{{{labels}}} 1000\n"),
        ] {
            assert!(text.contains(&line), "{line}");
        }
    });
}

#[test]
fn grpc_messages_of_every_size_are_echoed_intact() {
    block_on_with_timeout(async {
        let server = start_server(|_| {});
        let client = server.connect().await;
        for length in [
            0, 1, 2_000, 2_048, 5_000, 16_384, 65_535, 100_000, 1_500_000,
        ] {
            let message: Vec<u8> = (0..length).map(|number| number as u8).collect();
            let response = client.call_unary("Echo", &message).await;
            assert!(response.message() == message, "{length} bytes");
            let response = client
                .call_unary("Large", length.to_string().as_bytes())
                .await;
            assert_eq!(response.message().len(), length);
        }
    });
}

#[test]
fn gzip_calls_compress_only_large_replies() {
    block_on_with_timeout(async {
        let server = start_server(|_| {});
        let client = server.connect().await;
        for (name, length, flag) in [("Echo", 10, 0), ("Echo", 500_000, 1), ("Bidi", 5_000, 1)] {
            let message = vec![7; length];
            let mut request = with_grpc_prefix(&gzip::compress(&message)).to_vec();
            request[0] = 1;
            let response = client.call_raw(name, &[("grpc-encoding", "gzip")], request.into());
            let response = response.await.unwrap();
            assert_eq!(response.data[0], flag, "{name} {length}");
            match flag {
                0 => assert_eq!(response.message(), message),
                _ => assert_eq!(
                    gzip::decompress(response.message(), length).unwrap(),
                    message
                ),
            }
        }
    });
}

#[test]
fn request_sent_byte_by_byte_is_answered() {
    block_on_with_timeout(async {
        let server = start_server(|_| {});
        let client = server.connect().await;
        let (response, mut body) = client.start_call("Echo", &[]).await.unwrap();
        for byte in with_grpc_prefix(b"slow") {
            body.send_data(Bytes::copy_from_slice(&[byte]), false)
                .unwrap();
            client.assert_usable().await;
        }
        // The server replies without waiting for END_STREAM, so the stream may already be closed.
        let _ = body.send_data(Bytes::new(), true);
        assert_eq!(read_response(response).await.unwrap().message(), b"slow");
    });
}

#[test]
fn failed_calls_return_status_and_keep_connection_usable() {
    block_on_with_timeout(async {
        let server = start_server(|settings| settings.max_request_bytes = 1000);
        let client = server.connect().await;
        let hello = with_grpc_prefix(b"hello");
        let large = with_grpc_prefix(&[0; 525_289]);
        type FailureCase<'a> = (
            &'a str,
            &'a [(&'a str, &'a str)],
            &'a Bytes,
            (&'a str, &'a str),
        );
        let cases: &[FailureCase<'_>] = &[
            (
                "Echo",
                &[("fail", "1")],
                &hello,
                ("14", "etcdserver: 100%25 gone"),
            ),
            (
                "Drop",
                &[],
                &hello,
                ("13", "the server dropped the call without a reply"),
            ),
            (
                "Echo",
                &[],
                &large,
                (
                    "8",
                    "grpc: received message larger than max (525289 vs. 525288)",
                ),
            ),
            (
                "Nothing",
                &[],
                &hello,
                ("12", "unknown method Nothing for service test.Echo"),
            ),
            (
                "/other.Service/Echo",
                &[],
                &hello,
                ("12", "unknown service other.Service"),
            ),
            (
                "/Echo",
                &[],
                &hello,
                ("12", "malformed method name: \"/Echo\""),
            ),
            (
                "Echo",
                &[("grpc-encoding", "snappy")],
                &hello,
                (
                    "12",
                    "grpc: Decompressor is not installed for grpc-encoding \"snappy\"",
                ),
            ),
            (
                "Echo",
                &[],
                &Bytes::from_static(b"\0\0\0\0\x01"),
                ("2", "unexpected EOF"),
            ),
            ("Echo", &[], &Bytes::new(), ("2", "EOF")),
            (
                "Flood",
                &[],
                &Bytes::new(),
                (
                    "13",
                    "cardinality violation: received no request message from non-client-streaming RPC",
                ),
            ),
            (
                "Bidi",
                &[],
                &Bytes::from_static(b"\0\0\0\0\x01"),
                ("13", "unexpected EOF"),
            ),
            (
                "Bidi",
                &[],
                &with_grpc_prefix(b"fail"),
                ("11", "told to fail"),
            ),
            (
                "Bidi",
                &[],
                &large,
                (
                    "8",
                    "grpc: received message larger than max (525289 vs. 525288)",
                ),
            ),
        ];
        for (name, headers, data, expected) in cases {
            let response = client
                .call_raw(name, headers, (*data).clone())
                .await
                .unwrap();
            assert_eq!(
                (response.http_status, response.status()),
                (200, *expected),
                "{name}"
            );
            client.assert_usable().await;
        }
        let response = client
            .call_raw("Echo", &[("content-type", "text/html")], hello.clone())
            .await
            .unwrap();
        assert_eq!((response.http_status, response.code.as_str()), (415, "3"));
        client.assert_usable().await;
    });
}

#[test]
fn rejected_requests_release_the_receive_window() {
    block_on_with_timeout(async {
        let server = start_server(|settings| settings.max_request_bytes = 2_000_000);
        let client = server.connect().await;
        // Together, the requests are several times the connection's receive window.
        let large = with_grpc_prefix(&vec![0; 3_000_000]);
        for _ in 0..5 {
            let response = client.call_raw("Echo", &[], large.clone()).await.unwrap();
            assert_eq!(response.code, "8");
        }
        let response = client.call_unary("Echo", &vec![1; 2_000_000]).await;
        assert_eq!(response.message().len(), 2_000_000);
    });
}

#[test]
fn calls_past_their_grpc_timeout_fail_with_deadline_exceeded() {
    block_on_with_timeout(async {
        let server = start_server(|_| {});
        let client = server.connect().await;
        // The timeout is long enough for the calls to reach the service on a loaded machine.
        let late = async |name: &str| {
            let request = client.call_raw(name, &[("grpc-timeout", "3S")], with_grpc_prefix(b"x"));
            let response = request.await.unwrap();
            assert_eq!(
                response.status(),
                ("4", "context deadline exceeded"),
                "{name}"
            );
        };
        tokio::join!(late("Hold"), late("Greedy"), late("Flood"));
        for timeout in ["0S", "1n"] {
            let response = client
                .call_raw("Hold", &[("grpc-timeout", timeout)], with_grpc_prefix(b"x"))
                .await
                .unwrap();
            assert_eq!(response.status(), ("4", "context deadline exceeded"));
        }
        let mut held = std::mem::take(&mut *server.recorded.held.lock().unwrap());
        assert_eq!(held.len(), 1, "already expired calls must not run");
        let (call, sink) = held.pop().unwrap();
        assert!(call.deadline.is_some() && sink.deadline() == call.deadline);
        sink.closed().await;
        // A reply sent after the call's deadline is ignored.
        sink.send(Ok(ReplyBody::from_encoded(Bytes::new())));
        client.assert_usable().await;
        assert_eq!(server.recorded.closed.load(Ordering::SeqCst), 2);
    });
}

#[test]
fn service_is_notified_of_canceled_call() {
    block_on_with_timeout(async {
        let server = start_server(|_| {});
        let client = server.connect().await;
        let (response, mut body) = client.start_call("Hold", &[]).await.unwrap();
        body.send_data(with_grpc_prefix(b"x"), true).unwrap();
        server.wait_for_held_call().await;
        let (_, sink) = server.recorded.held.lock().unwrap().pop().unwrap();
        let mut closed = Box::pin(sink.closed());
        client.assert_usable().await;
        let still = std::future::poll_fn(|cx| Poll::Ready(closed.as_mut().poll(cx)));
        assert!(still.await.is_pending());
        drop((response, body));
        closed.await;
        sink.closed().await;
        drop(sink);
        client.assert_usable().await;
        let cancelled = r#"grpc_server_handled_total{grpc_code="Canceled",grpc_method="Hold""#;
        let text = server.metrics.render();
        assert!(
            text.lines()
                .any(|line| line.starts_with(cancelled) && line.ends_with(" 1"))
        );
    });
}

#[test]
fn lost_connection_closes_its_calls() {
    block_on_with_timeout(async {
        let server = start_server(|_| {});
        let client = server.connect().await;
        let (unary, mut body) = client.start_call("Hold", &[]).await.unwrap();
        body.send_data(with_grpc_prefix(b"x"), true).unwrap();
        let (stream, mut requests) = client.start_call("Bidi", &[]).await.unwrap();
        requests.send_data(with_grpc_prefix(b"x"), false).unwrap();
        let stream = stream.await.unwrap();
        server.wait_for_held_call().await;
        client.connection_task.abort();
        drop((unary, stream, client.sender));
        let closed = server.recorded.held.lock().unwrap()[0].1.closed();
        closed.await;
        wait_until(|| server.recorded.closed.load(Ordering::SeqCst) == 1).await;
    });
}

#[test]
fn bidi_stream_echoes_until_the_client_is_done() {
    block_on_with_timeout(async {
        let server = start_server(|_| {});
        let client = server.connect().await;
        let (response, mut requests) = client.start_call("Bidi", &[]).await.unwrap();
        requests.send_data(with_grpc_prefix(b"one"), false).unwrap();
        let mut body = response.await.unwrap().into_body();
        let mut left = BytesMut::new();
        assert_eq!(next_message(&mut body, &mut left).await.unwrap(), "one");
        let mut two = BytesMut::from(&with_grpc_prefix(b"two")[..]);
        two.extend_from_slice(&with_grpc_prefix(b"three"));
        requests.send_data(two.freeze(), false).unwrap();
        assert_eq!(next_message(&mut body, &mut left).await.unwrap(), "two");
        assert_eq!(next_message(&mut body, &mut left).await.unwrap(), "three");
        requests.send_data(Bytes::new(), true).unwrap();
        assert_eq!(next_message(&mut body, &mut left).await, None);
        assert_eq!(read_trailers(&mut body).await.unwrap()["grpc-status"], "0");
        client.assert_usable().await;
        assert_eq!(server.recorded.finished.load(Ordering::SeqCst), 1);
        assert_eq!(server.recorded.closed.load(Ordering::SeqCst), 1);
    });
}

#[test]
fn one_port_serves_grpc_and_http1() {
    block_on_with_timeout(async {
        let server = start_server(|_| {});
        let request = b"GET /health?x=1 HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
        let response = send_and_read_to_end(server.connect_tcp().await, request).await;
        let response = String::from_utf8(response).unwrap().to_lowercase();
        assert!(
            response.starts_with("http/1.1 200 ok\r\n") && response.ends_with("\r\n\r\n/health"),
            "{response}"
        );
        assert!(response.contains("x-test: yes\r\n") && response.contains("content-length: 7\r\n"));
        server.connect().await.assert_usable().await;
    });
}

#[test]
fn unix_listener_replaces_stale_file_and_cleans_up() {
    block_on_with_timeout(async {
        let directory =
            std::env::temp_dir().join(format!("kvorum-transport-{}", std::process::id()));
        std::fs::create_dir_all(&directory).unwrap();
        let path = directory.join("localhost:20000");
        std::fs::write(&path, b"stale").unwrap();
        let server = start_server_at(SocketAddress::Unix(path.clone()), |_| {});
        let mut socket = UnixStream::connect(&path).await.unwrap();
        socket.write_all(b"GET /x HTTP/1.0\r\n\r\n").await.unwrap();
        let mut response = String::new();
        socket.read_to_string(&mut response).await.unwrap();
        assert!(response.ends_with("/x"), "{response}");
        server.server.shutdown().await;
        assert!(!path.exists());
        std::fs::remove_dir_all(&directory).unwrap();
    });
}

#[test]
fn shutdown_waits_for_in_flight_calls() {
    block_on_with_timeout(async {
        // The shutdown's wait for in-flight calls must not time out, even on a slow machine.
        let server = start_server(|settings| settings.drain_timeout = TEST_TIMEOUT);
        let (finishing, idle) = (server.connect().await, server.connect().await);
        let (finished, mut body) = finishing.start_call("Hold", &[]).await.unwrap();
        body.send_data(with_grpc_prefix(b"x"), true).unwrap();
        server.wait_for_held_call().await;
        idle.assert_usable().await;
        let stopping = tokio::spawn(server.server.shutdown());
        assert!(
            idle.connection_task.await.unwrap().is_none(),
            "an idle connection ends without an error"
        );
        let (_, sink) = server.recorded.held.lock().unwrap().remove(0);
        sink.send(Ok(ReplyBody::from_encoded(Bytes::from_static(b"done"))));
        assert_eq!(read_response(finished).await.unwrap().message(), b"done");
        stopping.await.unwrap();
    });
}

#[test]
fn shutdown_aborts_calls_after_drain_timeout() {
    block_on_with_timeout(async {
        let server = start_server(|settings| settings.drain_timeout = Duration::from_millis(100));
        let hanging = server.connect().await;
        let (hung, mut body) = hanging.start_call("Hold", &[]).await.unwrap();
        body.send_data(with_grpc_prefix(b"y"), true).unwrap();
        server.wait_for_held_call().await;
        let mut http = server.connect_tcp().await;
        http.write_all(b"GET /x HTTP/1.1\r\nHost: a\r\n\r\n")
            .await
            .unwrap();
        let mut first = [0; 4];
        http.read_exact(&mut first).await.unwrap();
        server.server.shutdown().await;
        assert!(read_response(hung).await.is_err());
        let mut rest = Vec::new();
        http.read_to_end(&mut rest).await.unwrap();
        // After shutdown, the server's port can be bound again immediately.
        TcpListener::bind(&server.address).await.unwrap();
    });
}

#[test]
fn connections_over_the_limit_wait_to_be_accepted() {
    block_on_with_timeout(async {
        let server =
            start_server(|settings| settings.connection_files = crate::ConnectionFiles::new(|| 1));
        let first = server.connect().await;
        first.assert_usable().await;
        let mut second = server.connect_tcp().await;
        second
            .write_all(b"GET /second HTTP/1.0\r\n\r\n")
            .await
            .unwrap();
        first.assert_usable().await;
        assert!(
            second.try_read(&mut [0; 16]).is_err(),
            "the second connection must wait until the first closes"
        );
        drop(first.sender);
        let mut response = String::new();
        second.read_to_string(&mut response).await.unwrap();
        assert!(response.ends_with("/second"));
    });
}

#[test]
fn metadata_is_read_as_text_bytes_and_base64() {
    let metadata =
        Metadata::from_pairs(&[("token", "abc"), ("id-bin", "AAE"), ("token", "second")]);
    assert_eq!(metadata.get_str("token"), Some("abc"));
    assert_eq!(metadata.get_str("id-bin"), Some("AAE"));
    assert_eq!(metadata.get_bytes("absent"), None);
}

#[test]
fn status_codes_are_listed_in_numeric_order() {
    for (number, code) in Code::ALL.into_iter().enumerate() {
        assert_eq!(usize::from(code.number()), number);
    }
}
