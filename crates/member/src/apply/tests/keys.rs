//! Tests for puts, deletes, transactions and compactions.

use kvorum_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvorum_proto::etcdserverpb::{CompactionRequest, Compare};

use super::*;
use crate::apply::Operation;

#[track_caller]
fn put_reply(response: Response) -> (i64, Option<Vec<u8>>) {
    let Response::Put(put) = response else {
        panic!("{response:?}")
    };
    (put.revision, put.previous.map(|pair| pair.value().to_vec()))
}

#[track_caller]
fn txn_reply(response: Response) -> crate::apply::Txn {
    let Response::Txn(txn) = response else {
        panic!("{response:?}")
    };
    txn
}

#[test]
fn a_put_returns_the_pair_before_only_when_asked() {
    let mut fixture = World::new();
    let with_prev_kv = |value| {
        Payload::Put(PutRequest {
            prev_kv: true,
            ..put("a", value)
        })
    };
    assert_eq!(put_reply(fixture.done(with_prev_kv("1"))), (2, None));
    assert_eq!(put_reply(fixture.done(with_prev_kv("2"))), (3, Some(b"1".to_vec())));
    assert_eq!(
        put_reply(fixture.done(Payload::Put(put("a", "3")))),
        (4, None)
    );
}

#[test]
fn a_put_keeps_value_or_lease_of_the_pair() {
    let mut fixture = World::new();
    fixture.grant(7);
    let keep_value = PutRequest {
        ignore_value: true,
        ..put_with("a", 7)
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
            fixture.refused(Payload::Put(missing.clone())),
            RequestError::KeyNotFound
        );
    }
    fixture.done(Payload::Put(put("a", "1")));
    fixture.done(Payload::Put(keep_value));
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
    fixture.done(Payload::Put(keep_lease));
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
    fixture.done(Payload::Put(put("a", "3")));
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
fn a_put_with_an_unknown_lease_writes_nothing() {
    let mut fixture = World::new();
    assert_eq!(
        fixture.refused(Payload::Put(put_with("a", 9))),
        RequestError::LeaseNotFound
    );
    let txn = then(vec![
        Request::RequestPut(put("b", "1")),
        Request::RequestPut(put_with("a", 9)),
    ]);
    assert_eq!(
        fixture.refused(Payload::Txn(txn)),
        RequestError::LeaseNotFound
    );
    assert_eq!(fixture.value("b"), None);
}

#[test]
fn deleting_nothing_is_no_change() {
    let mut fixture = World::new();
    fixture.done(Payload::Put(put("a", "1")));
    let reply = |response| {
        let Response::DeleteRange(delete) = response else {
            panic!("{response:?}")
        };
        (delete.revision, delete.deleted, delete.previous.len())
    };
    assert_eq!(
        reply(fixture.done(Payload::DeleteRange(delete("x", "z")))),
        (2, 0, 0)
    );
    let with_prev_kv = DeleteRangeRequest {
        prev_kv: true,
        ..delete("a", "\0")
    };
    assert_eq!(reply(fixture.done(Payload::DeleteRange(with_prev_kv))), (3, 1, 1));
}

/// Compares `k` (value "b", created at 2, modified at 3, version 2, lease 7) and a missing key.
#[test]
fn comparisons_hold_as_on_official_members() {
    use CompareResult::{Equal, Greater, Less, NotEqual};
    use CompareTarget::{Create, Lease, Mod, Value, Version};
    let mut fixture = World::new();
    fixture.grant(7);
    fixture.done(Payload::Put(put_with("k", 7)));
    fixture.done(Payload::Put(PutRequest {
        value: bytes("b"),
        ..put_with("k", 7)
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
        let succeeded = txn_reply(fixture.done(Payload::Txn(txn.clone()))).succeeded;
        assert_eq!(succeeded, expected, "{txn:?}");
    };
    type Union = fn(i64) -> TargetUnion;
    let numbers: [(CompareTarget, Union, i64); 4] = [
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
        // A missing key counts as zero, as does an operand of the wrong type.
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
    // An unknown operator always succeeds; an unknown target compares as equal.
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

fn version_is(key: &str, version: i64) -> Compare {
    Compare {
        key: bytes(key),
        target_union: Some(TargetUnion::Version(version)),
        ..Compare::default()
    }
}

#[test]
fn an_interval_holds_only_when_every_pair_does() {
    let mut fixture = World::new();
    for key in ["a", "b", "b"] {
        fixture.done(Payload::Put(put(key, "1")));
    }
    let compare = Compare {
        range_end: bytes("z"),
        ..version_is("a", 1)
    };
    let txn = TxnRequest {
        compare: vec![compare],
        ..TxnRequest::default()
    };
    assert!(!txn_reply(fixture.done(Payload::Txn(txn))).succeeded);
}

#[test]
fn a_transaction_writes_one_revision_and_reads_its_own_writes() {
    let mut fixture = World::new();
    fixture.done(Payload::Put(put("old", "1")));
    let txn = then(vec![
        Request::RequestRange(range("a", 0)),
        Request::RequestPut(put("a", "1")),
        Request::RequestRange(range("a", 0)),
        Request::RequestRange(range("a", 2)),
        Request::RequestDeleteRange(delete("old", "")),
        Request::RequestPut(put("b", "1")),
    ]);
    let reply = txn_reply(fixture.done(Payload::Txn(txn)));
    let seen: Vec<_> = reply
        .responses
        .iter()
        .map(|response| match response {
            Operation::Range(Some(range)) => (range.revision, range.reply.count),
            Operation::Put(put) => (put.revision, -1),
            Operation::DeleteRange(delete) => (delete.revision, delete.deleted),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(seen, [(2, 0), (3, -1), (3, 1), (3, 0), (3, 1), (3, -1)]);
    assert_eq!((reply.revision, fixture.revision()), (3, 3));
    let batches: Vec<_> = fixture
        .news()
        .into_iter()
        .filter_map(|effect| match effect {
            Effect::Events(batch) => Some((batch.revision, batch.events.len())),
            _ => None,
        })
        .collect();
    assert_eq!(batches, [(2, 1), (3, 3)]);
}

#[test]
fn nested_comparisons_see_the_state_before_the_transaction() {
    let mut fixture = World::new();
    let nested = TxnRequest {
        compare: vec![version_is("a", 0)],
        success: vec![op(Request::RequestPut(put("b", "as before")))],
        failure: vec![op(Request::RequestPut(put("b", "too late")))],
    };
    let after = TxnRequest {
        compare: vec![version_is("a", 1)],
        success: vec![op(Request::RequestPut(put("c", "too late")))],
        failure: vec![op(Request::RequestPut(put("c", "as before")))],
    };
    let txn = then(vec![
        Request::RequestPut(put("a", "1")),
        Request::RequestTxn(nested),
        Request::RequestTxn(after),
    ]);
    let reply = txn_reply(fixture.done(Payload::Txn(txn)));
    assert_eq!(fixture.value("b"), Some(b"as before".to_vec()));
    assert_eq!(fixture.value("c"), Some(b"as before".to_vec()));
    let Operation::Txn(nested) = &reply.responses[1] else {
        panic!("{reply:?}")
    };
    assert_eq!(
        (nested.revision, nested.succeeded, nested.responses.len()),
        (0, true, 1)
    );
}

#[test]
fn a_transaction_has_nothing_of_the_one_before() {
    let mut fixture = World::new();
    let first = TxnRequest {
        compare: vec![version_is("a", 7)],
        success: vec![op(Request::RequestPut(put("a", "1")))],
        failure: vec![op(Request::RequestPut(put("b", "1")))],
    };
    assert!(!txn_reply(fixture.done(Payload::Txn(first))).succeeded);
    let second = then(vec![Request::RequestPut(put("c", "1"))]);
    let reply = txn_reply(fixture.done(Payload::Txn(second)));
    assert_eq!((reply.succeeded, reply.responses.len()), (true, 1));
    let third = txn_reply(fixture.done(Payload::Txn(TxnRequest::default())));
    assert_eq!((third.succeeded, third.responses.len()), (true, 0));
    let found = ["a", "b", "c"].map(|key| fixture.value(key).is_some());
    assert_eq!((found, fixture.revision()), ([false, true, true], 3));
}

#[test]
fn a_transaction_that_changes_nothing_keeps_the_revision() {
    let mut fixture = World::new();
    fixture.done(Payload::Put(put("a", "1")));
    let txn = then(vec![Request::RequestDeleteRange(delete("x", ""))]);
    assert_eq!(txn_reply(fixture.done(Payload::Txn(txn))).revision, 2);
    assert_eq!(fixture.revision(), 2);
}

#[test]
fn a_bad_read_fails_the_whole_transaction() {
    let mut fixture = World::new();
    for _ in 0..4 {
        fixture.done(Payload::Put(put("a", "1")));
    }
    let check = |fixture: &mut World, revision, expected: Option<RequestError>| {
        let txn = then(vec![
            Request::RequestPut(put("b", "1")),
            Request::RequestTxn(then(vec![Request::RequestRange(range("a", revision))])),
        ]);
        match expected {
            Some(error) => assert_eq!(fixture.refused(Payload::Txn(txn)), error),
            None => drop(fixture.done(Payload::Txn(txn))),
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
    fixture.done(Payload::Compaction(CompactionRequest {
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
fn a_put_cannot_keep_what_its_transaction_deleted() {
    let mut fixture = World::new();
    fixture.done(Payload::Put(put("b", "1")));
    let keep = PutRequest {
        ignore_value: true,
        ..put("b", "")
    };
    let delete = Request::RequestDeleteRange(delete("a", "\0"));
    let after = then(vec![delete.clone(), Request::RequestPut(keep.clone())]);
    assert_eq!(
        fixture.refused(Payload::Txn(after)),
        RequestError::KeyNotFound
    );
    assert_eq!(fixture.value("b"), Some(b"1".to_vec()));
    let nested = then(vec![
        Request::RequestTxn(then(vec![delete.clone()])),
        Request::RequestPut(keep.clone()),
    ]);
    assert_eq!(
        fixture.refused(Payload::Txn(nested)),
        RequestError::KeyNotFound
    );
    let again = then(vec![
        delete,
        Request::RequestPut(put("b", "2")),
        Request::RequestPut(keep),
    ]);
    fixture.done(Payload::Txn(again));
    assert_eq!(fixture.value("b"), Some(b"2".to_vec()));
    // Only keys at or after the start of the delete are gone, and a bounded delete counts too.
    fixture.done(Payload::Put(put("0", "1")));
    let keep = |key| {
        Request::RequestPut(PutRequest {
            ignore_value: true,
            ..put(key, "")
        })
    };
    let non_overlapping = Request::RequestDeleteRange(super::delete("a", "\0"));
    fixture.done(Payload::Txn(then(vec![non_overlapping, keep("0")])));
    let bounded = || Request::RequestDeleteRange(super::delete("0", "1"));
    let gone = then(vec![
        Request::RequestPut(put("0", "2")),
        bounded(),
        keep("0"),
    ]);
    assert_eq!(fixture.refused(Payload::Txn(gone)), RequestError::KeyNotFound);
}

#[test]
fn ranges_of_a_transaction_run_only_for_who_waits() {
    let mut fixture = World::new();
    let txn = then(vec![
        Request::RequestPut(put("a", "1")),
        Request::RequestRange(range("a", 0)),
    ]);
    let elsewhere = RequestId(FIRST.0 - 1);
    let data = request(elsewhere, Payload::Txn(txn));
    assert_eq!(fixture.entry(EntryType::EntryNormal, data), None);
    assert_eq!((fixture.revision(), fixture.apply.counts().ranges), (2, 0));
}

#[test]
fn compactions_are_refused_outside_the_history() {
    let mut fixture = World::new();
    let compact = |revision| {
        Payload::Compaction(CompactionRequest {
            revision,
            physical: false,
        })
    };
    fixture.done(compact(0));
    fixture.done(Payload::Put(put("a", "1")));
    let future = RequestError::FutureRevision {
        asked: 3,
        current: 2,
    };
    assert_eq!(fixture.refused(compact(3)), future);
    assert_eq!(fixture.done(compact(2)), Response::Compaction { revision: 2 });
    let compacted = RequestError::Compacted {
        asked: 2,
        compacted: 2,
    };
    assert_eq!(fixture.refused(compact(2)), compacted);
}

#[test]
fn a_physical_compaction_is_answered_after_the_removal() {
    let mut fixture = World::new();
    for _ in 0..5 {
        fixture.done(Payload::Put(put("a", "1")));
    }
    let physical = CompactionRequest {
        revision: 4,
        physical: true,
    };
    assert_eq!(fixture.request(Payload::Compaction(physical)), None);
    let accepted = |effect: &Effect| matches!(effect, Effect::Accepted { .. });
    assert!(
        fixture.news().iter().any(accepted),
        "the reply must be marked as deferred"
    );
    let mut steps = 0;
    let reply = loop {
        assert!(fixture.apply.compaction_pending());
        steps += 1;
        if let Some(reply) = fixture.input(Input::CompactStep { records_max: 1 }) {
            break reply;
        }
    };
    assert_eq!(reply, Ok(Response::Compaction { revision: 6 }));
    assert!(steps > 2 && !fixture.apply.compaction_pending());
    let effects = fixture.news();
    assert!(matches!(
        effects[effects.len() - 1],
        Effect::CompactionFinished {
            revision: 4,
            records: 2,
            ..
        }
    ));
}

#[test]
fn a_snapshot_answers_who_waits_for_a_removal() {
    let mut fixture = World::new();
    for _ in 0..5 {
        fixture.done(Payload::Put(put("a", "1")));
    }
    let physical = CompactionRequest {
        revision: 4,
        physical: true,
    };
    assert_eq!(fixture.request(Payload::Compaction(physical)), None);
    let mut ahead = World::new();
    for _ in 0..9 {
        ahead.done(Payload::Put(put("a", "1")));
    }
    let reply = fixture.input(Input::Install(Box::new(ahead.apply)));
    assert_eq!(reply, Some(Ok(Response::Compaction { revision: 6 })));
    assert!(!fixture.apply.compaction_pending());
}
