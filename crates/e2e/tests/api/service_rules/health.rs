//! Tests for the gRPC health service and for the handling of request metadata.

use std::collections::BTreeMap;
use std::time::Instant;

use kvorum_e2e::grpc::{LIMIT, RawGrpcConnection, RawGrpcError, block_on, frame};
use kvorum_e2e::http::{get, parse_metric_samples};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_proto::etcdserverpb::{RangeRequest, RangeResponse};
use kvorum_proto::health::health_check_response::ServingStatus;
use kvorum_proto::health::{HealthCheckRequest, HealthCheckResponse, HealthListResponse};
use prost::Message as _;

use crate::service_rules::{connect, grpc_error, has_no_response_yet, next_response, start_call};

on_each_server!(
    health_check_knows_only_empty_service_name,
    client_api_version_is_validated_and_counted,
);

fn health_request(service: &str) -> HealthCheckRequest {
    let service = service.to_owned();
    HealthCheckRequest { service }
}

fn health_response(status: ServingStatus) -> HealthCheckResponse {
    let status = status as i32;
    HealthCheckResponse { status }
}

fn health_check_knows_only_empty_service_name(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    block_on(async {
        let connection = connect(&server).await;
        let serving = health_response(ServingStatus::Serving);
        for (service, expected) in [
            ("", Ok(serving)),
            ("etcd", grpc_error(5, "unknown service")),
            ("etcdserverpb.KV", grpc_error(5, "unknown service")),
        ] {
            let request = health_request(service);
            let response = connection.call("grpc.health.v1.Health/Check", &request);
            assert_eq!(response.await, expected, "{service:?}");
        }

        let list = connection.call("grpc.health.v1.Health/List", &());
        let list: HealthListResponse = list.await.expect("list");
        let statuses: Vec<_> = list.statuses.into_iter().collect();
        assert_eq!(statuses, [(String::new(), serving)]);

        let unknown = health_response(ServingStatus::ServiceUnknown);
        for (service, expected) in [("", serving), ("etcd", unknown)] {
            let method = "grpc.health.v1.Health/Watch";
            let mut watch = start_call(&connection, method, &health_request(service)).await;
            let response: Result<HealthCheckResponse, RawGrpcError> =
                next_response(&mut watch).await;
            assert_eq!(response, Ok(expected), "{service:?}");
            assert!(
                has_no_response_yet(&connection, &mut watch).await,
                "{service:?}"
            );
        }
    });
}

async fn range_with_headers(
    connection: &RawGrpcConnection,
    headers: &[(&str, &[u8])],
) -> Result<(), RawGrpcError> {
    let request = RangeRequest {
        key: "k".into(),
        ..RangeRequest::default()
    };
    let method = "etcdserverpb.KV/Range";
    let mut call = connection
        .start_call_with_raw_headers(method, headers)
        .await?;
    call.send_raw(frame(&request.encode_to_vec()), true)?;
    next_response::<RangeResponse>(&mut call).await.map(drop)
}

/// Returns the client request counts from `/metrics`, keyed by client API version and call type.
fn client_request_counts(server: &SingleMemberServer) -> BTreeMap<String, f64> {
    let page = get(server.port(), "/metrics").expect("an HTTP response");
    let samples = parse_metric_samples(&page.body).into_iter();
    samples
        .filter_map(|(name, value)| {
            let labels = name.strip_prefix("etcd_server_client_requests_total{")?;
            Some((labels.trim_end_matches('}').to_owned(), value))
        })
        .collect()
}

fn client_api_version_is_validated_and_counted(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    block_on(async {
        let connection = connect(&server).await;
        let version = "client-api-version";
        for headers in [
            &[("hasleader", &b"true"[..])][..],
            &[("hasleader", b"false")],
            &[("hasleader", b"true"), (version, b"3.5")],
            &[(version, b"3.5")],
            &[(version, "drei f\u{fc}nf".as_bytes())],
        ] {
            assert_eq!(
                range_with_headers(&connection, headers).await,
                Ok(()),
                "{headers:?}"
            );
        }
        let invalid = grpc_error(3, "etcdserver: invalid client api version");
        let response = range_with_headers(&connection, &[(version, b"3.\xff")]).await;
        assert_eq!(response, invalid);

        let request = kvorum_proto::etcdserverpb::WatchRequest::default();
        let headers = [(version, &b"3.5"[..]), ("hasleader", b"true")];
        let watch = connection.start_call_with_raw_headers("etcdserverpb.Watch/Watch", &headers);
        let mut watch = watch.await.expect("a stream");
        watch.send(&request).expect("sent");
        assert!(has_no_response_yet(&connection, &mut watch).await);

        let expected = [
            (r#"client_api_version="3.5",type="stream""#, 1.0),
            (r#"client_api_version="3.5",type="unary""#, 2.0),
            ("client_api_version=\"drei f\u{fc}nf\",type=\"unary\"", 1.0),
            // Includes the range sent by `has_no_response_yet`.
            (r#"client_api_version="unknown",type="unary""#, 3.0),
        ];
        let expected = expected.map(|(labels, count)| (labels.to_owned(), count));
        let expected = BTreeMap::from(expected);
        // Official members may count the stream after a later call has completed.
        let started = Instant::now();
        while client_request_counts(&server) != expected {
            assert!(
                started.elapsed() < LIMIT,
                "{:?}",
                client_request_counts(&server)
            );
        }
    });
}
