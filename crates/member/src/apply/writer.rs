//! A write transaction over keys and their lease attachments.

use bytes::Bytes;
use kvorum_mvcc::{EventBatch, Interval, IntervalEnd, SuspendedTxn, View, WriteTxn};
use kvorum_proto::ids::LeaseId;

use crate::lease::LeaseTable;

/// A delete copies its keys out of the index first: at a time, this many of them, or of their KiB.
const COPIED_COST_MAX: usize = 512;

/// Writes keys and keeps their lease attachments in sync.
#[derive(Debug)]
pub(super) struct KvWriter<'a> {
    txn: WriteTxn<'a>,
    grants: &'a mut LeaseTable,
}

impl<'a> KvWriter<'a> {
    pub(super) fn new(txn: WriteTxn<'a>, grants: &'a mut LeaseTable) -> Self {
        Self { txn, grants }
    }

    /// A view of the store that includes this transaction's changes so far.
    pub(super) fn view(&self) -> &View {
        self.txn.view()
    }

    /// The lease table, including this transaction's changes so far.
    pub(super) fn grants(&self) -> &LeaseTable {
        self.grants
    }

    pub(super) fn txn(&mut self) -> &mut WriteTxn<'a> {
        &mut self.txn
    }

    /// The store revision, including this transaction's changes so far.
    pub(super) fn revision(&self) -> i64 {
        self.txn.revision()
    }

    /// Writes a key and attaches it to `lease` (0 for none).
    pub(super) fn put(&mut self, key: &Bytes, value: &[u8], lease: LeaseId) {
        let previous = self.txn.put(key, value, lease);
        self.grants.move_key(key, previous, lease);
    }

    /// Returns the number of deleted keys.
    pub(super) fn delete_part(&mut self, interval: &Interval) -> usize {
        if interval.end == IntervalEnd::Single {
            return self.delete_at_once(interval);
        }
        let (mut rest, mut count) = (Some(interval.clone()), 0);
        while let Some(keys) = rest {
            let split = self.view().split_by_cost(&keys, COPIED_COST_MAX, false);
            count += self.delete_at_once(&split.head);
            rest = split.tail;
        }
        count
    }

    fn delete_at_once(&mut self, interval: &Interval) -> usize {
        let deleted = self.txn.delete_part(interval);
        for (key, change) in &deleted {
            if change.lease() != LeaseId(0) {
                self.grants.move_key(key, change.lease(), LeaseId(0));
            }
        }
        deleted.len()
    }

    /// Deletes the first keys of a lease, at most `keys_max`. Returns whether it ran out of keys.
    pub(super) fn delete_keys_of_lease(&mut self, id: LeaseId, keys_max: usize) -> bool {
        for _ in 0..keys_max {
            let Some(key) = self.grants.lease(id).and_then(|lease| lease.keys().next()) else {
                return true;
            };
            let key = Bytes::copy_from_slice(key);
            // The key is detached first, so that the next round of the loop finds another one.
            self.grants.move_key(&key, id, LeaseId(0));
            self.txn.delete_range(&Interval::single(key));
        }
        false
    }

    pub(super) fn suspend(self) -> SuspendedTxn {
        self.txn.suspend()
    }

    /// Commits the transaction and returns its events.
    pub(super) fn finish(self) -> Option<EventBatch> {
        self.txn.finish()
    }
}
