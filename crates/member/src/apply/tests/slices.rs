//! Tests that slices and pending reads change nothing but timing.

use kvorum_mvcc::EventBatch;
use kvorum_proto::etcdserverpb::compare::TargetUnion;
use kvorum_proto::etcdserverpb::{Compare, LeaseRevokeRequest, ResponseHeader};
use kvorum_proto::ids::{LeaseId, LogIndex};
use proptest::collection::vec;
use proptest::prelude::*;

use super::determinism::{arbitrary_key, arbitrary_payload, arbitrary_put};
use super::*;
use crate::divergence::EntrySpan;

fn arbitrary_keys() -> impl Strategy<Value = (Bytes, Bytes)> {
    let end = prop::sample::select(vec!["", "c", "e", "\0", "\0"]);
    (arbitrary_key(), end).prop_map(|(key, end)| (key.into(), end.into()))
}

fn arbitrary_delete() -> impl Strategy<Value = DeleteRangeRequest> {
    (arbitrary_keys(), any::<bool>()).prop_map(|((key, range_end), prev_kv)| DeleteRangeRequest {
        key,
        range_end,
        prev_kv,
    })
}

fn arbitrary_txn(operation: BoxedStrategy<Request>) -> impl Strategy<Value = TxnRequest> {
    let compare = (arbitrary_keys(), 0..5, 0..4, 0..3_i64).prop_map(
        |((key, range_end), target, result, version)| Compare {
            key,
            range_end,
            target,
            result,
            target_union: Some(TargetUnion::Version(version)),
        },
    );
    let branch = || vec(operation.clone().prop_map(txn_op), 0..5);
    (vec(compare, 0..3), branch(), branch()).prop_map(|(compare, success, failure)| TxnRequest {
        compare,
        success,
        failure,
    })
}

fn arbitrary_request() -> impl Strategy<Value = Payload> {
    let revision = prop_oneof![4 => Just(0), 1 => 40..55_i64];
    let list = (arbitrary_keys(), revision, 0..3_i64, 0..5).prop_map(
        |((key, range_end), revision, limit, sort_target)| RangeRequest {
            key,
            range_end,
            revision,
            limit,
            sort_target,
            ..RangeRequest::default()
        },
    );
    let operation = prop_oneof![
        4 => arbitrary_key().prop_map(|key| Request::RequestPut(put(&key, "w"))),
        1 => arbitrary_put().prop_map(Request::RequestPut),
        1 => arbitrary_delete().prop_map(Request::RequestDeleteRange),
        4 => list.prop_map(Request::RequestRange),
    ]
    .boxed();
    let nested = arbitrary_txn(operation.clone()).prop_map(Request::RequestTxn);
    let operation = prop_oneof![5 => operation, 1 => nested].boxed();
    prop_oneof![
        5 => arbitrary_payload(),
        1 => arbitrary_delete().prop_map(Payload::DeleteRange),
        5 => arbitrary_txn(operation).prop_map(Payload::Txn),
    ]
}

/// A state machine with everything that it has emitted.
struct SlicedRun {
    apply: Apply,
    replies: Vec<Result<ApplyResponse, RequestError>>,
    events: Vec<EventBatch>,
}

impl SlicedRun {
    fn new(slice_cost: usize) -> Self {
        let mut apply = Apply::new(local_identity());
        apply.set_slice_cost(slice_cost);
        Self {
            apply,
            replies: Vec::new(),
            events: Vec::new(),
        }
    }

    /// Applies the requests as one batch, and returns the number of slices.
    fn apply_batch(&mut self, requests: impl IntoIterator<Item = Payload>) -> usize {
        let data = requests
            .into_iter()
            .map(|it| encode_request(FIRST_REQUEST_ID, it));
        let entries = (self.apply.applied_index().0 + 1..).zip(data);
        let entries = entries.map(|(index, data)| raft_entry(index, EntryType::EntryNormal, data));
        let (mut input, mut slices) = (Some(ApplyInput::Committed(entries.collect())), 0);
        while let Some(next) = input {
            let before = self.visible_state();
            self.apply.input(next);
            self.apply.check_invariants();
            while let Some(effect) = self.apply.take_effect() {
                match effect {
                    ApplyEffect::Reply { result, .. } => self.replies.push(result),
                    ApplyEffect::Events(batch) => self.events.push(batch),
                    ApplyEffect::Published(view) => {
                        assert_eq!(view.keys.current_revision(), self.visible_state().1);
                    }
                    ApplyEffect::Stop(error) => panic!("{error:?}"),
                    _ => {}
                }
            }
            let after = self.visible_state();
            assert!(
                after.0 > before.0 || after == before,
                "a partly applied entry is visible"
            );
            input = self.apply.has_next_slice().then_some(ApplyInput::NextSlice);
            slices += 1;
        }
        slices
    }

    fn visible_state(&self) -> (LogIndex, i64, [usize; 3]) {
        let view = self.apply.read_view();
        let counts = [
            self.apply.grants().len(),
            self.replies.len(),
            self.events.len(),
        ];
        (view.applied, view.keys.current_revision(), counts)
    }
}

fn encode_at_once(response: ApplyResponse) -> Vec<u8> {
    let mut bytes = Vec::new();
    response.encode(&ResponseHeader::default(), &mut bytes);
    bytes
}

fn encode_lazily(response: ApplyResponse) -> Vec<u8> {
    let (length, chunks) = response.encode_lazily(&ResponseHeader::default()).unwrap();
    let bytes: Vec<u8> = chunks.flat_map(Result::unwrap).collect();
    assert_eq!(bytes.len(), length);
    bytes
}

proptest! {
    #[test]
    fn slices_change_no_reply_event_or_digest(
        requests in vec(arbitrary_request(), 1..40),
        slice_cost in 1..12_usize,
    ) {
        let [whole, sliced] = [usize::MAX, slice_cost].map(|cost| {
            let mut run = SlicedRun::new(cost);
            // Views share long key histories with the writer.
            let keys = ["a", "b", "c", "d", "e"].repeat(10);
            run.apply_batch([grant()]);
            run.apply_batch(keys.iter().map(|key| Payload::Put(put_with_lease(key, LEASE.0))));
            run.apply_batch(requests.clone());
            run
        });
        prop_assert_eq!(whole.apply.digest(), sliced.apply.digest());
        prop_assert_eq!(whole.apply.store_counters(), sliced.apply.store_counters());
        for index in 1..=whole.apply.applied_index().0 {
            let [expected, found] = [&whole, &sliced].map(|run| {
                let span = EntrySpan::single(LogIndex(index));
                run.apply.digest_history().digest_of_retained_entries(span).unwrap().sums
            });
            prop_assert_eq!(expected, found);
        }
        prop_assert_eq!(whole.events, sliced.events);
        prop_assert_eq!(whole.replies.len(), sliced.replies.len());
        for (expected, found) in whole.replies.into_iter().zip(sliced.replies) {
            prop_assert_eq!(expected.map(encode_at_once), found.map(encode_lazily));
        }
    }
}

const LEASE: LeaseId = LeaseId(1);

fn grant() -> Payload {
    Payload::LeaseGrant(LeaseGrantRequest {
        ttl: 9,
        id: LEASE.0,
    })
}

/// 200 keys on one lease, with slices of 20.
fn run_with_many_keys() -> SlicedRun {
    let mut run = SlicedRun::new(20);
    let puts = (0..200).map(|key| Payload::Put(put_with_lease(&format!("k{key}"), LEASE.0)));
    run.apply_batch([grant()]);
    assert_eq!(run.apply_batch(puts), 10);
    run
}

#[test]
fn large_writes_take_slices_in_proportion() {
    let nested = unconditional_txn(vec![Request::RequestDeleteRange(delete("k", "l"))]);
    let compare = |target| {
        Payload::Txn(TxnRequest {
            compare: vec![Compare {
                key: bytes("k"),
                range_end: bytes("l"),
                target,
                result: 1,
                target_union: None,
            }],
            ..TxnRequest::default()
        })
    };
    for request in [
        Payload::DeleteRange(delete("k", "l")),
        Payload::LeaseRevoke(LeaseRevokeRequest { id: LEASE.0 }),
        Payload::Txn(unconditional_txn(vec![Request::RequestTxn(nested)])),
        compare(0),
        compare(3),
    ] {
        let slices = run_with_many_keys().apply_batch([request.clone()]);
        assert!(
            (10..15).contains(&slices),
            "{slices} slices for {request:?}"
        );
    }
}

#[test]
fn only_large_reads_are_left_pending() {
    let lists = |count, limit| {
        let list = RangeRequest {
            range_end: bytes("l"),
            limit,
            ..range("k", 0)
        };
        Payload::Txn(unconditional_txn(vec![Request::RequestRange(list); count]))
    };
    let delete_to = |end| {
        Payload::DeleteRange(DeleteRangeRequest {
            prev_kv: true,
            ..delete("k", end)
        })
    };
    for (request, is_pending) in [
        (lists(1, 5), false),
        (lists(5, 5), true),
        (lists(1, 0), true),
        (delete_to("k10"), false),
        (delete_to("l"), true),
    ] {
        let mut run = run_with_many_keys();
        run.apply_batch([request.clone()]);
        let response = run.replies.pop().unwrap().unwrap();
        assert_eq!(response.has_pending_reads(), is_pending, "{request:?}");
        assert_eq!(response.pending_read_memory() > 0, is_pending);
    }
}
