//! HashKV: a checksum of the store's history, for comparing members.
//!
//! The hash at revision R of a store compacted at C is the CRC-32C of the text `key`, followed by the
//! revision key and stored pair of these records, in order:
//! - in (C, R]: all, including tombstones;
//! - at or below C: those visible at R or, if no key is visible at R, all that survived compaction C;
//! - but no tombstone exactly at C, which is kept only for watchers and which older releases dropped.
//!
//! Each compaction also computes the hash at its revision, using the *previous* compacted revision. The last
//! ten are kept, so members that compacted at different times can still be compared. While a pass is hashing,
//! views carry its partial state and finish the hash on demand. The result is the same before, during and
//! after the pass, and no history is pinned.
//!
//! Segments below the previous compaction are hashed separately, each as a [`Section`]. Later compactions
//! reuse that hash without reading the file, until a record in the segment dies.
//!
//! Source: etcd v3.7.1, `server/storage/mvcc/hash.go`; test vectors checked against running releases.

use std::collections::VecDeque;
use std::sync::Arc;

use kvorum_storage::segment::Damage;

use crate::crc;
use crate::index::{History, KeyIndex};
use crate::record_log::RecordLog;
use crate::{Record, Revision};

/// The name of etcd's key bucket, which is hashed first.
const BUCKET: &[u8] = b"key";

/// Number of compaction hashes to keep.
pub const HASHES_KEPT_MAX: usize = 10;

/// A hash of the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    /// CRC-32C.
    pub hash: u32,
    /// The last revision covered.
    pub revision: i64,
    /// The compacted revision used for the hash; -1 if never compacted.
    pub compact_revision: i64,
}

/// Computes HashKV from records in revision order.
#[derive(Clone, Debug)]
pub(crate) struct Hasher {
    revision: i64,
    compacted: i64,
    /// A compaction's own hash treats tombstones exactly at `revision` as visible.
    at_compaction: bool,
    /// The result if any key is visible at `revision`. Excludes `segment_hash`.
    seen_only: u32,
    /// The hash of the current segment, computed separately.
    section: Option<Section>,
    /// The result if no key is visible. Dropped at the first visible key.
    if_none_seen: Option<u32>,
}

impl Hasher {
    pub(crate) fn new(revision: i64, compacted: i64, at_compaction: bool) -> Self {
        let start = crc32c::crc32c(BUCKET);
        Hasher {
            revision,
            compacted,
            at_compaction,
            seen_only: start,
            section: None,
            if_none_seen: Some(start),
        }
    }

    /// Hashes the next record if it counts. It must be at or below the hash's revision. A key that compaction
    /// has removed is missing from the index.
    pub(crate) fn offer(&mut self, record: &Record, index: &KeyIndex) {
        let main = record.mod_revision().main;
        let old = main <= self.compacted;
        let mut visible = false;
        if old || self.if_none_seen.is_some() {
            let Some(history) = index.history(record.key()) else {
                return;
            };
            if !history.keeps(record.mod_revision(), record.is_tombstone(), self.compacted) {
                return;
            }
            visible = self.sees(record, history);
            if visible {
                self.if_none_seen = None;
            }
        }
        if main == self.compacted && record.is_tombstone() {
            return;
        }
        if !old || visible {
            match &mut self.section {
                Some(section) => section.append(record),
                None => self.seen_only = append(self.seen_only, record).0,
            }
        }
        if let Some(hash) = &mut self.if_none_seen {
            *hash = append(*hash, record).0;
        }
    }

    /// Hashes the following records separately, so that their hash can be cached.
    pub(crate) fn begin_section(&mut self) {
        self.end_section();
        self.section = Some(Section::default());
    }

    /// Folds the current segment's hash into the total and returns it.
    pub(crate) fn end_section(&mut self) -> Option<Section> {
        let section = self.section.take()?;
        self.seen_only = section.join(self.seen_only);
        Some(section)
    }

    /// Adds a hash cached by an earlier compaction. It must cover exactly the segment's surviving records,
    /// all of them still visible.
    pub(crate) fn take_section(&mut self, section: Section) {
        self.end_section();
        self.seen_only = section.join(self.seen_only);
        if section.bytes > 0 {
            self.if_none_seen = None;
        }
    }

    pub(crate) fn compacted(&self) -> i64 {
        self.compacted
    }

    fn sees(&self, record: &Record, history: &History) -> bool {
        let newest = history.floor(Revision::end_of(self.revision));
        let is_newest = newest.is_some_and(|at| at.mod_revision() == record.mod_revision());
        let shown = !record.is_tombstone()
            || (self.at_compaction && record.mod_revision().main == self.revision);
        is_newest && shown
    }

    pub(crate) fn finish(mut self) -> HashKv {
        self.end_section();
        HashKv {
            hash: self.if_none_seen.unwrap_or(self.seen_only),
            revision: self.revision,
            compact_revision: self.compacted,
        }
    }
}

/// Finishes a hash that already covers all records below `next`.
pub(crate) fn hash_rest(
    mut hasher: Hasher,
    next: Revision,
    index: &KeyIndex,
    log: &RecordLog,
) -> Result<HashKv, Damage> {
    let end = Revision::end_of(hasher.revision);
    for record in log.from(next) {
        let record = record?;
        if record.mod_revision() > end {
            break;
        }
        hasher.offer(&record, index);
    }
    Ok(hasher.finish())
}

/// A segment's contribution to HashKV, independent of the records around it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Section {
    /// CRC-32C.
    hash: u32,
    /// Number of bytes hashed.
    bytes: u64,
}

impl Section {
    pub(crate) fn of(hash: u32, bytes: u64) -> Self {
        Section { hash, bytes }
    }

    pub(crate) fn parts(&self) -> (u32, u64) {
        (self.hash, self.bytes)
    }

    fn append(&mut self, record: &Record) {
        let (hash, bytes) = append(self.hash, record);
        self.hash = hash;
        self.bytes += bytes as u64;
    }

    /// Extends the CRC `before` with this segment's bytes.
    fn join(&self, before: u32) -> u32 {
        crc::join(before, self.hash, self.bytes)
    }

    pub(crate) fn followed_by(&self, next: &Section) -> Section {
        Section {
            hash: next.join(self.hash),
            bytes: self.bytes + next.bytes,
        }
    }
}

/// Hashes etcd's revision key and the stored pair. Returns the new CRC and the number of bytes hashed.
fn append(hash: u32, record: &Record) -> (u32, usize) {
    let Revision { main, sub } = record.mod_revision();
    let mut key = [0; 18];
    key[..8].copy_from_slice(&main.to_be_bytes());
    key[8] = b'_';
    key[9..17].copy_from_slice(&sub.to_be_bytes());
    key[17] = b't';
    let key_bytes = if record.is_tombstone() { 18 } else { 17 };
    let hash = crc32c::crc32c_append(hash, &key[..key_bytes]);
    let stored = record.stored();
    (
        crc32c::crc32c_append(hash, stored),
        key_bytes + stored.len(),
    )
}

/// The hashes of the last compactions, revisions ascending.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeptHashes(Arc<VecDeque<KeptHash>>);

#[derive(Clone, Debug)]
enum KeptHash {
    Known(HashKv),
    /// The pass has hashed all records below `next`.
    Pending {
        hasher: Hasher,
        next: Revision,
    },
}

impl KeptHash {
    fn revision(&self) -> i64 {
        match self {
            KeptHash::Known(hash) => hash.revision,
            KeptHash::Pending { hasher, .. } => hasher.revision,
        }
    }
}

impl KeptHashes {
    pub(crate) fn begin(&mut self, hasher: Hasher) {
        let hashes = Arc::make_mut(&mut self.0);
        hashes.push_back(KeptHash::Pending {
            hasher,
            next: Revision::default(),
        });
        if hashes.len() > HASHES_KEPT_MAX {
            hashes.pop_front();
        }
    }

    pub(crate) fn advance(&mut self, hasher: &Hasher, next: Revision) {
        self.replace(KeptHash::Pending {
            hasher: hasher.clone(),
            next,
        });
    }

    pub(crate) fn finish(&mut self, hash: HashKv) {
        self.replace(KeptHash::Known(hash));
    }

    fn replace(&mut self, updated: KeptHash) {
        let hashes = Arc::make_mut(&mut self.0);
        // The entry may have been evicted if many compactions are queued.
        if let Some(kept) = hashes
            .iter_mut()
            .find(|kept| kept.revision() == updated.revision())
        {
            *kept = updated;
        }
    }

    /// Returns the hash of the compaction at exactly `revision`. `index` and `log` must come from the same
    /// view as this list.
    ///
    /// # Errors
    ///
    /// [`Damage`] if a segment is corrupt.
    pub(crate) fn at(
        &self,
        revision: i64,
        index: &KeyIndex,
        log: &RecordLog,
    ) -> Result<Option<HashKv>, Damage> {
        let kept = self.0.iter().find(|kept| kept.revision() == revision);
        kept.map(|kept| match kept {
            KeptHash::Known(hash) => Ok(*hash),
            KeptHash::Pending { hasher, next } => hash_rest(hasher.clone(), *next, index, log),
        })
        .transpose()
    }

    pub(crate) fn known(&self) -> Vec<HashKv> {
        let known = self.0.iter().filter_map(|kept| match kept {
            KeptHash::Known(hash) => Some(*hash),
            KeptHash::Pending { .. } => None,
        });
        known.collect()
    }

    pub(crate) fn of_known(hashes: &[HashKv]) -> Self {
        let kept = hashes.iter().map(|hash| KeptHash::Known(*hash));
        KeptHashes(Arc::new(kept.collect()))
    }
}
