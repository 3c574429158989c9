//! Tests of gRPC calls from inside the process.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::client::block_on_with_timeout;
use super::echo::{EchoService, FLOOD_MESSAGE_BYTES, RecordedCalls};
use crate::{
    CallContext, Code, InProcessCaller, Metadata, RemoteClient, ReplyBody, STREAM_REQUESTS_MAX,
    StreamEvent,
};
use kvorum_metrics::Metrics;

fn echo_caller() -> (InProcessCaller, Arc<RecordedCalls>, Metrics) {
    let echo = EchoService::new();
    let (recorded, metrics) = (Arc::clone(&echo.recorded), Metrics::new(false));
    (
        InProcessCaller::new(Arc::new(echo), &metrics),
        recorded,
        metrics,
    )
}

fn default_context() -> CallContext {
    CallContext {
        metadata: Metadata::default(),
        deadline: None,
        peer: Arc::new(RemoteClient {
            address: "a page".to_owned(),
            certificate_name: None,
        }),
    }
}

fn context_with_short_deadline() -> CallContext {
    CallContext {
        deadline: Some(Instant::now() + Duration::from_millis(10)),
        ..default_context()
    }
}

#[test]
fn in_process_unary_calls_return_replies_and_errors() {
    block_on_with_timeout(async {
        let (caller, _, metrics) = echo_caller();
        let message = || Bytes::from_static(b"hello");
        for path in ["/test.Echo/Echo", "/test.Echo/Thread"] {
            assert_eq!(
                caller
                    .call(path, default_context(), message())
                    .await
                    .unwrap(),
                "hello"
            );
        }
        let refused = CallContext {
            metadata: Metadata::from_pairs(&[("fail", "yes")]),
            ..default_context()
        };
        let status = caller.call("/test.Echo/Echo", refused, message()).await;
        assert_eq!(status.unwrap_err().code(), Code::Unavailable);
        for path in ["/test.Echo/None", "/test.Echo/Bidi"] {
            assert!(
                caller
                    .call(path, default_context(), message())
                    .await
                    .is_err()
            );
        }
        assert!(
            caller
                .open_stream("/test.Echo/Echo", default_context())
                .is_err()
        );
        let text = metrics.render();
        let handled = |code: &str, count: u32| {
            let start =
                format!("grpc_server_handled_total{{grpc_code=\"{code}\",grpc_method=\"Echo\"");
            let line = text.lines().find(|line| line.starts_with(&start));
            assert!(line.unwrap().ends_with(&format!(" {count}")), "{line:?}");
        };
        handled("OK", 1);
        handled("Unavailable", 1);
    });
}

#[test]
fn deferred_reply_is_computed_in_the_callers_task() {
    block_on_with_timeout(async {
        let (caller, recorded, _) = echo_caller();
        let call = caller.call("/test.Echo/Hold", default_context(), Bytes::new());
        let confirm = async {
            let (_, reply) = recorded.held.lock().unwrap().pop().unwrap();
            let confirming = thread::spawn(move || {
                let here = thread::current().id();
                reply.compute_and_send_in_caller_task(move || {
                    assert_ne!(thread::current().id(), here);
                    Ok(ReplyBody::from_encoded(Bytes::from_static(b"read")))
                });
            });
            confirming.join().unwrap();
        };
        let (answer, ()) = tokio::join!(call, confirm);
        assert_eq!(answer.unwrap(), "read");
    });
}

#[test]
fn deadlines_end_calls_and_notify_the_service() {
    block_on_with_timeout(async {
        let (caller, recorded, _) = echo_caller();
        let late = caller
            .call(
                "/test.Echo/Hold",
                context_with_short_deadline(),
                Bytes::new(),
            )
            .await;
        assert_eq!(late.unwrap_err().code(), Code::DeadlineExceeded);
        let (_, reply) = recorded.held.lock().unwrap().pop().unwrap();
        reply.closed().await;
        let mut stream = caller
            .open_stream("/test.Echo/Bidi", context_with_short_deadline())
            .unwrap();
        let StreamEvent::End(Err(status)) = stream.next().await else {
            panic!("no error");
        };
        assert_eq!(status.code(), Code::DeadlineExceeded);
        drop(stream);
        assert_eq!(recorded.closed.load(Ordering::SeqCst), 1);
    });
}

#[test]
fn in_process_streams_deliver_replies_and_final_status() {
    block_on_with_timeout(async {
        let (caller, _, _) = echo_caller();
        let mut stream = caller
            .open_stream("/test.Echo/Bidi", default_context())
            .unwrap();
        assert!(stream.send(Bytes::from_static(b"one")));
        assert!(
            matches!(stream.next().await, StreamEvent::Reply(reply) if reply.try_clone().unwrap().into_message() == "one")
        );
        stream.close_send();
        assert!(matches!(stream.next().await, StreamEvent::End(Ok(()))));
        let mut stream = caller
            .open_stream("/test.Echo/Bidi", default_context())
            .unwrap();
        stream.send(Bytes::from_static(b"fail"));
        let StreamEvent::End(Err(status)) = stream.next().await else {
            panic!("no error");
        };
        assert_eq!(status.code(), Code::OutOfRange);
    });
}

#[test]
fn stream_requests_wait_while_service_holds_all_permits() {
    block_on_with_timeout(async {
        let (caller, recorded, _) = echo_caller();
        let mut stream = caller
            .open_stream("/test.Echo/Greedy", default_context())
            .unwrap();
        for _ in 0..STREAM_REQUESTS_MAX {
            assert!(stream.send(Bytes::new()));
        }
        assert!(!stream.send(Bytes::new()));
        stream.close_send();
        assert_eq!(recorded.finished.load(Ordering::SeqCst), 0);
        let credits = std::mem::take(&mut *recorded.credits.lock().unwrap());
        let working = thread::spawn(move || drop(credits));
        assert!(matches!(stream.next().await, StreamEvent::Ready));
        working.join().unwrap();
        assert_eq!(recorded.credits.lock().unwrap().len(), 1);
        assert_eq!(recorded.finished.load(Ordering::SeqCst), 1);
    });
}

#[test]
fn full_reply_queue_resumes_when_client_reads() {
    block_on_with_timeout(async {
        let (caller, recorded, _) = echo_caller();
        let mut stream = caller
            .open_stream("/test.Echo/Flood", default_context())
            .unwrap();
        stream.send(Bytes::new());
        // A server-streaming call has exactly one request.
        assert_eq!(recorded.finished.load(Ordering::SeqCst), 1);
        stream.send(Bytes::new());
        stream.close_send();
        assert_eq!(recorded.finished.load(Ordering::SeqCst), 1);
        let mut empty = caller
            .open_stream("/test.Echo/Flood", default_context())
            .unwrap();
        empty.close_send();
        assert!(matches!(empty.next().await, StreamEvent::End(Err(_))));
        let at_first = recorded.flooded_bytes.load(Ordering::SeqCst);
        for _ in 0..at_first / FLOOD_MESSAGE_BYTES + 1 {
            assert!(matches!(stream.next().await, StreamEvent::Reply(_)));
        }
        assert!(recorded.flooded_bytes.load(Ordering::SeqCst) > at_first);
    });
}
