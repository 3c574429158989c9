//! Tests of backpressure against slow readers and fast writers.

use std::sync::atomic::Ordering;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::client::{
    block_on_with_timeout, next_message, read_response, start_server, wait_until, with_grpc_prefix,
};
use super::echo::{FLOOD_MESSAGE_BYTES, HERE_BYTES};
use super::encoder::frame;
use crate::connection::UNSENT_BYTES_MAX;
use crate::frames::{DATA, END_HEADERS, END_STREAM, HEADERS, PREFACE, SETTINGS};
use crate::{ReplyBody, STREAM_QUEUED_BYTES_MAX, STREAM_QUEUED_MESSAGES_MAX, SendCapacity};
use crate::{STREAM_REQUESTS_MAX, StreamSink};

/// Bytes that a stream can buffer beyond its reply queue: the client's window plus the send buffer.
const HTTP2_BUFFERED_BYTES: usize = 64 * 1024 + 128 * 1024;

#[test]
fn unread_stream_uses_bounded_memory() {
    block_on_with_timeout(async {
        let server = start_server(|_| {});
        let client = server.connect().await;
        let (response, mut body) = client.start_call("Flood", &[]).await.unwrap();
        body.send_data(with_grpc_prefix(b""), true).unwrap();
        let mut replies = response.await.unwrap().into_body();
        // Other clients are still served. This client's connection window is exhausted.
        let other = server.connect().await;
        for _ in 0..100 {
            other.assert_usable().await;
        }
        let flooded = server.recorded.flooded_bytes.load(Ordering::SeqCst);
        let bound = STREAM_QUEUED_BYTES_MAX + HTTP2_BUFFERED_BYTES + 2 * FLOOD_MESSAGE_BYTES;
        assert!(
            flooded >= STREAM_QUEUED_BYTES_MAX && flooded <= bound,
            "{flooded}"
        );
        // Once the client reads, the service is told to continue.
        let mut left = BytesMut::new();
        for _ in 0..1000 {
            let message = next_message(&mut replies, &mut left).await.unwrap();
            assert_eq!(message.len(), FLOOD_MESSAGE_BYTES);
        }
        assert!(server.recorded.capacity_callbacks.load(Ordering::SeqCst) > 1);
        drop((replies, body));
        wait_until(|| server.recorded.closed.load(Ordering::SeqCst) == 1).await;
        client.assert_usable().await;
    });
}

#[test]
fn replies_beyond_unsent_byte_limit_are_eventually_delivered() {
    block_on_with_timeout(async {
        let server = start_server(|_| {});
        let client = server.connect().await;
        let mut pending = Vec::new();
        for _ in 0..60 {
            let (response, mut body) = client.start_call("Large", &[]).await.unwrap();
            body.send_data(with_grpc_prefix(b"1000000"), true).unwrap();
            pending.push(tokio::spawn(read_response(response)));
        }
        for answer in pending {
            assert_eq!(answer.await.unwrap().unwrap().message().len(), 1_000_000);
        }
    });
}

#[test]
fn inline_replies_respect_the_unsent_byte_limit() {
    block_on_with_timeout(async {
        let server = start_server(|_| {});
        let (client, other) = (server.connect().await, server.connect().await);
        let mut responses = Vec::new();
        for _ in 0..60 {
            let (response, mut body) = client.start_call("Here", &[]).await.unwrap();
            body.send_data(with_grpc_prefix(b""), true).unwrap();
            responses.push(response);
        }
        // The client does not read, so the replies pile up.
        let encoded = || server.recorded.replies_encoded.load(Ordering::SeqCst);
        while encoded() * HERE_BYTES <= UNSENT_BYTES_MAX {
            other.assert_usable().await;
        }
        other.assert_usable().await;
        assert!(
            encoded() * HERE_BYTES <= UNSENT_BYTES_MAX + HERE_BYTES,
            "{} replies were encoded",
            encoded()
        );
        let reading: Vec<_> = responses
            .into_iter()
            .map(|response| tokio::spawn(read_response(response)))
            .collect();
        for answer in reading {
            let answer = answer.await.unwrap().unwrap();
            assert_eq!(answer.message().len(), HERE_BYTES);
        }
        assert_eq!(encoded(), 60);
    });
}

/// Guards against buffering twice the limit of unsent reply bytes when requests arrive with the preface or
/// deferred reads precede inline ones.
#[test]
fn unsent_byte_limit_covers_mixed_inline_and_deferred_replies() {
    const FIRST: &[u8] = b"\x83\x86\x44\x0f/test.Echo/Here\x5f\x10application/grpc";
    const INDEXED: &[u8] = b"\x83\x86\xbf\xbe";
    block_on_with_timeout(async {
        for queued in [0, 16] {
            let server = start_server(|_| {});
            let mut bytes = [PREFACE, &frame(SETTINGS, 0, 0, &[])].concat();
            for call in 0..60 {
                let block = if call == 0 { FIRST } else { INDEXED };
                let message = with_grpc_prefix(if call < queued { b"queued" } else { b"" });
                bytes.extend(frame(HEADERS, END_HEADERS, 2 * call + 1, block));
                bytes.extend(frame(DATA, END_STREAM, 2 * call + 1, &message));
            }
            let mut socket = server.connect_tcp().await;
            socket.write_all(&bytes).await.unwrap();
            // The server writes only after it has handled everything that it has read.
            socket.read_u8().await.unwrap();
            let encoded = || server.recorded.replies_encoded.load(Ordering::SeqCst);
            wait_until(|| encoded() * HERE_BYTES > UNSENT_BYTES_MAX).await;
            assert_eq!(
                encoded(),
                UNSENT_BYTES_MAX / HERE_BYTES + 1,
                "{queued} queued"
            );
        }
    });
}

#[test]
fn stream_requests_beyond_the_limit_wait_for_permits() {
    block_on_with_timeout(async {
        let server = start_server(|_| {});
        let client = server.connect().await;
        let (_response, mut requests) = client.start_call("Greedy", &[]).await.unwrap();
        let sent = STREAM_REQUESTS_MAX + 50;
        for _ in 0..sent {
            requests
                .send_data(with_grpc_prefix(b"request"), false)
                .unwrap();
        }
        requests.send_data(Bytes::new(), true).unwrap();
        wait_until(|| server.recorded.credits.lock().unwrap().len() >= STREAM_REQUESTS_MAX).await;
        client.assert_usable().await;
        let credits = std::mem::take(&mut *server.recorded.credits.lock().unwrap());
        assert_eq!(credits.len(), STREAM_REQUESTS_MAX);
        assert_eq!(server.recorded.finished.load(Ordering::SeqCst), 0);
        drop(credits);
        while server.recorded.finished.load(Ordering::SeqCst) == 0 {
            client.assert_usable().await;
        }
        assert_eq!(server.recorded.credits.lock().unwrap().len(), 50);
    });
}

/// Leaking the unconsumed bytes of failed streams would eventually stall the connection.
#[test]
fn failed_streams_return_their_bytes_to_the_connection_window() {
    block_on_with_timeout(async {
        let server = start_server(|_| {});
        let client = server.connect().await;
        let invalid = Bytes::from(vec![0xff; 16_000]);
        for _ in 0..300 {
            let answer = client.call_raw("Bidi", &[], invalid.clone()).await.unwrap();
            assert_eq!(answer.code, "8");
        }
    });
}

#[test]
fn send_capacity_is_zero_at_byte_or_message_limit() {
    let full = SendCapacity {
        bytes: 0,
        messages: 0,
    };
    let (sink, output) = StreamSink::channel();
    let all = SendCapacity {
        bytes: STREAM_QUEUED_BYTES_MAX,
        messages: STREAM_QUEUED_MESSAGES_MAX,
    };
    assert_eq!(sink.capacity(), all);
    sink.send(ReplyBody::from_encoded(Bytes::from_static(b"12345")));
    let less = SendCapacity {
        bytes: all.bytes - 10,
        messages: all.messages - 1,
    };
    assert_eq!(sink.capacity(), less);
    sink.send(ReplyBody::from_encoded(
        vec![0; STREAM_QUEUED_BYTES_MAX].into(),
    ));
    assert_eq!(sink.capacity(), full);
    assert_eq!(output.try_recv().unwrap().unwrap(), "12345");
    assert_eq!(
        output.try_recv().unwrap().unwrap().len(),
        STREAM_QUEUED_BYTES_MAX
    );
    assert_eq!(sink.capacity(), all);
    for _ in 0..STREAM_QUEUED_MESSAGES_MAX {
        sink.send(ReplyBody::from_encoded(Bytes::new()));
    }
    assert_eq!(sink.capacity(), full);
    output.close();
    assert!(sink.is_closed());
    assert!(output.try_recv().is_none());
}

#[test]
fn stream_fails_with_internal_error_when_service_drops_it_unfinished() {
    let (sink, output) = StreamSink::channel();
    let twin = sink.clone();
    drop(sink);
    assert!(output.try_recv().is_none());
    drop(twin);
    let status = output.try_recv().unwrap().unwrap_err().unwrap_err();
    assert_eq!(status.code(), crate::Code::Internal);
}
