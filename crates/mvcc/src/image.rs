//! Saves the store's metadata for a checkpoint, and restores a store from it.
//!
//! An image lists the segments and holds the state that cannot be derived from them. It is taken between
//! requests and is valid once its segments are written. A compaction in progress counts as finished. Only its
//! unfinished hash is lost; etcd loses all compaction hashes on restart.
//!
//! Restoring reads no records. It merges the segments' key tables and bulk-loads the index.

use kvorum_storage::segment::{Damage, KeyRow, MergedKeys, Segment, SegmentId};
use thiserror::Error;

use crate::compaction_pass::Pass;
use crate::hash::{KeptHashes, Section};
use crate::index::{History, IndexLoader, KeyIndex};
use crate::record_log::RecordLog;
use crate::segment_image::SegmentImage;
use crate::segment_tracker::Live;
use crate::size::STORE_BASE_BYTES;
use crate::store::Store;
use crate::{Change, HashKv, Sizes, View};

/// The store's metadata in a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreImage {
    /// The revision of the newest change; 1 if there is none.
    pub current_revision: i64,
    /// The revision of the last compaction; -1 for none.
    pub compact_revision: i64,
    /// Logical database size.
    pub sizes: Sizes,
    /// The hashes of the last compactions, revisions ascending.
    pub hashes: Vec<HashKv>,
    /// The segments, in revision order.
    pub segments: Vec<SegmentId>,
    /// Cached hashes, which save the next compaction from reading these segments.
    pub sections: Vec<KeptSection>,
    /// The next unused segment ID.
    pub next_segment: SegmentId,
}

/// A segment's contribution to a compaction hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeptSection {
    /// The segment.
    pub segment: SegmentId,
    /// CRC-32C of the hashed bytes.
    pub hash: u32,
    /// Number of bytes hashed.
    pub bytes: u64,
}

impl KeptSection {
    fn new((segment, section): (SegmentId, Section)) -> Self {
        let (hash, bytes) = section.parts();
        KeptSection {
            segment,
            hash,
            bytes,
        }
    }
}

/// Reasons a store cannot be restored from an image and its segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum RestoreError {
    /// A segment is damaged.
    #[error(transparent)]
    Damaged(#[from] Damage),
    /// The segments differ from those listed in the image.
    #[error("found segment {found}, but the checkpoint lists segment {listed}")]
    OtherSegments {
        /// The first unexpected segment; 0 if one is missing.
        found: SegmentId,
        /// The segment listed at that position; 0 for none.
        listed: SegmentId,
    },
    /// The segments overlap, or go beyond the revision of the image.
    #[error("segment {segment} overlaps the previous segment or is newer than the checkpoint")]
    OutOfOrder {
        /// The first such segment.
        segment: SegmentId,
    },
    /// The size of the live data differs from the size in the image.
    #[error("segments contain {held} bytes of live data, but the checkpoint records {counted}")]
    OtherSize {
        /// Bytes in use according to the segments.
        held: u64,
        /// Bytes in use according to the image.
        counted: u64,
    },
}

impl Store {
    /// Seals the active run and captures the store's metadata. The image is valid once [`Store::are_written`]
    /// is true for its segments. Must not be called in a transaction.
    pub fn image(&mut self) -> StoreImage {
        self.seal();
        // Cached hashes may be stale until every pass has finished invalidating them.
        let sections = if self.passes.iter().any(Pass::is_marking) {
            Vec::new()
        } else {
            self.segments.sections().map(KeptSection::new).collect()
        };
        StoreImage {
            current_revision: self.view.current,
            compact_revision: self.view.compacted,
            sizes: self.view.sizes,
            hashes: self.view.hashes.known(),
            segments: self.view.log.segments().map(|(id, _)| id).collect(),
            sections,
            next_segment: SegmentId(self.segments.next_id),
        }
    }

    /// Restores a store from an image and the segments that it lists, in order.
    ///
    /// # Errors
    ///
    /// [`RestoreError`] if they do not match or a segment is corrupt.
    pub fn restore(image: &StoreImage, segments: Vec<Segment>) -> Result<Self, RestoreError> {
        check_listed(image, &segments)?;
        check_order(image, &segments)?;
        let mut rows = Rows::new(image.compact_revision, &segments)?;
        let mut keys = IndexLoader::default();
        while let Some(history) = rows.next_key()? {
            keys.push(&rows.key, history);
        }
        let index = KeyIndex::of_loaded(keys);
        let held = STORE_BASE_BYTES + rows.in_use_bytes;
        let counted = image.sizes.in_use_bytes;
        if held != counted {
            return Err(RestoreError::OtherSize { held, counted });
        }
        let mut store = Store {
            lingering_tombstone_bytes: rows.lingering_tombstone_bytes,
            ..Store::default()
        };
        for kept in &image.sections {
            if image.segments.contains(&kept.segment) {
                let section = Section::of(kept.hash, kept.bytes);
                store.segments.keep_section(kept.segment, section);
            }
        }
        let ids = segments.iter().map(Segment::id);
        store.segments.live = ids.zip(rows.live).collect();
        store.segments.next_id = image.next_segment.0;
        store.view = View {
            index,
            log: RecordLog::of_segments(segments),
            current: image.current_revision,
            compacted: image.compact_revision,
            hashes: KeptHashes::of_known(&image.hashes),
            sizes: image.sizes,
        };
        Ok(store)
    }
}

impl View {
    /// Exports the view as segments numbered from `first`, plus an image for [`Store::restore`]. Writes and
    /// seals nothing: in-memory runs are encoded, and existing segments are verified and copied.
    pub fn export(&self, first: SegmentId) -> (StoreImage, Vec<SegmentImage>) {
        let images = SegmentImage::of_history(first, &self.log);
        let image = StoreImage {
            current_revision: self.current,
            compact_revision: self.compacted,
            sizes: self.sizes,
            hashes: self.hashes.known(),
            segments: images.iter().map(SegmentImage::id).collect(),
            // Views do not have the store's cached hashes.
            sections: Vec::new(),
            next_segment: SegmentId(first.0 + images.len() as u64),
        };
        (image, images)
    }
}

fn check_listed(image: &StoreImage, segments: &[Segment]) -> Result<(), RestoreError> {
    let count = image.segments.len().max(segments.len());
    for number in 0..count {
        let listed = image.segments.get(number).copied();
        let found = segments.get(number).map(Segment::id);
        if listed != found {
            return Err(RestoreError::OtherSegments {
                found: found.unwrap_or(SegmentId(0)),
                listed: listed.unwrap_or(SegmentId(0)),
            });
        }
    }
    Ok(())
}

fn check_order(image: &StoreImage, segments: &[Segment]) -> Result<(), RestoreError> {
    let mut last = 0;
    for segment in segments {
        let fits = segment.first().main > last
            && segment.last().main <= image.current_revision
            && segment.id() < image.next_segment;
        if !fits {
            let segment = segment.id();
            return Err(RestoreError::OutOfOrder { segment });
        }
        last = segment.last().main;
    }
    Ok(())
}

/// Rebuilds key histories from the segments' key tables, skipping compacted changes.
struct Rows {
    compacted: i64,
    merged: MergedKeys,
    row: Option<KeyRow>,
    /// The key that was read last.
    key: Vec<u8>,
    /// The changes of `key`, each with the index of its segment.
    changes: Vec<(Change, usize)>,
    /// For each segment.
    live: Vec<Live>,
    in_use_bytes: u64,
    lingering_tombstone_bytes: u64,
}

impl Rows {
    fn new(compacted: i64, segments: &[Segment]) -> Result<Self, Damage> {
        let mut merged = MergedKeys::new(segments)?;
        Ok(Rows {
            compacted,
            row: merged.advance()?,
            merged,
            key: Vec::new(),
            changes: Vec::new(),
            live: vec![Live::default(); segments.len()],
            in_use_bytes: 0,
            lingering_tombstone_bytes: 0,
        })
    }

    /// Advances to the next key with surviving changes and returns its history.
    fn next_key(&mut self) -> Result<Option<History>, Damage> {
        while self.row.is_some() {
            self.take_key()?;
            if let Some(history) = self.history() {
                return Ok(Some(history));
            }
        }
        Ok(None)
    }

    /// Reads the next key's surviving changes into `changes`.
    fn take_key(&mut self) -> Result<(), Damage> {
        self.key.clear();
        self.key.extend_from_slice(self.merged.key());
        self.changes.clear();
        while let Some(row) = self.row.filter(|_| self.merged.key() == self.key) {
            let change = Change::of_row(&row);
            let main = change.mod_revision().main;
            if main <= self.compacted {
                // Only the newest compacted change survives; see `KeyHistory::survives_compaction`.
                self.changes.clear();
            }
            if main >= self.compacted || !change.is_tombstone() {
                self.changes.push((change, self.merged.source()));
            }
            self.row = self.merged.advance()?;
        }
        Ok(())
    }

    /// Builds the current key's history, if any, and adds its changes to the size totals.
    fn history(&mut self) -> Option<History> {
        let mut history: Option<History> = None;
        for (change, source) in &self.changes {
            self.live[*source].add(change);
            self.in_use_bytes += change.counted_bytes();
            if change.is_tombstone() && change.mod_revision().main == self.compacted {
                self.lingering_tombstone_bytes += change.counted_bytes();
            }
            match &mut history {
                None => history = Some(History::new(*change)),
                Some(history) => history.push(*change),
            }
        }
        history
    }
}
