//! Tests server shutdown while clients have open calls.

use std::time::Duration;

use kvorum_e2e::grpc::{RawGrpcError, RawGrpcStream, block_on};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use kvorum_proto::health::HealthCheckRequest;
use kvorum_proto::mvccpb::event::EventType;
use kvorum_proto::v3electionpb::{CampaignRequest, CampaignResponse, LeaderRequest};
use kvorum_proto::v3lockpb::{LockRequest, LockResponse};

use crate::service_rules::{connect, grant_lease, next_response, start_call, wait_for_key_event};

on_each_server!(open_streams_do_not_delay_shutdown);

/// Shutdown deadline for Kvorum. Official etcd drains connections and may take longer.
const STOP_LIMIT: Duration = Duration::from_millis(1500);

/// Reads the stream to its end and returns the final status.
async fn drain_stream(stream: &mut RawGrpcStream) -> Result<(), RawGrpcError> {
    while stream.next_bytes().await?.is_some() {}
    Ok(())
}

fn open_streams_do_not_delay_shutdown(subject: ServerUnderTest) {
    let Some(mut server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    block_on(async {
        let connection = connect(&server).await;
        for lease in [1, 2] {
            grant_lease(&connection, lease).await;
        }
        let lock = |lease| LockRequest {
            name: "job".into(),
            lease,
        };
        let held = connection.call("v3lockpb.Lock/Lock", &lock(1)).await;
        let _: LockResponse = held.expect("lock");
        let candidate = |lease| CampaignRequest {
            name: "post".into(),
            lease,
            value: "me".into(),
        };
        let method = "v3electionpb.Election/Campaign";
        let won = connection.call(method, &candidate(1)).await;
        let _: CampaignResponse = won.expect("campaign");

        // Open every kind of blocking call.
        let mut waiting = Vec::new();
        let stream = start_call(&connection, "v3lockpb.Lock/Lock", &lock(2)).await;
        wait_for_key_event(&connection, EventType::Put, "job/2").await;
        waiting.push(("lock", stream));
        let stream = start_call(&connection, method, &candidate(2)).await;
        wait_for_key_event(&connection, EventType::Put, "post/2").await;
        waiting.push(("campaign", stream));
        let name = "post".into();
        let method = "v3electionpb.Election/Observe";
        let mut stream = start_call(&connection, method, &LeaderRequest { name }).await;
        stream.next_bytes().await.expect("the leader");
        waiting.push(("observe", stream));
        let request = HealthCheckRequest::default();
        let mut stream = start_call(&connection, "grpc.health.v1.Health/Watch", &request).await;
        stream.next_bytes().await.expect("the status");
        waiting.push(("health", stream));
        for _ in 0..100 {
            let create = WatchCreateRequest {
                key: "k".into(),
                ..WatchCreateRequest::default()
            };
            let request = WatchRequest {
                request_union: Some(RequestUnion::CreateRequest(create)),
            };
            let stream = connection.open_stream("etcdserverpb.Watch/Watch", &request);
            let mut stream = stream.await.expect("a stream");
            let _: WatchResponse = next_response(&mut stream).await.expect("created");
            waiting.push(("watch", stream));
            let request = LeaseKeepAliveRequest { id: 1 };
            let stream = connection.open_stream("etcdserverpb.Lease/LeaseKeepAlive", &request);
            let mut stream = stream.await.expect("a stream");
            let _: LeaseKeepAliveResponse = next_response(&mut stream).await.expect("kept alive");
            waiting.push(("keep alive", stream));
        }

        let shutdown = tokio::task::spawn_blocking(move || (server.terminate(), server));
        for (kind, stream) in &mut waiting {
            let response = drain_stream(stream).await;
            if subject == ServerUnderTest::Kvorum {
                assert_ended_by_shutdown(kind, &response);
            } else {
                assert_ne!(response, Ok(()), "{kind}");
            }
        }
        let ((_, took), server) = shutdown.await.expect("the server ends");
        if subject == ServerUnderTest::Kvorum {
            assert!(took < STOP_LIMIT, "took {took:?}");
            let errors = server.log_lines();
            let errors = errors.iter().filter(|line| line.contains("\"error\""));
            assert_eq!(errors.count(), 0, "shutdown logged an error");
        }
    });
}

/// Accepts either a "server stopped" status or a closed connection.
fn assert_ended_by_shutdown(kind: &str, result: &Result<(), RawGrpcError>) {
    match result {
        Err(RawGrpcError::Status { code: 14, message }) => {
            assert_eq!(message, "etcdserver: server stopped", "{kind}");
        }
        Err(RawGrpcError::Transport(text)) => {
            assert_ne!(text, "timed out waiting for a response", "{kind}");
        }
        other => panic!("{kind}: {other:?}"),
    }
}
