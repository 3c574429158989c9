//! Tests for the content and consistency of exported database files.

mod import;

use std::fmt::Write as _;

use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{
    AlarmRequest, CompactionRequest, DeleteRangeRequest, InternalRaftRequest, LeaseCheckpoint,
    LeaseCheckpointRequest, LeaseGrantRequest, PutRequest, RequestOp, TxnRequest,
    alarm_request::AlarmAction,
};
use kvorum_proto::ids::{MemberId, RequestId};
use kvorum_proto::membershippb::{
    Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest, DowngradeInfoSetRequest,
};
use kvorum_proto::raftpb::{self, EntryType};
use kvorum_storage::bolt;

use super::*;
use crate::apply::{Apply, ApplyInput, LocalIdentity};
use crate::cluster::{ClusterMember, Membership, MembershipChange};

const TERM: u64 = 5;

struct ExportFixture(Apply);

impl ExportFixture {
    fn new() -> Self {
        Self(Apply::new(LocalIdentity {
            member: MemberId(1),
            first_request: RequestId(1 << 48),
        }))
    }

    fn apply_entry(&mut self, kind: EntryType, data: Vec<u8>) {
        let entry = raftpb::Entry {
            r#type: Some(kind as i32),
            term: Some(TERM),
            index: Some(self.0.applied_index().0 + 1),
            data: Some(data.into()),
        };
        self.0.input(ApplyInput::Committed(vec![entry]));
        while self.0.take_effect().is_some() {}
    }

    fn apply_request(&mut self, payload: Payload) {
        let request = InternalRaftRequest {
            header: None,
            id: 7,
            payload: Some(payload),
        };
        self.apply_entry(EntryType::EntryNormal, request.encode_to_vec());
    }

    fn change_membership(&mut self, change: &MembershipChange) {
        let change = change.to_wire(0, &Membership::new());
        self.apply_entry(EntryType::EntryConfChange, change.encode_to_vec());
    }

    fn put(&mut self, key: &'static str, value: &[u8]) {
        self.apply_request(Payload::Put(put(key, value)));
    }

    fn compact(&mut self, revision: i64) {
        let physical = false;
        self.apply_request(Payload::Compaction(CompactionRequest {
            revision,
            physical,
        }));
    }

    fn grant_lease(&mut self, id: i64, ttl: i64) {
        self.apply_request(Payload::LeaseGrant(LeaseGrantRequest { ttl, id }));
    }
}

fn put(key: &'static str, value: &[u8]) -> PutRequest {
    PutRequest {
        key: key.into(),
        value: value.to_vec().into(),
        ..PutRequest::default()
    }
}

fn encode_in_chunks(backend: &BackendExport, chunk_bytes: usize) -> Vec<Vec<u8>> {
    let mut sizing = BackendSizer::new(backend);
    while sizing.step(1).unwrap() {}
    let layout = sizing.finish().unwrap();
    let mut encoding = BackendEncoder::new(backend, layout).unwrap();
    let mut chunks = Vec::new();
    while let Some(blob) = encoding.next_chunk(chunk_bytes).unwrap() {
        chunks.push(blob.to_vec());
    }
    assert_eq!(
        encoding.next_chunk(chunk_bytes).unwrap(),
        None,
        "no chunk after the end"
    );
    let length: usize = chunks.iter().map(Vec::len).sum();
    assert_eq!(
        length as u64,
        layout.file_bytes(),
        "size must match the layout"
    );
    chunks
}

/// Formats an exported database with one line per bucket and per pair.
fn dump_buckets(backend: &BackendExport) -> String {
    let file = encode_in_chunks(backend, usize::MAX).concat();
    let reader = bolt::BoltReader::open(file.as_slice()).unwrap();
    let mut dump = String::new();
    let mut buckets = reader.buckets().unwrap();
    while let Some(bucket) = buckets.next().unwrap() {
        writeln!(dump, "{}", ascii_or_hex(bucket.name())).unwrap();
        let mut pairs = reader.pairs(&bucket).unwrap();
        while let Some((key, value)) = pairs.next().unwrap() {
            let pair = format!("  {} = {}", ascii_or_hex(key), ascii_or_hex(value));
            writeln!(dump, "{}", pair.trim_end()).unwrap();
        }
    }
    dump
}

fn ascii_or_hex(bytes: &[u8]) -> String {
    if bytes.iter().all(|byte| (b' '..=b'~').contains(byte)) {
        return String::from_utf8_lossy(bytes).into_owned();
    }
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[track_caller]
fn assert_buckets(fixture: &ExportFixture, expected: &str) {
    let shown = dump_buckets(&BackendExport::new(&fixture.0));
    let expected: Vec<_> = expected
        .lines()
        .map(|line| line.strip_prefix("        ").unwrap_or(line))
        .collect();
    assert_eq!(
        shown.trim_end().lines().collect::<Vec<_>>(),
        expected[1..expected.len() - 1],
        "{shown}"
    );
}

#[test]
fn empty_state_exports_every_bucket() {
    assert_buckets(
        &ExportFixture::new(),
        r#"
        alarm
        auth
          authRevision = 0000000000000001
        authRoles
        authUsers
        cluster
        key
        lease
        members
        members_removed
        meta
          confState = {"auto_leave":false}
          consistent_index = 0000000000000000
          storageVersion = 3.7.0
          term = 0000000000000000
        "#,
    );
}

#[test]
fn metadata_buckets_are_exported_in_byte_order() {
    let mut fixture = ExportFixture::new();
    let member =
        |id, learner| ClusterMember::new(MemberId(id), vec![format!("http://m:{id}")], learner);
    for (id, learner) in [
        (0xa, false),
        (0x10, false),
        (0xb, true),
        (0xc, false),
        (0x11, false),
    ] {
        fixture.change_membership(&MembershipChange::Add(member(id, learner)));
    }
    for id in [0xc, 0x11] {
        fixture.change_membership(&MembershipChange::Remove(MemberId(id)));
    }
    fixture.apply_request(Payload::ClusterMemberAttrSet(ClusterMemberAttrSetRequest {
        member_id: 0xa,
        member_attributes: Some(Attributes {
            name: "ten".to_owned(),
            client_urls: vec!["http://c".to_owned()],
        }),
    }));
    let ver = "3.7.0".to_owned();
    fixture.apply_request(Payload::ClusterVersionSet(ClusterVersionSetRequest { ver }));
    let (enabled, ver) = (true, "3.6.0".to_owned());
    fixture.apply_request(Payload::DowngradeInfoSet(DowngradeInfoSetRequest {
        enabled,
        ver,
    }));
    for id in [-2, 9, 1 << 40] {
        fixture.grant_lease(id, 1000);
    }
    fixture.apply_request(Payload::LeaseCheckpoint(LeaseCheckpointRequest {
        checkpoints: vec![LeaseCheckpoint {
            id: 9,
            remaining_ttl: 77,
        }],
    }));
    // Alarms come last, because `CORRUPT` blocks lease grants.
    for alarm in [2, 1] {
        fixture.apply_request(Payload::Alarm(AlarmRequest {
            action: AlarmAction::Activate as i32,
            member_id: 0xa,
            alarm,
        }));
    }
    assert_buckets(
        &fixture,
        r#"
        alarm
          080a1001 =
          080a1002 =
        auth
          authRevision = 0000000000000001
        authRoles
        authUsers
        cluster
          clusterVersion = 3.7.0
          downgrade = {"target-version":"3.6.0","enabled":true}
        key
        lease
          0000000000000009 = 080910e807184d
          0000010000000000 = 0880808080802010e807
          fffffffffffffffe = 08feffffffffffffffff0110e807
        members
          10 = {"id":16,"peerURLs":["http://m:16"]}
          a = {"id":10,"peerURLs":["http://m:10"],"name":"ten","clientURLs":["http://c"]}
          b = {"id":11,"peerURLs":["http://m:11"],"isLearner":true}
        members_removed
          11 = removed
          c = removed
        meta
          confState = {"voters":[10,16],"learners":[11],"auto_leave":false}
          consistent_index = 0000000000000010
          storageVersion = 3.7.0
          term = 0000000000000005
        "#,
    );
}

#[test]
fn exported_database_format_follows_the_cluster_version() {
    let check = |version: Option<&str>, expected: &[&str]| {
        let mut fixture = ExportFixture::new();
        if let Some(ver) = version.map(str::to_owned) {
            fixture.apply_request(Payload::ClusterVersionSet(ClusterVersionSetRequest { ver }));
        }
        let (enabled, ver) = (true, "3.6.0".to_owned());
        fixture.apply_request(Payload::DowngradeInfoSet(DowngradeInfoSetRequest {
            enabled,
            ver,
        }));
        let shown = dump_buckets(&BackendExport::new(&fixture.0).with_cluster_format_version());
        let versions = ["clusterVersion", "storageVersion", "downgrade"];
        let versions = shown
            .lines()
            .filter(|line| versions.iter().any(|name| line.contains(name)));
        let found: Vec<&str> = versions.map(str::trim).collect();
        assert_eq!(found, expected, "{version:?}");
        assert!(shown.contains("confState"), "{shown}");
    };
    let downgrade = r#"downgrade = {"target-version":"3.6.0","enabled":true}"#;
    check(None, &[]);
    check(Some("3.0.0"), &["clusterVersion = 3.0.0"]);
    check(Some("3.5.0"), &["clusterVersion = 3.5.0"]);
    for version in ["3.6.0", "3.7.0"] {
        let [cluster, storage] =
            ["cluster", "storage"].map(|it| format!("{it}Version = {version}"));
        check(Some(version), &[&cluster, downgrade, &storage]);
    }
}

#[test]
fn key_bucket_omits_compacted_revisions() {
    let mut fixture = ExportFixture::new();
    fixture.put("a", b"1");
    fixture.put("b", b"1");
    let puts = [("a", b"2"), ("c", b"2")].map(|(key, value)| RequestOp {
        request: Some(Request::RequestPut(put(key, value))),
    });
    fixture.apply_request(Payload::Txn(TxnRequest {
        success: puts.to_vec(),
        ..TxnRequest::default()
    }));
    fixture.compact(4);
    fixture.apply_request(Payload::DeleteRange(DeleteRangeRequest {
        key: "b".into(),
        ..DeleteRangeRequest::default()
    }));
    assert!(fixture.0.compaction_pending(), "nothing was removed yet");
    assert_buckets(
        &fixture,
        r#"
        alarm
        auth
          authRevision = 0000000000000001
        authRoles
        authUsers
        cluster
        key
          00000000000000035f0000000000000000 = 0a01621003180320012a0131
          00000000000000045f0000000000000000 = 0a01611002180420022a0132
          00000000000000045f0000000000000001 = 0a01631004180420012a0132
          00000000000000055f000000000000000074 = 0a0162
        lease
        members
        members_removed
        meta
          confState = {"auto_leave":false}
          consistent_index = 0000000000000005
          finishedCompactRev = 00000000000000045f0000000000000000
          scheduledCompactRev = 00000000000000045f0000000000000000
          storageVersion = 3.7.0
          term = 0000000000000005
        "#,
    );
}

#[test]
fn chunk_size_does_not_change_exported_database() {
    let mut fixture = ExportFixture::new();
    for length in [3, 70_000, 0, 5_000] {
        fixture.put("k", &vec![length as u8; length]);
    }
    let backend = BackendExport::new(&fixture.0);
    let whole = encode_in_chunks(&backend, usize::MAX).concat();
    for chunk_bytes in [1, 4_095, 4_096, 32_768, whole.len()] {
        let chunks = encode_in_chunks(&backend, chunk_bytes);
        let (last, others) = chunks.split_last().unwrap();
        assert!(others.iter().all(|chunk| chunk.len() == chunk_bytes));
        assert!((1..=chunk_bytes).contains(&last.len()));
        assert!(chunks.concat() == whole, "chunk size {chunk_bytes}");
    }
}

#[test]
fn database_export_excludes_entries_applied_after_capture() {
    let mut fixture = ExportFixture::new();
    fixture.grant_lease(1, 10);
    for number in 0..200_u8 {
        fixture.put("k", &[number; 100]);
    }
    fixture.compact(50);
    let backend = BackendExport::new(&fixture.0);
    let before = encode_in_chunks(&backend, usize::MAX);
    fixture.grant_lease(2, 10);
    fixture.put("other", b"1");
    fixture.compact(150);
    while fixture.0.compaction_pending() {
        fixture.0.input(ApplyInput::CompactStep { records_max: 7 });
    }
    assert!(
        encode_in_chunks(&backend, usize::MAX) == before,
        "later writes changed the export"
    );
    assert!(encode_in_chunks(&BackendExport::new(&fixture.0), usize::MAX) != before);
}
