//! Imports the records of an etcd database file.
//!
//! They come in revision order, in which each insert into the index waits for several cache misses. Most of them are
//! older than the last compaction, so those are only written to segments, and then indexed in key order as at a restart.
//! That also leaves out what etcd's compaction had yet to remove.

use kvorum_proto::ids::LeaseId;
use kvorum_proto::mvccpb::KeyValue;
use thiserror::Error;

use crate::btree::KeyRef;
use crate::store::Store;
use crate::{KvRecord, Revision};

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

impl Store {
    /// Imports the next record. An empty put, as written by `snapshot restore --bump-revision`, only bumps
    /// the revision but counts in the hash.
    ///
    /// Full runs are sealed, so the caller must run the store's jobs.
    ///
    /// # Errors
    ///
    /// [`RecordImportError`] if the record is invalid or out of order. The store is then unusable.
    pub fn import_record(
        &mut self,
        at: Revision,
        is_tombstone: bool,
        pair: &KeyValue,
    ) -> Result<(), RecordImportError> {
        if let Some(last) = self.view.log.last_revision().filter(|last| *last >= at) {
            return Err(RecordImportError::OutOfOrder { found: at, last });
        }
        let malformed = |reason| RecordImportError::Malformed { at, reason };
        if at.main < 0 || !(0..=i64::from(u32::MAX)).contains(&at.sub) {
            return Err(malformed(
                "the record's main or sub revision is out of range",
            ));
        }
        let record = match is_tombstone {
            false if *pair == KeyValue::default() => KvRecord::revision_bump(at),
            _ if pair.key.is_empty() => return Err(malformed("the record's key is empty")),
            true => KvRecord::tombstone(&pair.key, at, &mut self.record_arena),
            false if pair.mod_revision != at.main => {
                return Err(malformed(
                    "mod_revision does not match the record's revision",
                ));
            }
            false if pair.version <= 0 => return Err(malformed("key version is not positive")),
            false => {
                let (key, arena) = (KeyRef::from_slice(&pair.key), &mut self.record_arena);
                let (lease, create) = (LeaseId(pair.lease), pair.create_revision);
                KvRecord::new_put(key, &pair.value, lease, create, at, pair.version, arena)
            }
        };
        if at.main > self.view.current {
            self.seal_if_full();
            self.view.current = at.main;
        }
        if at.main > self.view.compacted {
            self.append_record(record.key(), |_, _| record.clone());
        } else {
            // No later compaction asks what this record frees.
            let change = record.change_meta();
            self.append_to_log(record, &change, 0);
        }
        Ok(())
    }

    /// An empty store for a file that was compacted at `compacted` (-1 for never). Records up to there bypass the index.
    /// After the last of them, the caller must seal and write the run, and call [`Store::load_index`].
    pub fn for_import(compacted: i64) -> Self {
        let mut store = Store::new();
        store.view.compacted = compacted;
        store
    }
}
