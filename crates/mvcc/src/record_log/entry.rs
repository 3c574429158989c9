//! A record as the log holds it in memory.

use kvorum_storage::segment::SegmentEntry;

use crate::KvRecord;
use crate::btree::Weighted;
use crate::record::segment_entry;

#[derive(Clone, Debug)]
pub(crate) struct RecordLogEntry {
    pub(crate) record: KvRecord,
    /// Logical bytes freed when this revision is compacted.
    pub(crate) frees_bytes: u64,
}

impl Weighted for RecordLogEntry {
    const APPEND_ONLY: bool = true;

    fn weight(&self) -> i64 {
        self.frees_bytes as i64
    }
}

impl RecordLogEntry {
    pub(crate) fn to_segment_entry(&self) -> SegmentEntry<'_> {
        segment_entry(
            self.record.mod_revision(),
            self.record.encoded(),
            self.frees_bytes,
        )
    }
}
