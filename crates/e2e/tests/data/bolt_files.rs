//! Compatibility of bbolt files: we read what official servers write, and official tools and servers accept
//! what we write, with equal hashes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, block_on};
use kvorum_e2e::peers::{ServerUnderTest, third_party_file};
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::server::{SingleMemberServer, create_temp_dir};
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleAddResponse, CompactionRequest, CompactionResponse,
    DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, LeaseGrantResponse, PutRequest,
    PutResponse, RequestOp, TxnRequest, TxnResponse,
};
use kvorum_proto::mvccpb::KeyValue;
use kvorum_storage::bolt::schema::{self, RevisionKey};
use kvorum_storage::bolt::{BoltReadError, BoltReader, BoltWriter, LayoutPlanner};
use kvorum_storage::vfs::{OpenMode, OsFile, OsVfs, Vfs as _};
use prost::Message as _;
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(120);
const LEASE: i64 = 0x1234_5678_9abc;

/// The official release that writes a file, and the release that restores our copy of it.
struct SourceAndRestoreReleases {
    server: ServerUnderTest,
    etcdctl: &'static str,
    /// The server to restore onto. Differs from `server` for 3.4, which has no etcdutl.
    restore_server: ServerUnderTest,
    restore_tools: &'static str,
}

#[test]
fn bolt_file_from_3_4_round_trips() {
    check_bolt_round_trip(&SourceAndRestoreReleases {
        server: ServerUnderTest::Official3423,
        etcdctl: "etcd-3.4.23",
        restore_server: ServerUnderTest::Official351,
        restore_tools: "etcd-3.5.1",
    });
}

#[test]
fn bolt_file_from_3_5_round_trips() {
    check_bolt_round_trip(&SourceAndRestoreReleases {
        server: ServerUnderTest::Official351,
        etcdctl: "etcd-3.5.1",
        restore_server: ServerUnderTest::Official351,
        restore_tools: "etcd-3.5.1",
    });
}

#[test]
fn bolt_file_from_3_7_round_trips() {
    check_bolt_round_trip(&SourceAndRestoreReleases {
        server: ServerUnderTest::Official371,
        etcdctl: "etcd-3.7.1",
        restore_server: ServerUnderTest::Official371,
        restore_tools: "etcd-3.7.1",
    });
}

fn check_bolt_round_trip(release: &SourceAndRestoreReleases) {
    let Some(etcdctl) = third_party_file(release.etcdctl, "etcdctl") else {
        return;
    };
    let (Some(restore_etcdctl), Some(etcdutl)) = (
        third_party_file(release.restore_tools, "etcdctl"),
        third_party_file(release.restore_tools, "etcdutl"),
    ) else {
        return;
    };
    let Some(mut server) = SingleMemberServer::start(release.server, &[]) else {
        return;
    };
    block_on(write_mixed_history(server.port())).expect("the test data is written");
    let hash = server_hash_kv(&etcdctl, &server);
    let saved = server.data_directory().with_file_name("saved");
    let saved_path = saved.to_str().expect("a UTF-8 path");
    run_etcdctl(&etcdctl, &server, &["snapshot", "save", saved_path]);
    server.terminate();

    let written = server.data_directory().join("member/snap/db");
    let copy = server.data_directory().with_file_name("copy");
    let original = open_bolt_file(&written);
    assert_eq!(bucket_names(&original), schema::BUCKETS);
    for file in [&written, &saved] {
        assert_eq!(
            compute_hash_kv(&open_bolt_file(file)),
            hash,
            "HashKV of {}",
            file.display()
        );
    }

    copy_bolt_file_through_our_writer(&original, &copy);
    assert_eq!(
        hash_all_buckets(&open_bolt_file(&copy)),
        hash_all_buckets(&original)
    );
    let status = snapshot_status(&etcdutl, &copy);
    assert_eq!(status["hash"], u64::from(hash_all_buckets(&original)));
    let length = copy.metadata().expect("the file exists").len();
    assert_eq!(status["totalSize"], length, "the pages end with the file");
    let official = snapshot_status(&etcdutl, &written);
    for field in ["hash", "revision", "totalKey"] {
        assert_eq!(status[field], official[field], "{field}");
    }

    let mut restored = SingleMemberServer::new_unstarted(release.restore_server, &[])
        .expect("the release is installed");
    restore_snapshot(&etcdutl, &copy, &restored.data_directory());
    restored.launch();
    restored.wait_ready();
    assert_eq!(server_hash_kv(&restore_etcdctl, &restored), hash);
    // The file must stay valid after the official server has modified our pages.
    block_on(write_mixed_history(restored.port())).expect("the restored server accepts writes");
    let hash = server_hash_kv(&restore_etcdctl, &restored);
    restored.terminate();
    let changed = restored.data_directory().join("member/snap/db");
    assert_eq!(compute_hash_kv(&open_bolt_file(&changed)), hash);
    snapshot_status(&etcdutl, &changed);
}

/// `etcdutl snapshot status` verifies every page and hashes every pair.
#[test]
fn etcdutl_accepts_our_bolt_files_of_every_tree_shape() {
    let folder = create_temp_dir();
    for tools in ["etcd-3.5.1", "etcd-3.7.1"] {
        let Some(etcdutl) = third_party_file(tools, "etcdutl") else {
            continue;
        };
        for (name, sizes) in tree_shapes() {
            let path = folder.join(format!("{name}-{tools}"));
            let hash = write_bolt_file_and_return_hash(&path, &sizes);
            let status = snapshot_status(&etcdutl, &path);
            assert_eq!(status["hash"], u64::from(hash), "{name}");
            let length = path.metadata().expect("the file exists").len();
            assert_eq!(status["totalSize"], length, "{name}");
            assert_eq!(hash_all_buckets(&open_bolt_file(&path)), hash, "{name}");
        }
    }
    let _ = fs::remove_dir_all(folder);
}

/// The key length and value length of each pair in a test bucket.
type KeyValueLengths = Vec<(usize, usize)>;

fn tree_shapes() -> Vec<(&'static str, KeyValueLengths)> {
    vec![
        ("empty", vec![]),
        ("inline", vec![(8, 1024 - 40)]),
        ("not-inline", vec![(8, 1024 - 39)]),
        ("three-levels", vec![(8, 1); 50_000]),
        ("full-pages", vec![(8, 2048 - 32); 9]),
        ("long-keys", vec![(32_768, 5); 40]),
        ("uneven-keys", (8..400).map(|key| (key * 9, 1)).collect()),
        (
            "long-values",
            vec![(8, 3_000_000), (8, 0), (8, 70_000), (9, 9)],
        ),
        (
            "values",
            (0..9_000).step_by(13).map(|value| (8, value)).collect(),
        ),
    ]
}

/// Fills one bucket, leaves the others empty, and returns the file's hash.
fn write_bolt_file_and_return_hash(path: &Path, sizes: &KeyValueLengths) -> u32 {
    const BUCKET: &[u8] = b"alarm";
    let mut sizer = LayoutPlanner::new();
    for bucket in schema::BUCKETS {
        sizer.begin_bucket(bucket).expect("names in order");
        for (key, value) in sizes.iter().filter(|_| bucket == BUCKET) {
            sizer.add_pair(*key, *value).expect("lengths in range");
        }
    }
    let layout = sizer.finish().expect("a layout");
    let output = BufWriter::new(File::create(path).expect("a new file"));
    let mut writer = BoltWriter::new(output, layout).expect("the write succeeds");
    let mut hash = 0;
    for bucket in schema::BUCKETS {
        writer.begin_bucket(bucket).expect("names in order");
        hash = crc32c::crc32c_append(hash, bucket);
        let pairs = sizes.iter().filter(|_| bucket == BUCKET);
        for (number, (key_length, value_length)) in pairs.enumerate() {
            let mut key = (number as u64).to_be_bytes().to_vec();
            key.resize(*key_length, b'k');
            let value = vec![number as u8; *value_length];
            writer.add_pair(&key, &value).expect("pairs in order");
            hash = crc32c::crc32c_append(hash, &key);
            hash = crc32c::crc32c_append(hash, &value);
        }
    }
    let mut output = writer.finish().expect("the write succeeds");
    output.flush().expect("the write succeeds");
    hash
}

/// Writes thousands of mixed changes, including multi-page values and a compaction.
async fn write_mixed_history(port: u16) -> Result<(), RawGrpcError> {
    const PUTS_PER_TXN: usize = 100;
    let server = RawGrpcConnection::open(port).await?;
    let grant = LeaseGrantRequest {
        ttl: 100_000,
        id: LEASE,
    };
    let granted = server.call::<LeaseGrantResponse>("etcdserverpb.Lease/LeaseGrant", &grant);
    if granted.await.is_ok() {
        let name = "reader".to_owned();
        let role = AuthRoleAddRequest { name };
        let _: AuthRoleAddResponse = server.call("etcdserverpb.Auth/RoleAdd", &role).await?;
    }
    for round in 0..30_usize {
        let put = |number: usize| PutRequest {
            key: format!("key/{:05}", round * 61 + number).into(),
            value: vec![b'v'; number * 7].into(),
            lease: if number.is_multiple_of(9) { LEASE } else { 0 },
            ..PutRequest::default()
        };
        let operation = |number| RequestOp {
            request: Some(Request::RequestPut(put(number))),
        };
        let txn = TxnRequest {
            success: (0..PUTS_PER_TXN).map(operation).collect(),
            ..TxnRequest::default()
        };
        let _: TxnResponse = server.call("etcdserverpb.KV/Txn", &txn).await?;
        let delete = DeleteRangeRequest {
            key: format!("key/{:05}", round * 61 + 20).into(),
            range_end: format!("key/{:05}", round * 61 + 25).into(),
            ..DeleteRangeRequest::default()
        };
        let method = "etcdserverpb.KV/DeleteRange";
        let _: DeleteRangeResponse = server.call(method, &delete).await?;
        let long = PutRequest {
            key: Bytes::from_static(b"long"),
            value: vec![round as u8; 100_000].into(),
            ..PutRequest::default()
        };
        let put: PutResponse = server.call("etcdserverpb.KV/Put", &long).await?;
        if round == 15 {
            // Compact at a put: releases disagree on how to hash tombstones at the compaction revision.
            let compact = CompactionRequest {
                revision: put.header.unwrap_or_default().revision,
                physical: true,
            };
            let _: CompactionResponse = server.call("etcdserverpb.KV/Compact", &compact).await?;
        }
    }
    Ok(())
}

fn run_etcdctl(etcdctl: &Path, server: &SingleMemberServer, arguments: &[&str]) -> String {
    let mut command = Command::new(etcdctl);
    command.env("ETCDCTL_ENDPOINTS", server.endpoint());
    if server.server_under_test() != ServerUnderTest::Official371 {
        command.env("ETCDCTL_API", "3");
    }
    command.args(arguments);
    run_for_stdout(&mut command)
}

fn run_for_stdout(command: &mut Command) -> String {
    let outcome = run_to_completion(command, "", TIMEOUT);
    assert_eq!(outcome.code, Some(0), "{command:?}: {outcome:?}");
    outcome.stdout
}

fn server_hash_kv(etcdctl: &Path, server: &SingleMemberServer) -> u32 {
    let text = run_etcdctl(etcdctl, server, &["-w", "json", "endpoint", "hashkv"]);
    let response: Value = serde_json::from_str(&text).expect("etcdctl writes JSON");
    let hash = response[0]["HashKV"]["hash"].as_u64().expect("a hash");
    u32::try_from(hash).expect("32 bits")
}

fn snapshot_status(etcdutl: &Path, file: &Path) -> Value {
    let mut command = Command::new(etcdutl);
    let text = run_for_stdout(command.args(["-w", "json", "snapshot", "status"]).arg(file));
    serde_json::from_str(&text).expect("etcdutl writes JSON")
}

fn restore_snapshot(etcdutl: &Path, file: &Path, data_directory: &Path) {
    let mut command = Command::new(etcdutl);
    command.args(["snapshot", "restore", "--skip-hash-check", "--data-dir"]);
    run_for_stdout(command.arg(data_directory).arg(file));
}

fn open_bolt_file(path: &Path) -> BoltReader<OsFile> {
    let file = OsVfs::default().open(path, OpenMode::Read);
    let file = file.expect("the file exists");
    BoltReader::open(file).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn bucket_names(reader: &BoltReader<OsFile>) -> Vec<Vec<u8>> {
    let mut names = Vec::new();
    let mut buckets = reader.buckets().expect("a readable database");
    while let Some(bucket) = buckets.next().expect("a readable database") {
        names.push(bucket.name().to_vec());
    }
    names
}

/// Computes HashKV at the latest revision. Changes up to the last compaction count only if they have not been
/// superseded.
fn compute_hash_kv(reader: &BoltReader<OsFile>) -> u32 {
    let mut newest = BTreeMap::new();
    for_each_pair(reader, schema::KEY, |key, value| {
        let revision = RevisionKey::decode(key).expect("a revision");
        let pair = KeyValue::decode(value).expect("a key-value");
        assert!(revision.tombstone || pair.mod_revision == revision.main);
        newest.insert(pair.key, revision);
    });
    let mut compacted = 0;
    for_each_pair(reader, schema::META, |key, value| {
        if key == schema::meta::FINISHED_COMPACT {
            compacted = RevisionKey::decode(value).expect("a revision").main;
        }
    });
    assert!(compacted > 0, "the history must include a compaction");
    let mut hash = crc32c::crc32c(schema::KEY);
    for_each_pair(reader, schema::KEY, |key, value| {
        let revision = RevisionKey::decode(key).expect("a revision");
        let pair = KeyValue::decode(value).expect("a key-value");
        let visible = newest.get(&pair.key) == Some(&revision) && !revision.tombstone;
        if revision.main > compacted || visible {
            hash = crc32c::crc32c_append(hash, key);
            hash = crc32c::crc32c_append(hash, value);
        }
    });
    hash
}

fn for_each_pair(reader: &BoltReader<OsFile>, bucket: &[u8], mut visit: impl FnMut(&[u8], &[u8])) {
    let bucket = reader.bucket(bucket).expect("a readable database");
    let bucket = bucket.expect("the bucket exists");
    let mut pairs = reader.pairs(&bucket).expect("a readable database");
    while let Some((key, value)) = pairs.next().expect("a readable database") {
        visit(key, value);
    }
}

/// The hash that `snapshot status` shows: all buckets, with their names.
fn hash_all_buckets(reader: &BoltReader<OsFile>) -> u32 {
    let mut hash = 0;
    let mut buckets = reader.buckets().expect("a readable database");
    while let Some(bucket) = buckets.next().expect("a readable database") {
        hash = crc32c::crc32c_append(hash, bucket.name());
        let mut pairs = reader.pairs(&bucket).expect("a readable database");
        while let Some((key, value)) = pairs.next().expect("a readable database") {
            hash = crc32c::crc32c_append(hash, key);
            hash = crc32c::crc32c_append(hash, value);
        }
    }
    hash
}

fn copy_bolt_file_through_our_writer(original: &BoltReader<OsFile>, path: &Path) {
    let mut sizer = LayoutPlanner::new();
    for_each_bucket_and_pair(original, |item| match item {
        BucketOrPair::Bucket(name) => sizer.begin_bucket(name).expect("names in order"),
        BucketOrPair::Pair(key, value) => sizer
            .add_pair(key.len(), value.len())
            .expect("pairs in order"),
    })
    .expect("a readable database");
    let layout = sizer.finish().expect("a layout");
    let output = BufWriter::new(File::create(path).expect("a new file"));
    let mut writer = BoltWriter::new(output, layout).expect("the write succeeds");
    for_each_bucket_and_pair(original, |item| match item {
        BucketOrPair::Bucket(name) => writer.begin_bucket(name).expect("names in order"),
        BucketOrPair::Pair(key, value) => writer.add_pair(key, value).expect("pairs in order"),
    })
    .expect("a readable database");
    let mut output = writer.finish().expect("the write succeeds");
    output.flush().expect("the write succeeds");
    let length = path.metadata().expect("the file exists").len();
    assert_eq!(length, layout.file_bytes());
}

enum BucketOrPair<'a> {
    Bucket(&'a [u8]),
    Pair(&'a [u8], &'a [u8]),
}

fn for_each_bucket_and_pair(
    reader: &BoltReader<OsFile>,
    mut visit: impl FnMut(BucketOrPair<'_>),
) -> Result<(), BoltReadError> {
    let mut buckets = reader.buckets()?;
    while let Some(bucket) = buckets.next()? {
        visit(BucketOrPair::Bucket(bucket.name()));
        let mut pairs = reader.pairs(&bucket)?;
        while let Some((key, value)) = pairs.next()? {
            visit(BucketOrPair::Pair(key, value));
        }
    }
    Ok(())
}
