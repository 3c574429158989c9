//! The key-value state at one moment, for any number of readers.
//!
//! A view is immutable. It serves every revision from its compacted to its current one, regardless of later
//! writes and compactions.
//!
//! Index metadata ([`Change`]) is in memory, so reading it cannot fail. A [`Record`] may come from a segment;
//! if that is corrupt, the read fails and the process must stop.
//!
//! The `range` module adds range requests to [`View`].

use kvorum_storage::segment::Damage;

use crate::btree::KeyRef;
use crate::hash::{Hasher, KeptHashes, hash_rest};
use crate::index::KeyIndex;
use crate::record_log::{Glance, RecordLog};
use crate::revision::{NEVER_COMPACTED, REVISION_FIRST};
use crate::{Change, Event, EventBatch, HashKv, Interval, ReadError, Record, Revision, Sizes};

/// The state of the store at one moment. A clone costs a few reference counts.
#[derive(Clone, Debug)]
pub struct View {
    pub(crate) index: KeyIndex,
    pub(crate) log: RecordLog,
    pub(crate) current: i64,
    pub(crate) compacted: i64,
    pub(crate) hashes: KeptHashes,
    pub(crate) sizes: Sizes,
}

/// A record in the form that etcd's database file stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stored<'a> {
    /// The revision of the change.
    pub mod_revision: Revision,
    /// Whether it is a delete.
    pub is_tombstone: bool,
    /// [`Record::stored`].
    pub pair: &'a [u8],
}

/// The size of a [`Stored`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredLength {
    /// Whether it is a delete.
    pub is_tombstone: bool,
    /// Length of its pair, in bytes.
    pub pair_bytes: usize,
}

/// Limits for one [`View::history`] call. A revision is never split, so the last one may exceed them.
#[derive(Clone, Copy, Debug)]
pub struct HistoryBounds {
    /// Maximum number of revisions; 0 counts as 1.
    pub revisions_max: usize,
    /// The page ends once its encoded pairs reach this size.
    pub bytes_max: usize,
}

/// The events of consecutive revisions.
#[derive(Clone, Debug)]
pub struct History {
    /// Whole revisions, ascending.
    pub batches: Vec<EventBatch>,
    /// The first revision not covered by this page. Above the current revision at the end of the history.
    pub next_revision: i64,
}

impl Default for View {
    /// The state of an empty store.
    fn default() -> Self {
        View {
            index: KeyIndex::default(),
            log: RecordLog::default(),
            current: REVISION_FIRST,
            compacted: NEVER_COMPACTED,
            hashes: KeptHashes::default(),
            sizes: Sizes::default(),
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
    pub fn sizes(&self) -> Sizes {
        self.sizes
    }

    /// Number of keys in the index, including deleted keys that still have history.
    pub fn keys(&self) -> i64 {
        self.index.known()
    }

    /// Returns the revision to read at. Values of 0 and below mean the current revision.
    ///
    /// # Errors
    ///
    /// [`ReadError`] when the revision is below the compacted or above the current one.
    pub fn readable(&self, asked: i64) -> Result<i64, ReadError> {
        if asked <= 0 {
            return Ok(self.current);
        }
        if asked > self.current {
            return Err(ReadError::Future {
                asked,
                current: self.current,
            });
        }
        self.check_compacted(asked)?;
        Ok(asked)
    }

    /// Validates the revision of a range in a transaction. Unlike in a standalone range, a negative revision
    /// is rejected once the store has been compacted.
    ///
    /// Source: etcd v3.7.1, `server/etcdserver/txn/range.go` (`checkRange`).
    ///
    /// # Errors
    ///
    /// [`ReadError`] when the revision is below the compacted or above the current one.
    pub fn check_txn_revision(&self, asked: i64) -> Result<(), ReadError> {
        if asked == 0 {
            return Ok(());
        }
        if asked > self.current {
            return Err(ReadError::Future {
                asked,
                current: self.current,
            });
        }
        self.check_compacted(asked)
    }

    fn check_compacted(&self, asked: i64) -> Result<(), ReadError> {
        if asked < self.compacted {
            return Err(ReadError::Compacted {
                asked,
                compacted: self.compacted,
            });
        }
        Ok(())
    }

    /// Returns the key's current metadata, or `None` if the key does not exist.
    pub fn change(&self, key: &[u8]) -> Option<Change> {
        let newest = self.index.history(key)?.newest();
        Some(newest).filter(|newest| !newest.is_tombstone())
    }

    /// The puts and deletes of a key up to a revision, newest first, as far back as the last compaction.
    pub fn changes_of(&self, key: &[u8], up_to: i64) -> impl Iterator<Item = Change> {
        let history = self.index.history(key);
        let floor = move |revision: i64| {
            history
                .filter(|_| revision >= self.compacted)?
                .floor(Revision::end_of(revision))
        };
        std::iter::successors(floor(up_to), move |newer| {
            floor(newer.mod_revision().main - 1)
        })
        .filter(|change| !change.is_tombstone() || change.mod_revision().main >= self.compacted)
    }

    /// The pair at a key, at the newest revision.
    ///
    /// # Errors
    ///
    /// [`Damage`] if its segment is corrupt.
    pub fn get(&self, key: &[u8]) -> Result<Option<Record>, Damage> {
        let change = self.change(key);
        change.map(|change| self.log.read(&change)).transpose()
    }

    /// The pair at a key, at a revision as in [`View::readable`].
    ///
    /// # Errors
    ///
    /// [`ReadError`] when the revision cannot be read.
    pub fn get_at(&self, key: &[u8], revision: i64) -> Result<Option<Record>, ReadError> {
        let revision = self.readable(revision)?;
        let change = self.index.live_at(key, revision);
        Ok(change.map(|change| self.log.read(&change)).transpose()?)
    }

    /// Returns the existing keys of an interval with their metadata, ascending.
    pub fn live_changes<'a>(
        &'a self,
        interval: &'a Interval,
    ) -> impl Iterator<Item = (KeyRef<'a>, Change)> {
        self.index
            .ascend(interval)
            .map(|(key, history)| (key, history.newest()))
            .filter(|(_, newest)| !newest.is_tombstone())
    }

    /// Returns the current pairs of an interval, ascending by key.
    pub fn live<'a>(
        &'a self,
        interval: &'a Interval,
    ) -> impl Iterator<Item = Result<Record, Damage>> + 'a {
        self.live_changes(interval)
            .map(|(_, change)| self.log.read(&change))
    }

    /// The changes from a revision on, in order. At the compacted revision itself the history is
    /// complete; above the current revision it is empty.
    ///
    /// # Errors
    ///
    /// [`ReadError::Compacted`] when `from` is below the compacted revision, and
    /// [`ReadError::Damaged`].
    pub fn history(&self, from: i64, bounds: HistoryBounds) -> Result<History, ReadError> {
        self.check_compacted(from)?;
        let mut batches: Vec<EventBatch> = Vec::new();
        let mut events: Vec<Event> = Vec::new();
        let mut bytes = 0;
        let mut records = self.records_from(Revision::start_of(from));
        let mut lookahead = records.next().transpose()?;
        while let Some(record) = lookahead {
            bytes += record.encoded().len();
            let revision = record.mod_revision().main;
            events.push(Event { record });
            lookahead = records.next().transpose()?;
            let next = lookahead.as_ref().map(|next| next.mod_revision().main);
            if next == Some(revision) {
                continue;
            }
            batches.push(EventBatch {
                revision,
                events: events.drain(..).collect(),
            });
            let full = batches.len() >= bounds.revisions_max || bytes >= bounds.bytes_max;
            if let Some(next_revision) = next.filter(|_| full) {
                return Ok(History {
                    batches,
                    next_revision,
                });
            }
        }
        Ok(History {
            batches,
            next_revision: from.max(self.current + 1),
        })
    }

    /// Returns the pair that an event replaced, or `None` if the event created the key or the previous
    /// revision is compacted.
    ///
    /// # Errors
    ///
    /// [`Damage`] if its segment is corrupt.
    pub fn previous(&self, event: &Event) -> Result<Option<Record>, Damage> {
        let before = event.record.mod_revision().main - 1;
        if event.is_create() || before < self.compacted {
            return Ok(None);
        }
        let change = self.index.live_at(event.record.key(), before);
        change.map(|change| self.log.read(&change)).transpose()
    }

    /// Returns all uncompacted records in revision order.
    pub fn records(&self) -> impl Iterator<Item = Result<Record, Damage>> {
        self.records_from(Revision::default())
    }

    /// Like [`View::records`], but borrowed and in the form of etcd's database file.
    pub fn stored(&self) -> impl Iterator<Item = Result<Stored<'_>, Damage>> {
        self.log.outlines().filter_map(move |summary| {
            let (at, summary) = match summary {
                Ok(summary) => summary,
                Err(damage) => return Some(Err(damage)),
            };
            let exists = self.index.keeps_outlined(at, &summary, self.compacted);
            exists.then_some(Ok(Stored {
                mod_revision: at,
                is_tombstone: summary.is_tombstone,
                pair: summary.stored,
            }))
        })
    }

    /// Returns the sizes of [`View::stored`]. Skips checksums, so sizes may be wrong for records that
    /// [`View::stored`] reports as corrupt.
    pub fn stored_lengths(&self) -> impl Iterator<Item = Result<StoredLength, Damage>> {
        self.log.glances(self.compacted).filter_map(move |item| {
            let (at, summary) = match item {
                Ok(Glance::Outline(at, summary)) => (at, summary),
                Ok(Glance::Pair(pair_bytes)) => {
                    let is_tombstone = false;
                    return Some(Ok(StoredLength {
                        is_tombstone,
                        pair_bytes,
                    }));
                }
                Err(damage) => return Some(Err(damage)),
            };
            let exists = self.index.keeps_outlined(at, &summary, self.compacted);
            exists.then_some(Ok(StoredLength {
                is_tombstone: summary.is_tombstone,
                pair_bytes: summary.stored.len(),
            }))
        })
    }

    fn records_from(&self, start: Revision) -> impl Iterator<Item = Result<Record, Damage>> {
        let exists = |record: &Record| self.index.keeps(record, self.compacted);
        self.log
            .from(start)
            .filter(move |record| record.as_ref().map_or(true, exists))
    }

    /// The hashes of the last [`crate::HASHES_KEPT_MAX`] compactions, oldest first, without those still being computed.
    pub fn compaction_hashes(&self) -> Vec<HashKv> {
        self.hashes.known()
    }

    /// Hashes the history up to `revision` (0 for the current one). For one of the last
    /// [`crate::HASHES_KEPT_MAX`] compaction revisions, returns the hash from just before that compaction.
    ///
    /// # Errors
    ///
    /// [`ReadError`] when the revision is below the compacted or above the current one, or a file
    /// is damaged.
    pub fn hash_kv(&self, revision: i64) -> Result<HashKv, ReadError> {
        if let Some(kept) = self.hashes.at(revision, &self.index, &self.log)? {
            return Ok(kept);
        }
        // A negative revision is used as is and covers no records.
        // Source: etcd v3.7.1, `server/storage/mvcc/kvstore.go` (`hashByRev`).
        let revision = match revision {
            ..0 => revision,
            _ => self.readable(revision)?,
        };
        let hasher = Hasher::new(revision, self.compacted, false);
        Ok(hash_rest(
            hasher,
            Revision::default(),
            &self.index,
            &self.log,
        )?)
    }
}
