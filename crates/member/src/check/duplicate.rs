//! Rejects transactions that write a key twice in one branch.
//!
//! Within a branch, no two puts may share a key, and no put may fall in the range of a delete, in any order.
//! Nested transactions count as part of the branch, but their own two branches may overlap because only one
//! runs.
//!
//! Two gaps in etcd's check are preserved. A delete whose end is not after its start (including the unbounded
//! `\0`) never conflicts with a put. Among sibling nested transactions, a delete conflicts with a later put
//! but not with an earlier one.
//!
//! Source: etcd v3.7.1 server/etcdserver/api/v3rpc/key.go (checkIntervals).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{DeleteRangeRequest, RequestOp, TxnRequest};

use crate::request_error::RequestError;

/// Checks both branches of a transaction for keys that are written twice.
pub(super) fn check_duplicate_keys(txn: &TxnRequest) -> Result<(), RequestError> {
    for branch in [&txn.success, &txn.failure] {
        if may_have_duplicates(branch) {
            collect_writes_rejecting_duplicates(branch)?;
        }
    }
    Ok(())
}

/// Lets the common single-operation branch skip the duplicate key check.
fn may_have_duplicates(operations: &[RequestOp]) -> bool {
    match operations {
        [] => false,
        [operation] => matches!(operation.request, Some(Request::RequestTxn(_))),
        _ => true,
    }
}

/// The keys that a transaction branch may write.
#[derive(Default)]
struct WriteSet<'a> {
    puts: BTreeSet<&'a Bytes>,
    deletes: IntervalSet,
}

impl<'a> WriteSet<'a> {
    fn add_put_rejecting_duplicate(&mut self, key: &'a Bytes) -> Result<(), RequestError> {
        if self.deletes.contains(key) || !self.puts.insert(key) {
            return Err(RequestError::DuplicateKey);
        }
        Ok(())
    }
}

fn collect_writes_rejecting_duplicates(
    operations: &[RequestOp],
) -> Result<WriteSet<'_>, RequestError> {
    let mut all = WriteSet::default();
    let requests = || {
        operations
            .iter()
            .filter_map(|operation| operation.request.as_ref())
    };
    for request in requests() {
        if let Request::RequestDeleteRange(delete) = request {
            all.deletes.insert_delete(delete);
        }
    }
    for request in requests() {
        if let Request::RequestTxn(nested) = request {
            let success = collect_writes_rejecting_duplicates(&nested.success)?;
            let failure = collect_writes_rejecting_duplicates(&nested.failure)?;
            // Only one of the two branches runs, so a key that both put counts once.
            for key in success.puts.union(&failure.puts) {
                all.add_put_rejecting_duplicate(key)?;
            }
            all.deletes.extend(success.deletes);
            all.deletes.extend(failure.deletes);
        }
    }
    for request in requests() {
        if let Request::RequestPut(put) = request {
            all.add_put_rejecting_duplicate(&put.key)?;
        }
    }
    Ok(all)
}

/// A set of keys as disjoint half-open intervals, start to end.
#[derive(Default)]
pub(crate) struct IntervalSet(BTreeMap<Bytes, Bytes>);

impl IntervalSet {
    /// Adds the key range of a bounded delete request. An end at or before the start adds no keys.
    pub(crate) fn insert_delete(&mut self, delete: &DeleteRangeRequest) {
        let end = if delete.range_end.is_empty() {
            // Appending a zero byte gives the exclusive end of a single-key range.
            [&delete.key[..], &[0]].concat().into()
        } else {
            delete.range_end.clone()
        };
        self.insert(delete.key.clone(), end);
    }

    fn insert(&mut self, mut start: Bytes, mut end: Bytes) {
        if end <= start {
            return;
        }
        // Merge all overlapping or adjacent intervals, from right to left.
        while let Some((before, before_end)) = self.0.range(..=end.clone()).next_back() {
            if *before_end < start {
                break;
            }
            let before = before.clone();
            end = end.max(before_end.clone());
            self.0.remove(&before);
            start = start.min(before);
        }
        self.0.insert(start, end);
    }

    fn extend(&mut self, other: Self) {
        for (start, end) in other.0 {
            self.insert(start, end);
        }
    }

    /// Whether a key is in the set.
    pub(crate) fn contains(&self, key: &Bytes) -> bool {
        let before = self
            .0
            .range::<Bytes, _>((Bound::Unbounded, Bound::Included(key)));
        before
            .into_iter()
            .next_back()
            .is_some_and(|(_, end)| key < end)
    }
}
