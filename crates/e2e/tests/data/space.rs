//! Tests that writes are refused when the quota or the disk is full, and resume once space is reclaimed.

use std::process::Command;
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, block_on};
use kvorum_e2e::http::{get, parse_metric_samples};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::{ServerUnderTest, record_skip};
use kvorum_e2e::server::SingleMemberServer;
use kvorum_e2e::warnings::{self, causes};
use kvorum_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, CompactionRequest, CompactionResponse, DefragmentRequest,
    DefragmentResponse, DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest,
    LeaseGrantResponse, RangeRequest, RangeResponse, StatusRequest, StatusResponse,
    alarm_request::AlarmAction,
};

/// A backend quota of 13 pages of 4 KiB, as in etcd's own tests.
const QUOTA: &str = "--quota-backend-bytes=53248";
/// etcd's tests expect the quota error within this many 4 KiB puts.
const PUTS_MAX: u32 = 14;
/// Official etcd may take many more puts to hit the quota: it updates its size only on commit, ten times per
/// second.
const PUTS_MAX_OFFICIAL: u32 = 10_000;

on_each_server!(exceeded_quota_blocks_puts_until_space_is_reclaimed);

async fn put(connection: &RawGrpcConnection, size: usize) -> Result<i64, RawGrpcError> {
    connection.put_value_of_size("k", size).await
}

async fn members_with_alarms(connection: &RawGrpcConnection) -> Vec<u64> {
    // Alarm type 0 (NONE) lists all types, and member ID 0 all members.
    let response = send_alarm_request(connection, AlarmAction::Get, 0, 0).await;
    response
        .alarms
        .iter()
        .map(|alarm| alarm.member_id)
        .collect()
}

async fn send_alarm_request(
    connection: &RawGrpcConnection,
    action: AlarmAction,
    member_id: u64,
    alarm: i32,
) -> AlarmResponse {
    let request = AlarmRequest {
        action: action as i32,
        member_id,
        alarm,
    };
    let response = connection
        .call("etcdserverpb.Maintenance/Alarm", &request)
        .await;
    response.expect("alarms")
}

async fn compact_and_defragment(connection: &RawGrpcConnection, revision: i64) {
    let compact = CompactionRequest {
        revision,
        physical: true,
    };
    let _: CompactionResponse = connection
        .call("etcdserverpb.KV/Compact", &compact)
        .await
        .expect("compact");
    let _: DefragmentResponse = connection
        .call(
            "etcdserverpb.Maintenance/Defragment",
            &DefragmentRequest::default(),
        )
        .await
        .expect("defragment");
}

fn exceeded_quota_blocks_puts_until_space_is_reclaimed(subject: ServerUnderTest) {
    let full = RawGrpcError::Status {
        code: 8,
        message: "etcdserver: mvcc: database space exceeded".into(),
    };
    let Some(server) = SingleMemberServer::start(subject, &[QUOTA]) else {
        return;
    };
    block_on(async {
        let connection = RawGrpcConnection::open(server.port())
            .await
            .expect("the server accepts connections");
        put(&connection, 100)
            .await
            .expect("the first put fits the quota");
        let mut revision = 0;
        let mut refused = None;
        let puts = if subject == ServerUnderTest::Kvorum {
            PUTS_MAX
        } else {
            PUTS_MAX_OFFICIAL
        };
        for _ in 0..puts {
            match put(&connection, 4096).await {
                Ok(last) => revision = last,
                Err(failure) => {
                    refused = Some(failure);
                    break;
                }
            }
        }
        assert_eq!(refused, Some(full.clone()));
        assert!(revision > 3, "refused after {revision} revisions");
        let raised = members_with_alarms(&connection).await;
        assert_eq!(raised.len(), 1);

        // Small puts and lease grants fail too; reads and deletes still work.
        assert_eq!(put(&connection, 1).await, Err(full.clone()));
        let grant = LeaseGrantRequest { ttl: 100, id: 0 };
        let granted = connection
            .call("etcdserverpb.Lease/LeaseGrant", &grant)
            .await;
        assert_eq!(granted.map(|_: LeaseGrantResponse| ()), Err(full));
        let range = RangeRequest {
            key: "k".into(),
            ..RangeRequest::default()
        };
        let read: RangeResponse = connection
            .call("etcdserverpb.KV/Range", &range)
            .await
            .expect("range");
        assert_eq!(read.count, 1);
        let status: StatusResponse = connection
            .call("etcdserverpb.Maintenance/Status", &StatusRequest::default())
            .await
            .expect("status");
        assert!(
            status.errors.iter().any(|text| text.contains("NOSPACE")),
            "{:?}",
            status.errors
        );
        let health = get(server.port(), "/health").expect("an HTTP response");
        assert_eq!(
            (health.status, health.body.trim()),
            (503, r#"{"health":"false","reason":"ALARM NOSPACE"}"#)
        );
        let delete = DeleteRangeRequest {
            key: "k".into(),
            ..DeleteRangeRequest::default()
        };
        let deleted: DeleteRangeResponse = connection
            .call("etcdserverpb.KV/DeleteRange", &delete)
            .await
            .expect("delete");
        assert_eq!(deleted.deleted, 1);

        let revision = deleted.header.expect("header").revision;
        compact_and_defragment(&connection, revision).await;
        // Alarm type 1 is NOSPACE.
        send_alarm_request(&connection, AlarmAction::Deactivate, raised[0], 1).await;
        assert_eq!(members_with_alarms(&connection).await, Vec::<u64>::new());
        put(&connection, 4096)
            .await
            .expect("puts succeed after space is freed");
        assert_eq!(
            get(server.port(), "/health")
                .expect("an HTTP response")
                .status,
            200
        );
    });
}

/// A disk size that fits a few WAL files, the reserve, and little else.
const DISK_BYTES: u32 = 640 << 20;

#[test]
fn full_disk_blocks_writes_until_space_is_reclaimed() {
    warnings::allow(causes::FULL_DISK);
    let allowed = Command::new("unshare").args(["--mount", "true"]).status();
    if !allowed.is_ok_and(|it| it.success()) {
        return record_skip(
            "full_disk_blocks_writes_until_space_is_reclaimed",
            "needs a mount namespace",
        );
    }
    let flags = ["--kvorum-checkpoint-pause=100ms", "--snapshot-count=100"];
    let Some(mut cluster) = TestCluster::new_unstarted(&[ServerUnderTest::Kvorum], &flags) else {
        return;
    };
    let data = cluster.data_directory(0).display().to_string();
    let script = format!(
        "mkdir -p {data} && mount -t tmpfs -o size={DISK_BYTES},mode=700 tmpfs {data} && exec \"$0\" \"$@\""
    );
    cluster.set_wrapper_command(0, &["unshare", "--mount", "sh", "-c", &script]);
    cluster.launch(0);
    cluster.wait_ready(0);
    let full = RawGrpcError::Status {
        code: 8,
        message: "etcdserver: mvcc: database space exceeded".into(),
    };
    block_on(async {
        let connection = RawGrpcConnection::open(cluster.client_port(0))
            .await
            .expect("the server accepts connections");
        let mut last = 0;
        let refused = loop {
            match put(&connection, 1 << 20).await {
                Ok(revision) => last = revision,
                Err(failure) => break failure,
            }
            assert!(last < 1000, "the disk never filled up");
        };
        assert_eq!(refused, full);
        assert!(last > 20, "refused after {last} revisions");
        let metric = |name: &str| {
            let page = get(cluster.client_port(0), "/metrics").expect("an HTTP response");
            parse_metric_samples(&page.body)[name]
        };
        assert_eq!(metric("kvorum_disk_reserve_bytes"), 0.0);

        // Compaction still works, and frees disk space.
        compact_and_defragment(&connection, last).await;
        // Files are deleted in the background, so poll until the reserve is restored.
        while metric("kvorum_disk_reserve_bytes") == 0.0 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        // Poll until the member clears its own alarm.
        while !members_with_alarms(&connection).await.is_empty() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        put(&connection, 4096)
            .await
            .expect("puts succeed after space is freed");
    });
}

#[test]
fn idle_member_frees_the_space_of_a_compaction() {
    let Some(server) = SingleMemberServer::start(ServerUnderTest::Kvorum, &[]) else {
        return;
    };
    let segment_bytes = || -> u64 {
        let files = std::fs::read_dir(server.data_directory().join("member/state"));
        let files = files.expect("the member has data").flatten();
        let segments = files.filter(|it| it.path().extension().is_some_and(|it| it == "seg"));
        segments
            .flat_map(|it| it.metadata())
            .map(|it| it.len())
            .sum()
    };
    block_on(async {
        let connection = RawGrpcConnection::open(server.port())
            .await
            .expect("the server accepts connections");
        let mut revision = 0;
        while segment_bytes() < 64 << 20 {
            revision = put(&connection, 1 << 20).await.expect("there is space");
        }
        let request = CompactionRequest {
            revision,
            physical: true,
        };
        let _: CompactionResponse = connection
            .call("etcdserverpb.KV/Compact", &request)
            .await
            .expect("compact");
    });
    server.poll_until("the removal of the segments", || {
        (segment_bytes() < 32 << 20).then_some(())
    });
}
