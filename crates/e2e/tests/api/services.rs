//! Tests for the lock, election, health and downgrade RPCs, and for the metrics of infrequent operations.

use bytes::Bytes;
use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, RawGrpcStream, block_on};
use kvorum_e2e::http::{get, parse_metric_samples};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_proto::etcdserverpb::downgrade_request::DowngradeAction;
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DefragmentRequest, DefragmentResponse, DowngradeRequest,
    DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse, LeaseGrantRequest,
    LeaseGrantResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, WatchCreateRequest,
    WatchRequest, WatchResponse,
};
use kvorum_proto::health::{HealthCheckRequest, HealthCheckResponse, HealthListResponse};
use kvorum_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use kvorum_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use prost::Message;

on_each_server!(
    unlock_passes_lock_to_waiter,
    an_election_has_one_leader_at_a_time,
    grpc_health_list_and_watch_report_serving_status,
    downgrade_can_be_validated_enabled_and_canceled,
    infrequent_operations_update_metrics,
);

const LEASES: [i64; 2] = [7, 8];

async fn connect_and_grant_leases(server: &SingleMemberServer) -> RawGrpcConnection {
    let connection = RawGrpcConnection::open(server.port())
        .await
        .expect("the server accepts connections");
    for id in LEASES {
        let grant = LeaseGrantRequest { ttl: 100, id };
        expect_response::<LeaseGrantResponse>(&connection, "etcdserverpb.Lease/LeaseGrant", &grant)
            .await;
    }
    connection
}

async fn expect_response<A: Message + Default>(
    connection: &RawGrpcConnection,
    method: &str,
    request: &impl Message,
) -> A {
    let response = connection.call(method, request).await;
    response.unwrap_or_else(|failure| panic!("{method}: {failure:?}"))
}

async fn next_response<A: Message + Default>(stream: &mut RawGrpcStream) -> A {
    let message = stream.next().await.expect("no stream error");
    message.expect("the stream has not ended")
}

fn waiter_key(name: &str, lease: i64) -> Bytes {
    format!("{name}/{lease:x}").into()
}

fn unlock_passes_lock_to_waiter(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    block_on(async {
        let connection = connect_and_grant_leases(&server).await;
        let [first, second] = LEASES.map(|lease| LockRequest {
            name: "lock".into(),
            lease,
        });
        let held: LockResponse = expect_response(&connection, "v3lockpb.Lock/Lock", &first).await;
        assert_eq!(held.key, waiter_key("lock", first.lease));
        let mut waiting = connection
            .open_stream("v3lockpb.Lock/Lock", &second)
            .await
            .expect("a call");
        waiting.close_send().expect("the request is sent");
        let unlock = UnlockRequest { key: held.key };
        expect_response::<UnlockResponse>(&connection, "v3lockpb.Lock/Unlock", &unlock).await;
        let handed_on: LockResponse = next_response(&mut waiting).await;
        assert_eq!(handed_on.key, waiter_key("lock", second.lease));
    });
}

fn an_election_has_one_leader_at_a_time(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    block_on(async {
        let connection = connect_and_grant_leases(&server).await;
        let leader_request = LeaderRequest {
            name: "election".into(),
        };
        let no_leader = connection
            .call::<LeaderResponse>("v3electionpb.Election/Leader", &leader_request)
            .await;
        let failure = RawGrpcError::Status {
            code: 2,
            message: "election: no leader".to_owned(),
        };
        assert_eq!(no_leader, Err(failure));
        let [first, second] = LEASES.map(|lease| CampaignRequest {
            name: "election".into(),
            lease,
            value: format!("value of {lease}").into(),
        });
        let won: CampaignResponse =
            expect_response(&connection, "v3electionpb.Election/Campaign", &first).await;
        let leader = won.leader.expect("the key of the leader");
        assert_eq!(leader.key, waiter_key("election", first.lease));
        let mut observer = connection
            .open_stream("v3electionpb.Election/Observe", &leader_request)
            .await
            .expect("a call");
        observer.close_send().expect("the request is sent");
        let value = |observed: LeaderResponse| observed.kv.expect("a leader").value;
        assert_eq!(value(next_response(&mut observer).await), "value of 7");
        let mut rival = connection
            .open_stream("v3electionpb.Election/Campaign", &second)
            .await
            .expect("a call");
        rival.close_send().expect("the request is sent");
        let proclaim = ProclaimRequest {
            leader: Some(leader.clone()),
            value: "news".into(),
        };
        expect_response::<ProclaimResponse>(
            &connection,
            "v3electionpb.Election/Proclaim",
            &proclaim,
        )
        .await;
        assert_eq!(value(next_response(&mut observer).await), "news");
        let resign = ResignRequest {
            leader: Some(leader),
        };
        expect_response::<ResignResponse>(&connection, "v3electionpb.Election/Resign", &resign)
            .await;
        let won: CampaignResponse = next_response(&mut rival).await;
        assert_eq!(
            won.leader.expect("the key of the leader").key,
            waiter_key("election", second.lease)
        );
        assert_eq!(value(next_response(&mut observer).await), "value of 8");
        let observed: LeaderResponse =
            expect_response(&connection, "v3electionpb.Election/Leader", &leader_request).await;
        assert_eq!(value(observed), "value of 8");
    });
}

fn grpc_health_list_and_watch_report_serving_status(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    // Health status 1 is SERVING, 3 is SERVICE_UNKNOWN.
    block_on(async {
        let connection = RawGrpcConnection::open(server.port())
            .await
            .expect("the server accepts connections");
        let nothing = HealthCheckRequest::default();
        let list: HealthListResponse =
            expect_response(&connection, "grpc.health.v1.Health/List", &nothing).await;
        assert_eq!(list.statuses[""].status, 1);
        for (service, status) in [("", 1), ("nothing", 3)] {
            let request = HealthCheckRequest {
                service: service.to_owned(),
            };
            let mut watch = connection
                .open_stream("grpc.health.v1.Health/Watch", &request)
                .await
                .expect("a call");
            watch.close_send().expect("the request is sent");
            let observed: HealthCheckResponse = next_response(&mut watch).await;
            assert_eq!(observed.status, status, "{service:?}");
        }
    });
}

fn downgrade_can_be_validated_enabled_and_canceled(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    // Official etcd starts serving before the cluster version is set.
    server.poll_until("cluster version", || {
        let page = get(server.port(), "/version").expect("an HTTP response");
        let is_settled = page.body.contains("\"etcdcluster\":\"3.7.0\"");
        is_settled.then_some(())
    });
    let text = |failure: RawGrpcError| match failure {
        RawGrpcError::Status { code, message } => format!("{code} {message}"),
        other => panic!("{other:?}"),
    };
    block_on(async {
        let connection = RawGrpcConnection::open(server.port())
            .await
            .expect("the server accepts connections");
        let downgrade = async |action: DowngradeAction, version: &str| {
            let request = DowngradeRequest {
                action: action as i32,
                version: version.to_owned(),
            };
            let response = connection
                .call::<DowngradeResponse>("etcdserverpb.Maintenance/Downgrade", &request)
                .await;
            response.map(|response| response.version).map_err(text)
        };
        let cluster = Ok("3.7".to_owned());
        assert_eq!(downgrade(DowngradeAction::Validate, "3.6").await, cluster);
        let refused = downgrade(DowngradeAction::Validate, "3.5").await;
        assert_eq!(
            refused,
            Err("3 etcdserver: invalid downgrade target version".to_owned())
        );
        assert_eq!(downgrade(DowngradeAction::Enable, "3.6").await, cluster);
        // The leader may have lowered the cluster version in the meantime.
        let canceled = downgrade(DowngradeAction::Cancel, "").await;
        assert!(
            matches!(canceled.as_deref(), Ok("3.7" | "3.6")),
            "{canceled:?}"
        );
    });
}

/// Metrics that the test must increase, summed over labels.
const GROWING_METRICS: [&str; 13] = [
    "etcd_debugging_lease_ttl_total_count",
    "etcd_debugging_mvcc_db_compaction_keys_total",
    "etcd_debugging_mvcc_db_compaction_last",
    "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds_count",
    "etcd_debugging_server_watch_send_loop_progress_duration_seconds_count",
    "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds_count",
    "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds_count",
    "etcd_disk_backend_defrag_duration_seconds_count",
    "etcd_disk_wal_write_duration_seconds_count",
    "etcd_mvcc_hash_duration_seconds_count",
    "etcd_mvcc_hash_rev_duration_seconds_count",
    "etcd_server_client_requests_total",
    "etcd_server_range_duration_seconds_count",
];

/// Metrics that must be exported even though the test does not increase them.
const REQUIRED_METRICS: [&str; 7] = [
    "etcd_debugging_mvcc_pending_events_total",
    "etcd_server_health_failures",
    "etcd_server_proposals_failed_total",
    "etcd_server_read_indexes_failed_total",
    "etcd_server_slow_apply_total",
    "etcd_server_slow_read_indexes_total",
    "etcd_debugging_server_lease_expired_total",
];

fn infrequent_operations_update_metrics(subject: ServerUnderTest) {
    let Some(server) =
        SingleMemberServer::start(subject, &["--watch-progress-notify-interval=100ms"])
    else {
        return;
    };
    block_on(async {
        let connection = connect_and_grant_leases(&server).await;
        let create = WatchCreateRequest {
            key: "a".into(),
            progress_notify: true,
            ..WatchCreateRequest::default()
        };
        let request = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        let mut watch = connection
            .open_stream("etcdserverpb.Watch/Watch", &request)
            .await
            .expect("a call");
        // Puts before the watcher exists would produce no events.
        let created: WatchResponse = next_response(&mut watch).await;
        assert!(created.created);
        for _ in 0..2 {
            let put = PutRequest {
                key: "a".into(),
                ..PutRequest::default()
            };
            expect_response::<PutResponse>(&connection, "etcdserverpb.KV/Put", &put).await;
        }
        let range = RangeRequest {
            key: "a".into(),
            ..RangeRequest::default()
        };
        expect_response::<RangeResponse>(&connection, "etcdserverpb.KV/Range", &range).await;
        let compact = CompactionRequest {
            revision: 3,
            physical: true,
        };
        expect_response::<CompactionResponse>(&connection, "etcdserverpb.KV/Compact", &compact)
            .await;
        let maintenance = |method: &str| format!("etcdserverpb.Maintenance/{method}");
        expect_response::<HashResponse>(&connection, &maintenance("Hash"), &HashRequest {}).await;
        let newest = HashKvRequest { revision: 0 };
        expect_response::<HashKvResponse>(&connection, &maintenance("HashKV"), &newest).await;
        let all = DefragmentRequest {};
        expect_response::<DefragmentResponse>(&connection, &maintenance("Defragment"), &all).await;
        // Two events, in one or two messages, then a progress notification.
        let mut events = 0;
        loop {
            let observed: WatchResponse = next_response(&mut watch).await;
            events += observed.events.len();
            if events == 2 && observed.events.is_empty() {
                break;
            }
        }
    });
    let sum = |name: &str| -> Option<f64> {
        let now = parse_metric_samples(
            &get(server.port(), "/metrics")
                .expect("an HTTP response")
                .body,
        );
        let has_name = |sample: &&String| sample.split('{').next() == Some(name);
        now.keys()
            .filter(has_name)
            .map(|sample| now[sample])
            .reduce(|a, b| a + b)
    };
    // Metrics are updated after the response is sent.
    for name in GROWING_METRICS {
        server.poll_until(name, || (sum(name) > Some(0.0)).then_some(()));
    }
    for name in REQUIRED_METRICS {
        assert!(sum(name).is_some(), "{name} is missing");
    }
}
