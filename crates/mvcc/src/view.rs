//! The key-value state at one moment, for any number of readers.
//!
//! A view serves every revision from its compacted to its current one, regardless of later writes and compactions.
//! Its index may gain newer changes of a key, so every lookup must be limited to such a revision.
//!
//! Index metadata ([`ChangeMeta`]) is in memory, so reading it cannot fail. A [`KvRecord`] may come from a segment;
//! if that is corrupt, the read fails and the process must stop.
//!
//! The `range` module adds range requests to [`View`].

use kvorum_storage::segment::SegmentDamage;

use crate::block_hashes::LivePuts;
use crate::btree::KeyRef;
use crate::hash::{HashKvBuilder, HashKvScan, HashProgress, RecentCompactionHashes};
use crate::index::KeyIndex;
use crate::record::RecordSummary;
use crate::record_log::{LengthOrSummary, RecordLog};
use crate::revision::{NEVER_COMPACTED, REVISION_FIRST};
use crate::{
    ChangeMeta, DbSize, EventBatch, HashKv, Interval, KeyEvent, KvRecord, Revision, SavedHashes,
    StoreReadError,
};

/// The state of the store at one moment. A clone costs a few reference counts.
#[derive(Clone, Debug)]
pub struct View {
    pub(crate) index: KeyIndex,
    pub(crate) log: RecordLog,
    pub(crate) current: i64,
    /// Ranges see the current revision up to this sub revision. Only a `PendingRange` lowers it.
    pub(crate) visible_sub_max: i64,
    pub(crate) compacted: i64,
    pub(crate) compaction_hashes: RecentCompactionHashes,
    pub(crate) sizes: DbSize,
    /// Bytes of tombstones exactly at the compacted revision; the next compaction frees them.
    pub(crate) lingering_bytes: u64,
}

/// A record in the form that etcd's database file stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DbRecord<'a> {
    /// The revision of the change.
    pub mod_revision: Revision,
    /// Whether the record is a delete.
    pub is_tombstone: bool,
    /// The `KeyValue` as etcd stores it; see [`KvRecord::storage_encoding`].
    pub pair: &'a [u8],
}

/// The size of a [`DbRecord`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DbRecordLength {
    /// Whether the record is a delete.
    pub is_tombstone: bool,
    /// Length of the encoded `KeyValue`, in bytes.
    pub pair_bytes: usize,
}

/// Limits for one [`View::history_page`] call. A revision is never split, so the last one may exceed them.
#[derive(Clone, Copy, Debug)]
pub struct HistoryPageLimits {
    /// Maximum number of revisions; 0 counts as 1.
    pub revisions_max: usize,
    /// A history page ends once its encoded key-value pairs reach this many bytes.
    pub bytes_max: usize,
    /// A history page ends before a revision with more events than this, even if it is empty then.
    pub revision_events_max: usize,
}

/// A page of the store's history: the events of consecutive revisions.
#[derive(Clone, Debug)]
pub struct HistoryPage {
    /// One event batch per complete revision, in ascending order.
    pub batches: Vec<EventBatch>,
    /// The revision at which the next history page starts. Above the current revision if this page is the
    /// last.
    pub next_revision: i64,
}

impl HistoryPage {
    /// The revision that ended this page of `view` before it had a batch, because it has too many events.
    pub fn large_revision(&self, view: &View) -> Option<i64> {
        Some(self.next_revision).filter(|next| self.batches.is_empty() && *next <= view.current)
    }
}

impl Default for View {
    /// The state of an empty store.
    fn default() -> Self {
        View {
            index: KeyIndex::default(),
            log: RecordLog::default(),
            current: REVISION_FIRST,
            visible_sub_max: i64::MAX,
            compacted: NEVER_COMPACTED,
            compaction_hashes: RecentCompactionHashes::default(),
            sizes: DbSize::default(),
            lingering_bytes: 0,
        }
    }
}

impl View {
    /// The store revision of the newest change; 1 while there is none.
    pub fn current_revision(&self) -> i64 {
        self.current
    }

    /// The lowest revision that can be read; -1 while nothing was compacted.
    pub fn compact_revision(&self) -> i64 {
        self.compacted
    }

    /// Logical size of the store.
    pub fn sizes(&self) -> DbSize {
        self.sizes
    }

    /// The size that counts against a quota. It leaves out the tombstones at the compacted revision, which only
    /// another write can free.
    pub fn quota_bytes(&self) -> u64 {
        self.sizes.in_use_bytes - self.lingering_bytes
    }

    /// How much a compaction at `revision` would lower [`View::quota_bytes`].
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] if a segment is corrupt.
    pub fn bytes_freed_by_compacting(&self, revision: i64) -> Result<u64, SegmentDamage> {
        if revision <= self.compacted {
            return Ok(0);
        }
        self.log
            .bytes_freed_by_compacting(self.compacted + 1..=revision)
    }

    /// Returns the revision to read at. Values of 0 and below mean the current revision.
    ///
    /// # Errors
    ///
    /// [`StoreReadError`] when the revision is below the compacted or above the current one.
    pub fn resolve_read_revision(&self, asked: i64) -> Result<i64, StoreReadError> {
        if asked <= 0 {
            return Ok(self.current);
        }
        if asked > self.current {
            return Err(StoreReadError::Future {
                requested: asked,
                current: self.current,
            });
        }
        self.check_not_compacted(asked)?;
        Ok(asked)
    }

    /// The last change that a range at `revision` sees.
    pub(crate) fn read_point(&self, revision: i64) -> Revision {
        match revision == self.current {
            true => Revision {
                main: revision,
                sub: self.visible_sub_max,
            },
            false => Revision::end_of(revision),
        }
    }

    fn check_not_compacted(&self, asked: i64) -> Result<(), StoreReadError> {
        if asked < self.compacted {
            return Err(StoreReadError::Compacted {
                requested: asked,
                compacted: self.compacted,
            });
        }
        Ok(())
    }

    /// Returns the key's current metadata, or `None` if the key does not exist.
    pub fn key_metadata(&self, key: &[u8]) -> Option<ChangeMeta> {
        self.index.live_at(key, self.current)
    }

    /// The puts and deletes of a key up to a revision, newest first, as far back as the last compaction.
    pub fn key_changes_newest_first(
        &self,
        key: &[u8],
        up_to: i64,
    ) -> impl Iterator<Item = ChangeMeta> {
        let history = self.index.history(key);
        let floor = move |revision: i64| {
            history
                .filter(|_| revision >= self.compacted)?
                .floor(Revision::end_of(revision))
        };
        std::iter::successors(floor(up_to.min(self.current)), move |newer| {
            floor(newer.mod_revision().main - 1)
        })
        .filter(|change| !change.is_tombstone() || change.mod_revision().main > self.compacted)
    }

    /// Returns the key's current record, or `None` if the key does not exist.
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] if its segment is corrupt.
    pub fn get(&self, key: &[u8]) -> Result<Option<KvRecord>, SegmentDamage> {
        let change = self.key_metadata(key);
        change.map(|change| self.log.read(&change)).transpose()
    }

    /// The pair at a key, at a revision as in [`View::resolve_read_revision`].
    ///
    /// # Errors
    ///
    /// [`StoreReadError`] when the revision cannot be read.
    pub fn get_at(&self, key: &[u8], revision: i64) -> Result<Option<KvRecord>, StoreReadError> {
        let revision = self.resolve_read_revision(revision)?;
        let change = self.index.live_at(key, revision);
        Ok(change.map(|change| self.log.read(&change)).transpose()?)
    }

    /// Returns the existing keys of an interval with their metadata, ascending.
    pub fn live_keys<'a>(
        &'a self,
        interval: &'a Interval,
    ) -> impl Iterator<Item = (KeyRef<'a>, ChangeMeta)> {
        self.index
            .iter_ascending(interval)
            .filter_map(|(key, history)| Some((key, history.live_at(self.current)?)))
    }

    /// The number of existing keys in an interval.
    pub fn count_live_keys(&self, interval: &Interval) -> u64 {
        self.index.count_live(interval) as u64
    }

    /// Returns the current pairs of an interval, ascending by key.
    pub fn live_records<'a>(
        &'a self,
        interval: &'a Interval,
    ) -> impl Iterator<Item = Result<KvRecord, SegmentDamage>> + 'a {
        self.live_keys(interval)
            .map(|(_, change)| self.log.read(&change))
    }

    /// The changes from a revision on, in order. At the compacted revision itself the history is
    /// complete; above the current revision it is empty.
    ///
    /// # Errors
    ///
    /// [`StoreReadError::Compacted`] when `from` is below the compacted revision, and
    /// [`StoreReadError::Damaged`].
    pub fn history_page(
        &self,
        from: i64,
        bounds: HistoryPageLimits,
    ) -> Result<HistoryPage, StoreReadError> {
        self.check_not_compacted(from)?;
        let mut batches: Vec<EventBatch> = Vec::new();
        let mut events: Vec<KeyEvent> = Vec::new();
        let mut bytes = 0;
        let mut records = self.records_from(Revision::start_of(from));
        let mut lookahead = records.next().transpose()?;
        let next_revision = loop {
            let Some(record) = lookahead else {
                break from.max(self.current + 1);
            };
            bytes += record.encoded().len();
            let revision = record.mod_revision().main;
            if events.len() == bounds.revision_events_max {
                break revision;
            }
            events.push(KeyEvent { record });
            lookahead = records.next().transpose()?;
            let next = lookahead.as_ref().map(|next| next.mod_revision().main);
            if next == Some(revision) {
                continue;
            }
            batches.push(EventBatch {
                revision,
                events: events.drain(..).collect(),
                omitted: 0,
            });
            let full = batches.len() >= bounds.revisions_max || bytes >= bounds.bytes_max;
            if let Some(next_revision) = next.filter(|_| full) {
                break next_revision;
            }
        };
        Ok(HistoryPage {
            batches,
            next_revision,
        })
    }

    /// Returns the pair that an event replaced, or `None` if the event created the key or the previous
    /// revision is compacted.
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] if its segment is corrupt.
    pub fn previous_pair(&self, event: &KeyEvent) -> Result<Option<KvRecord>, SegmentDamage> {
        let change = self.previous_change(event);
        change.map(|change| self.log.read(&change)).transpose()
    }

    pub(crate) fn previous_change(&self, event: &KeyEvent) -> Option<ChangeMeta> {
        let before = event.record.mod_revision().main - 1;
        if event.is_create() || before < self.compacted {
            return None;
        }
        self.index.live_at(event.record.key(), before)
    }

    /// Returns all uncompacted records in revision order.
    pub fn records(&self) -> impl Iterator<Item = Result<KvRecord, SegmentDamage>> {
        self.records_from(Revision::default())
    }

    /// Like [`View::records`], but borrowed and in the form of etcd's database file. `hashes` must be empty, or
    /// captured together with this view.
    pub fn db_records<'a>(
        &'a self,
        hashes: &'a SavedHashes,
    ) -> impl Iterator<Item = Result<DbRecord<'a>, SegmentDamage>> {
        let mut live = hashes.live_puts();
        self.log
            .record_summaries(Revision::default())
            .filter_map(move |summary| {
                let (at, summary) = match summary {
                    Ok(summary) => summary,
                    Err(damage) => return Some(Err(damage)),
                };
                let exists = self.is_kept(at, &summary, &mut live);
                exists.then_some(Ok(DbRecord {
                    mod_revision: at,
                    is_tombstone: summary.is_tombstone,
                    pair: summary.stored,
                }))
            })
    }

    /// Returns the sizes of [`View::db_records`]. Skips checksums, so sizes may be wrong for records that
    /// [`View::db_records`] reports as corrupt.
    pub fn db_record_lengths(
        &self,
        hashes: &SavedHashes,
    ) -> impl Iterator<Item = Result<DbRecordLength, SegmentDamage>> {
        let mut live = hashes.live_puts();
        self.log
            .record_lengths(self.compacted)
            .filter_map(move |item| {
                let (at, summary) = match item {
                    Ok(LengthOrSummary::Summary(at, summary)) => (at, summary),
                    Ok(LengthOrSummary::Length(pair_bytes)) => {
                        let is_tombstone = false;
                        return Some(Ok(DbRecordLength {
                            is_tombstone,
                            pair_bytes,
                        }));
                    }
                    Err(damage) => return Some(Err(damage)),
                };
                let exists = self.is_kept(at, &summary, &mut live);
                exists.then_some(Ok(DbRecordLength {
                    is_tombstone: summary.is_tombstone,
                    pair_bytes: summary.stored.len(),
                }))
            })
    }

    fn is_kept(&self, at: Revision, record: &RecordSummary<'_>, live: &mut LivePuts<'_>) -> bool {
        let (index, compacted) = (&self.index, self.compacted);
        // A lookup in revision order misses the CPU cache, and would take longer than the rest of an export.
        (at.main <= compacted && !record.is_tombstone && live.has(at))
            || index.change_survives_compaction(record.key, at, record.is_tombstone, compacted)
    }

    /// Like [`View::records`], from `start` on.
    pub fn records_from(
        &self,
        start: Revision,
    ) -> impl Iterator<Item = Result<KvRecord, SegmentDamage>> {
        let exists = |record: &KvRecord| self.index.survives_compaction(record, self.compacted);
        self.log
            .iter_from(start)
            .filter(move |record| record.as_ref().map_or(true, exists))
    }

    /// The hashes of the last [`crate::HASHES_KEPT_MAX`] compactions, oldest first, without those still being computed.
    pub fn compaction_hashes(&self) -> Vec<HashKv> {
        self.compaction_hashes.finished_hashes()
    }

    /// Hashes the history up to `revision` (0 for the current one). For one of the last
    /// [`crate::HASHES_KEPT_MAX`] compaction revisions, returns the hash from just before that compaction.
    ///
    /// # Errors
    ///
    /// [`StoreReadError`] when the revision is below the compacted or above the current one, or a file
    /// is damaged.
    pub fn hash_kv(&self, revision: i64) -> Result<HashKv, StoreReadError> {
        let hash = self.scan_hash_kv(revision)?.step(usize::MAX)?;
        Ok(hash.expect("a step without a limit reads all records"))
    }

    /// Like [`Self::hash_kv`], in steps.
    ///
    /// # Errors
    ///
    /// [`StoreReadError`] when the revision is below the compacted or above the current one.
    pub fn scan_hash_kv(&self, revision: i64) -> Result<HashKvScan<'_>, StoreReadError> {
        let progress = match self.compaction_hashes.progress_at_revision(revision) {
            Some(kept) => kept,
            None => {
                // HashKV uses a negative revision as is, and then covers no records.
                // Source: etcd v3.7.1, `server/storage/mvcc/kvstore.go` (`hashByRev`).
                let revision = match revision {
                    ..0 => revision,
                    _ => self.resolve_read_revision(revision)?,
                };
                let mut hasher = HashKvBuilder::new(revision, self.compacted, false);
                if self.index.iter().any(|(_, it)| it.is_live_at(revision)) {
                    hasher.expect_visible_key();
                }
                HashProgress::Pending {
                    hasher,
                    next: Revision::default(),
                }
            }
        };
        Ok(HashKvScan::new(progress, &self.index, &self.log))
    }
}
