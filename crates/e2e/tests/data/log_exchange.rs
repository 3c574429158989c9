//! Tests that start official servers on Kvorum's data directory, and vice versa.
//!
//! Our WAL uses etcd's format and is complete in these tests. Official 3.7.1 replays it to the same state;
//! older releases refuse to start. Files they leave in `member/snap` are moved aside.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kvorum_e2e::folder;
use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::process::BackgroundProcess;
use kvorum_e2e::recorder::{RecordingWorkload, WorkloadValueSize, find_violations};
use kvorum_e2e::server::SingleMemberServer;
use kvorum_e2e::warnings::{self, causes};
use kvorum_proto::etcdserverpb::{
    HashKvRequest, HashKvResponse, LeaseLeasesRequest, LeaseLeasesResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
};
use kvorum_proto::mvccpb::KeyValue;

const TIMEOUT: Duration = Duration::from_secs(120);
/// Enough writes for the WAL to contain compactions, lease expiries and transactions.
const WRITES: u64 = 400;
/// Leases with a TTL up to this are excluded from comparisons.
const SHORT_TTL_SECONDS: i64 = 60;
const OFFICIAL: [ServerUnderTest; 3] = [
    ServerUnderTest::Official3423,
    ServerUnderTest::Official351,
    ServerUnderTest::Official371,
];
#[derive(Clone, Copy)]
enum ExpectedReplayResult {
    /// The official server replays our WAL and reaches the same state.
    Replays,
    /// The official server exits and logs this text.
    Refuses(&'static str),
}

#[test]
fn etcd_3_7_replays_our_wal_to_same_state() {
    check_official_wal_replay(ServerUnderTest::Official371, ExpectedReplayResult::Replays);
}

/// Part of the error that etcd 3.4 to 3.6 exit with.
const REFUSAL: &str = "failed to recover from snapshot";

#[test]
fn etcd_3_5_rejects_our_wal_as_too_new() {
    check_official_wal_replay(
        ServerUnderTest::Official351,
        ExpectedReplayResult::Refuses(REFUSAL),
    );
}

#[test]
fn etcd_3_4_rejects_our_wal_as_too_new() {
    check_official_wal_replay(
        ServerUnderTest::Official3423,
        ExpectedReplayResult::Refuses(REFUSAL),
    );
}

/// Kills Kvorum under load, starts an official server on a copy of its directory, then starts Kvorum on the
/// result.
fn check_official_wal_replay(subject: ServerUnderTest, expected: ExpectedReplayResult) {
    warnings::allow(causes::SWITCH);
    let Some(mut official) = SingleMemberServer::new_unstarted(subject, &[]) else {
        return;
    };
    let mut ours =
        SingleMemberServer::start(ServerUnderTest::Kvorum, &[]).expect("Kvorum is built");
    let load = RecordingWorkload::start(ours.port(), 1, WorkloadValueSize::Small);
    while load.acknowledged_writes() < WRITES {
        std::thread::sleep(Duration::from_millis(1));
    }
    ours.kill();
    // Later revisions may be lease expiries, whose order differs between servers.
    let last = load.highest_revision();
    folder::copy_recursively(&ours.data_directory(), &official.data_directory());
    let mut reference = prepare_kvorum_on_copy(&ours);
    // The server whose directory was copied must also recover every write.
    ours.restart();
    assert_eq!(
        find_violations(&load.stop_and_collect()),
        Vec::<String>::new()
    );

    official.launch();
    reference.restart();
    match expected {
        ExpectedReplayResult::Refuses(text) => {
            let (status, _) = official.wait_exit();
            assert!(!status.success(), "the official server exited successfully");
            let log = official.log_lines().join("\n");
            assert!(log.contains(text), "no {text:?} in:\n{log}");
        }
        ExpectedReplayResult::Replays => {
            official.wait_ready();
            assert_same_state(&reference, &official, last);
            put(&official, "by-official");
            official.terminate();
        }
    }
    let mut back = prepare_kvorum_on_copy(&official);
    let backend = back.data_directory().join("member/snap/db");
    assert!(backend.exists(), "no {}", backend.display());
    back.restart();
    assert!(
        !backend.exists(),
        "the database must be imported or moved aside"
    );
    assert_same_state(&reference, &back, last);
    if matches!(expected, ExpectedReplayResult::Replays) {
        assert_eq!(count_keys_equal_to(&back, "by-official"), 1);
    }
}

/// Creates an unstarted Kvorum server on a copy of `server`'s data directory.
fn prepare_kvorum_on_copy(server: &SingleMemberServer) -> SingleMemberServer {
    let copy =
        SingleMemberServer::new_unstarted(ServerUnderTest::Kvorum, &[]).expect("Kvorum is built");
    folder::copy_recursively(&server.data_directory(), &copy.data_directory());
    copy
}

fn put(server: &SingleMemberServer, key: &'static str) {
    let request = PutRequest {
        key: key.into(),
        ..PutRequest::default()
    };
    block_on(async {
        let connection = RawGrpcConnection::open(server.port())
            .await
            .expect("the server accepts connections");
        let response: Result<PutResponse, _> =
            connection.call("etcdserverpb.KV/Put", &request).await;
        response.expect("put");
    });
}

/// The state that is compared between servers. Excludes short leases, because each server expires them at a
/// different time.
#[derive(Debug, PartialEq)]
struct StateAtRevision {
    cluster: u64,
    member: u64,
    hash: u32,
    compacted: i64,
    keys: Vec<KeyValue>,
    leases: BTreeMap<i64, (i64, BTreeSet<Bytes>)>,
}

fn assert_same_state(one: &SingleMemberServer, other: &SingleMemberServer, revision: i64) {
    block_on(async {
        let one = RawGrpcConnection::open(one.port())
            .await
            .expect("the server accepts connections");
        let other = RawGrpcConnection::open(other.port())
            .await
            .expect("the server accepts connections");
        assert!(
            // Not every write that is acknowledged changes a key.
            revision > WRITES as i64 / 2,
            "too few revisions to compare: {revision}"
        );
        assert_eq!(
            read_state_at_revision(&one, revision).await,
            read_state_at_revision(&other, revision).await
        );
    });
}

async fn range(connection: &RawGrpcConnection, key: &'static str) -> RangeResponse {
    let request = RangeRequest {
        key: key.into(),
        ..RangeRequest::default()
    };
    let response: Result<RangeResponse, _> =
        connection.call("etcdserverpb.KV/Range", &request).await;
    response.expect("range")
}

fn count_keys_equal_to(server: &SingleMemberServer, key: &'static str) -> i64 {
    block_on(async {
        let connection = RawGrpcConnection::open(server.port())
            .await
            .expect("the server accepts connections");
        range(&connection, key).await.count
    })
}

async fn read_state_at_revision(connection: &RawGrpcConnection, revision: i64) -> StateAtRevision {
    let request = HashKvRequest { revision };
    let hash: Result<HashKvResponse, _> = connection
        .call("etcdserverpb.Maintenance/HashKV", &request)
        .await;
    let hash = hash.expect("hash");
    let zero = Bytes::from_static(b"\0");
    let request = RangeRequest {
        key: zero.clone(),
        range_end: zero,
        revision,
        ..RangeRequest::default()
    };
    let range: Result<RangeResponse, _> = connection.call("etcdserverpb.KV/Range", &request).await;
    let header = hash.header.expect("a header");
    StateAtRevision {
        cluster: header.cluster_id,
        member: header.member_id,
        hash: hash.hash,
        compacted: hash.compact_revision,
        keys: range.expect("range").kvs,
        leases: long_lived_leases(connection).await,
    }
}

async fn long_lived_leases(
    connection: &RawGrpcConnection,
) -> BTreeMap<i64, (i64, BTreeSet<Bytes>)> {
    let request = LeaseLeasesRequest::default();
    let list: Result<LeaseLeasesResponse, _> = connection
        .call("etcdserverpb.Lease/LeaseLeases", &request)
        .await;
    let mut leases = BTreeMap::new();
    for lease in list.expect("leases").leases {
        let request = LeaseTimeToLiveRequest {
            id: lease.id,
            keys: true,
        };
        let one: Result<LeaseTimeToLiveResponse, _> = connection
            .call("etcdserverpb.Lease/LeaseTimeToLive", &request)
            .await;
        let one = one.expect("time to live");
        if one.granted_ttl > SHORT_TTL_SECONDS {
            leases.insert(lease.id, (one.granted_ttl, one.keys.into_iter().collect()));
        }
    }
    leases
}

/// An official server creates `member/snap/db` before it finds the WAL locked. That leftover must not keep
/// Kvorum from restarting.
#[test]
fn official_server_cannot_open_directory_locked_by_kvorum() {
    warnings::allow(causes::SWITCH);
    for subject in OFFICIAL {
        let Some(official) = SingleMemberServer::new_unstarted(subject, &[]) else {
            continue;
        };
        let mut ours =
            SingleMemberServer::start(ServerUnderTest::Kvorum, &[]).expect("Kvorum is built");
        put(&ours, "before");
        let mut second = BackgroundProcess::spawn(
            &mut official.launch_command_with_data_dir(&ours.data_directory()),
        );
        let (status, _) = second
            .wait_exit(TIMEOUT)
            .expect("the official server exits");
        let log = second.output_lines().join("\n");
        assert!(!status.success(), "{subject:?} ignored the lock:\n{log}");
        let reason = match subject {
            ServerUnderTest::Official371 => "file already locked",
            _ => REFUSAL,
        };
        assert!(log.contains(reason), "{subject:?}:\n{log}");
        put(&ours, "after");
        let before = current_revision(&ours);
        ours.terminate();
        ours.launch();
        ours.wait_ready();
        assert!(!ours.data_directory().join("member/snap/db").exists());
        assert_eq!(current_revision(&ours), before, "{subject:?}");
    }
}

fn current_revision(server: &SingleMemberServer) -> i64 {
    block_on(async {
        let connection = RawGrpcConnection::open(server.port())
            .await
            .expect("the server accepts connections");
        let response = range(&connection, "any").await;
        response.header.expect("a header").revision
    })
}

#[test]
fn kvorum_waits_for_directory_locked_by_official_server() {
    warnings::allow(causes::SECOND_PROCESS);
    for subject in OFFICIAL {
        let Some(mut official) = SingleMemberServer::start(subject, &[]) else {
            continue;
        };
        put(&official, "before");
        let ours = SingleMemberServer::new_unstarted(ServerUnderTest::Kvorum, &[])
            .expect("Kvorum is built");
        let mut second = BackgroundProcess::spawn(
            &mut ours.launch_command_with_data_dir(&official.data_directory()),
        );
        let waits = second.wait_for_output_line("log is locked by another process", 0, TIMEOUT);
        assert!(
            waits.is_some(),
            "{subject:?}: {}",
            second.output_lines().join("\n")
        );
        second.kill();
        assert!(official.data_directory().join("member/snap/db").exists());
        put(&official, "after");
        let before = current_revision(&official);
        official.restart();
        assert_eq!(current_revision(&official), before, "{subject:?}");
    }
}
