//! Reads several keys at once.
//!
//! Reading one key is a chain of cache misses: index nodes, the segment's table, the record. Taking each step for all
//! keys before the next lets the CPU overlap them.

use std::hint::black_box;

use kvorum_storage::segment::SegmentDamage;

use crate::range::SingleKeyReply;
use crate::{ChangeMeta, PREFETCH_KEYS_MAX, View};

const CACHE_LINE_BYTES: usize = 64;

/// Cache lines loaded per record. The CPU itself reads further ahead.
const TOUCHED_LINES_MAX: usize = 6;

impl View {
    /// Like [`View::key_metadata`] for each key, and loads the records into the CPU cache for [`View::single_key_reply`].
    ///
    /// # Panics
    ///
    /// If there are more than [`PREFETCH_KEYS_MAX`] keys.
    pub fn look_up_many(&self, keys: &[&[u8]]) -> [Option<ChangeMeta>; PREFETCH_KEYS_MAX] {
        assert!(
            keys.len() <= PREFETCH_KEYS_MAX,
            "too many keys for one lookup"
        );
        let found = self.index.prefetch(keys);
        let changes = found.map(|found| found?.0.live_at(self.current));
        let in_segments = changes.map(|change| {
            let at = change?.mod_revision();
            Some((self.log.first_segment_from(at)?, at.into()))
        });
        for (segment, at) in in_segments.iter().flatten() {
            segment.touch_row(*at);
        }
        let records = in_segments.map(|it| it.map(|(segment, at)| segment.bytes_to_touch(at)));
        // The CPU overlaps only loads that are few instructions apart, so this loop does nothing else.
        for record in records.into_iter().flatten() {
            let lines = record.chunks(CACHE_LINE_BYTES).take(TOUCHED_LINES_MAX);
            black_box(lines.fold(0, |mixed, line| mixed ^ line[0]));
        }
        changes
    }

    /// Reads the record, if any, that [`View::look_up_many`] of this view has found for a key.
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] if its segment is corrupt.
    pub fn single_key_reply(
        &self,
        change: Option<ChangeMeta>,
    ) -> Result<SingleKeyReply<'_>, SegmentDamage> {
        let pair = change.map(|change| self.log.borrow_encoded(&change));
        pair.transpose().map(SingleKeyReply)
    }
}
