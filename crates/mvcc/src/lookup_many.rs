//! Reads several keys at once.
//!
//! Reading one key is a chain of cache misses: index nodes, the segment's table, the record. Taking each step for all
//! keys before the next lets the CPU overlap them.

use kvorum_storage::segment::{Segment, SegmentDamage};

use crate::{ChangeMeta, KvRecord, PREFETCH_KEYS_MAX, View};

impl View {
    /// Like [`View::key_metadata`] for each key, and loads the records into the CPU cache for [`View::read_record`].
    ///
    /// # Panics
    ///
    /// If there are more than [`PREFETCH_KEYS_MAX`] keys.
    pub fn look_up_many(&self, keys: &[&[u8]]) -> [Option<ChangeMeta>; PREFETCH_KEYS_MAX] {
        assert!(
            keys.len() <= PREFETCH_KEYS_MAX,
            "too many keys for one lookup"
        );
        let histories = self.index.prefetch(keys);
        let changes = histories.map(|history| history?.live_at(self.current));
        for touch in [Segment::touch_row, Segment::touch_change] {
            for at in changes.iter().flatten().map(ChangeMeta::mod_revision) {
                if let Some(segment) = self.log.first_segment_from(at) {
                    touch(segment, at.into());
                }
            }
        }
        changes
    }

    /// Reads the record of a change that this view has returned.
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] if its segment is corrupt.
    pub fn read_record(&self, change: &ChangeMeta) -> Result<KvRecord, SegmentDamage> {
        self.log.read(change)
    }
}
