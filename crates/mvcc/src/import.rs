//! Imports the records of an etcd database file.
//!
//! They come in revision order, which is that of the segments, so each goes straight into its frame. The result is a
//! checkpoint: segments, and the [`StoreImage`] that lists them. [`Store::restore`] opens it as it would after a restart:
//! it builds the index in key order, and skips the records that etcd's compaction had yet to remove.
//!
//! A frame tells how much a compaction past it frees, and the image how much is in use. Both follow from each key's
//! previous record, which a [`KeyMap`] remembers. That map is much larger than the CPU's cache, so records wait in a small
//! batch, and their keys are looked up together.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use kvorum_proto::ids::LeaseId;
use kvorum_storage::segment::{HISTORY_SEGMENT_BYTES, SegmentBuilder, SegmentEntry, SegmentId};
use thiserror::Error;

use crate::btree::KeyRef;
use crate::key_map::Fingerprint;
use crate::record::{bytes_field_len, length_as_u32, put_parts, tombstone_parts};
use crate::size::{RECORD_OVERHEAD_BYTES, bytes_freed_past};
use crate::store::Store;
use crate::{
    DbSize, KeyMap, KvRecord, PairRef, REVISION_FIRST, Revision, SegmentEncoder, StoreImage,
};

/// A batch ends at this many records, or bytes.
const BATCH_RECORDS: usize = 32;
const BATCH_BYTES: usize = 32 << 10;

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
    /// The revision of the last record that was pushed, and of the last one that is in a run.
    last_pushed: Option<Revision>,
    last: Option<Revision>,
    batch: Vec<BatchedRecord>,
    /// The encodings of the records in `batch`.
    encoded: Vec<u8>,
    finished: VecDeque<SegmentEncoder>,
}

#[derive(Debug)]
struct BatchedRecord {
    at: Revision,
    fingerprint: Fingerprint,
    /// Where it is in [`StoreImporter::encoded`].
    position: Range<usize>,
    key_bytes: usize,
    /// Its create revision, version and lease. All are 0 for a tombstone.
    numbers: [i64; 3],
    record: PreviousRecord,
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
            last_pushed: None,
            last: None,
            batch: Vec::with_capacity(BATCH_RECORDS),
            encoded: Vec::new(),
            finished: VecDeque::new(),
        }
    }

    /// Adds the next record. Afterwards, [`Self::take_segment`] may have more.
    ///
    /// # Errors
    ///
    /// [`RecordImportError`] if the record is invalid or out of order.
    pub fn push(
        &mut self,
        at: Revision,
        is_tombstone: bool,
        pair: &PairRef<'_>,
    ) -> Result<(), RecordImportError> {
        check_record(self.last_pushed, (at, is_tombstone), pair)?;
        self.last_pushed = Some(at);
        let start = self.encoded.len();
        let append = |parts: &[&[u8]]| {
            for part in parts {
                self.encoded.extend_from_slice(part);
            }
        };
        let (numbers, stored_bytes) = if is_tombstone {
            tombstone_parts(pair.key, at.main, append);
            ([0; 3], bytes_field_len(pair.key.len()))
        } else {
            put_parts(KeyRef::from_slice(pair.key), pair, append);
            // The empty put of a raised revision has no version, but is no tombstone.
            let numbers = [pair.create_revision, pair.version.max(1), pair.lease];
            (numbers, self.encoded.len() - start)
        };
        self.batch.push(BatchedRecord {
            at,
            fingerprint: self.previous.fingerprint(pair.key),
            position: start..self.encoded.len(),
            key_bytes: pair.key.len(),
            numbers,
            record: PreviousRecord {
                stored_bytes: length_as_u32(stored_bytes),
                is_tombstone,
            },
        });
        if self.batch.len() == BATCH_RECORDS || self.encoded.len() >= BATCH_BYTES {
            self.add_batch_to_runs();
        }
        Ok(())
    }

    /// Returns the oldest segment that is complete, for the caller to write.
    pub fn take_segment(&mut self) -> Option<SegmentEncoder> {
        self.finished.pop_front()
    }

    fn add_batch_to_runs(&mut self) {
        let (mut batch, mut encoded) = (
            std::mem::take(&mut self.batch),
            std::mem::take(&mut self.encoded),
        );
        let mut previous = [None; BATCH_RECORDS];
        for (previous, it) in previous.iter_mut().zip(&batch) {
            // Watchers may still ask for a delete at the compacted revision, so that counts until the next compaction.
            let may_be_freed = !it.record.is_tombstone || it.at.main == self.image.compact_revision;
            let record = may_be_freed.then_some(it.record);
            *previous = self.previous.set_by_fingerprint(it.fingerprint, record);
        }
        for (record, previous) in batch.drain(..).zip(previous) {
            self.add_to_run(&record, &encoded[record.position.clone()], previous);
        }
        encoded.clear();
        (self.batch, self.encoded) = (batch, encoded);
    }

    fn add_to_run(
        &mut self,
        batched: &BatchedRecord,
        encoded: &[u8],
        previous: Option<PreviousRecord>,
    ) {
        let &BatchedRecord { at, record, .. } = batched;
        if self.should_end_run_before(at) {
            self.end_run();
        }
        self.last = Some(at);
        let (key_end, [create_revision, version, lease]) =
            (bytes_field_len(batched.key_bytes), batched.numbers);
        let mut entry = SegmentEntry {
            revision: at,
            key: &encoded[key_end - batched.key_bytes..key_end],
            create_revision,
            version,
            lease,
            stored_bytes: record.stored_bytes,
            frees_bytes: 0,
            encoded,
        };
        let (compacted, in_use) = (
            self.image.compact_revision,
            &mut self.image.sizes.in_use_bytes,
        );
        let is_kept = !record.is_tombstone || at.main >= compacted;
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
    }

    /// Returns the remaining segments, and the image that lists all. `compacted` is the revision of [`Self::new`], or a lower
    /// one that is still above all puts and deletes.
    pub fn finish(mut self, compacted: i64) -> (Vec<SegmentEncoder>, StoreImage) {
        self.add_batch_to_runs();
        self.end_run();
        let (mut image, last) = (self.image, self.last.unwrap_or_default());
        assert!(
            compacted == image.compact_revision
                || (last.main..image.compact_revision).contains(&compacted),
            "an import must end with a compaction that keeps the same records"
        );
        image.compact_revision = compacted;
        image.current_revision = REVISION_FIRST.max(last.main).max(compacted);
        image.sizes.total_bytes = image.sizes.in_use_bytes;
        (self.finished.into(), image)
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

    fn end_run(&mut self) {
        if let (Some((builder, _)), Some(id)) = (self.run.take(), self.image.segments.last()) {
            self.finished
                .push_back(SegmentEncoder::from_builder(*id, builder));
        }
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
