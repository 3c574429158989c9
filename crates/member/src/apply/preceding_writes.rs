//! Predicts which keys exist at each operation of a transaction, without writing anything.
//!
//! etcd checks only the state before the transaction, and panics if a put with `ignore_value` follows a
//! delete of its key. The duplicate key check misses that case when the delete is unbounded.

use std::collections::BTreeSet;

use bytes::Bytes;
use kvorum_mvcc::{Interval, IntervalEnd, View};
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};

use crate::check::IntervalSet;

/// The writes that precede an operation in its transaction. Lookups are O(log n).
#[derive(Default)]
pub(super) struct PrecedingWrites<'a> {
    /// Keys that the transaction has put and not deleted since.
    puts: BTreeSet<&'a Bytes>,
    /// Keys that the transaction has deleted, whether or not it put them again.
    deletes: IntervalSet,
    /// The start of an unbounded delete: all keys from this one upwards are deleted.
    deleted_from: Option<Bytes>,
}

impl<'a> PrecedingWrites<'a> {
    pub(super) fn push(&mut self, request: &'a Request) {
        match request {
            Request::RequestPut(put) => {
                self.puts.insert(&put.key);
            }
            Request::RequestDeleteRange(delete) => self.push_delete(delete),
            Request::RequestRange(_) | Request::RequestTxn(_) => {}
        }
    }

    pub(super) fn key_exists_after_writes(&self, view: &View, put: &PutRequest) -> bool {
        let is_deleted = self.deletes.contains(&put.key)
            || self
                .deleted_from
                .as_ref()
                .is_some_and(|start| put.key >= *start);
        self.puts.contains(&put.key) || (!is_deleted && view.key_metadata(&put.key).is_some())
    }

    fn push_delete(&mut self, delete: &DeleteRangeRequest) {
        let interval = Interval::from_wire(delete.key.clone(), delete.range_end.clone());
        let inside = self.puts.range::<Bytes, _>(&interval.start..);
        let inside: Vec<_> = inside
            .copied()
            .take_while(|key| interval.contains(key))
            .collect();
        for key in inside {
            self.puts.remove(key);
        }
        match interval.end {
            IntervalEnd::Single | IntervalEnd::Before(_) => self.deletes.insert_delete(delete),
            IntervalEnd::Unbounded => {
                let earlier = self.deleted_from.take();
                self.deleted_from = earlier.into_iter().chain([interval.start]).min();
            }
        }
    }
}
