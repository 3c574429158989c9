//! Imports the records of an etcd database file.
//!
//! They come in revision order, in which each insert into the index waits for several cache misses. Most of them are
//! older than the last compaction, so those are only written to segments, and then indexed in key order as at a restart.
//! That also leaves out what etcd's compaction had yet to remove. The others are indexed in groups, whose cache misses
//! overlap. Nobody reads a run during an import, so it is packed at once and never becomes a tree.

use kvorum_proto::ids::LeaseId;
use thiserror::Error;

use crate::btree::KeyRef;
use crate::record_arena::RecordArena;
use crate::record_log::RecordLogEntry;
use crate::store::Store;
use crate::{KvRecord, PREFETCH_KEYS_MAX, PairRef, Revision};

/// A batch ends at this many records or bytes, so that it stays in the CPU's cache. Tiny in tests, so that runs have
/// several.
const BATCH_RECORDS_MAX: usize = if cfg!(test) { 3 } else { 1024 };
const BATCH_BYTES_MAX: usize = 128 << 10;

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

/// Fills an empty store with the records of a database file.
#[derive(Debug)]
pub struct StoreImporter {
    store: Store,
    /// The newest records. They count in the size of the active run, but are in neither the log nor the index yet.
    batch: Vec<RecordLogEntry>,
    batch_bytes: usize,
    last: Option<Revision>,
}

impl StoreImporter {
    /// Starts with an empty `store`, for a file that was compacted at `compacted` (-1 for never). Records up to there
    /// bypass the index. After the last of them, the caller must [seal](Self::seal) and write the run, and call
    /// [`Store::load_index`].
    pub fn new(mut store: Store, compacted: i64) -> Self {
        store.view.compacted = compacted;
        Self {
            store,
            batch: Vec::new(),
            batch_bytes: 0,
            last: None,
        }
    }

    /// Adds the next record, like [`Store::import_record`]. Full runs are sealed, so the caller must run the store's
    /// jobs.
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
        let record = encode_record(
            self.last,
            (at, is_tombstone),
            pair,
            &mut self.store.record_arena,
        )?;
        self.last = Some(at);
        if at.main > self.store.view.current {
            if self.store.segments.is_active_run_full() {
                self.seal();
            }
            self.store.view.current = at.main;
        }
        let bytes = record.encoded().len();
        (self.store.segments).add_record_to_active_run_size(&record.change_meta(), bytes);
        // No later compaction asks what a record frees that bypasses the index.
        self.batch.push(RecordLogEntry {
            record,
            frees_bytes: 0,
        });
        self.batch_bytes += bytes;
        if self.batch.len() == BATCH_RECORDS_MAX || self.batch_bytes >= BATCH_BYTES_MAX {
            self.append_batch();
        }
        Ok(())
    }

    /// Seals all records so far.
    pub fn seal(&mut self) {
        self.append_batch();
        self.store.seal_active_run();
    }

    /// The store, for its jobs. It lacks the records that are not sealed yet.
    pub fn store_mut(&mut self) -> &mut Store {
        &mut self.store
    }

    /// Seals the last records, and returns the store.
    pub fn finish(mut self) -> Store {
        self.seal();
        self.store
    }

    fn append_batch(&mut self) {
        let store = &mut self.store;
        let is_old = |it: &RecordLogEntry| it.record.mod_revision().main <= store.view.compacted;
        let old = self.batch.partition_point(is_old);
        for group in self.batch[old..].chunks_mut(PREFETCH_KEYS_MAX) {
            let paths = store.prefetch(&Vec::from_iter(group.iter().map(|it| it.record.key())));
            for (
                RecordLogEntry {
                    record,
                    frees_bytes,
                },
                path,
            ) in group.iter_mut().zip(paths)
            {
                store.expect_key_at(path);
                *frees_bytes = store.append_to_index(record.key(), |_, _| record.clone()).1;
            }
        }
        store.expect_key_at(None);
        store.view.log.append_packed(&Vec::from_iter(&self.batch));
        self.batch.clear();
        self.batch_bytes = 0;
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
        let last = self.view.log.last_revision();
        let record = encode_record(
            last,
            (at, is_tombstone),
            &pair.into(),
            &mut self.record_arena,
        )?;
        if at.main > self.view.current {
            self.seal_if_full();
            self.view.current = at.main;
        }
        self.append_record(record.key(), |_, _| record.clone());
        Ok(())
    }
}

/// Checks the record that follows the one at `last`.
fn encode_record(
    last: Option<Revision>,
    (at, is_tombstone): (Revision, bool),
    pair: &PairRef<'_>,
    arena: &mut RecordArena,
) -> Result<KvRecord, RecordImportError> {
    if let Some(last) = last.filter(|last| *last >= at) {
        return Err(RecordImportError::OutOfOrder { found: at, last });
    }
    let malformed = |reason| Err(RecordImportError::Malformed { at, reason });
    if at.main < 0 || !(0..=i64::from(u32::MAX)).contains(&at.sub) {
        return malformed("the record's main or sub revision is out of range");
    }
    match is_tombstone {
        false if *pair == PairRef::default() => Ok(KvRecord::revision_bump(at)),
        _ if pair.key.is_empty() => malformed("the record's key is empty"),
        true => Ok(KvRecord::tombstone(pair.key, at, arena)),
        false if pair.mod_revision != at.main => {
            malformed("mod_revision does not match the record's revision")
        }
        false if pair.version <= 0 => malformed("key version is not positive"),
        false => {
            let (key, lease) = (KeyRef::from_slice(pair.key), LeaseId(pair.lease));
            Ok(KvRecord::new_put(
                key,
                pair.value,
                lease,
                pair.create_revision,
                at,
                pair.version,
                arena,
            ))
        }
    }
}
