//! The keys of an interval by create revision, which is the order of a lock's queue.
//!
//! A range sorted by create revision scans the whole interval, so n waiters would cost n². They share this cache
//! instead. It learns of new keys from the history, and drops a deleted key when a lookup meets it.

use std::collections::BTreeSet;

use bytes::Bytes;
use kvorum_storage::segment::SegmentDamage;

use crate::{Interval, Revision, View};

/// Finds the predecessors of keys in order of creation. All calls must be about the same interval of the same store.
#[derive(Debug, Default)]
pub struct CreationOrder {
    /// Every existing key that was created up to `revision`, and some deleted ones, with their create revisions.
    keys: BTreeSet<(i64, Bytes)>,
    revision: i64,
}

impl CreationOrder {
    /// Returns the newest key in `view` that was created before `revision`. Skips keys that an earlier call, with a
    /// newer view, has found deleted.
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] if a segment is corrupt.
    ///
    /// # Panics
    ///
    /// If `view` is older than `revision`.
    pub fn last_created_before(
        &mut self,
        view: &View,
        interval: &Interval,
        revision: i64,
    ) -> Result<Option<Bytes>, SegmentDamage> {
        assert!(
            revision <= view.current,
            "keys that are newer than the view would count as deleted"
        );
        if self.revision < revision {
            self.add_new_keys(view, interval)?;
        }
        let end = (revision, Bytes::new());
        while let Some((created, key)) = self.keys.range(..&end).next_back().cloned() {
            if view
                .key_metadata(&key)
                .is_some_and(|pair| pair.create_revision() == created)
            {
                return Ok(Some(key));
            }
            self.keys.remove(&(created, key));
        }
        Ok(None)
    }

    /// Reads the changes since the last call or scans the interval, whichever is shorter.
    fn add_new_keys(&mut self, view: &View, interval: &Interval) -> Result<(), SegmentDamage> {
        let changes = view.log.count_records_above_revision(self.revision) as usize;
        if self.revision >= view.compacted && changes < view.indexed_keys_in(interval) {
            for record in view.log.iter_from(Revision::start_of(self.revision + 1)) {
                let record = record?;
                if !record.is_tombstone() && interval.contains(record.key()) {
                    self.keys.insert((
                        record.create_revision(),
                        Bytes::copy_from_slice(record.key()),
                    ));
                }
            }
        } else {
            let keys = view
                .live_keys(interval)
                .map(|(key, pair)| (pair.create_revision(), key));
            let new = keys.filter(|(created, _)| *created > self.revision);
            self.keys
                .extend(new.map(|(created, key)| (created, key.to_bytes())));
        }
        self.revision = view.current;
        Ok(())
    }
}
