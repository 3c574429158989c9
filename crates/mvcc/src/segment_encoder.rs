//! Encodes new segments off the writer's thread.

use bytes::Bytes;
use kvorum_storage::segment::{
    MergedKeyTables, Segment, SegmentBuilder, SegmentChunk, SegmentDamage, SegmentId,
    SegmentMerger, SegmentScrubber,
};

use crate::Revision;
use crate::index::KeyIndex;
use crate::packed_encoder::PackedRunEncoder;
use crate::record_log::{InMemoryRecords, RecordLog, RunRecords};

/// Bytes charged to a segment merge's work budget for scanning one key table row.
const KEY_ROW_BYTES: usize = 64;

/// Produces a segment file chunk by chunk. It owns its immutable input and can run on any thread.
#[derive(Debug)]
pub struct SegmentEncoder {
    id: SegmentId,
    source: SegmentSource,
}

#[derive(Debug)]
enum SegmentSource {
    /// All records of a sealed run. A checkpoint may list its segment before it is written, so records
    /// compacted since must stay.
    Run(RunEncoder),
    /// Likewise, for a run with a large revision.
    PackedRun(Box<PackedRunEncoder>),
    /// The frames of an import, whose tables are still to be encoded. `None` after the last chunk.
    Imported(Option<Box<SegmentBuilder>>),
    /// Merges the live records of several existing segments.
    Merge(Box<LiveRecordMerge>),
    /// Copies a finished segment file, which may have had another ID.
    File {
        /// Verifies the segment first, so that corruption does not spread.
        scrub: Option<Box<SegmentScrubber>>,
        /// The parts of the segment file that are still to be copied.
        parts: [Bytes; 3],
    },
}

#[derive(Debug)]
struct RunEncoder {
    records: InMemoryRecords,
    next: Revision,
    builder: Option<Box<SegmentBuilder>>,
}

/// Merges segments in two passes: the first scans the key tables for live changes, the second copies them.
#[derive(Debug)]
struct LiveRecordMerge {
    /// The key index as of the start of the segment merge, until the changes are marked. It keeps old leaves alive.
    index: Option<KeyIndex>,
    compacted: i64,
    /// Whether the merge includes the oldest segment, so that all compacted tombstones can be dropped.
    is_oldest: bool,
    /// Tombstones below this revision have no puts left in older segments; 0 outside a sweep.
    swept_below: i64,
    /// The key table scan, while it is in progress.
    rows: Option<MergedKeyTables>,
    /// One bit per change in the source segments, in order: whether the merge keeps it.
    kept: Vec<u64>,
    /// The index in `kept` of each source segment's first change.
    first_rows: Vec<usize>,
    /// Number of changes that the merge has copied or skipped so far.
    copied: usize,
    merge: SegmentMerger,
}

impl SegmentEncoder {
    pub(crate) fn from_run(id: SegmentId, records: InMemoryRecords) -> Self {
        let source = match records.packed().filter(|it| it.has_large_revision) {
            Some(packed) => {
                SegmentSource::PackedRun(Box::new(PackedRunEncoder::new(id, packed.clone())))
            }
            None => SegmentSource::Run(RunEncoder {
                records,
                next: Revision::default(),
                builder: None,
            }),
        };
        SegmentEncoder { id, source }
    }

    pub(crate) fn from_builder(id: SegmentId, builder: SegmentBuilder) -> Self {
        let source = SegmentSource::Imported(Some(Box::new(builder)));
        SegmentEncoder { id, source }
    }

    pub(crate) fn merging_segments(
        id: SegmentId,
        sources: Vec<Segment>,
        (index, compacted): (KeyIndex, i64),
        (is_oldest, swept_below): (bool, i64),
    ) -> Self {
        let mut changes = 0;
        let first_rows = sources.iter().map(|source| {
            changes += source.change_count();
            changes - source.change_count()
        });
        let first_rows = first_rows.collect();
        let merge = LiveRecordMerge {
            index: Some(index),
            compacted,
            is_oldest,
            swept_below,
            rows: None,
            kept: vec![0; changes.div_ceil(64)],
            first_rows,
            copied: 0,
            merge: SegmentMerger::new(id, sources),
        };
        SegmentEncoder {
            id,
            source: SegmentSource::Merge(Box::new(merge)),
        }
    }

    fn copying_segment_with_new_id(id: SegmentId, segment: &Segment) -> Self {
        SegmentEncoder {
            id,
            source: SegmentSource::File {
                parts: segment.file_parts_with_id(id),
                scrub: Some(Box::new(SegmentScrubber::new(segment.clone()))),
            },
        }
    }

    /// Returns one encoder per run, with IDs from `first`.
    pub(crate) fn for_all_runs(first: SegmentId, log: &RecordLog) -> Vec<Self> {
        let ids = (first.0..).map(SegmentId);
        let images = ids.zip(log.runs()).map(|(id, run)| match run {
            RunRecords::Memory(records) => SegmentEncoder::from_run(id, records),
            RunRecords::File(segment) => SegmentEncoder::copying_segment_with_new_id(id, &segment),
        });
        images.collect()
    }

    /// The segment's ID, which determines its file name.
    pub fn id(&self) -> SegmentId {
        self.id
    }

    /// Processes about `budget_bytes` and returns the next chunk. After [`SegmentChunk::Empty`] there is no
    /// file, and the caller passes `None` to [`crate::Store::on_segment_written`].
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] if a source segment is corrupt. The process must stop.
    ///
    /// # Panics
    ///
    /// If called after the last chunk.
    pub fn next_chunk(&mut self, budget_bytes: usize) -> Result<SegmentChunk, SegmentDamage> {
        match &mut self.source {
            SegmentSource::Run(run) => Ok(run.next_chunk(self.id, budget_bytes)),
            SegmentSource::PackedRun(run) => Ok(run.next_chunk(budget_bytes)),
            SegmentSource::Imported(builder) => Ok(frames_then_tables(builder)),
            SegmentSource::Merge(merge) => merge.next_chunk(budget_bytes),
            SegmentSource::File { scrub, parts } => {
                verify_then_copy_chunk(scrub, parts, budget_bytes)
            }
        }
    }
}

impl LiveRecordMerge {
    fn next_chunk(&mut self, budget_bytes: usize) -> Result<SegmentChunk, SegmentDamage> {
        if let Some(index) = self.index.take() {
            self.mark_changes_to_keep(index, budget_bytes)?;
            return Ok(SegmentChunk::Chunk(Bytes::new()));
        }
        let (kept, copied) = (&self.kept, &mut self.copied);
        self.merge.next_chunk(budget_bytes, |_| {
            *copied += 1;
            kept[(*copied - 1) / 64] & (1 << ((*copied - 1) % 64)) != 0
        })
    }

    /// Marks the changes that the merge keeps: live ones, and compacted tombstones that are still needed.
    fn mark_changes_to_keep(
        &mut self,
        index: KeyIndex,
        budget_bytes: usize,
    ) -> Result<(), SegmentDamage> {
        let sources = self.merge.sources();
        let mut rows = match self.rows.take() {
            Some(rows) => rows,
            None => MergedKeyTables::new(sources)?,
        };
        for _ in 0..budget_bytes / KEY_ROW_BYTES + 1 {
            let Some(row) = rows.advance()? else {
                let kept = self.kept.iter().map(|bits| bits.count_ones() as usize);
                self.merge.expect_changes(kept.sum());
                return Ok(());
            };
            let (at, is_tombstone) = (row.revision, row.version == 0);
            let is_needed = is_tombstone && !self.is_oldest;
            if (is_needed && at.main >= self.swept_below)
                || index.change_survives_compaction(rows.key(), at, is_tombstone, self.compacted)
            {
                let source = rows.segment_index();
                let number = self.first_rows[source] + sources[source].lower_bound(row.revision);
                self.kept[number / 64] |= 1 << (number % 64);
            }
        }
        (self.index, self.rows) = (Some(index), Some(rows));
        Ok(())
    }
}

impl RunEncoder {
    fn next_chunk(&mut self, id: SegmentId, budget_bytes: usize) -> SegmentChunk {
        if self.next == Revision::default() {
            let builder = SegmentBuilder::with_capacity(id, self.records.len());
            self.builder = Some(Box::new(builder));
        }
        let building = self
            .builder
            .as_mut()
            .expect("segment encoder called after its last chunk");
        let end = building.file_bytes_before_tables() + budget_bytes.max(1) as u64;
        for entry in self.records.segment_entries_from(self.next) {
            if building.file_bytes_before_tables() >= end {
                self.next = entry.revision;
                return SegmentChunk::Chunk(building.take_chunk());
            }
            building.push(&entry);
        }
        let whole = self.builder.take().map(|builder| builder.finish());
        SegmentChunk::Last(whole.unwrap_or_default())
    }
}

/// The disk can write the frames while the keys are sorted.
fn frames_then_tables(builder: &mut Option<Box<SegmentBuilder>>) -> SegmentChunk {
    let mut building = builder
        .take()
        .expect("segment encoder called after its last chunk");
    let frames = building.take_chunk();
    if frames.is_empty() {
        return SegmentChunk::Last(building.finish());
    }
    *builder = Some(building);
    SegmentChunk::Chunk(frames)
}

/// Returns the next chunk of a copied segment. Chunks are empty until the whole segment is verified.
fn verify_then_copy_chunk(
    scrub: &mut Option<Box<SegmentScrubber>>,
    parts: &mut [Bytes; 3],
    budget_bytes: usize,
) -> Result<SegmentChunk, SegmentDamage> {
    if let Some(scrubber) = scrub {
        let (_, is_whole) = scrubber.step(budget_bytes)?;
        if is_whole {
            *scrub = None;
        }
        return Ok(SegmentChunk::Chunk(Bytes::new()));
    }
    let [header, middle, end] = parts;
    for part in [header, middle] {
        if !part.is_empty() {
            let length = part.len().min(budget_bytes.max(1));
            return Ok(SegmentChunk::Chunk(part.split_to(length)));
        }
    }
    Ok(SegmentChunk::Last(std::mem::take(end)))
}
