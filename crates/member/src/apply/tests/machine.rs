//! Tests for effect ordering, reads and gaps in the log.

use kvorum_proto::ids::{LogIndex, Term};

use super::*;
use crate::consensus::ReadToken;

fn drain_effect_names(apply: &mut Apply) -> Vec<&'static str> {
    let kind = |effect| match effect {
        ApplyEffect::Published(_) => "published",
        ApplyEffect::Events(_) => "events",
        ApplyEffect::Reply { .. } => "reply",
        ApplyEffect::ReadReady(_) => "read",
        ApplyEffect::Applied(_) => "applied",
        ApplyEffect::Stop(_) => "stop",
        _ => "other",
    };
    std::iter::from_fn(|| apply.take_effect())
        .map(kind)
        .collect()
}

fn put_entry(index: u64) -> raftpb::Entry {
    let id = RequestId(FIRST_REQUEST_ID.0 + index);
    raft_entry(
        index,
        EntryType::EntryNormal,
        encode_request(id, Payload::Put(put("a", "1"))),
    )
}

#[test]
fn applied_batch_publishes_view_before_events_and_replies() {
    let mut apply = Apply::new(local_identity());
    apply.input(ApplyInput::Committed(vec![put_entry(1), put_entry(2)]));
    let expected = ["published", "events", "reply", "events", "reply", "applied"];
    assert_eq!(drain_effect_names(&mut apply), expected);
}

#[test]
fn empty_entry_advances_only_index_and_term() {
    let mut fixture = ApplyFixture::new();
    fixture.apply_entry(EntryType::EntryNormal, Vec::new());
    let view = fixture.apply.read_view();
    assert_eq!((view.applied, view.term), (LogIndex(1), Term(2)));
    assert_eq!(view.keys.current_revision(), 1);
    assert!(fixture.take_effects().is_empty());
}

#[test]
fn read_waits_until_its_index_is_applied() {
    let mut apply = Apply::new(local_identity());
    let read = |index| ApplyInput::ReadAt {
        tokens: vec![ReadToken(index)],
        index: LogIndex(index),
    };
    apply.input(read(0));
    assert_eq!(drain_effect_names(&mut apply), ["read"]);
    apply.input(read(2));
    apply.input(read(1));
    assert!(drain_effect_names(&mut apply).is_empty());
    apply.input(ApplyInput::Committed(vec![put_entry(1)]));
    assert_eq!(
        drain_effect_names(&mut apply),
        ["published", "events", "reply", "read", "applied"]
    );
    apply.input(ApplyInput::Committed(vec![put_entry(2)]));
    assert_eq!(
        drain_effect_names(&mut apply),
        ["published", "events", "reply", "read", "applied"]
    );
}

#[test]
fn skipped_or_repeated_log_index_stops_apply() {
    for second in [1, 3] {
        let mut apply = Apply::new(local_identity());
        apply.input(ApplyInput::Committed(vec![put_entry(1), put_entry(second)]));
        let kinds = drain_effect_names(&mut apply);
        assert_eq!(kinds, ["published", "events", "reply", "applied", "stop"]);
        assert_eq!(apply.applied_index(), LogIndex(1));
    }
}

#[test]
fn only_proposals_from_this_process_get_replies() {
    let other_member = RequestId(0xabce << 48 | 5_000);
    let last_run = RequestId(FIRST_REQUEST_ID.0 - 1);
    for (id, waits) in [
        (FIRST_REQUEST_ID, true),
        (last_run, false),
        (other_member, false),
    ] {
        assert_eq!(local_identity().is_own_proposal(id), waits);
        let mut fixture = ApplyFixture::new();
        let data = encode_request(id, Payload::Put(put("a", "1")));
        assert_eq!(
            fixture.apply_entry(EntryType::EntryNormal, data).is_some(),
            waits
        );
        // Older releases store the request ID outside the request header.
        let plain = InternalRaftRequest {
            id: id.0,
            payload: Some(Payload::Put(put("a", "1"))),
            header: None,
        };
        assert_eq!(
            fixture
                .apply_entry(EntryType::EntryNormal, plain.encode_to_vec())
                .is_some(),
            waits
        );
    }
}

#[test]
fn defragment_shrinks_the_reported_size() {
    use kvorum_proto::etcdserverpb::CompactionRequest;
    let mut fixture = ApplyFixture::new();
    for _ in 0..3 {
        fixture.apply_ok(Payload::Put(put("a", &"x".repeat(1_000))));
    }
    let full = fixture.apply.store_sizes();
    fixture.apply_ok(Payload::Compaction(CompactionRequest {
        revision: 4,
        physical: false,
    }));
    let compacted = fixture.apply.store_sizes();
    assert!(compacted.in_use_bytes < full.in_use_bytes);
    assert_eq!(compacted.total_bytes, full.total_bytes);
    fixture.input_and_take_reply(ApplyInput::Defragment);
    assert_eq!(
        fixture.apply.store_sizes().total_bytes,
        compacted.in_use_bytes
    );
}
