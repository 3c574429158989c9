//! Tests for locks, elections, maintenance, health and range streams, plus slow-request warnings, shutdown,
//! listeners and readiness. The expected responses are those of official etcd 3.7.1.

mod concurrent_gets;
mod election;
mod health;
mod large_requests;
mod listeners;
mod lock;
mod maintenance;
mod nested_txns;
mod range_stream;
mod stopping;
mod warnings;

use std::time::Duration;

use bytes::Bytes;
use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, RawGrpcStream, frame};
use kvorum_e2e::server::SingleMemberServer;
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use kvorum_proto::mvccpb::KeyValue;
use kvorum_proto::mvccpb::event::EventType;
use prost::Message;

async fn connect(server: &SingleMemberServer) -> RawGrpcConnection {
    RawGrpcConnection::open(server.port())
        .await
        .expect("the server accepts connections")
}

fn grpc_error<T>(code: u32, message: &str) -> Result<T, RawGrpcError> {
    let message = message.to_owned();
    Err(RawGrpcError::Status { code, message })
}

/// Grants a lease whose TTL outlasts any test.
async fn grant_lease(connection: &RawGrpcConnection, id: i64) {
    let grant = LeaseGrantRequest { ttl: 1000, id };
    let granted = connection.call("etcdserverpb.Lease/LeaseGrant", &grant);
    let _: LeaseGrantResponse = granted.await.expect("grant");
}

/// Revokes a lease and returns the resulting revision.
async fn revoke_lease(connection: &RawGrpcConnection, id: i64) -> i64 {
    let revoke = LeaseRevokeRequest { id };
    let revoked = connection.call("etcdserverpb.Lease/LeaseRevoke", &revoke);
    let revoked: LeaseRevokeResponse = revoked.await.expect("revoke");
    revoked.header.expect("header").revision
}

/// Puts a key and returns the resulting revision.
async fn put(
    connection: &RawGrpcConnection,
    key: impl Into<Bytes>,
    value: impl Into<Bytes>,
) -> i64 {
    let request = PutRequest {
        key: key.into(),
        value: value.into(),
        ..PutRequest::default()
    };
    let response: PutResponse = connection
        .call("etcdserverpb.KV/Put", &request)
        .await
        .expect("put");
    response.header.expect("header").revision
}

async fn get(connection: &RawGrpcConnection, key: impl Into<Bytes>) -> Option<KeyValue> {
    let request = RangeRequest {
        key: key.into(),
        ..RangeRequest::default()
    };
    let response = connection.call("etcdserverpb.KV/Range", &request).await;
    let mut response: RangeResponse = response.expect("range");
    response.kvs.pop()
}

/// Sends a request without waiting for the response.
async fn start_call(
    connection: &RawGrpcConnection,
    method: &str,
    request: &impl Message,
) -> RawGrpcStream {
    let mut stream = connection.start_call(method, &[]).await.expect("a stream");
    let sent = stream.send_raw(frame(&request.encode_to_vec()), true);
    sent.expect("sent");
    stream
}

async fn next_response<A: Message + Default>(
    stream: &mut RawGrpcStream,
) -> Result<A, RawGrpcError> {
    stream
        .next()
        .await
        .map(|response| response.expect("a response"))
}

/// Whether the stream has no response yet. Makes one round trip first, so that the server has had time to
/// respond.
async fn has_no_response_yet(connection: &RawGrpcConnection, stream: &mut RawGrpcStream) -> bool {
    get(connection, "nothing").await;
    let next = tokio::time::timeout(Duration::ZERO, stream.next_bytes());
    next.await.is_err()
}

/// Waits for an event of this kind on `key`. Past events count too.
async fn wait_for_key_event(
    connection: &RawGrpcConnection,
    kind: EventType,
    key: impl Into<Bytes>,
) {
    let create = WatchCreateRequest {
        key: key.into(),
        start_revision: 1,
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    let watch = connection.open_stream("etcdserverpb.Watch/Watch", &request);
    let mut watch = watch.await.expect("a stream");
    loop {
        let response: WatchResponse = next_response(&mut watch).await.expect("a response");
        let mut events = response.events.iter();
        if events.any(|event| event.r#type == kind as i32) {
            return;
        }
    }
}
