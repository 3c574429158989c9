//! Two ways to find the newest revisions that changed a range. Both give the same result.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvorum_mvcc::{ChangeMeta, Revision, StoreReadError, View};

use super::PAGE_BYTES_MAX;
use crate::span::KeyInterval;

/// Reading this much of the log takes about as long as visiting one key of the index.
const LOG_BYTES_PER_KEY: u64 = 256;

/// The newest revisions so far, with one more than fits on the page, to tell where the next one starts.
pub(super) struct Found {
    limit: usize,
    pub(super) revisions: BTreeMap<i64, FoundRevision>,
}

pub(super) struct FoundRevision {
    /// The last change of the first key.
    pub(super) first: ChangeMeta,
    /// The key of `first`, if the search does not visit keys in order.
    first_key: Bytes,
    pub(super) puts: u64,
    pub(super) deletes: u64,
}

impl Found {
    fn new(limit: usize) -> Self {
        Self {
            limit,
            revisions: BTreeMap::new(),
        }
    }

    /// Returns false if the change is too old for the page.
    fn add(&mut self, change: ChangeMeta, key: Option<Bytes>) -> bool {
        let revision = change.mod_revision().main;
        let entry = self.revisions.entry(revision);
        let found = entry.or_insert_with(|| FoundRevision {
            first: change,
            first_key: key.clone().unwrap_or_default(),
            puts: 0,
            deletes: 0,
        });
        if let Some(key) = key.filter(|key| *key <= found.first_key) {
            (found.first, found.first_key) = (change, key);
        }
        found.puts += u64::from(!change.is_tombstone());
        found.deletes += u64::from(change.is_tombstone());
        let is_over = self.revisions.len() > self.limit + 1;
        !(is_over
            && self
                .revisions
                .pop_first()
                .is_some_and(|(oldest, _)| oldest == revision))
    }

    fn fills_page(&self) -> bool {
        let on_page = self.revisions.values().skip(1);
        let bytes: u64 = on_page.map(|found| found.first.stored_bytes()).sum();
        self.revisions.len() > self.limit || bytes >= PAGE_BYTES_MAX
    }
}

/// Visits every key of the range, however few of their changes fit on the page.
pub(super) struct IndexSearch {
    range: KeyInterval,
    /// The keys that are still to be visited.
    remaining: Option<KeyInterval>,
    /// The position in the compacted revision from which on its deletes are still to be read.
    next_delete: i64,
    up_to: i64,
    pub(super) found: Found,
}

impl IndexSearch {
    pub(super) fn new(range: KeyInterval, up_to: i64, limit: usize) -> Self {
        Self {
            remaining: Some(range.clone()),
            range,
            next_delete: 0,
            up_to,
            found: Found::new(limit),
        }
    }

    /// Visits up to `keys` keys. Returns true at the end.
    pub(super) fn advance(&mut self, view: &View, keys: u64) -> Result<bool, StoreReadError> {
        let Some(remaining) = &mut self.remaining else {
            return self.add_deletes_at_compaction(view, keys);
        };
        let interval = remaining.interval();
        for ((key, changes), visited) in view.kept_changes(&interval, self.up_to).zip(0..) {
            if visited == keys {
                remaining.start = key.to_bytes();
                return Ok(false);
            }
            for change in changes {
                let is_at_compaction = change.mod_revision().main == view.compact_revision();
                // The key's other changes are older still.
                if !self
                    .found
                    .add(change, is_at_compaction.then(|| key.to_bytes()))
                {
                    break;
                }
            }
        }
        self.remaining = None;
        self.add_deletes_at_compaction(view, keys)
    }

    /// The index no longer has these keys.
    fn add_deletes_at_compaction(
        &mut self,
        view: &View,
        keys: u64,
    ) -> Result<bool, StoreReadError> {
        let newer = self.found.revisions.range(view.compact_revision() + 1..);
        if self.up_to < view.compact_revision() || newer.count() > self.found.limit {
            return Ok(true);
        }
        let interval = self.range.interval();
        for (kept, visited) in view.deletes_at_compaction(self.next_delete).zip(0..) {
            let (record, change) = kept?;
            if visited == keys {
                self.next_delete = change.mod_revision().sub;
                return Ok(false);
            }
            if interval.contains(record.key()) {
                self.found.add(change, Some(record.key_bytes()));
            }
        }
        Ok(true)
    }
}

/// Reads the changes of all keys, back to the oldest revision of the page.
///
/// The log can only be read forwards, so it is read in windows, each twice as wide as the newer one before it.
pub(super) struct LogSearch {
    range: KeyInterval,
    /// The first and the last revision of the current window.
    window: (i64, i64),
    next: Revision,
    pub(super) found: Found,
}

impl LogSearch {
    pub(super) fn new(range: KeyInterval, up_to: i64, limit: usize) -> Self {
        Self {
            range,
            window: (up_to, up_to),
            next: Revision::start_of(up_to),
            found: Found::new(limit),
        }
    }

    /// Works for about as long as [`IndexSearch::advance`] does with the same `keys`. Returns true at the end.
    pub(super) fn advance(&mut self, view: &View, keys: u64) -> Result<bool, StoreReadError> {
        let (interval, mut spent) = (self.range.interval(), 0);
        loop {
            let (first, last) = self.window;
            for kept in view.kept_changes_from(self.next) {
                let (record, change) = kept?;
                if change.mod_revision().main > last {
                    break;
                }
                if spent >= keys {
                    self.next = change.mod_revision();
                    return Ok(false);
                }
                spent += 1 + change.stored_bytes() / LOG_BYTES_PER_KEY;
                if interval.contains(record.key()) {
                    self.found.add(change, Some(record.key_bytes()));
                }
            }
            if first <= 1 || self.found.fills_page() {
                return Ok(true);
            }
            let width = (last - first + 1).saturating_mul(2);
            self.window = ((first - width).max(1), first - 1);
            self.next = Revision::start_of(self.window.0);
        }
    }
}
