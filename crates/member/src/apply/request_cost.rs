//! Estimates the [cost](View::range_cost) of a request before it runs. Counting may stop once it exceeds `cap`.

use bytes::Bytes;
use kvorum_mvcc::range::read_cost;
use kvorum_mvcc::{Interval, View};
use kvorum_proto::etcdserverpb::compare::CompareTarget;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{Compare, PutRequest, RangeRequest, TxnRequest};
use kvorum_proto::ids::LeaseId;

use super::put;
use super::state::ReplicatedState;

/// The cost of a read-only transaction, counting both branches. Counting stops once it exceeds `cap`.
pub fn read_txn_cost(view: &View, txn: &TxnRequest, cap: usize) -> usize {
    txn_cost(view, txn, cap, View::range_cost)
}

/// The cost of applying a request, without the reads that only serve its reply.
pub(super) fn apply_cost(state: &ReplicatedState, request: &Payload, cap: usize) -> usize {
    let view = state.store.borrow_view();
    match request {
        Payload::Put(put) => put_cost(view, put),
        Payload::DeleteRange(delete) => scan_cost(view, &delete.key, &delete.range_end),
        Payload::Txn(txn) => txn_cost(view, txn, cap, |_, _, _| 1),
        Payload::LeaseRevoke(revoke) => {
            let lease = state.grants.lease(LeaseId(revoke.id));
            1 + lease.map_or(0, |lease| lease.keys().take(cap).count())
        }
        _ => 1,
    }
}

pub(super) fn put_cost(view: &View, put: &PutRequest) -> usize {
    // These options make a put look at the stored pair, so its size counts.
    match put.prev_kv || put::requires_existing_key(put) {
        true => value_cost(view, &put.key),
        false => 1,
    }
}

fn txn_cost(
    view: &View,
    txn: &TxnRequest,
    cap: usize,
    range_cost: fn(&View, &RangeRequest, usize) -> usize,
) -> usize {
    let mut cost = 0;
    for compare in &txn.compare {
        cost += compare_cost(view, compare, cap.saturating_sub(cost));
    }
    for operation in txn.success.iter().chain(&txn.failure) {
        let Some(cap) = cap.checked_sub(cost) else {
            break;
        };
        cost += match &operation.request {
            Some(Request::RequestRange(range)) => range_cost(view, range, cap),
            Some(Request::RequestPut(put)) => put_cost(view, put),
            Some(Request::RequestDeleteRange(it)) => scan_cost(view, &it.key, &it.range_end),
            Some(Request::RequestTxn(nested)) => 1 + txn_cost(view, nested, cap, range_cost),
            None => 1,
        };
    }
    cost
}

fn compare_cost(view: &View, compare: &Compare, cap: usize) -> usize {
    let Compare { key, range_end, .. } = compare;
    if compare.target != CompareTarget::Value as i32 {
        return scan_cost(view, key, range_end);
    }
    if range_end.is_empty() {
        return value_cost(view, key);
    }
    let interval = Interval::from_wire(key.clone(), range_end.clone());
    1 + view.split_by_cost(&interval, cap, true).cost
}

fn scan_cost(view: &View, key: &Bytes, range_end: &Bytes) -> usize {
    if range_end.is_empty() {
        return 1;
    }
    1 + view.indexed_keys_in(&Interval::from_wire(key.clone(), range_end.clone()))
}

fn value_cost(view: &View, key: &[u8]) -> usize {
    let pair = view.key_metadata(key);
    read_cost(1, pair.map_or(0, |pair| pair.stored_bytes() as usize))
}
