//! Saves the store's metadata for a checkpoint, and restores a store from it.
//!
//! An image lists the segments and holds the state that cannot be derived from them. It is taken between
//! requests and is valid once its segments are written. A compaction in progress counts as finished. Only its
//! unfinished hash is lost; etcd loses all compaction hashes on restart.
//!
//! Restoring reads no records. It merges the segments' key tables and bulk-loads the index.

use bytes::Bytes;
use kvorum_proto::progress::Progress;
use kvorum_storage::segment::{KeyTableRow, MergedKeyTables, Segment, SegmentDamage, SegmentId};
use thiserror::Error;

use crate::block_hashes::BlockHashes;
use crate::hash::{RecentCompactionHashes, SegmentHash};
use crate::index::{IndexLoader, IndexTotals, KeyHistory, KeyIndex};
use crate::record_log::{RecordLog, RunRecords};
use crate::segment_encoder::SegmentEncoder;
use crate::segment_tracker::LiveDataSize;
use crate::store::Store;
use crate::{ChangeMeta, DbSize, HashKv, View};

/// The store's metadata in a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreImage {
    /// The revision of the newest change; 1 if there is none.
    pub current_revision: i64,
    /// The revision of the last compaction; -1 for none.
    pub compact_revision: i64,
    /// Logical database size.
    pub sizes: DbSize,
    /// The hashes of the last compactions, revisions ascending.
    pub hashes: Vec<HashKv>,
    /// The segments, in revision order.
    pub segments: Vec<SegmentId>,
    /// Cached hashes, which save the next compaction from reading these segments.
    pub segment_hashes: Vec<SegmentCompactionHash>,
    /// Encoded [`crate::SavedHashes`]. Only a snapshot has them here, because they are too large for every checkpoint.
    pub block_hashes: Bytes,
    /// The next unused segment ID.
    pub next_segment: SegmentId,
}

/// A segment's contribution to a compaction hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentCompactionHash {
    /// The segment that was hashed.
    pub segment: SegmentId,
    /// CRC-32C of the hashed bytes.
    pub hash: u32,
    /// Number of bytes hashed.
    pub bytes: u64,
}

impl SegmentCompactionHash {
    fn new((segment, section): (SegmentId, SegmentHash)) -> Self {
        let (hash, bytes) = section.crc_and_length();
        SegmentCompactionHash {
            segment,
            hash,
            bytes,
        }
    }
}

/// Reasons a store cannot be restored from an image and its segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum StoreRestoreError {
    /// A segment is damaged.
    #[error(transparent)]
    Damaged(#[from] SegmentDamage),
    /// A segment is not the one that the checkpoint lists at its position.
    #[error("found segment {found}, but the checkpoint lists segment {listed}")]
    SegmentMismatch {
        /// The first unexpected segment.
        found: SegmentId,
        /// The segment that the checkpoint lists in its place.
        listed: SegmentId,
    },
    /// There are fewer segments than the checkpoint lists.
    #[error("the checkpoint lists segment {listed}, which is missing")]
    MissingSegment {
        /// The first missing segment.
        listed: SegmentId,
    },
    /// There are more segments than the checkpoint lists.
    #[error("found segment {found}, which the checkpoint does not list")]
    UnlistedSegment {
        /// The first extra segment.
        found: SegmentId,
    },
    /// A segment's revisions do not start after those of the previous segment.
    #[error("the revisions in segment {segment} overlap the previous segment")]
    OutOfOrder {
        /// The first segment that is out of order.
        segment: SegmentId,
    },
    /// A segment's last revision or its ID had not been assigned when the checkpoint was taken.
    #[error("segment {segment} is newer than the checkpoint that lists it")]
    NewerThanCheckpoint {
        /// The first segment that is too new.
        segment: SegmentId,
    },
    /// The size of the live data in the segments differs from the size that the checkpoint records.
    #[error("segments contain {held} bytes of live data, but the checkpoint records {counted}")]
    SizeMismatch {
        /// Bytes in use according to the segments.
        held: u64,
        /// Bytes in use according to the checkpoint.
        counted: u64,
    },
}

impl Store {
    /// Seals the active run and captures the store's metadata. The image is valid once all its segments
    /// are written. Must not be called in a transaction.
    pub fn checkpoint_image(&mut self) -> StoreImage {
        self.seal_active_run();
        // Cached segment hashes may be stale until every pending compaction has finished invalidating them.
        let is_current = !self.is_invalidating_hashes();
        let sections = self.segments.cached_hashes().filter(|_| is_current);
        StoreImage {
            current_revision: self.view.current,
            compact_revision: self.view.compacted,
            sizes: self.view.sizes,
            hashes: self.view.compaction_hashes.finished_hashes(),
            segments: self.view.log.segments().map(|(id, _)| id).collect(),
            segment_hashes: sections.map(SegmentCompactionHash::new).collect(),
            block_hashes: Bytes::new(),
            next_segment: SegmentId(self.segments.next_id),
        }
    }

    /// Restores a store from an image and the segments that it lists, in order.
    ///
    /// # Errors
    ///
    /// [`StoreRestoreError`] if they do not match or a segment is corrupt.
    pub fn restore(image: &StoreImage, segments: Vec<Segment>) -> Result<Self, StoreRestoreError> {
        check_segments_match_checkpoint_list(image, &segments)?;
        check_segment_order(image, &segments)?;
        let mut store = Store::default();
        store.view.log = RecordLog::from_segments(segments);
        store.load_index(image.compact_revision)?;
        let (held, counted) = (store.view.sizes.in_use_bytes, image.sizes.in_use_bytes);
        if held != counted {
            return Err(StoreRestoreError::SizeMismatch { held, counted });
        }
        for kept in &image.segment_hashes {
            if store.segments.live.contains_key(&kept.segment) {
                let section = SegmentHash::new(kept.hash, kept.bytes);
                store.segments.cache_hash(kept.segment, section);
            }
        }
        store.segments.next_id = image.next_segment.0;
        store.view.current = image.current_revision;
        store.view.compaction_hashes = RecentCompactionHashes::from_finished_hashes(&image.hashes);
        store.view.sizes = image.sizes;
        if !image.block_hashes.is_empty() {
            store.load_hashes(&image.block_hashes);
            store.segments.unsaved_hashed_bytes = held;
        }
        Ok(store)
    }

    /// Derives the index and the sizes from the segments, as they are after a compaction at `compacted` (-1 for none).
    fn load_index(&mut self, compacted: i64) -> Result<(), SegmentDamage> {
        let view = &mut self.view;
        let written = view.log.runs().map(|run| match run {
            RunRecords::File(segment) => Segment::clone(&segment),
            RunRecords::Memory(_) => panic!("the index can only be loaded from written segments"),
        });
        let segments = Vec::from_iter(written);
        let mut rows = KeyHistoryRebuilder::new(compacted, &segments)?;
        let mut keys = IndexLoader::default();
        let mut progress = Progress::items("Loading the index", "keys", 0);
        while let Some(history) = rows.next_key_history()? {
            keys.push(&rows.key, history);
            progress.add(1);
        }
        view.index = KeyIndex::from_loader(keys, rows.totals);
        (view.current, view.compacted) = (view.current.max(compacted), compacted);
        view.sizes = DbSize::default();
        view.sizes.grow(rows.in_use_bytes);
        view.lingering_bytes = rows.lingering_tombstone_bytes;
        let ids = segments.iter().map(Segment::id);
        self.segments.live = ids.clone().zip(rows.live).collect();
        self.segments.block_hashes = ids.zip(rows.blocks).collect();
        Ok(())
    }
}

impl View {
    /// Exports the view as segments numbered from `first`, plus an image for [`Store::restore`]. Writes and
    /// seals nothing: in-memory runs are encoded, and existing segments are verified and copied.
    pub fn export_segments(&self, first: SegmentId) -> (StoreImage, Vec<SegmentEncoder>) {
        let images = SegmentEncoder::for_all_runs(first, &self.log);
        let image = StoreImage {
            current_revision: self.current,
            compact_revision: self.compacted,
            sizes: self.sizes,
            hashes: self.compaction_hashes.finished_hashes(),
            segments: images.iter().map(SegmentEncoder::id).collect(),
            // The export has no cached segment hashes: only the store keeps them, not its views.
            segment_hashes: Vec::new(),
            block_hashes: Bytes::new(),
            next_segment: SegmentId(first.0 + images.len() as u64),
        };
        (image, images)
    }
}

fn check_segments_match_checkpoint_list(
    image: &StoreImage,
    segments: &[Segment],
) -> Result<(), StoreRestoreError> {
    let count = image.segments.len().max(segments.len());
    for number in 0..count {
        let listed = image.segments.get(number).copied();
        let found = segments.get(number).map(Segment::id);
        match (found, listed) {
            (Some(found), Some(listed)) if found != listed => {
                return Err(StoreRestoreError::SegmentMismatch { found, listed });
            }
            (None, Some(listed)) => return Err(StoreRestoreError::MissingSegment { listed }),
            (Some(found), None) => return Err(StoreRestoreError::UnlistedSegment { found }),
            _ => {}
        }
    }
    Ok(())
}

fn check_segment_order(image: &StoreImage, segments: &[Segment]) -> Result<(), StoreRestoreError> {
    let mut last = 0;
    for segment in segments {
        let id = segment.id();
        if segment.first_revision().main <= last {
            return Err(StoreRestoreError::OutOfOrder { segment: id });
        }
        last = segment.last_revision().main;
        if last > image.current_revision || id >= image.next_segment {
            return Err(StoreRestoreError::NewerThanCheckpoint { segment: id });
        }
    }
    Ok(())
}

/// Rebuilds key histories from the segments' key tables, skipping compacted changes.
struct KeyHistoryRebuilder<'a> {
    segments: &'a [Segment],
    compacted: i64,
    merged: MergedKeyTables,
    next_row: Option<KeyTableRow>,
    /// The key that was read last.
    key: Vec<u8>,
    /// The changes of `key`, each with the index of its segment.
    changes: Vec<(ChangeMeta, usize)>,
    /// The live data size of each segment.
    live: Vec<LiveDataSize>,
    /// The superseded rows of each segment. Without them, the next compaction would look up every record.
    blocks: Vec<BlockHashes>,
    in_use_bytes: u64,
    lingering_tombstone_bytes: u64,
    /// Whether `key` has several changes in the compacted revision.
    has_changed_twice: bool,
    totals: IndexTotals,
}

impl<'a> KeyHistoryRebuilder<'a> {
    fn new(compacted: i64, segments: &'a [Segment]) -> Result<Self, SegmentDamage> {
        let mut merged = MergedKeyTables::new(segments)?;
        let blocks = segments.iter().map(|it| BlockHashes::for_segment(it, true));
        Ok(KeyHistoryRebuilder {
            segments,
            blocks: blocks.collect(),
            compacted,
            next_row: merged.advance()?,
            merged,
            key: Vec::new(),
            changes: Vec::new(),
            live: vec![LiveDataSize::default(); segments.len()],
            in_use_bytes: 0,
            lingering_tombstone_bytes: 0,
            has_changed_twice: false,
            totals: IndexTotals::default(),
        })
    }

    /// Advances to the next key with surviving changes and returns its history.
    fn next_key_history(&mut self) -> Result<Option<KeyHistory>, SegmentDamage> {
        while self.next_row.is_some() {
            self.read_next_key_changes()?;
            if let Some(history) = self.build_history_and_tally_sizes() {
                return Ok(Some(history));
            }
        }
        Ok(None)
    }

    /// Reads the next key's surviving changes into `changes`.
    fn read_next_key_changes(&mut self) -> Result<(), SegmentDamage> {
        self.key.clear();
        self.key.extend_from_slice(self.merged.key());
        self.changes.clear();
        while let Some(row) = self.next_row.filter(|_| self.merged.key() == self.key) {
            let change = ChangeMeta::from_key_row(&row);
            let main = change.mod_revision().main;
            if main <= self.compacted {
                let before = self.changes.last();
                self.has_changed_twice =
                    before.is_some_and(|(it, _)| it.mod_revision().main == main);
                // Only the newest compacted change survives; see `KeyHistory::survives_compaction`.
                for (dead, source) in self.changes.drain(..) {
                    let row = self.segments[source].lower_bound(dead.mod_revision());
                    self.blocks[source].mark_dead(row);
                }
            }
            let source = self.merged.segment_index();
            // No block's hash has a tombstone.
            if change.is_tombstone() {
                self.blocks[source].mark_dead(self.segments[source].lower_bound(row.revision));
            }
            if main >= self.compacted || !change.is_tombstone() {
                self.changes.push((change, source));
            }
            self.next_row = self.merged.advance()?;
        }
        Ok(())
    }

    /// Builds the current key's history, if any, and adds its changes to the size totals.
    fn build_history_and_tally_sizes(&mut self) -> Option<KeyHistory> {
        let mut history: Option<KeyHistory> = None;
        for (change, source) in &self.changes {
            self.live[*source].add(change);
            self.in_use_bytes += change.quota_bytes();
            if change.is_tombstone() && change.mod_revision().main == self.compacted {
                self.lingering_tombstone_bytes += change.quota_bytes();
                // The index lets go of it, as in a compaction.
                if !self.has_changed_twice {
                    continue;
                }
            }
            self.totals.changes += 1;
            match &mut history {
                None => {
                    history = Some(KeyHistory::new(*change));
                    self.totals.key_bytes += self.key.len() as u64;
                }
                Some(history) => history.push(*change),
            }
        }
        history
    }
}
