//! Official servers on Kvorum's data directory, and vice versa.
//!
//! Our WAL uses etcd's format and is complete in these tests. Official 3.7.1 replays it to the same state;
//! older releases reject the 3.7 entries. Files they leave in `member/snap` are imported, or moved aside if
//! our state is up to date.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kvorum_e2e::folder;
use kvorum_e2e::grpc::{Connection, block_on};
use kvorum_e2e::peers::Subject;
use kvorum_e2e::process::Process;
use kvorum_e2e::recorder::{Load, Size, violations};
use kvorum_e2e::server::Server;
use kvorum_proto::etcdserverpb::{
    HashKvRequest, HashKvResponse, LeaseLeasesRequest, LeaseLeasesResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
};
use kvorum_proto::mvccpb::KeyValue;

const LIMIT: Duration = Duration::from_secs(120);
/// Enough for the WAL to contain compactions, lease expiries and transactions.
const WRITES: u64 = 400;
/// Leases with a TTL up to this are excluded from comparisons.
const ENDS_BY_ITSELF_SECONDS: i64 = 60;
const OFFICIAL: [Subject; 3] = [
    Subject::Official3423,
    Subject::Official351,
    Subject::Official371,
];
#[derive(Clone, Copy)]
enum Verdict {
    /// The official server reaches the same state.
    Replays,
    /// The official server exits and logs this text.
    Refuses(&'static str),
}

#[test]
fn official_3_7_1_replays_our_log_to_the_same_state() {
    check(Subject::Official371, Verdict::Replays);
}

#[test]
fn official_3_5_1_refuses_our_log_as_that_of_a_newer_cluster() {
    let text = "invalid downgrade; server version is lower than determined cluster version";
    check(Subject::Official351, Verdict::Refuses(text));
}

/// It panics at the first entry type that was introduced in 3.5.
#[test]
fn official_3_4_23_refuses_our_log_as_that_of_a_newer_cluster() {
    check(
        Subject::Official3423,
        Verdict::Refuses("panic: not implemented"),
    );
}

/// Kills Kvorum under load, starts an official server on a copy of its directory, then starts Kvorum on the
/// result.
fn check(subject: Subject, expected: Verdict) {
    let Some(mut official) = Server::prepare(subject, &[]) else {
        return;
    };
    let mut ours = Server::start(Subject::Kvorum, &[]).expect("Kvorum is built");
    let load = Load::start(ours.port(), 1, Size::Small);
    while load.acknowledged() < WRITES {
        std::thread::sleep(Duration::from_millis(1));
    }
    ours.kill();
    // Later revisions may be lease expiries, whose order differs between servers.
    let last = load.known();
    folder::copy(&ours.data_directory(), &official.data_directory());
    let mut reference = copy_for_ours(&ours);
    // The original must also recover every write.
    ours.restart();
    assert_eq!(violations(&load.finish()), Vec::<String>::new());

    official.launch();
    reference.restart();
    match expected {
        Verdict::Refuses(text) => {
            let (status, _) = official.wait_exit();
            assert!(!status.success(), "the official server exited successfully");
            let log = official.log().join("\n");
            assert!(log.contains(text), "no {text:?} in:\n{log}");
        }
        Verdict::Replays => {
            official.wait_ready();
            assert_same(&reference, &official, last);
            put(&official, "by-official");
            official.terminate();
        }
    }
    let mut back = copy_for_ours(&official);
    let backend = back.data_directory().join("member/snap/db");
    assert!(backend.exists(), "no {}", backend.display());
    back.restart();
    assert!(!backend.exists(), "the database must be imported or moved aside");
    assert_same(&reference, &back, last);
    if matches!(expected, Verdict::Replays) {
        assert_eq!(count(&back, "by-official"), 1);
    }
}

/// Does not start the server.
fn copy_for_ours(server: &Server) -> Server {
    let copy = Server::prepare(Subject::Kvorum, &[]).expect("Kvorum is built");
    folder::copy(&server.data_directory(), &copy.data_directory());
    copy
}

fn put(server: &Server, key: &'static str) {
    let request = PutRequest {
        key: key.into(),
        ..PutRequest::default()
    };
    block_on(async {
        let connection = Connection::open(server.port()).await.expect("the server accepts connections");
        let response: Result<PutResponse, _> = connection.call("etcdserverpb.KV/Put", &request).await;
        response.expect("put");
    });
}

/// Excludes short leases, because each server expires them at a different time.
#[derive(Debug, PartialEq)]
struct State {
    cluster: u64,
    member: u64,
    hash: u32,
    compacted: i64,
    keys: Vec<KeyValue>,
    leases: BTreeMap<i64, (i64, BTreeSet<Bytes>)>,
}

fn assert_same(one: &Server, other: &Server, revision: i64) {
    block_on(async {
        let one = Connection::open(one.port()).await.expect("the server accepts connections");
        let other = Connection::open(other.port()).await.expect("the server accepts connections");
        assert!(
            // Not every write that is acknowledged changes a key.
            revision > WRITES as i64 / 2,
            "too few revisions to compare: {revision}"
        );
        assert_eq!(state(&one, revision).await, state(&other, revision).await);
    });
}

async fn range(connection: &Connection, key: &'static str) -> RangeResponse {
    let request = RangeRequest {
        key: key.into(),
        ..RangeRequest::default()
    };
    let response: Result<RangeResponse, _> = connection.call("etcdserverpb.KV/Range", &request).await;
    response.expect("range")
}

fn count(server: &Server, key: &'static str) -> i64 {
    block_on(async {
        let connection = Connection::open(server.port()).await.expect("the server accepts connections");
        range(&connection, key).await.count
    })
}

async fn state(connection: &Connection, revision: i64) -> State {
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
    State {
        cluster: header.cluster_id,
        member: header.member_id,
        hash: hash.hash,
        compacted: hash.compact_revision,
        keys: range.expect("range").kvs,
        leases: leases(connection).await,
    }
}

async fn leases(connection: &Connection) -> BTreeMap<i64, (i64, BTreeSet<Bytes>)> {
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
        if one.granted_ttl > ENDS_BY_ITSELF_SECONDS {
            leases.insert(lease.id, (one.granted_ttl, one.keys.into_iter().collect()));
        }
    }
    leases
}

/// An official server creates `member/snap/db` before it finds the WAL locked. That leftover must not keep
/// Kvorum from restarting.
#[test]
fn official_servers_give_way_to_ours_on_the_same_directory() {
    for subject in OFFICIAL {
        let Some(official) = Server::prepare(subject, &[]) else {
            continue;
        };
        let mut ours = Server::start(Subject::Kvorum, &[]).expect("Kvorum is built");
        put(&ours, "before");
        let mut second = Process::spawn(&mut official.command_on(&ours.data_directory()));
        let (status, _) = second.wait_exit(LIMIT).expect("the official server exits");
        let log = second.lines().join("\n");
        assert!(!status.success(), "{subject:?} ignored the lock:\n{log}");
        assert!(log.contains("file already locked"), "{subject:?}:\n{log}");
        put(&ours, "after");
        let before = revision_of(&ours);
        ours.terminate();
        ours.launch();
        ours.wait_ready();
        assert!(!ours.data_directory().join("member/snap").exists());
        assert_eq!(revision_of(&ours), before, "{subject:?}");
    }
}

fn revision_of(server: &Server) -> i64 {
    block_on(async {
        let connection = Connection::open(server.port()).await.expect("the server accepts connections");
        let response = range(&connection, "any").await;
        response.header.expect("a header").revision
    })
}

#[test]
fn ours_gives_way_to_an_official_server_on_the_same_directory() {
    for subject in OFFICIAL {
        let Some(mut official) = Server::start(subject, &[]) else {
            continue;
        };
        put(&official, "before");
        let ours = Server::prepare(Subject::Kvorum, &[]).expect("Kvorum is built");
        let mut second = Process::spawn(&mut ours.command_on(&official.data_directory()));
        let waits = second.wait_for("log is locked by another process", 0, LIMIT);
        assert!(
            waits.is_some(),
            "{subject:?}: {}",
            second.lines().join("\n")
        );
        second.kill();
        assert!(official.data_directory().join("member/snap/db").exists());
        put(&official, "after");
        let before = revision_of(&official);
        official.restart();
        assert_eq!(revision_of(&official), before, "{subject:?}");
    }
}
