//! Tests that a connection does not wake its own task, which would make the runtime wake a second worker.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Waker};

use bytes::Bytes;
use kvorum_metrics::Metrics;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use super::client::with_grpc_prefix;
use super::echo::EchoService;
use super::encoder::frame;
use crate::completion::tests::WakeCounter;
use crate::connection::{GrpcContext, Http2ServerConnection, READ_BYTES};
use crate::frames::{DATA, END_HEADERS, END_STREAM, HEADERS, PAYLOAD_BYTES_MAX, PREFACE, SETTINGS};
use crate::routes::GrpcRouteTable;
use crate::socket::AcceptedSocket;
use crate::{RemoteClient, Service, TransportSettings, hpack};

fn echo_connection(socket: UnixStream) -> Http2ServerConnection {
    let (service, metrics) = (EchoService::new(), Arc::new(Metrics::new(false)));
    let context = GrpcContext {
        routes: GrpcRouteTable::new(&service),
        metrics: metrics.get_or_init_grpc(service.methods()),
        settings: TransportSettings::new(metrics),
        service: Arc::new(service),
        relay: None,
    };
    let client = RemoteClient {
        address: "@".to_owned(),
        certificate_name: None,
    };
    let first = Bytes::from([PREFACE, &frame(SETTINGS, 0, 0, &[])].concat());
    let socket = AcceptedSocket::Unix(socket);
    Http2ServerConnection::new(socket, &first, context.into(), client.into(), None)
}

fn echo_request(message: &[u8]) -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", "/test.Echo/Echo"),
        ("content-type", "application/grpc"),
    ] {
        block.push(0);
        hpack::write_string(name.as_bytes(), &mut block);
        hpack::write_string(value.as_bytes(), &mut block);
    }
    let mut request = frame(HEADERS, END_HEADERS, 1, &block);
    for chunk in with_grpc_prefix(message).chunks(PAYLOAD_BYTES_MAX) {
        request.extend(frame(DATA, 0, 1, chunk));
    }
    request.extend(frame(DATA, END_STREAM, 1, &[]));
    request
}

/// Runs on one thread, so the runtime cannot report socket events before the count is read.
#[tokio::test]
async fn reply_to_request_that_takes_two_reads_wakes_nobody() {
    let (mut client, server) = UnixStream::pair().unwrap();
    client
        .write_all(&echo_request(&vec![7; READ_BYTES]))
        .await
        .unwrap();
    server.readable().await.unwrap();
    server.writable().await.unwrap();
    let task = Arc::new(WakeCounter::default());
    let waker = Waker::from(Arc::clone(&task));
    let mut connection = pin!(echo_connection(server));
    assert!(
        connection
            .as_mut()
            .poll(&mut Context::from_waker(&waker))
            .is_pending()
    );
    assert_eq!(task.take_count(), 0);
    let mut response = [0; 1024];
    let length = client.read(&mut response).await.unwrap();
    assert!(response[..length].ends_with(&[7; 100]), "{response:?}");
}
