//! Lock, election, health and downgrade RPCs, and metrics for infrequent operations.

use bytes::Bytes;
use kvorum_e2e::grpc::{Connection, Failure, Stream, block_on};
use kvorum_e2e::http::{get, samples};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::Subject;
use kvorum_e2e::server::Server;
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
    a_lock_is_handed_on_when_it_is_given_back,
    an_election_has_one_leader_at_a_time,
    health_is_listed_and_watched,
    a_downgrade_is_checked_switched_on_and_off,
    rarer_work_is_measured,
);

const LEASES: [i64; 2] = [7, 8];

async fn connect(server: &Server) -> Connection {
    let connection = Connection::open(server.port()).await.expect("the server accepts connections");
    for id in LEASES {
        let grant = LeaseGrantRequest { ttl: 100, id };
        call::<LeaseGrantResponse>(&connection, "etcdserverpb.Lease/LeaseGrant", &grant).await;
    }
    connection
}

async fn call<A: Message + Default>(
    connection: &Connection,
    method: &str,
    request: &impl Message,
) -> A {
    let response = connection.call(method, request).await;
    response.unwrap_or_else(|failure| panic!("{method}: {failure:?}"))
}

async fn next<A: Message + Default>(stream: &mut Stream) -> A {
    let message = stream.next().await.expect("no stream error");
    message.expect("the stream has not ended")
}

fn key_of(name: &str, lease: i64) -> Bytes {
    format!("{name}/{lease:x}").into()
}

fn a_lock_is_handed_on_when_it_is_given_back(subject: Subject) {
    let Some(server) = Server::start(subject, &[]) else {
        return;
    };
    block_on(async {
        let connection = connect(&server).await;
        let [first, second] = LEASES.map(|lease| LockRequest {
            name: "lock".into(),
            lease,
        });
        let held: LockResponse = call(&connection, "v3lockpb.Lock/Lock", &first).await;
        assert_eq!(held.key, key_of("lock", first.lease));
        let mut waiting = connection
            .open_stream("v3lockpb.Lock/Lock", &second)
            .await
            .expect("a call");
        waiting.finish().expect("the request is sent");
        let unlock = UnlockRequest { key: held.key };
        call::<UnlockResponse>(&connection, "v3lockpb.Lock/Unlock", &unlock).await;
        let handed_on: LockResponse = next(&mut waiting).await;
        assert_eq!(handed_on.key, key_of("lock", second.lease));
    });
}

fn an_election_has_one_leader_at_a_time(subject: Subject) {
    let Some(server) = Server::start(subject, &[]) else {
        return;
    };
    block_on(async {
        let connection = connect(&server).await;
        let leader_request = LeaderRequest {
            name: "election".into(),
        };
        let no_leader = connection
            .call::<LeaderResponse>("v3electionpb.Election/Leader", &leader_request)
            .await;
        let failure = Failure::Status {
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
            call(&connection, "v3electionpb.Election/Campaign", &first).await;
        let leader = won.leader.expect("the key of the leader");
        assert_eq!(leader.key, key_of("election", first.lease));
        let mut observer = connection
            .open_stream("v3electionpb.Election/Observe", &leader_request)
            .await
            .expect("a call");
        observer.finish().expect("the request is sent");
        let value = |observed: LeaderResponse| observed.kv.expect("a leader").value;
        assert_eq!(value(next(&mut observer).await), "value of 7");
        let mut rival = connection
            .open_stream("v3electionpb.Election/Campaign", &second)
            .await
            .expect("a call");
        rival.finish().expect("the request is sent");
        let proclaim = ProclaimRequest {
            leader: Some(leader.clone()),
            value: "news".into(),
        };
        call::<ProclaimResponse>(&connection, "v3electionpb.Election/Proclaim", &proclaim).await;
        assert_eq!(value(next(&mut observer).await), "news");
        let resign = ResignRequest {
            leader: Some(leader),
        };
        call::<ResignResponse>(&connection, "v3electionpb.Election/Resign", &resign).await;
        let won: CampaignResponse = next(&mut rival).await;
        assert_eq!(
            won.leader.expect("the key of the leader").key,
            key_of("election", second.lease)
        );
        assert_eq!(value(next(&mut observer).await), "value of 8");
        let observed: LeaderResponse = call(&connection, "v3electionpb.Election/Leader", &leader_request).await;
        assert_eq!(value(observed), "value of 8");
    });
}

fn health_is_listed_and_watched(subject: Subject) {
    let Some(server) = Server::start(subject, &[]) else {
        return;
    };
    // 1 is SERVING, 3 is SERVICE_UNKNOWN.
    block_on(async {
        let connection = Connection::open(server.port()).await.expect("the server accepts connections");
        let nothing = HealthCheckRequest::default();
        let list: HealthListResponse =
            call(&connection, "grpc.health.v1.Health/List", &nothing).await;
        assert_eq!(list.statuses[""].status, 1);
        for (service, status) in [("", 1), ("nothing", 3)] {
            let request = HealthCheckRequest {
                service: service.to_owned(),
            };
            let mut watch = connection
                .open_stream("grpc.health.v1.Health/Watch", &request)
                .await
                .expect("a call");
            watch.finish().expect("the request is sent");
            let observed: HealthCheckResponse = next(&mut watch).await;
            assert_eq!(observed.status, status, "{service:?}");
        }
    });
}

fn a_downgrade_is_checked_switched_on_and_off(subject: Subject) {
    let Some(server) = Server::start(subject, &[]) else {
        return;
    };
    // Official etcd starts serving before the cluster version is set.
    server.wait("cluster version", || {
        let page = get(server.port(), "/version").expect("an HTTP response");
        let is_settled = page.body.contains("\"etcdcluster\":\"3.7.0\"");
        is_settled.then_some(())
    });
    let text = |failure: Failure| match failure {
        Failure::Status { code, message } => format!("{code} {message}"),
        other => panic!("{other:?}"),
    };
    block_on(async {
        let connection = Connection::open(server.port()).await.expect("the server accepts connections");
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
        // The leader may have lowered the version in the meantime.
        let canceled = downgrade(DowngradeAction::Cancel, "").await;
        assert!(
            matches!(canceled.as_deref(), Ok("3.7" | "3.6")),
            "{canceled:?}"
        );
    });
}

/// Metrics that the test must increase, summed over labels.
const GROWS: [&str; 13] = [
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
const THERE: [&str; 7] = [
    "etcd_debugging_mvcc_pending_events_total",
    "etcd_server_health_failures",
    "etcd_server_proposals_failed_total",
    "etcd_server_read_indexes_failed_total",
    "etcd_server_slow_apply_total",
    "etcd_server_slow_read_indexes_total",
    "etcd_debugging_server_lease_expired_total",
];

fn rarer_work_is_measured(subject: Subject) {
    let Some(server) = Server::start(subject, &["--watch-progress-notify-interval=100ms"]) else {
        return;
    };
    block_on(async {
        let connection = connect(&server).await;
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
        let created: WatchResponse = next(&mut watch).await;
        assert!(created.created);
        for _ in 0..2 {
            let put = PutRequest {
                key: "a".into(),
                ..PutRequest::default()
            };
            call::<PutResponse>(&connection, "etcdserverpb.KV/Put", &put).await;
        }
        let range = RangeRequest {
            key: "a".into(),
            ..RangeRequest::default()
        };
        call::<RangeResponse>(&connection, "etcdserverpb.KV/Range", &range).await;
        let compact = CompactionRequest {
            revision: 3,
            physical: true,
        };
        call::<CompactionResponse>(&connection, "etcdserverpb.KV/Compact", &compact).await;
        let maintenance = |method: &str| format!("etcdserverpb.Maintenance/{method}");
        call::<HashResponse>(&connection, &maintenance("Hash"), &HashRequest {}).await;
        let newest = HashKvRequest { revision: 0 };
        call::<HashKvResponse>(&connection, &maintenance("HashKV"), &newest).await;
        let all = DefragmentRequest {};
        call::<DefragmentResponse>(&connection, &maintenance("Defragment"), &all).await;
        // Two events, in one or two messages, then a progress notification.
        let mut events = 0;
        loop {
            let observed: WatchResponse = next(&mut watch).await;
            events += observed.events.len();
            if events == 2 && observed.events.is_empty() {
                break;
            }
        }
    });
    let sum = |name: &str| -> Option<f64> {
        let now = samples(&get(server.port(), "/metrics").expect("an HTTP response").body);
        let has_name = |sample: &&String| sample.split('{').next() == Some(name);
        now.keys()
            .filter(has_name)
            .map(|sample| now[sample])
            .reduce(|a, b| a + b)
    };
    // Metrics are updated after the response is sent.
    for name in GROWS {
        server.wait(name, || (sum(name) > Some(0.0)).then_some(()));
    }
    for name in THERE {
        assert!(sum(name).is_some(), "{name} is missing");
    }
}
