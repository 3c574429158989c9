//! Imports the records of an etcd database file.
//!
//! They come in revision order, which is that of the segments, so each goes straight into its frame. The result is a
//! checkpoint: segments, and the [`StoreImage`] that lists them. [`Store::restore`] opens it as it would after a restart:
//! it builds the index in key order, and skips the records that etcd's compaction had yet to remove.
//!
//! A frame tells how much a compaction past it frees, and the image how much is in use. Both follow from each key's
//! previous record, which a [`KeyMap`] remembers.

use bytes::Bytes;
use kvorum_proto::ids::LeaseId;
use kvorum_storage::segment::{HISTORY_SEGMENT_BYTES, SegmentBuilder, SegmentId};
use thiserror::Error;

use crate::btree::KeyRef;
use crate::record::{put_parts, segment_entry, tombstone_parts};
use crate::size::{RECORD_OVERHEAD_BYTES, bytes_freed_past};
use crate::store::Store;
use crate::{
    DbSize, KeyMap, KvRecord, PairRef, REVISION_FIRST, Revision, SegmentEncoder, StoreImage,
};

/// Reasons a record cannot be imported.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RecordImportError {
    /// The records are not in revision order.
    #[error("etcd database records are out of order: revision {found} comes after {last}")]
    OutOfOrder {
        /// The record's revision.
        found: Revision,
        /// The previous record's revision.
        last: Revision,
    },
    /// The pair is not valid for its revision.
    #[error("etcd database record at revision {at} is malformed: {reason}")]
    Malformed {
        /// The record's revision.
        at: Revision,
        /// What is wrong with the record.
        reason: &'static str,
    },
}

/// Turns the records of a database file into a checkpoint.
#[derive(Debug)]
pub struct StoreImporter {
    /// A run ends with the first revision that gives it this many bytes, or this many records.
    run_limits: (u64, u64),
    /// The run that is being filled, with its number of records.
    run: Option<(SegmentBuilder, u64)>,
    /// Its last segment is that of `run`.
    image: StoreImage,
    /// The newest record of each key, if a later one may free it.
    previous: KeyMap<PreviousRecord>,
    last: Option<Revision>,
    encoded: Vec<u8>,
}

#[derive(Clone, Copy, Debug)]
struct PreviousRecord {
    stored_bytes: u32,
    is_tombstone: bool,
}

impl PreviousRecord {
    fn quota_bytes(self) -> u64 {
        u64::from(self.stored_bytes) + RECORD_OVERHEAD_BYTES
    }
}

impl StoreImporter {
    /// Starts on a file that was compacted at `compacted` (-1 for never). `run_limits` are the bytes and the records at
    /// which a segment ends.
    pub fn new(compacted: i64, first_segment: SegmentId, run_limits: (u64, u64)) -> Self {
        Self {
            run_limits,
            run: None,
            image: StoreImage {
                current_revision: REVISION_FIRST,
                compact_revision: compacted,
                sizes: DbSize::default(),
                hashes: Vec::new(),
                segments: Vec::new(),
                segment_hashes: Vec::new(),
                block_hashes: Bytes::new(),
                next_segment: first_segment,
            },
            previous: KeyMap::default(),
            last: None,
            encoded: Vec::new(),
        }
    }

    /// Adds the next record. If that begins a segment, it returns the one before, for the caller to write.
    ///
    /// # Errors
    ///
    /// [`RecordImportError`] if the record is invalid or out of order.
    pub fn push(
        &mut self,
        at: Revision,
        is_tombstone: bool,
        pair: &PairRef<'_>,
    ) -> Result<Option<SegmentEncoder>, RecordImportError> {
        check_record(self.last, (at, is_tombstone), pair)?;
        let finished = self.should_end_run_before(at).then(|| self.end_run());
        self.last = Some(at);
        self.encoded.clear();
        let append = |parts: &[&[u8]]| {
            for part in parts {
                self.encoded.extend_from_slice(part);
            }
        };
        match is_tombstone {
            true => tombstone_parts(pair.key, at.main, append),
            false => put_parts(KeyRef::from_slice(pair.key), pair, append),
        }
        let mut entry = segment_entry(at, &self.encoded, 0);
        let record = PreviousRecord {
            stored_bytes: entry.stored_bytes,
            is_tombstone,
        };
        let (compacted, in_use) = (
            self.image.compact_revision,
            &mut self.image.sizes.in_use_bytes,
        );
        // Watchers may still ask for a delete at the compacted revision, so that counts until the next compaction.
        let is_kept = !is_tombstone || at.main >= compacted;
        let may_be_freed = !is_tombstone || at.main == compacted;
        let previous = self.previous.set(pair.key, may_be_freed.then_some(record));
        *in_use += u64::from(is_kept) * record.quota_bytes();
        if at.main <= compacted {
            *in_use -= previous.map_or(0, PreviousRecord::quota_bytes);
        } else {
            let size = |it: PreviousRecord| (it.quota_bytes(), it.is_tombstone);
            entry.frees_bytes = bytes_freed_past(size(record), previous.map(size));
        }
        let (builder, records) = self.run.get_or_insert_with(|| {
            let id = self.image.next_segment;
            self.image.segments.push(id);
            self.image.next_segment = SegmentId(id.0 + 1);
            let mut builder = SegmentBuilder::new(id);
            // The last revision overfills a run.
            builder.reserve_frames(self.run_limits.0.min(HISTORY_SEGMENT_BYTES) as usize / 8 * 9);
            (builder, 0)
        });
        builder.push(&entry);
        *records += 1;
        Ok(finished.flatten())
    }

    /// Returns the last segment, and the image that lists all. `compacted` is the revision of [`Self::new`], or a lower
    /// one that is still above all puts and deletes.
    pub fn finish(mut self, compacted: i64) -> (Option<SegmentEncoder>, StoreImage) {
        let (finished, last) = (self.end_run(), self.last.unwrap_or_default());
        let mut image = self.image;
        assert!(
            compacted == image.compact_revision
                || (last.main..image.compact_revision).contains(&compacted),
            "an import must end with a compaction that keeps the same records"
        );
        image.compact_revision = compacted;
        image.current_revision = REVISION_FIRST.max(last.main).max(compacted);
        image.sizes.total_bytes = image.sizes.in_use_bytes;
        (finished, image)
    }

    /// Compacted records get segments of their own, whose hashes a later compaction can keep.
    fn should_end_run_before(&self, next: Revision) -> bool {
        let (Some((builder, records)), Some(last)) = (&self.run, self.last) else {
            return false;
        };
        let (bytes_max, records_max) = self.run_limits;
        next.main > last.main
            && (builder.file_bytes_before_tables() >= bytes_max
                || *records >= records_max
                || (last.main..next.main).contains(&self.image.compact_revision))
    }

    fn end_run(&mut self) -> Option<SegmentEncoder> {
        let (builder, _) = self.run.take()?;
        Some(SegmentEncoder::from_builder(
            *self.image.segments.last()?,
            builder,
        ))
    }
}

impl Store {
    /// Appends a record above the compacted revision. An empty put, as written by `snapshot restore --bump-revision`,
    /// only bumps the revision but counts in the hash.
    ///
    /// Full runs are sealed, so the caller must run the store's jobs.
    ///
    /// # Errors
    ///
    /// [`RecordImportError`] if the record is invalid or out of order.
    pub fn import_record<'a>(
        &mut self,
        at: Revision,
        is_tombstone: bool,
        pair: impl Into<PairRef<'a>>,
    ) -> Result<(), RecordImportError> {
        let pair = pair.into();
        check_record(self.view.log.last_revision(), (at, is_tombstone), &pair)?;
        let arena = &mut self.record_arena;
        let record = match is_tombstone {
            true => KvRecord::tombstone(pair.key, at, arena),
            false if pair.key.is_empty() => KvRecord::revision_bump(at),
            false => KvRecord::new_put(
                KeyRef::from_slice(pair.key),
                pair.value,
                LeaseId(pair.lease),
                pair.create_revision,
                at,
                pair.version,
                arena,
            ),
        };
        if at.main > self.view.current {
            self.seal_if_full();
            self.view.current = at.main;
        }
        self.append_record(record.key(), |_, _| record.clone());
        Ok(())
    }
}

/// Checks the record that follows the one at `last`.
fn check_record(
    last: Option<Revision>,
    (at, is_tombstone): (Revision, bool),
    pair: &PairRef<'_>,
) -> Result<(), RecordImportError> {
    if let Some(last) = last.filter(|last| *last >= at) {
        return Err(RecordImportError::OutOfOrder { found: at, last });
    }
    let malformed = |reason| Err(RecordImportError::Malformed { at, reason });
    if at.main < 0 || !(0..=i64::from(u32::MAX)).contains(&at.sub) {
        return malformed("the record's main or sub revision is out of range");
    }
    match is_tombstone {
        false if *pair == PairRef::default() => Ok(()),
        _ if pair.key.is_empty() => malformed("the record's key is empty"),
        true => Ok(()),
        false if pair.mod_revision != at.main => {
            malformed("mod_revision does not match the record's revision")
        }
        false if pair.version <= 0 => malformed("key version is not positive"),
        false => Ok(()),
    }
}
