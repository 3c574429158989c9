//! Watch events produced by writes.

use crate::{KvRecord, SmallList};

/// One change of one key: a put, or a delete when the record is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyEvent {
    /// The change; [`KvRecord::encoded`] is the `kv` field of the event on the wire.
    pub record: KvRecord,
}

impl KeyEvent {
    /// Whether the key was deleted.
    pub fn is_delete(&self) -> bool {
        self.record.is_tombstone()
    }

    /// Whether this put created the key.
    pub fn is_create(&self) -> bool {
        !self.is_delete() && self.record.create_revision() == self.record.mod_revision().main
    }
}

/// A write keeps at most this many of its events. The others can be read from the history.
pub const BATCH_EVENTS_MAX: usize = 4096;

/// The changes of one store revision, in the order they were made. Never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventBatch {
    /// The store revision that the changes share.
    pub revision: i64,
    /// The revision's events, in sub revision order.
    pub events: SmallList<KeyEvent>,
    /// The number of further events, which only the history has.
    pub omitted: usize,
}
