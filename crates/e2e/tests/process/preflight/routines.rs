//! Tests of what operators' scripts do and wait for.

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, block_on};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_proto::etcdserverpb::alarm_request::AlarmAction;
use kvorum_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, CompactionRequest, CompactionResponse,
};
use rustix::process::Signal;

use crate::preflight::report::TIMEOUT;

on_each_server!(first_start_logs_skipped_defragmentation_and_saved_snapshot);

const QUOTA: &str = "--quota-backend-bytes=200000";
const VALUE_BYTES: usize = 20_000;

fn first_start_logs_skipped_defragmentation_and_saved_snapshot(subject: ServerUnderTest) {
    let flags = [
        "--bootstrap-defrag-threshold-megabytes=1000",
        "--snapshot-count=20",
    ];
    let Some(server) = SingleMemberServer::start(subject, &flags) else {
        return;
    };
    let has_logged = |text| server.log_lines().iter().any(|line| line.contains(text));
    assert!(has_logged("Skipping defragmentation"));
    assert!(!has_logged("saved snapshot"));
    block_on(async {
        let connection = RawGrpcConnection::open(server.port())
            .await
            .expect("a connection");
        for _ in 0..20 {
            connection.put_value_of_size("k", 1).await.expect("put");
        }
    });
    assert!(server.wait_for_log_line(r#""saved snapshot to disk","snapshot-index":"#, TIMEOUT));
}

async fn send_alarm_request(
    connection: &RawGrpcConnection,
    action: AlarmAction,
    alarm: AlarmMember,
) -> Vec<AlarmMember> {
    let request = AlarmRequest {
        action: action as i32,
        member_id: alarm.member_id,
        alarm: alarm.alarm,
    };
    let response: Result<AlarmResponse, _> = connection
        .call("etcdserverpb.Maintenance/Alarm", &request)
        .await;
    response.expect("alarms").alarms
}

async fn list_alarms(connection: &RawGrpcConnection) -> Vec<AlarmMember> {
    send_alarm_request(connection, AlarmAction::Get, AlarmMember::default()).await
}

async fn disarm(connection: &RawGrpcConnection) {
    let alarms = list_alarms(connection).await;
    assert_ne!(alarms, []);
    for alarm in alarms {
        send_alarm_request(connection, AlarmAction::Deactivate, alarm).await;
    }
}

/// Overwrites one key until the quota is reached. Returns the last revision, if any put succeeded.
async fn fill(connection: &RawGrpcConnection) -> Option<i64> {
    let mut last = None;
    loop {
        match connection.put_value_of_size("k", VALUE_BYTES).await {
            Ok(revision) => last = Some(revision),
            Err(RawGrpcError::Status { code: 8, .. }) => return last,
            Err(error) => panic!("{error:?}"),
        }
        assert!(last < Some(1000), "the quota has no effect");
    }
}

async fn compact_and_disarm(connection: &RawGrpcConnection, revision: i64) {
    let request = CompactionRequest {
        revision,
        physical: false,
    };
    let response: Result<CompactionResponse, _> =
        connection.call("etcdserverpb.KV/Compact", &request).await;
    response.expect("compact");
    disarm(connection).await;
}

async fn connect_to_all(cluster: &TestCluster) -> Vec<RawGrpcConnection> {
    let mut connections = Vec::new();
    for member in 0..cluster.size() {
        connections.push(
            RawGrpcConnection::open(cluster.client_port(member))
                .await
                .expect("a connection"),
        );
    }
    connections
}

#[test]
fn writes_resume_at_once_after_compaction_and_disarm() {
    for size in [1, 3] {
        let Some(cluster) = TestCluster::start(&vec![ServerUnderTest::Kvorum; size], &[QUOTA])
        else {
            return;
        };
        block_on(async {
            let connections = connect_to_all(&cluster).await;
            for operator in &connections {
                let revision = fill(operator).await.expect("space for a put");
                // Without a compaction, the alarm rightly returns.
                disarm(operator).await;
                assert_eq!(fill(operator).await, None);
                compact_and_disarm(operator, revision).await;
                for writer in connections.iter().rev() {
                    writer
                        .put_value_of_size("k", VALUE_BYTES)
                        .await
                        .expect("a put after the disarm");
                }
                assert_eq!(list_alarms(operator).await, []);
            }
        });
        cluster.wait_for_equal_hashes();
    }
}

#[test]
fn follower_that_missed_the_compaction_accepts_the_next_write() {
    // The follower must not start an election when it wakes up.
    let flags = [QUOTA, "--election-timeout=5000"];
    let Some(cluster) = TestCluster::start(&[ServerUnderTest::Kvorum; 3], &flags) else {
        return;
    };
    let leader = cluster.wait_for_leader();
    let follower = (leader + 1) % 3;
    block_on(async {
        let connections = connect_to_all(&cluster).await;
        for _ in 0..5 {
            let revision = fill(&connections[follower]).await.expect("space for a put");
            assert_ne!(list_alarms(&connections[follower]).await, []);
            cluster.signal(follower, Signal::STOP);
            compact_and_disarm(&connections[leader], revision).await;
            let resume = async {
                // Lets the put reach the follower's socket first.
                tokio::task::yield_now().await;
                cluster.signal(follower, Signal::CONT);
            };
            let (put, ()) = tokio::join!(
                connections[follower].put_value_of_size("k", VALUE_BYTES),
                resume
            );
            put.expect("a put after the disarm");
            assert_eq!(list_alarms(&connections[follower]).await, []);
        }
    });
}
