//! Tests for puts, deletes, transactions and compactions.

use kvorum_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvorum_proto::etcdserverpb::{CompactionRequest, Compare};

use super::*;
use crate::apply::TxnOpResult;

#[track_caller]
fn revision_and_previous_value(response: ApplyResponse) -> (i64, Option<Vec<u8>>) {
    let ApplyResponse::Put(put) = response else {
        panic!("{response:?}")
    };
    (put.revision, put.previous.map(|pair| pair.value().to_vec()))
}

#[track_caller]
fn unwrap_txn_result(response: ApplyResponse) -> crate::apply::TxnResult {
    let ApplyResponse::Txn(txn) = response else {
        panic!("{response:?}")
    };
    txn
}

#[test]
fn put_returns_previous_value_only_with_prev_kv() {
    let mut fixture = ApplyFixture::new();
    let with_prev_kv = |value| {
        Payload::Put(PutRequest {
            prev_kv: true,
            ..put("a", value)
        })
    };
    assert_eq!(
        revision_and_previous_value(fixture.apply_ok(with_prev_kv("1"))),
        (2, None)
    );
    assert_eq!(
        revision_and_previous_value(fixture.apply_ok(with_prev_kv("2"))),
        (3, Some(b"1".to_vec()))
    );
    assert_eq!(
        revision_and_previous_value(fixture.apply_ok(Payload::Put(put("a", "3")))),
        (4, None)
    );
}

#[test]
fn put_can_keep_existing_value_or_lease() {
    let mut fixture = ApplyFixture::new();
    fixture.grant_lease(7);
    let keep_value = PutRequest {
        ignore_value: true,
        ..put_with_lease("a", 7)
    };
    let keep_value = PutRequest {
        value: Bytes::new(),
        ..keep_value
    };
    let keep_lease = PutRequest {
        ignore_lease: true,
        ..put("a", "2")
    };
    for missing in [&keep_value, &keep_lease] {
        assert_eq!(
            fixture.apply_expecting_error(Payload::Put(missing.clone())),
            RequestError::KeyNotFound
        );
    }
    fixture.apply_ok(Payload::Put(put("a", "1")));
    fixture.apply_ok(Payload::Put(keep_value));
    assert_eq!(fixture.value("a"), Some(b"1".to_vec()));
    assert_eq!(
        fixture
            .apply
            .grants()
            .lease(kvorum_proto::ids::LeaseId(7))
            .unwrap()
            .keys()
            .count(),
        1
    );
    fixture.apply_ok(Payload::Put(keep_lease));
    assert_eq!(fixture.value("a"), Some(b"2".to_vec()));
    assert_eq!(
        fixture
            .apply
            .grants()
            .lease(kvorum_proto::ids::LeaseId(7))
            .unwrap()
            .keys()
            .count(),
        1
    );
    fixture.apply_ok(Payload::Put(put("a", "3")));
    assert_eq!(
        fixture
            .apply
            .grants()
            .lease(kvorum_proto::ids::LeaseId(7))
            .unwrap()
            .keys()
            .count(),
        0
    );
}

#[test]
fn put_with_unknown_lease_writes_nothing() {
    let mut fixture = ApplyFixture::new();
    assert_eq!(
        fixture.apply_expecting_error(Payload::Put(put_with_lease("a", 9))),
        RequestError::LeaseNotFound
    );
    let txn = unconditional_txn(vec![
        Request::RequestPut(put("b", "1")),
        Request::RequestPut(put_with_lease("a", 9)),
    ]);
    assert_eq!(
        fixture.apply_expecting_error(Payload::Txn(txn)),
        RequestError::LeaseNotFound
    );
    assert_eq!(fixture.value("b"), None);
}

#[test]
fn deleting_missing_keys_keeps_the_revision() {
    let mut fixture = ApplyFixture::new();
    fixture.apply_ok(Payload::Put(put("a", "1")));
    let reply = |response| {
        let ApplyResponse::DeleteRange(delete) = response else {
            panic!("{response:?}")
        };
        (delete.revision, delete.deleted, delete.previous.len())
    };
    assert_eq!(
        reply(fixture.apply_ok(Payload::DeleteRange(delete("x", "z")))),
        (2, 0, 0)
    );
    let with_prev_kv = DeleteRangeRequest {
        prev_kv: true,
        ..delete("a", "\0")
    };
    assert_eq!(
        reply(fixture.apply_ok(Payload::DeleteRange(with_prev_kv))),
        (3, 1, 1)
    );
}

/// Runs transaction comparisons against `k` (value "b", created at 2, modified at 3, version 2, lease 7) and
/// a missing key.
#[test]
fn txn_comparisons_match_etcd() {
    use CompareResult::{Equal, Greater, Less, NotEqual};
    use CompareTarget::{Create, Lease, Mod, Value, Version};
    let mut fixture = ApplyFixture::new();
    fixture.grant_lease(7);
    fixture.apply_ok(Payload::Put(put_with_lease("k", 7)));
    fixture.apply_ok(Payload::Put(PutRequest {
        value: bytes("b"),
        ..put_with_lease("k", 7)
    }));
    let mut check = |key: &str, end: &str, target: i32, result: i32, given, expected: bool| {
        let compare = Compare {
            key: bytes(key),
            range_end: bytes(end),
            target,
            result,
            target_union: given,
        };
        let txn = TxnRequest {
            compare: vec![compare],
            ..TxnRequest::default()
        };
        let succeeded = unwrap_txn_result(fixture.apply_ok(Payload::Txn(txn.clone()))).succeeded;
        assert_eq!(succeeded, expected, "{txn:?}");
    };
    type OperandConstructor = fn(i64) -> TargetUnion;
    let numbers: [(CompareTarget, OperandConstructor, i64); 4] = [
        (Version, TargetUnion::Version, 2),
        (Create, TargetUnion::CreateRevision, 2),
        (Mod, TargetUnion::ModRevision, 3),
        (Lease, TargetUnion::Lease, 7),
    ];
    for (target, union, stored) in numbers {
        let results = [(Equal, 0), (Greater, -1), (Less, 1), (NotEqual, 1)];
        for (result, off) in results {
            check(
                "k",
                "",
                target as i32,
                result as i32,
                Some(union(stored + off)),
                true,
            );
            let wrong = if result == Equal { 1 } else { 0 };
            check(
                "k",
                "",
                target as i32,
                result as i32,
                Some(union(stored + wrong)),
                false,
            );
        }
        // In a comparison, a missing key counts as zero, as does an operand of the wrong type.
        check("x", "", target as i32, Equal as i32, Some(union(0)), true);
        check("x", "", target as i32, Equal as i32, None, true);
        check(
            "k",
            "",
            target as i32,
            Greater as i32,
            Some(TargetUnion::Value(bytes("9"))),
            true,
        );
    }
    let value = |text| Some(TargetUnion::Value(bytes(text)));
    check("k", "", Value as i32, Equal as i32, value("b"), true);
    check("k", "", Value as i32, Greater as i32, value("azz"), true);
    check("k", "", Value as i32, Less as i32, value("c"), true);
    check("k", "", Value as i32, NotEqual as i32, value("b"), false);
    // Value comparisons always fail for a missing key.
    check("x", "", Value as i32, NotEqual as i32, value("b"), false);
    check("x", "z", Value as i32, NotEqual as i32, value("b"), false);
    // An unknown comparison operator always succeeds; an unknown target compares as equal.
    check("k", "", Value as i32, 9, value("x"), true);
    check("k", "", 9, Equal as i32, value("x"), true);
    check("k", "", 9, NotEqual as i32, value("x"), false);
    // Every key in a range must match. An empty range is treated as a missing key.
    check(
        "a",
        "\0",
        Version as i32,
        Greater as i32,
        Some(TargetUnion::Version(1)),
        true,
    );
    check(
        "l",
        "\0",
        Version as i32,
        Equal as i32,
        Some(TargetUnion::Version(0)),
        true,
    );
}

fn compare_version_equals(key: &str, version: i64) -> Compare {
    Compare {
        key: bytes(key),
        target_union: Some(TargetUnion::Version(version)),
        ..Compare::default()
    }
}

#[test]
fn txn_range_comparison_requires_every_key_to_match() {
    let mut fixture = ApplyFixture::new();
    for key in ["a", "b", "b"] {
        fixture.apply_ok(Payload::Put(put(key, "1")));
    }
    let compare = Compare {
        range_end: bytes("z"),
        ..compare_version_equals("a", 1)
    };
    let txn = TxnRequest {
        compare: vec![compare],
        ..TxnRequest::default()
    };
    assert!(!unwrap_txn_result(fixture.apply_ok(Payload::Txn(txn))).succeeded);
}

#[test]
fn txn_uses_one_revision_and_reads_own_writes() {
    let mut fixture = ApplyFixture::new();
    fixture.apply_ok(Payload::Put(put("old", "1")));
    let txn = unconditional_txn(vec![
        Request::RequestRange(range("a", 0)),
        Request::RequestPut(put("a", "1")),
        Request::RequestRange(range("a", 0)),
        Request::RequestRange(range("a", 2)),
        Request::RequestDeleteRange(delete("old", "")),
        Request::RequestPut(put("b", "1")),
    ]);
    let reply = unwrap_txn_result(fixture.apply_ok(Payload::Txn(txn)));
    let seen: Vec<_> = reply
        .responses
        .iter()
        .map(|response| match response {
            TxnOpResult::Range(Some(range)) => (range.revision, range.reply.count),
            TxnOpResult::Put(put) => (put.revision, -1),
            TxnOpResult::DeleteRange(delete) => (delete.revision, delete.deleted),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(seen, [(2, 0), (3, -1), (3, 1), (3, 0), (3, 1), (3, -1)]);
    assert_eq!((reply.revision, fixture.revision()), (3, 3));
    let batches: Vec<_> = fixture
        .take_effects()
        .into_iter()
        .filter_map(|effect| match effect {
            ApplyEffect::Events(batch) => Some((batch.revision, batch.events.len())),
            _ => None,
        })
        .collect();
    assert_eq!(batches, [(2, 1), (3, 3)]);
}

#[test]
fn nested_comparisons_see_the_state_before_the_transaction() {
    let mut fixture = ApplyFixture::new();
    let nested = TxnRequest {
        compare: vec![compare_version_equals("a", 0)],
        success: vec![txn_op(Request::RequestPut(put("b", "as before")))],
        failure: vec![txn_op(Request::RequestPut(put("b", "too late")))],
    };
    let after = TxnRequest {
        compare: vec![compare_version_equals("a", 1)],
        success: vec![txn_op(Request::RequestPut(put("c", "too late")))],
        failure: vec![txn_op(Request::RequestPut(put("c", "as before")))],
    };
    let txn = unconditional_txn(vec![
        Request::RequestPut(put("a", "1")),
        Request::RequestTxn(nested),
        Request::RequestTxn(after),
    ]);
    let reply = unwrap_txn_result(fixture.apply_ok(Payload::Txn(txn)));
    assert_eq!(fixture.value("b"), Some(b"as before".to_vec()));
    assert_eq!(fixture.value("c"), Some(b"as before".to_vec()));
    let TxnOpResult::Txn(nested) = &reply.responses[1] else {
        panic!("{reply:?}")
    };
    assert_eq!(
        (nested.revision, nested.succeeded, nested.responses.len()),
        (0, true, 1)
    );
}

#[test]
fn reused_txn_buffers_do_not_leak_operations() {
    let mut fixture = ApplyFixture::new();
    let first = TxnRequest {
        compare: vec![compare_version_equals("a", 7)],
        success: vec![txn_op(Request::RequestPut(put("a", "1")))],
        failure: vec![txn_op(Request::RequestPut(put("b", "1")))],
    };
    assert!(!unwrap_txn_result(fixture.apply_ok(Payload::Txn(first))).succeeded);
    let second = unconditional_txn(vec![Request::RequestPut(put("c", "1"))]);
    let reply = unwrap_txn_result(fixture.apply_ok(Payload::Txn(second)));
    assert_eq!((reply.succeeded, reply.responses.len()), (true, 1));
    let third = unwrap_txn_result(fixture.apply_ok(Payload::Txn(TxnRequest::default())));
    assert_eq!((third.succeeded, third.responses.len()), (true, 0));
    let found = ["a", "b", "c"].map(|key| fixture.value(key).is_some());
    assert_eq!((found, fixture.revision()), ([false, true, true], 3));
}

#[test]
fn a_transaction_that_changes_nothing_keeps_the_revision() {
    let mut fixture = ApplyFixture::new();
    fixture.apply_ok(Payload::Put(put("a", "1")));
    let txn = unconditional_txn(vec![Request::RequestDeleteRange(delete("x", ""))]);
    assert_eq!(
        unwrap_txn_result(fixture.apply_ok(Payload::Txn(txn))).revision,
        2
    );
    assert_eq!(fixture.revision(), 2);
}

#[test]
fn invalid_range_revision_fails_the_whole_txn() {
    let mut fixture = ApplyFixture::new();
    for _ in 0..4 {
        fixture.apply_ok(Payload::Put(put("a", "1")));
    }
    let check = |fixture: &mut ApplyFixture, revision, expected: Option<RequestError>| {
        let txn = unconditional_txn(vec![
            Request::RequestPut(put("b", "1")),
            Request::RequestTxn(unconditional_txn(vec![Request::RequestRange(range(
                "a", revision,
            ))])),
        ]);
        match expected {
            Some(error) => assert_eq!(fixture.apply_expecting_error(Payload::Txn(txn)), error),
            None => drop(fixture.apply_ok(Payload::Txn(txn))),
        }
    };
    let future = RequestError::FutureRevision {
        asked: 6,
        current: 5,
    };
    check(&mut fixture, 6, Some(future));
    check(&mut fixture, 5, None);
    let compacted = |asked, compacted| Some(RequestError::Compacted { asked, compacted });
    check(&mut fixture, -1, None);
    check(&mut fixture, -2, compacted(-2, -1));
    fixture.apply_ok(Payload::Compaction(CompactionRequest {
        revision: 4,
        physical: false,
    }));
    check(&mut fixture, 3, compacted(3, 4));
    check(&mut fixture, -1, compacted(-1, 4));
    check(&mut fixture, 4, None);
    check(&mut fixture, 0, None);
}

/// An unbounded delete passes the duplicate key check. etcd crashes if a put with `ignore_value` follows it.
#[test]
fn ignore_value_fails_after_delete_in_same_txn() {
    let mut fixture = ApplyFixture::new();
    fixture.apply_ok(Payload::Put(put("b", "1")));
    let keep = PutRequest {
        ignore_value: true,
        ..put("b", "")
    };
    let delete = Request::RequestDeleteRange(delete("a", "\0"));
    let after = unconditional_txn(vec![delete.clone(), Request::RequestPut(keep.clone())]);
    assert_eq!(
        fixture.apply_expecting_error(Payload::Txn(after)),
        RequestError::KeyNotFound
    );
    assert_eq!(fixture.value("b"), Some(b"1".to_vec()));
    let nested = unconditional_txn(vec![
        Request::RequestTxn(unconditional_txn(vec![delete.clone()])),
        Request::RequestPut(keep.clone()),
    ]);
    assert_eq!(
        fixture.apply_expecting_error(Payload::Txn(nested)),
        RequestError::KeyNotFound
    );
    let again = unconditional_txn(vec![
        delete,
        Request::RequestPut(put("b", "2")),
        Request::RequestPut(keep),
    ]);
    fixture.apply_ok(Payload::Txn(again));
    assert_eq!(fixture.value("b"), Some(b"2".to_vec()));
    // Only keys at or after the start of the delete are gone, and a bounded delete counts too.
    fixture.apply_ok(Payload::Put(put("0", "1")));
    let keep = |key| {
        Request::RequestPut(PutRequest {
            ignore_value: true,
            ..put(key, "")
        })
    };
    let non_overlapping = Request::RequestDeleteRange(super::delete("a", "\0"));
    fixture.apply_ok(Payload::Txn(unconditional_txn(vec![
        non_overlapping,
        keep("0"),
    ])));
    let bounded = || Request::RequestDeleteRange(super::delete("0", "1"));
    let gone = unconditional_txn(vec![
        Request::RequestPut(put("0", "2")),
        bounded(),
        keep("0"),
    ]);
    assert_eq!(
        fixture.apply_expecting_error(Payload::Txn(gone)),
        RequestError::KeyNotFound
    );
}

#[test]
fn txn_ranges_are_skipped_when_no_client_waits() {
    let mut fixture = ApplyFixture::new();
    let txn = unconditional_txn(vec![
        Request::RequestPut(put("a", "1")),
        Request::RequestRange(range("a", 0)),
    ]);
    let elsewhere = RequestId(FIRST_REQUEST_ID.0 - 1);
    let data = encode_request(elsewhere, Payload::Txn(txn));
    assert_eq!(fixture.apply_entry(EntryType::EntryNormal, data), None);
    assert_eq!(
        (fixture.revision(), fixture.apply.store_counters().ranges),
        (2, 0)
    );
}

#[test]
fn compaction_rejects_future_and_compacted_revisions() {
    let mut fixture = ApplyFixture::new();
    let compact = |revision| {
        Payload::Compaction(CompactionRequest {
            revision,
            physical: false,
        })
    };
    fixture.apply_ok(compact(0));
    fixture.apply_ok(Payload::Put(put("a", "1")));
    let future = RequestError::FutureRevision {
        asked: 3,
        current: 2,
    };
    assert_eq!(fixture.apply_expecting_error(compact(3)), future);
    assert_eq!(
        fixture.apply_ok(compact(2)),
        ApplyResponse::Compaction { revision: 2 }
    );
    let compacted = RequestError::Compacted {
        asked: 2,
        compacted: 2,
    };
    assert_eq!(fixture.apply_expecting_error(compact(2)), compacted);
}

#[test]
fn physical_compaction_replies_after_records_are_removed() {
    let mut fixture = ApplyFixture::new();
    for _ in 0..5 {
        fixture.apply_ok(Payload::Put(put("a", "1")));
    }
    let physical = CompactionRequest {
        revision: 4,
        physical: true,
    };
    assert_eq!(fixture.apply_request(Payload::Compaction(physical)), None);
    let accepted = |effect: &ApplyEffect| matches!(effect, ApplyEffect::ReplyDeferred { .. });
    assert!(
        fixture.take_effects().iter().any(accepted),
        "the reply must be marked as deferred"
    );
    let mut steps = 0;
    let reply = loop {
        assert!(fixture.apply.compaction_pending());
        steps += 1;
        if let Some(reply) =
            fixture.input_and_take_reply(ApplyInput::CompactStep { records_max: 1 })
        {
            break reply;
        }
    };
    assert_eq!(reply, Ok(ApplyResponse::Compaction { revision: 6 }));
    assert!(steps > 2 && !fixture.apply.compaction_pending());
    let effects = fixture.take_effects();
    assert!(matches!(
        effects[effects.len() - 1],
        ApplyEffect::CompactionFinished {
            revision: 4,
            records: 2,
            ..
        }
    ));
}

#[test]
fn installing_snapshot_completes_pending_physical_compaction() {
    let mut fixture = ApplyFixture::new();
    for _ in 0..5 {
        fixture.apply_ok(Payload::Put(put("a", "1")));
    }
    let physical = CompactionRequest {
        revision: 4,
        physical: true,
    };
    assert_eq!(fixture.apply_request(Payload::Compaction(physical)), None);
    let mut ahead = ApplyFixture::new();
    for _ in 0..9 {
        ahead.apply_ok(Payload::Put(put("a", "1")));
    }
    let reply = fixture.input_and_take_reply(ApplyInput::InstallSnapshot(Box::new(ahead.apply)));
    assert_eq!(reply, Some(Ok(ApplyResponse::Compaction { revision: 6 })));
    assert!(!fixture.apply.compaction_pending());
}
