//! Write transactions.

use bytes::Bytes;
use kvorum_proto::etcdserverpb::RangeRequest;
use kvorum_proto::ids::LeaseId;

use crate::btree::KeyRef;
use crate::range::{PendingRange, RangeReply};
use crate::store::Store;
use crate::{
    BATCH_EVENTS_MAX, ChangeMeta, EventBatch, Interval, KeyEvent, KeyPath, KvRecord,
    PREFETCH_KEYS_MAX, Revision, StoreReadError, View,
};

/// Maximum capacity of the reused event buffer, in events.
const EVENT_BUFFER_KEPT: usize = 128;

/// With long keys, a write keeps fewer of its events: about this many bytes of them.
const BATCH_KEY_BYTES_MAX: usize = 512 << 10;

/// The changes of one request: one store revision, sub revisions from 0 in the order of the calls.
/// Reads see the changes made so far.
///
/// There is no rollback, and the caller must call [`WriteTxn::finish`].
#[derive(Debug)]
#[must_use = "call `finish` to get the transaction's events"]
pub struct WriteTxn<'a> {
    store: &'a mut Store,
    state: SuspendedTxn,
}

/// A [`WriteTxn`] between two slices of its work. Until it is resumed and finished, the store must not be written,
/// sealed or compacted, and its view must not be published. The default value has done nothing yet.
#[derive(Debug, Default)]
pub struct SuspendedTxn {
    events: Vec<KeyEvent>,
    omitted: usize,
    operations: u64,
}

impl Store {
    /// Continues a transaction.
    pub fn resume(&mut self, state: SuspendedTxn) -> WriteTxn<'_> {
        let last = state.events.last().map(|event| event.record.mod_revision());
        assert!(
            last.is_none_or(
                |last| last.main == self.view.current && !self.view.log.is_active_run_empty()
            ),
            "the store must not be written or sealed while a transaction is suspended"
        );
        WriteTxn { store: self, state }
    }

    /// Speeds up upcoming writes to at most [`PREFETCH_KEYS_MAX`] keys by loading their part of the index into the
    /// CPU cache. Returns their paths, for [`Store::expect_key_at`].
    pub fn prefetch(&self, keys: &[&[u8]]) -> [Option<KeyPath>; PREFETCH_KEYS_MAX] {
        self.view.index.prefetch(keys).map(|found| found?.1)
    }

    /// Makes lookups try `path` before they search, until the next call. A wrong or outdated path only costs time.
    pub fn expect_key_at(&mut self, path: Option<KeyPath>) {
        self.view.index.likely_path = path;
    }

    /// Starts a write transaction. All its changes share one new revision.
    pub fn begin(&mut self) -> WriteTxn<'_> {
        let state = SuspendedTxn {
            events: std::mem::take(&mut self.event_buffer),
            ..SuspendedTxn::default()
        };
        WriteTxn { store: self, state }
    }
}

impl WriteTxn<'_> {
    /// The state including this transaction's changes so far. It must not be published before `finish`.
    pub fn view(&self) -> &View {
        &self.store.view
    }

    /// The transaction's revision once it has written, and the previous revision until then.
    pub fn revision(&self) -> i64 {
        self.store.view.current
    }

    /// The changes so far, without the first `skipped`.
    pub fn records_after(&self, skipped: usize) -> impl Iterator<Item = KvRecord> {
        let start = Revision {
            main: self.revision(),
            sub: skipped as i64,
        };
        let records = self
            .store
            .view
            .log
            .iter_from(start)
            .take(self.change_count() - skipped);
        records.map(|record| record.expect("an unfinished revision is in memory"))
    }

    fn change_count(&self) -> usize {
        self.state.events.len() + self.state.omitted
    }

    fn push_event(&mut self, record: KvRecord) {
        let key_bytes = self.state.events.len() * record.key().len();
        if self.state.omitted == 0
            && self.state.events.len() < BATCH_EVENTS_MAX
            && key_bytes < BATCH_KEY_BYTES_MAX
        {
            self.state.events.push(KeyEvent { record });
        } else {
            self.state.omitted += 1;
        }
    }

    /// Writes a pair and returns the lease that the key had before. Lease 0 means no lease.
    pub fn put(&mut self, key: &[u8], value: &[u8], lease: LeaseId) -> LeaseId {
        let at = self.allocate_change_revision();
        let mut previous_lease = LeaseId(0);
        let record = self.store.append_record(key, |before, arena| {
            let (create, version) = match before {
                Some(before) if !before.is_tombstone() => {
                    previous_lease = before.lease();
                    (before.create_revision(), before.version() + 1)
                }
                _ => (at.main, 1),
            };
            let key = KeyRef::from_slice(key);
            KvRecord::new_put(key, value, lease, create, at, version, arena)
        });
        self.state.operations += 1;
        self.store.counts.puts += 1;
        self.store.counts.put_bytes += (key.len() + value.len()) as u64;
        self.push_event(record);
        previous_lease
    }

    /// Deletes the keys of an interval in ascending order and returns their metadata. Callers that need the
    /// values must read them first.
    pub fn delete_range(&mut self, interval: &Interval) -> Vec<(Bytes, ChangeMeta)> {
        self.count_delete();
        self.delete_part(interval)
    }

    /// Counts a delete for the metrics, however many parts it has.
    pub fn count_delete(&mut self) {
        self.state.operations += 1;
        self.store.counts.deletes += 1;
    }

    /// Like [`WriteTxn::delete_range`], without [`WriteTxn::count_delete`].
    pub fn delete_part(&mut self, interval: &Interval) -> Vec<(Bytes, ChangeMeta)> {
        let deleted = self.store.view.live_keys(interval);
        let deleted: Vec<_> = deleted
            .map(|(key, change)| (key.to_bytes(), change))
            .collect();
        for (key, _) in &deleted {
            let at = self.allocate_change_revision();
            let record = self
                .store
                .append_record(key, |_, arena| KvRecord::tombstone(key, at, arena));
            self.push_event(record);
        }
        deleted
    }

    /// Evaluates a range that sees this transaction's writes.
    ///
    /// # Errors
    ///
    /// [`StoreReadError`] when the requested revision cannot be read. To fail a whole transaction before it
    /// writes, check the revision first.
    pub fn range(&mut self, request: &RangeRequest) -> Result<RangeReply, StoreReadError> {
        self.state.operations += 1;
        self.store.counts.ranges += 1;
        self.view().range(request)
    }

    /// Like [`WriteTxn::range`], but leaves the evaluation to the caller.
    pub fn defer_range(&mut self, request: &RangeRequest) -> PendingRange {
        self.state.operations += 1;
        self.store.counts.ranges += 1;
        PendingRange::new(self.view(), request.clone())
    }

    /// Releases the store until [`Store::resume`].
    pub fn suspend(mut self) -> SuspendedTxn {
        std::mem::take(&mut self.state)
    }

    /// Ends the transaction. Returns `None`, and leaves the revision unchanged, if it wrote nothing.
    pub fn finish(mut self) -> Option<EventBatch> {
        if self.state.operations > 1 {
            self.store.counts.txns += 1;
        }
        let mut events = std::mem::take(&mut self.state.events);
        let revision = self.store.view.current;
        self.store.seal_if_full();
        let batch = (!events.is_empty()).then(|| EventBatch {
            revision,
            omitted: self.state.omitted,
            events: match events.len() {
                ..=EVENT_BUFFER_KEPT => events.drain(..).collect(),
                _ => std::mem::take(&mut events).into(),
            },
        });
        events.shrink_to(EVENT_BUFFER_KEPT);
        self.store.event_buffer = events;
        batch
    }

    /// Returns the revision for the transaction's next change. Its first change increments the store
    /// revision.
    fn allocate_change_revision(&mut self) -> Revision {
        if self.state.events.is_empty() {
            self.store.view.current += 1;
        }
        Revision {
            main: self.store.view.current,
            sub: self.change_count() as i64,
        }
    }
}

impl Drop for WriteTxn<'_> {
    fn drop(&mut self) {
        // A transaction that wrote must not be dropped unfinished: watchers would miss its events.
        assert!(
            self.state.events.is_empty() || std::thread::panicking(),
            "write transaction dropped without calling finish"
        );
    }
}
