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
//! Segments below the previous compaction are hashed separately, each as a [`SegmentHash`]. Later compactions
//! reuse that hash without reading the file, until a record in the segment dies. Then they read only its block;
//! see [`crate::block_hashes`].
//!
//! Source: etcd v3.7.1, `server/storage/mvcc/hash.go`; test vectors checked against running releases.

use std::collections::VecDeque;
use std::sync::Arc;

use kvorum_storage::bolt::schema::RevisionKey;
use kvorum_storage::segment::SegmentDamage;

use crate::crc::{self, BufferedCrc};
use crate::index::{KeyHistory, KeyIndex};
use crate::record::RecordSummary;
use crate::record_log::RecordLog;
use crate::{KvRecord, PREFETCH_KEYS_MAX, Revision};

/// The name of etcd's key bucket, which is hashed first.
const BUCKET: &[u8] = b"key";

/// Number of recent compactions whose HashKV is kept.
pub const HASHES_KEPT_MAX: usize = 10;

/// A HashKV result: a checksum of the key-value history up to a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    /// CRC-32C of the hashed records.
    pub hash: u32,
    /// The last revision that the hash covers.
    pub revision: i64,
    /// The compacted revision used for the hash; -1 if never compacted.
    pub compact_revision: i64,
}

/// Computes HashKV from records in revision order.
#[derive(Clone, Debug)]
pub(crate) struct HashKvBuilder {
    revision: i64,
    compacted: i64,
    /// Whether a compaction computes this hash. If so, tombstones exactly at `revision` count as visible.
    at_compaction: bool,
    /// The hash to report if any key is visible at `revision`. Excludes `segment_hash`.
    visible_hash: u32,
    /// The hash of the current segment, computed separately.
    segment_hash: Option<SegmentHash>,
    /// The hash to report if no key is visible at `revision`. Dropped at the first visible key.
    hash_if_none_visible: Option<u32>,
}

impl HashKvBuilder {
    pub(crate) fn new(revision: i64, compacted: i64, at_compaction: bool) -> Self {
        let start = crc32c::crc32c(BUCKET);
        HashKvBuilder {
            revision,
            compacted,
            at_compaction,
            visible_hash: start,
            segment_hash: None,
            hash_if_none_visible: Some(start),
        }
    }

    /// Tells the builder that some key is visible at its revision. That saves the index lookups and the second hash
    /// which it would need until it meets that key's record.
    pub(crate) fn expect_visible_key(&mut self) {
        self.hash_if_none_visible = None;
    }

    /// Adds the next record to the hash, unless HashKV excludes it. It must be at or below the hash's
    /// revision. A key that compaction has removed is missing from the index.
    pub(crate) fn add_record(&mut self, record: &KvRecord, index: &KeyIndex) {
        let (at, record) = (record.mod_revision(), record.summary());
        let history = self.needs_history(at).then(|| index.history(record.key));
        if !self.admit(at, &record, history.flatten()) {
            return;
        }
        match &mut self.segment_hash {
            Some(section) => section.append(at, &record),
            None => self.visible_hash = add_record_to_crc(self.visible_hash, at, &record).0,
        }
    }

    /// Whether the index decides about the record at `at`. If not, it decides about no later one either.
    fn needs_history(&self, at: Revision) -> bool {
        at.main <= self.compacted || self.needs_every_record()
    }

    /// Returns whether the caller must add the next record to the visible hash. `history` is that of the record's key,
    /// where [`Self::needs_history`] asks for it.
    fn admit(
        &mut self,
        at: Revision,
        record: &RecordSummary<'_>,
        history: Option<&KeyHistory>,
    ) -> bool {
        if !self.needs_history(at) {
            return true;
        }
        let survives =
            |it: &&KeyHistory| it.survives_compaction(at, record.is_tombstone, self.compacted);
        let Some(history) = history.filter(survives) else {
            return false;
        };
        let is_visible = self.is_visible(at, record.is_tombstone, history);
        if is_visible {
            self.hash_if_none_visible = None;
        }
        if at.main == self.compacted && record.is_tombstone {
            return false;
        }
        if let Some(hash) = &mut self.hash_if_none_visible {
            *hash = add_record_to_crc(*hash, at, record).0;
        }
        at.main > self.compacted || is_visible
    }

    /// Adds up to [`PREFETCH_KEYS_MAX`] records to `visible`, which stands in for the builder's visible hash.
    fn add_group(
        &mut self,
        group: &[(Revision, RecordSummary<'_>)],
        index: &KeyIndex,
        visible: &mut BufferedCrc,
    ) {
        let mut found = [None; PREFETCH_KEYS_MAX];
        if group.first().is_some_and(|(at, _)| self.needs_history(*at)) {
            let keys: [&[u8]; PREFETCH_KEYS_MAX] =
                std::array::from_fn(|at| group[at.min(group.len() - 1)].1.key);
            found = index.prefetch(&keys[..group.len()]);
        }
        for ((at, record), found) in group.iter().zip(&found) {
            if self.admit(*at, record, found.map(|(history, _)| history)) {
                append_record(visible, *at, record);
            }
        }
    }

    /// Hashes the following records separately, so that their hash can be cached.
    pub(crate) fn begin_segment(&mut self) {
        self.end_segment();
        self.segment_hash = Some(SegmentHash::default());
    }

    /// Folds the current segment's hash into the overall hash, and returns the segment's hash.
    pub(crate) fn end_segment(&mut self) -> Option<SegmentHash> {
        let section = self.segment_hash.take()?;
        self.visible_hash = section.extend_crc(self.visible_hash);
        Some(section)
    }

    /// Adds a hash cached by an earlier compaction. It must cover exactly the segment's surviving records,
    /// all of them still visible.
    pub(crate) fn add_cached_segment(&mut self, section: SegmentHash) {
        self.end_segment();
        self.visible_hash = section.extend_crc(self.visible_hash);
        if section.bytes > 0 {
            self.hash_if_none_visible = None;
        }
    }

    /// Whether records that are not visible may still count, because no key has been visible so far.
    pub(crate) fn needs_every_record(&self) -> bool {
        self.hash_if_none_visible.is_some()
    }

    /// Adds the visible records of a block, which must be at or below the compacted revision.
    pub(crate) fn add_block(&mut self, block: SegmentHash) {
        assert!(
            !self.needs_every_record(),
            "a block hash leaves out records that may count"
        );
        match &mut self.segment_hash {
            Some(section) => *section = section.concat(&block),
            None => self.visible_hash = block.extend_crc(self.visible_hash),
        }
    }

    /// Whether a record at or below the compacted revision is its key's value at the hash's revision.
    pub(crate) fn is_still_visible(&self, record: &KvRecord, index: &KeyIndex) -> bool {
        index.history(record.key()).is_some_and(|history| {
            self.is_visible(record.mod_revision(), record.is_tombstone(), history)
        })
    }

    pub(crate) fn compact_revision(&self) -> i64 {
        self.compacted
    }

    fn is_visible(&self, at: Revision, is_tombstone: bool, history: &KeyHistory) -> bool {
        let newest = history.floor(Revision::end_of(self.revision));
        let is_newest = newest.is_some_and(|newest| newest.mod_revision() == at);
        is_newest && (!is_tombstone || (self.at_compaction && at.main == self.revision))
    }

    pub(crate) fn finish(mut self) -> HashKv {
        self.end_segment();
        HashKv {
            hash: self.hash_if_none_visible.unwrap_or(self.visible_hash),
            revision: self.revision,
            compact_revision: self.compacted,
        }
    }
}

/// Computes a view's HashKV in steps, so that the caller can pace the reading; see [`crate::View::scan_hash_kv`].
pub struct HashKvScan<'a> {
    progress: HashProgress,
    index: &'a KeyIndex,
    log: &'a RecordLog,
}

impl<'a> HashKvScan<'a> {
    pub(crate) fn new(progress: HashProgress, index: &'a KeyIndex, log: &'a RecordLog) -> Self {
        Self {
            progress,
            index,
            log,
        }
    }

    /// Reads about `budget_bytes` more of the records, and at least one. Returns the hash once it is complete.
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] if a segment is corrupt.
    pub fn step(&mut self, budget_bytes: usize) -> Result<Option<HashKv>, SegmentDamage> {
        let (hasher, next) = match &mut self.progress {
            HashProgress::Finished(hash) => return Ok(Some(*hash)),
            HashProgress::Pending { hasher, next } => (hasher, next),
        };
        let (end, mut bytes, mut rest) = (Revision::end_of(hasher.revision), 0, None);
        hasher.end_segment();
        let mut visible = BufferedCrc::after(hasher.visible_hash);
        let mut group = Vec::with_capacity(PREFETCH_KEYS_MAX);
        for record in self.log.record_summaries(*next) {
            let (at, record) = record?;
            if at > end {
                break;
            }
            if bytes > budget_bytes {
                rest = Some(at);
                break;
            }
            bytes += record.stored.len();
            if group.is_empty() && !hasher.needs_history(at) {
                append_record(&mut visible, at, &record);
                continue;
            }
            group.push((at, record));
            if group.len() == PREFETCH_KEYS_MAX {
                hasher.add_group(&group, self.index, &mut visible);
                group.clear();
            }
        }
        hasher.add_group(&group, self.index, &mut visible);
        hasher.visible_hash = visible.value();
        if let Some(rest) = rest {
            *next = rest;
            return Ok(None);
        }
        let hash = hasher.clone().finish();
        self.progress = HashProgress::Finished(hash);
        Ok(Some(hash))
    }
}

/// A segment's contribution to HashKV, independent of the records around it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SegmentHash {
    /// CRC-32C of the segment's hashed records.
    hash: u32,
    /// Number of bytes hashed.
    bytes: u64,
}

impl SegmentHash {
    pub(crate) fn new(hash: u32, bytes: u64) -> Self {
        SegmentHash { hash, bytes }
    }

    pub(crate) fn crc_and_length(&self) -> (u32, u64) {
        (self.hash, self.bytes)
    }

    fn append(&mut self, at: Revision, record: &RecordSummary<'_>) {
        let (hash, bytes) = add_record_to_crc(self.hash, at, record);
        self.hash = hash;
        self.bytes += bytes as u64;
    }

    /// Extends the CRC `before` with this segment's bytes.
    fn extend_crc(&self, before: u32) -> u32 {
        crc::crc_of_concatenation(before, self.hash, self.bytes)
    }

    pub(crate) fn concat(&self, next: &SegmentHash) -> SegmentHash {
        SegmentHash {
            hash: next.extend_crc(self.hash),
            bytes: self.bytes + next.bytes,
        }
    }
}

#[inline]
fn append_record(crc: &mut BufferedCrc, at: Revision, record: &RecordSummary<'_>) {
    let (key, length) = revision_key(at, record.is_tombstone).encode_to_array();
    crc.append(&key[..length]);
    crc.append(record.stored);
}

/// Hashes etcd's revision key and the stored pair. Returns the new CRC and the number of bytes hashed.
fn add_record_to_crc(hash: u32, at: Revision, record: &RecordSummary<'_>) -> (u32, usize) {
    let (key, length) = revision_key(at, record.is_tombstone).encode_to_array();
    let key = &key[..length];
    let (hash, stored) = (crc32c::crc32c_append(hash, key), record.stored);
    let bytes = key.len() + stored.len();
    (crc32c::crc32c_append(hash, stored), bytes)
}

pub(crate) fn revision_key(Revision { main, sub }: Revision, tombstone: bool) -> RevisionKey {
    RevisionKey {
        main,
        sub,
        tombstone,
    }
}

/// The hashes of the last compactions, revisions ascending.
#[derive(Clone, Debug, Default)]
pub(crate) struct RecentCompactionHashes(Arc<VecDeque<HashProgress>>);

#[derive(Clone, Debug)]
pub(crate) enum HashProgress {
    Finished(HashKv),
    /// All records below `next` have been hashed.
    Pending {
        hasher: HashKvBuilder,
        next: Revision,
    },
}

impl HashProgress {
    fn revision(&self) -> i64 {
        match self {
            HashProgress::Finished(hash) => hash.revision,
            HashProgress::Pending { hasher, .. } => hasher.revision,
        }
    }
}

impl RecentCompactionHashes {
    pub(crate) fn add_pending(&mut self, hasher: HashKvBuilder) {
        let hashes = Arc::make_mut(&mut self.0);
        hashes.push_back(HashProgress::Pending {
            hasher,
            next: Revision::default(),
        });
        if hashes.len() > HASHES_KEPT_MAX {
            hashes.pop_front();
        }
    }

    pub(crate) fn record_progress(&mut self, hasher: &HashKvBuilder, next: Revision) {
        self.update_entry(HashProgress::Pending {
            hasher: hasher.clone(),
            next,
        });
    }

    pub(crate) fn record_finished(&mut self, hash: HashKv) {
        self.update_entry(HashProgress::Finished(hash));
    }

    fn update_entry(&mut self, updated: HashProgress) {
        let hashes = Arc::make_mut(&mut self.0);
        // This compaction's hash may have been evicted from the list if many compactions are queued.
        if let Some(kept) = hashes
            .iter_mut()
            .find(|kept| kept.revision() == updated.revision())
        {
            *kept = updated;
        }
    }

    /// Returns how far the compaction at exactly `revision` has come with its hash.
    pub(crate) fn progress_at_revision(&self, revision: i64) -> Option<HashProgress> {
        let kept = self.0.iter().find(|kept| kept.revision() == revision);
        kept.cloned()
    }

    pub(crate) fn finished_hashes(&self) -> Vec<HashKv> {
        let known = self.0.iter().filter_map(|kept| match kept {
            HashProgress::Finished(hash) => Some(*hash),
            HashProgress::Pending { .. } => None,
        });
        known.collect()
    }

    pub(crate) fn from_finished_hashes(hashes: &[HashKv]) -> Self {
        let kept = hashes.iter().map(|hash| HashProgress::Finished(*hash));
        RecentCompactionHashes(Arc::new(kept.collect()))
    }
}
