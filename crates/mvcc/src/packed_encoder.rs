//! Encodes a packed run as a segment, with 20 bytes of memory per record and no copy of the keys.

use std::sync::Arc;

use kvorum_storage::segment::{SegmentChunk, SegmentFooter, SegmentFrames, SegmentId};

use crate::record_log::PackedRecords;

#[derive(Debug)]
pub(crate) struct PackedRunEncoder {
    records: Arc<PackedRecords>,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Unstarted(SegmentId),
    /// Holds the next row.
    Frames(SegmentFrames, usize),
    /// Holds the remaining rows, in key order.
    Keys(SegmentFooter, std::vec::IntoIter<u32>),
    Finished,
}

impl PackedRunEncoder {
    pub(crate) fn new(id: SegmentId, records: Arc<PackedRecords>) -> Self {
        let stage = Stage::Unstarted(id);
        Self { records, stage }
    }

    pub(crate) fn next_chunk(&mut self, budget_bytes: usize) -> SegmentChunk {
        let (records, budget_bytes) = (&*self.records, budget_bytes.max(1));
        let (stage, chunk) = match std::mem::replace(&mut self.stage, Stage::Finished) {
            Stage::Unstarted(id) => {
                self.stage = Stage::Frames(SegmentFrames::new(id, records.len()), 0);
                return self.next_chunk(budget_bytes);
            }
            Stage::Frames(mut frames, mut row) if row < records.len() => {
                let end = frames.file_bytes() + budget_bytes as u64;
                while row < records.len() && frames.file_bytes() < end {
                    frames.push(&records.get(row).to_segment_entry());
                    row += 1;
                }
                let chunk = frames.take_chunk();
                (Stage::Frames(frames, row), chunk)
            }
            Stage::Frames(frames, _) => {
                let (footer, revisions) = frames.into_footer();
                let mut order = Vec::from_iter(0..records.len() as u32);
                // A delete visits keys in order, and this sort takes such runs as they are.
                order.sort_by_key(|row| records.get(*row as usize).summary().key);
                (Stage::Keys(footer, order.into_iter()), revisions)
            }
            Stage::Keys(mut footer, mut order) => {
                while footer.chunk_bytes() < budget_bytes {
                    let Some(row) = order.next() else {
                        return SegmentChunk::Last(footer.finish());
                    };
                    let entry = records.get(row as usize).to_segment_entry();
                    footer.push(entry.key, &entry.key_row());
                }
                let chunk = footer.take_chunk();
                (Stage::Keys(footer, order), chunk)
            }
            Stage::Finished => panic!("segment encoder called after its last chunk"),
        };
        self.stage = stage;
        SegmentChunk::Chunk(chunk)
    }
}
