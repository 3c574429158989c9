//! `Maintenance.Snapshot`: official tools can save, verify and restore our snapshots, and stalled clients use
//! little memory.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, RawGrpcStream, block_on};
use kvorum_e2e::http::{get, parse_metric_samples};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::{ServerUnderTest, third_party_file};
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, CompactionRequest, CompactionResponse, DeleteRangeRequest,
    DeleteRangeResponse, HashKvRequest, HashKvResponse, LeaseGrantRequest, LeaseGrantResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, SnapshotRequest,
    SnapshotResponse, TxnRequest, TxnResponse,
};
use kvorum_proto::mvccpb::KeyValue;
use kvorum_storage::bolt::{BoltReader, schema};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

const TIMEOUT: Duration = Duration::from_secs(120);
/// Lease IDs and TTLs in seconds. etcd 3.5 cannot load the last one, whose ID is negative.
const LEASES: [(i64, i64); 3] = [(7, 600), (0x1234_5678_9abc, 100_000), (-3, 9_000)];
/// Size of every snapshot chunk except the last.
const BLOB_BYTES: usize = 32_768;
/// Length of the hash at the end of a saved file, in bytes.
const HASH_BYTES: usize = 32;

on_each_server!(
    snapshot_streams_chunks_followed_by_hash,
    snapshot_call_without_request_message_is_rejected
);

#[test]
fn etcd_3_5_restores_our_snapshot() {
    check_restore_on_official_release("etcd-3.5.1", ServerUnderTest::Official351);
}

#[test]
fn etcd_3_7_restores_our_snapshot() {
    check_restore_on_official_release("etcd-3.7.1", ServerUnderTest::Official371);
}

/// Saves a snapshot during writes, restores it on an official server, and compares both servers at that
/// revision.
fn check_restore_on_official_release(release: &str, official: ServerUnderTest) {
    let (Some(etcdctl), Some(etcdutl)) = (
        third_party_file(release, "etcdctl"),
        third_party_file(release, "etcdutl"),
    ) else {
        return;
    };
    let Some(ours) = SingleMemberServer::start(ServerUnderTest::Kvorum, &[]) else {
        return;
    };
    let leases = match official {
        ServerUnderTest::Official351 => &LEASES[..2],
        _ => &LEASES,
    };
    block_on(write_mixed_history(ours.port(), leases)).expect("the test data is written");
    let saved = ours.data_directory().with_file_name("saved");
    let (before, after) = run_during_writes(ours.port(), || {
        let mut save = Command::new(&etcdctl);
        save.args(["--endpoints", &ours.endpoint(), "snapshot", "save"]);
        run_for_stdout(save.arg(&saved));
    });

    let status = snapshot_status(&etcdutl, &saved);
    let revision = status["revision"].as_i64().expect("a revision");
    assert!(
        before <= revision && revision < after,
        "saved {revision} while writing {before} to {after}"
    );
    let bytes = fs::read(&saved).expect("saved");
    let (image, trailer) = bytes.split_at(bytes.len() - HASH_BYTES);
    assert_eq!(Sha256::digest(image).as_slice(), trailer);
    assert_eq!(status["totalSize"], image.len());
    assert_eq!(status["hash"], content_hash(image));

    let expected = block_on(read_contents_at_revision(ours.port(), revision)).expect("our state");
    // 3.5 counts the pairs in all buckets; 3.7 counts live keys.
    let total_key = match official {
        ServerUnderTest::Official351 => read_buckets(image)
            .iter()
            .map(|(_, pairs)| pairs.len())
            .sum(),
        _ => expected.pairs.len(),
    };
    assert_eq!(status["totalKey"], total_key);

    let mut restored =
        SingleMemberServer::new_unstarted(official, &[]).expect("the release is installed");
    let mut restore = Command::new(&etcdutl);
    restore.args(["snapshot", "restore", "--data-dir"]);
    run_for_stdout(restore.arg(restored.data_directory()).arg(&saved));
    restored.launch();
    restored.wait_ready();
    let found =
        block_on(read_contents_at_revision(restored.port(), revision)).expect("the restored state");
    assert_eq!(found, expected);
    let next = block_on(async {
        let connection = RawGrpcConnection::open(restored.port()).await?;
        put(&connection, "next", 1).await
    });
    assert_eq!(next, Ok(revision + 1));
}

#[derive(Debug, PartialEq)]
struct StoreContents {
    hash: u32,
    compacted: i64,
    pairs: Vec<KeyValue>,
    /// Each lease's ID, granted TTL and attached keys.
    leases: Vec<(i64, i64, Vec<Bytes>)>,
    alarms: usize,
}

async fn read_contents_at_revision(
    port: u16,
    revision: i64,
) -> Result<StoreContents, RawGrpcError> {
    let server = RawGrpcConnection::open(port).await?;
    let request = HashKvRequest { revision };
    let hash: HashKvResponse = server
        .call("etcdserverpb.Maintenance/HashKV", &request)
        .await?;
    let all = RangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        revision,
        ..RangeRequest::default()
    };
    let range: RangeResponse = server.call("etcdserverpb.KV/Range", &all).await?;
    let list = LeaseLeasesRequest::default();
    let list: LeaseLeasesResponse = server.call("etcdserverpb.Lease/LeaseLeases", &list).await?;
    let mut leases = Vec::new();
    for lease in list.leases {
        let request = LeaseTimeToLiveRequest {
            id: lease.id,
            keys: true,
        };
        let mut lease: LeaseTimeToLiveResponse = server
            .call("etcdserverpb.Lease/LeaseTimeToLive", &request)
            .await?;
        assert!(lease.ttl <= lease.granted_ttl && lease.ttl > lease.granted_ttl / 2);
        lease.keys.sort();
        leases.push((lease.id, lease.granted_ttl, lease.keys));
    }
    leases.sort();
    let alarms: AlarmResponse = server
        .call("etcdserverpb.Maintenance/Alarm", &AlarmRequest::default())
        .await?;
    Ok(StoreContents {
        hash: hash.hash,
        compacted: hash.compact_revision,
        pairs: range.kvs,
        leases,
        alarms: alarms.alarms.len(),
    })
}

/// Writes test data with multi-page values, leased keys, deletes and a compaction.
async fn write_mixed_history(port: u16, leases: &[(i64, i64)]) -> Result<(), RawGrpcError> {
    let server = RawGrpcConnection::open(port).await?;
    for &(id, ttl) in leases {
        let grant = LeaseGrantRequest { ttl, id };
        let _: LeaseGrantResponse = server.call("etcdserverpb.Lease/LeaseGrant", &grant).await?;
    }
    for round in 0..20_usize {
        let numbered_put = |number: usize| {
            let lease = leases.get(number % 7).map_or(0, |(id, _)| *id);
            Request::RequestPut(PutRequest {
                key: format!("key/{:05}", round * 61 + number).into(),
                value: vec![b'v'; number * 50].into(),
                lease,
                ..PutRequest::default()
            })
        };
        let operation = |number| RequestOp {
            request: Some(numbered_put(number)),
        };
        let txn = TxnRequest {
            success: (0..100).map(operation).collect(),
            ..TxnRequest::default()
        };
        let _: TxnResponse = server.call("etcdserverpb.KV/Txn", &txn).await?;
        let delete = DeleteRangeRequest {
            key: format!("key/{:05}", round * 61 + 20).into(),
            range_end: format!("key/{:05}", round * 61 + 25).into(),
            ..DeleteRangeRequest::default()
        };
        let _: DeleteRangeResponse = server.call("etcdserverpb.KV/DeleteRange", &delete).await?;
        let revision = put(&server, "long", 100_000).await?;
        if round == 10 {
            // Compact at a put: releases disagree on how to hash tombstones at the compaction revision.
            let compact = CompactionRequest {
                revision,
                physical: false,
            };
            let _: CompactionResponse = server.call("etcdserverpb.KV/Compact", &compact).await?;
        }
    }
    Ok(())
}

/// Writes a value of some length; returns the revision.
async fn put(
    connection: &RawGrpcConnection,
    key: &str,
    length: usize,
) -> Result<i64, RawGrpcError> {
    let request = PutRequest {
        key: key.to_owned().into(),
        value: vec![b'x'; length].into(),
        ..PutRequest::default()
    };
    let response: PutResponse = connection.call("etcdserverpb.KV/Put", &request).await?;
    Ok(response.header.unwrap_or_default().revision)
}

/// Returns a revision written before `action` and one written after it.
fn run_during_writes(port: u16, action: impl FnOnce()) -> (i64, i64) {
    let stop = AtomicBool::new(false);
    let (started, first) = mpsc::channel();
    thread::scope(|scope| {
        let writer = scope.spawn(|| {
            block_on(async {
                let connection = RawGrpcConnection::open(port).await?;
                started
                    .send(put(&connection, "written", 100).await?)
                    .expect("the receiver is alive");
                loop {
                    // Write once more after the stop, so that the last revision is newer than the snapshot.
                    let last = stop.load(Ordering::Acquire);
                    let revision = put(&connection, "written", 100).await?;
                    if last {
                        return Ok::<_, RawGrpcError>(revision);
                    }
                }
            })
        });
        let before = first.recv().expect("the first put succeeds");
        action();
        stop.store(true, Ordering::Release);
        let after = writer.join().expect("the writer does not panic");
        (before, after.expect("all puts succeed"))
    })
}

fn run_for_stdout(command: &mut Command) -> String {
    let outcome = run_to_completion(command, "", TIMEOUT);
    assert_eq!(outcome.code, Some(0), "{command:?}: {outcome:?}");
    outcome.stdout
}

fn snapshot_status(etcdutl: &Path, file: &Path) -> Value {
    let mut command = Command::new(etcdutl);
    let text = run_for_stdout(command.args(["-w", "json", "snapshot", "status"]).arg(file));
    serde_json::from_str(&text).expect("etcdutl writes JSON")
}

type BucketPairs = Vec<(Vec<u8>, Vec<u8>)>;

fn read_buckets(image: &[u8]) -> Vec<(Vec<u8>, BucketPairs)> {
    let reader = BoltReader::open(image).expect("a database");
    let mut content = Vec::new();
    let mut buckets = reader.buckets().expect("a readable database");
    while let Some(bucket) = buckets.next().expect("a readable database") {
        let mut found = BucketPairs::new();
        let mut pairs = reader.pairs(&bucket).expect("a readable database");
        while let Some((key, value)) = pairs.next().expect("a readable database") {
            found.push((key.to_vec(), value.to_vec()));
        }
        content.push((bucket.name().to_vec(), found));
    }
    content
}

/// The hash that `snapshot status` shows: all buckets, with their names.
fn content_hash(image: &[u8]) -> u32 {
    let append = |hash, bytes: &Vec<u8>| crc32c::crc32c_append(hash, bytes);
    read_buckets(image).iter().fold(0, |hash, (name, pairs)| {
        let pairs = pairs.iter().flat_map(|(key, value)| [key, value]);
        pairs.fold(append(hash, name), append)
    })
}

async fn start_snapshot(connection: &RawGrpcConnection) -> Result<RawGrpcStream, RawGrpcError> {
    let method = "etcdserverpb.Maintenance/Snapshot";
    let mut stream = connection.start_call(method, &[]).await?;
    stream.send(&SnapshotRequest::default())?;
    stream.close_send()?;
    Ok(stream)
}

async fn download_snapshot(
    connection: &RawGrpcConnection,
) -> Result<Vec<SnapshotResponse>, RawGrpcError> {
    let mut stream = start_snapshot(connection).await?;
    let mut messages = Vec::new();
    while let Some(message) = stream.next().await? {
        messages.push(message);
    }
    Ok(messages)
}

/// Concatenates the chunks and checks the trailing SHA-256.
fn assemble_and_verify_snapshot(messages: &[SnapshotResponse]) -> Vec<u8> {
    let (last, blobs) = messages.split_last().expect("messages");
    let image: Vec<u8> = blobs
        .iter()
        .flat_map(|message| message.blob.clone())
        .collect();
    assert_eq!(Sha256::digest(&image).as_slice(), last.blob);
    image
}

fn snapshot_streams_chunks_followed_by_hash(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    server.wait_storage_version();
    block_on(write_mixed_history(server.port(), &LEASES)).expect("the test data is written");
    let messages = block_on(async {
        let connection = RawGrpcConnection::open(server.port()).await?;
        download_snapshot(&connection).await
    });
    let messages = messages.expect("a snapshot");
    let mut remaining = assemble_and_verify_snapshot(&messages).len() as u64;
    let (hash, blobs) = messages.split_last().expect("messages");
    for message in blobs {
        assert_eq!(message.header, None);
        assert_eq!(message.version, "3.7.0");
        let length = message.blob.len() as u64;
        assert_eq!(length, remaining.min(BLOB_BYTES as u64));
        remaining -= length;
        assert_eq!(message.remaining_bytes, remaining);
    }
    assert_eq!((hash.header, hash.remaining_bytes), (None, 0));
    if subject == ServerUnderTest::Kvorum {
        // Official etcd updates this metric some time after the response.
        let page = get(server.port(), "/metrics").expect("an HTTP response");
        let sent = "etcd_disk_backend_snapshot_duration_seconds_count";
        assert_eq!(parse_metric_samples(&page.body).get(sent), Some(&1.0));
    }
    assert_eq!(
        (hash.version.as_str(), hash.blob.len()),
        ("3.7.0", HASH_BYTES)
    );
}

fn snapshot_call_without_request_message_is_rejected(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let refused = block_on(async {
        let connection = RawGrpcConnection::open(server.port()).await?;
        let method = "etcdserverpb.Maintenance/Snapshot";
        let mut stream = connection.start_call(method, &[]).await?;
        stream.close_send()?;
        stream.next::<SnapshotResponse>().await
    });
    assert!(
        matches!(refused, Err(RawGrpcError::Status { code: 13, .. })),
        "{refused:?}"
    );
}

/// After identical requests, the buckets match except for startup-dependent fields.
#[test]
fn snapshot_buckets_match_official_etcd() {
    let Some(official) = SingleMemberServer::start(ServerUnderTest::Official371, &[]) else {
        return;
    };
    official.wait_storage_version();
    let ours = SingleMemberServer::start(ServerUnderTest::Kvorum, &[]).expect("Kvorum is built");
    let [expected, found] = [&official, &ours].map(|server| {
        let messages = block_on(async {
            write_mixed_history(server.port(), &LEASES).await?;
            let connection = RawGrpcConnection::open(server.port()).await?;
            // Official members compact in the background. A physical compaction waits for that.
            let compact = CompactionRequest {
                revision: 35,
                physical: true,
            };
            let _: CompactionResponse =
                connection.call("etcdserverpb.KV/Compact", &compact).await?;
            download_snapshot(&connection).await
        });
        let image = assemble_and_verify_snapshot(&messages.expect("a snapshot"));
        normalize_buckets(read_buckets(&image), server.port())
    });
    for (expected, found) in expected.iter().zip(&found) {
        assert_eq!(found.0, expected.0);
        assert!(found.1 == expected.1, "{found:?}\n{expected:?}");
    }
    assert_eq!(found.len(), expected.len());
}

/// Removes the raft index and term, which depend on startup proposals, and masks the port.
fn normalize_buckets(
    mut content: Vec<(Vec<u8>, BucketPairs)>,
    port: u16,
) -> Vec<(Vec<u8>, BucketPairs)> {
    for (bucket, pairs) in &mut content {
        if bucket == schema::META {
            let positions = [schema::meta::CONSISTENT_INDEX, schema::meta::TERM];
            pairs.retain(|(key, _)| !positions.contains(&key.as_slice()));
        }
        if bucket == schema::MEMBERS {
            for (_, member) in pairs {
                let text = String::from_utf8_lossy(member);
                *member = text.replace(&port.to_string(), "PORT").into_bytes();
            }
        }
    }
    content
}

#[test]
fn canceled_snapshots_release_their_resources() {
    // More snapshot calls than the server allows concurrently.
    const CALLS: usize = 40;
    let Some(server) = SingleMemberServer::start(ServerUnderTest::Kvorum, &[]) else {
        return;
    };
    let messages = block_on(async {
        write_mixed_history(server.port(), &LEASES).await?;
        let connection = RawGrpcConnection::open(server.port()).await?;
        for call in 0..CALLS {
            let mut stream = start_snapshot(&connection).await?;
            for _ in 0..call % 3 {
                let message: Option<SnapshotResponse> = stream.next().await?;
                assert!(message.is_some(), "the snapshot ended early");
            }
            if call % 2 == 0 {
                stream.reset();
            }
            drop(stream);
            put(&connection, "k", 10).await?;
        }
        // Also cancel by closing the connection.
        let other = RawGrpcConnection::open(server.port()).await?;
        let _: Option<SnapshotResponse> = start_snapshot(&other).await?.next().await?;
        drop(other);
        download_snapshot(&connection).await
    });
    assemble_and_verify_snapshot(&messages.expect("a snapshot after the cancellations"));
}

#[test]
fn stalled_snapshot_downloads_use_little_server_memory() {
    const VALUES: usize = 64;
    const VALUE_BYTES: usize = 1_000_000;
    const STALLED_STREAMS: usize = 15;
    /// Allowed growth of the server's memory: a third of a snapshot per stream. This covers 64 MB of shared
    /// mapped values and a few 1 MB values in flight per stream.
    const GROWTH_BYTES_MAX: u64 = 320_000_000;
    let Some(server) = SingleMemberServer::start(ServerUnderTest::Kvorum, &[]) else {
        return;
    };
    let messages = block_on(async {
        let connection = RawGrpcConnection::open(server.port()).await?;
        for number in 0..VALUES {
            put(&connection, &format!("large/{number}"), VALUE_BYTES).await?;
        }
        let before = peak_memory_bytes(server.pid());
        let stalled = RawGrpcConnection::open(server.port()).await?;
        let mut streams = Vec::new();
        for _ in 0..STALLED_STREAMS {
            streams.push(start_snapshot(&stalled).await?);
        }
        // Other snapshots and writes still succeed.
        let messages = download_snapshot(&connection).await?;
        put(&connection, "small", 1).await?;
        let growth = peak_memory_bytes(server.pid()) - before;
        assert!(growth < GROWTH_BYTES_MAX, "{growth} bytes");
        let refused = RawGrpcError::Status {
            code: 2,
            message: "etcdserver: too many requests".to_owned(),
        };
        streams.push(start_snapshot(&connection).await?);
        let one_too_many = download_snapshot(&connection).await;
        assert_eq!(one_too_many.err(), Some(refused));
        Ok::<_, RawGrpcError>(messages)
    });
    let image = assemble_and_verify_snapshot(&messages.expect("a snapshot"));
    assert!(image.len() > VALUES * VALUE_BYTES);
}

fn peak_memory_bytes(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("the process is running");
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kilobytes = line.and_then(|line| line.trim().strip_suffix(" kB"));
    let kilobytes: u64 = kilobytes
        .and_then(|number| number.trim().parse().ok())
        .expect("a VmHWM line");
    kilobytes * 1024
}
