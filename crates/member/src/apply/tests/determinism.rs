//! Tests that the same log produces the same state on every member.

use kvorum_mvcc::{SegmentEncoder, StoreJob};
use kvorum_proto::etcdserverpb::{
    AlarmRequest, CompactionRequest, LeaseCheckpoint, LeaseCheckpointRequest, LeaseRevokeRequest,
};
use kvorum_proto::membershippb::ClusterVersionSetRequest;
use kvorum_storage::checkpoint::{ListedSegment, Manifest};
use kvorum_storage::segment::{Segment, SegmentChunk};
use proptest::prelude::*;

use super::*;
use crate::checkpoint::{capture_checkpoint, decode_checkpoint};
use crate::cluster::{ClusterMember, Membership, MembershipChange};

pub(super) fn arbitrary_key() -> impl Strategy<Value = String> {
    proptest::sample::select(vec!["a", "b", "c", "d", "e"]).prop_map(str::to_owned)
}

pub(super) fn arbitrary_put() -> impl Strategy<Value = PutRequest> {
    (arbitrary_key(), 0..4_i64, any::<[bool; 3]>()).prop_map(|(key, lease, flags)| PutRequest {
        prev_kv: flags[0],
        ignore_value: flags[1] && flags[2],
        ignore_lease: flags[1] && !flags[2],
        ..put_with_lease(&key, lease)
    })
}

fn arbitrary_operation() -> impl Strategy<Value = Request> {
    prop_oneof![
        arbitrary_put().prop_map(Request::RequestPut),
        (arbitrary_key(), arbitrary_key())
            .prop_map(|(a, b)| Request::RequestDeleteRange(delete(&a, &b))),
        (arbitrary_key(), 0..9_i64).prop_map(|(key, at)| Request::RequestRange(range(&key, at))),
    ]
}

fn arbitrary_txn() -> impl Strategy<Value = TxnRequest> {
    let plain = proptest::collection::vec(arbitrary_operation(), 0..4).prop_map(unconditional_txn);
    plain.prop_recursive(2, 8, 2, |nested| {
        let operations = proptest::collection::vec(arbitrary_operation(), 0..3);
        (operations, nested).prop_map(|(mut operations, nested)| {
            operations.push(Request::RequestTxn(nested));
            unconditional_txn(operations)
        })
    })
}

pub(super) fn arbitrary_payload() -> impl Strategy<Value = Payload> {
    prop_oneof![
        6 => arbitrary_put().prop_map(Payload::Put),
        2 => (arbitrary_key(), arbitrary_key()).prop_map(|(a, b)| Payload::DeleteRange(delete(&a, &b))),
        4 => arbitrary_txn().prop_map(Payload::Txn),
        2 => (0..12_i64, any::<bool>()).prop_map(|(revision, physical)| {
            Payload::Compaction(CompactionRequest { revision, physical })
        }),
        3 => (0..4_i64, 1..9_i64)
            .prop_map(|(id, ttl)| Payload::LeaseGrant(LeaseGrantRequest { ttl, id })),
        2 => (1..4_i64).prop_map(|id| Payload::LeaseRevoke(LeaseRevokeRequest { id })),
        1 => (1..4_i64, 0..4_i64).prop_map(|(id, remaining_ttl)| {
            let checkpoints = vec![LeaseCheckpoint { id, remaining_ttl }];
            Payload::LeaseCheckpoint(LeaseCheckpointRequest { checkpoints })
        }),
        1 => (0..3_i32, 0..3_i32).prop_map(|(action, alarm)| {
            Payload::Alarm(AlarmRequest { action, member_id: 7, alarm })
        }),
        1 => Just(Payload::ClusterVersionSet(ClusterVersionSetRequest { ver: "3.7.0".to_owned() })),
    ]
}

fn arbitrary_entry() -> impl Strategy<Value = (EntryType, Vec<u8>)> {
    let id = prop_oneof![
        Just(FIRST_REQUEST_ID.0),
        Just(FIRST_REQUEST_ID.0 - 1),
        Just(PEER_REQUEST_ID.0)
    ];
    let normal = (id, arbitrary_payload()).prop_map(|(id, payload)| {
        (
            EntryType::EntryNormal,
            encode_request(RequestId(id), payload),
        )
    });
    let change = (1..4_u64, 0..3).prop_map(|(id, kind)| {
        let member = ClusterMember::new(MemberId(id), vec![format!("http://{id}")], kind == 1);
        let change = if kind == 2 {
            MembershipChange::Remove(member.id())
        } else {
            MembershipChange::Add(member)
        };
        let wire = change.to_wire(FIRST_REQUEST_ID.0, &Membership::new());
        (EntryType::EntryConfChange, wire.encode_to_vec())
    });
    prop_oneof![12 => normal, 1 => change, 1 => Just((EntryType::EntryNormal, Vec::new()))]
}

const PEER_REQUEST_ID: RequestId = RequestId(0x1111 << 48 | 7);

/// Applies a log in batches of the given lengths, with compaction steps in between.
fn apply_in_batches(
    log: &[raftpb::Entry],
    local: LocalIdentity,
    batches: &[usize],
    records_max: usize,
) -> Apply {
    let mut apply = Apply::new(local);
    let mut rest = log;
    for length in batches.iter().cycle() {
        if rest.is_empty() {
            break;
        }
        let (batch, later) = rest.split_at((*length).min(rest.len()));
        rest = later;
        apply.input(ApplyInput::Committed(batch.to_vec()));
        if records_max > 0 {
            apply.input(ApplyInput::CompactStep { records_max });
        }
        while let Some(effect) = apply.take_effect() {
            assert!(!matches!(effect, ApplyEffect::Stop(_)), "{effect:?}");
        }
    }
    apply
}

proptest! {
    #[test]
    fn the_same_log_gives_the_same_state(
        entries in proptest::collection::vec(arbitrary_entry(), 1..60),
        // Long batches prefetch their keys, in several groups.
        batches in proptest::collection::vec(prop_oneof![1..6_usize, 6..40_usize], 1..6),
        records_max in 1..9_usize,
    ) {
        let log: Vec<_> = (1..).zip(entries)
            .map(|(index, (kind, data))| raft_entry(index, kind, data))
            .collect();
        let here = apply_in_batches(&log, local_identity(), &[1], 0);
        here.check_invariants();
        let there = LocalIdentity { member: MemberId(1), first_request: PEER_REQUEST_ID };
        let elsewhere = apply_in_batches(&log, there, &batches, records_max);
        elsewhere.check_invariants();
        prop_assert_eq!(here.digest(), elsewhere.digest());
    }
}

/// Encodes a segment in memory. Returns `None` if it would be empty.
fn build_segment(mut image: SegmentEncoder) -> Option<Segment> {
    let mut file = Vec::new();
    loop {
        match image.next_chunk(64).unwrap() {
            SegmentChunk::Chunk(bytes) => file.extend_from_slice(&bytes),
            SegmentChunk::Last(bytes) => {
                file.extend_from_slice(&bytes);
                return Some(Segment::open(image.id(), file.into()).unwrap());
            }
            SegmentChunk::Empty => return None,
        }
    }
}

/// Runs the store's pending segment writes. Segments are never deleted during a test.
fn write_pending_segments(apply: &mut Apply, files: &mut Vec<Segment>) {
    while let Some(job) = apply.store_mut().take_job() {
        if let StoreJob::Write(image) = job {
            let id = image.id();
            let segment = build_segment(image);
            files.extend(segment.clone());
            apply.on_segment_written(id, segment);
        }
    }
}

fn checkpoint_and_restore(apply: &mut Apply, files: &mut Vec<Segment>) -> Apply {
    let sealed = capture_checkpoint(apply);
    write_pending_segments(apply, files);
    let file = |id| files.iter().find(|file| file.id() == id).unwrap().clone();
    let segments: Vec<Segment> = sealed.segments.iter().map(|id| file(*id)).collect();
    let manifest = Manifest {
        index: sealed.index,
        term: sealed.term,
        next_segment: sealed.next_segment,
        segments: segments.iter().map(ListedSegment::from_segment).collect(),
        body: sealed.body,
    };
    let manifest = Manifest::decode(&manifest.encode().into()).unwrap();
    let loaded = decode_checkpoint(manifest, segments).unwrap();
    loaded.into_state(apply.local_identity())
}

fn assert_same_state(one: &Apply, other: &Apply) {
    assert_eq!(one.digest(), other.digest());
    assert_eq!(one.applied_index(), other.applied_index());
    assert_eq!(one.cluster(), other.cluster());
    assert_eq!(one.grants(), other.grants());
    assert_eq!(one.store_sizes(), other.store_sizes());
    assert_eq!(one.conf_state(), other.conf_state());
    let (one, other) = (one.read_view(), other.read_view());
    assert_eq!(one.term, other.term);
    for revision in -1..=one.keys.current_revision() {
        let hashes = (one.keys.hash_kv(revision), other.keys.hash_kv(revision));
        assert_eq!(hashes.0, hashes.1, "hash at {revision}");
    }
}

proptest! {
    #[test]
    fn state_restored_from_checkpoint_behaves_like_the_original(
        entries in proptest::collection::vec(arbitrary_entry(), 1..80),
        cut in any::<prop::sample::Index>(),
        seal_bytes in prop_oneof![Just(1_u64), 1..400_u64],
        records_max in 1..9_usize,
    ) {
        let log: Vec<_> = (1..).zip(entries)
            .map(|(index, (kind, data))| raft_entry(index, kind, data))
            .collect();
        let (front, back) = log.split_at(1 + cut.index(log.len()));
        let mut files = Vec::new();
        let mut here = Apply::new(local_identity());
        here.store_mut().set_flush_threshold_bytes(seal_bytes);
        for entry in front {
            here.input(ApplyInput::Committed(vec![entry.clone()]));
            here.input(ApplyInput::CompactStep { records_max });
            here.store_mut().try_start_merge();
            write_pending_segments(&mut here, &mut files);
        }
        while here.compaction_pending() {
            here.input(ApplyInput::CompactStep { records_max });
        }
        here.check_invariants();
        let mut there = checkpoint_and_restore(&mut here, &mut files);
        there.check_invariants();
        assert_same_state(&here, &there);
        for entry in back {
            for apply in [&mut here, &mut there] {
                apply.input(ApplyInput::Committed(vec![entry.clone()]));
                apply.input(ApplyInput::CompactStep { records_max });
                apply.store_mut().try_start_merge();
                write_pending_segments(apply, &mut files);
            }
        }
        for apply in [&mut here, &mut there] {
            while apply.compaction_pending() {
                apply.input(ApplyInput::CompactStep { records_max });
            }
            apply.check_invariants();
        }
        assert_same_state(&here, &there);
    }
}

/// Raft logs that differ only in their last entry must produce different state digests.
#[test]
fn different_states_have_different_digests() {
    let lease = |id, ttl| Payload::LeaseGrant(LeaseGrantRequest { ttl, id });
    let checkpoint = |remaining_ttl| {
        let checkpoints = vec![LeaseCheckpoint {
            id: 1,
            remaining_ttl,
        }];
        Payload::LeaseCheckpoint(LeaseCheckpointRequest { checkpoints })
    };
    let alarm = |alarm| {
        Payload::Alarm(AlarmRequest {
            action: 1,
            member_id: 1,
            alarm,
        })
    };
    let version = |ver: &str| {
        Payload::ClusterVersionSet(ClusterVersionSetRequest {
            ver: ver.to_owned(),
        })
    };
    let compaction = |revision| {
        Payload::Compaction(CompactionRequest {
            revision,
            physical: false,
        })
    };
    let last_requests = [
        Payload::Range(range("a", 0)),
        Payload::Put(put("a", "1")),
        Payload::Put(put_with_lease("a", 1)),
        lease(2, 5),
        lease(2, 6),
        checkpoint(1),
        checkpoint(2),
        alarm(1),
        alarm(2),
        version("3.6.0"),
        version("3.7.0"),
        compaction(0),
        compaction(1),
    ];
    let mut seen = std::collections::BTreeMap::new();
    for last in last_requests {
        let mut fixture = ApplyFixture::new();
        fixture.grant_lease(1);
        fixture.apply_ok(last.clone());
        let same = seen.insert(fixture.apply.digest().to_string(), last.clone());
        assert_eq!(same, None, "{last:?}");
    }
}
