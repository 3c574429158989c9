//! Encodes new segments off the writer's thread.

use std::ops::Bound;

use bytes::Bytes;
use kvorum_storage::segment::{
    Builder, Damage, Merge, MergeStep, MergedKeys, Scrub, Segment, SegmentId,
};

use crate::Revision;
use crate::index::KeyIndex;
use crate::record_log::{self, RecordLog, Records, RunRecords};

/// Budget charged for scanning one key table row.
const KEY_ROW_BYTES: usize = 64;

/// Produces a segment file chunk by chunk. It owns its immutable input and can run on any thread.
#[derive(Debug)]
pub struct SegmentImage {
    id: SegmentId,
    making: Making,
}

#[derive(Debug)]
enum Making {
    /// A sealed run, unfiltered. A checkpoint may list it before it is written, so records compacted since
    /// must stay.
    Run {
        records: Records,
        next: Revision,
        builder: Option<Box<Builder>>,
    },
    /// Several existing segments.
    Copy(Box<Copying>),
    /// An existing segment under a new ID.
    File {
        /// Verifies the segment first, so that corruption does not spread.
        scrub: Option<Box<Scrub>>,
        /// The parts of the file not yet emitted.
        pieces: [Bytes; 3],
    },
}

/// Merges segments in two passes: the first scans the key tables for live changes, the second copies them.
#[derive(Debug)]
struct Copying {
    /// The index as of the start of the merge.
    index: KeyIndex,
    /// Dead tombstones can be dropped only if no run is older than the sources.
    is_oldest: bool,
    /// The key table scan, while it is in progress.
    rows: Option<MergedKeys>,
    looked: bool,
    /// One bit per change of all sources, in order: whether it still exists.
    kept: Vec<u64>,
    /// The bit index of each source's first change.
    first_rows: Vec<usize>,
    /// Number of changes copied or skipped.
    copied: usize,
    merge: Merge,
}

impl SegmentImage {
    pub(crate) fn of_run(id: SegmentId, records: Records) -> Self {
        SegmentImage {
            id,
            making: Making::Run {
                records,
                next: Revision::default(),
                builder: Some(Box::new(Builder::new(id))),
            },
        }
    }

    pub(crate) fn of_merge(
        id: SegmentId,
        sources: Vec<Segment>,
        index: KeyIndex,
        is_oldest: bool,
    ) -> Self {
        let mut changes = 0;
        let first_rows = sources.iter().map(|source| {
            changes += source.changes();
            changes - source.changes()
        });
        let first_rows = first_rows.collect();
        let merge = Copying {
            index,
            is_oldest,
            rows: None,
            looked: false,
            kept: vec![0; changes.div_ceil(64)],
            first_rows,
            copied: 0,
            merge: Merge::new(id, sources),
        };
        SegmentImage {
            id,
            making: Making::Copy(Box::new(merge)),
        }
    }

    fn of_file(id: SegmentId, segment: &Segment) -> Self {
        SegmentImage {
            id,
            making: Making::File {
                pieces: segment.renumbered(id),
                scrub: Some(Box::new(Scrub::new(segment.clone()))),
            },
        }
    }

    /// Returns one encoder per run, with IDs from `first`.
    pub(crate) fn of_history(first: SegmentId, log: &RecordLog) -> Vec<Self> {
        let ids = (first.0..).map(SegmentId);
        let images = ids.zip(log.runs()).map(|(id, run)| match run {
            RunRecords::Memory(records) => SegmentImage::of_run(id, records),
            RunRecords::File(segment) => SegmentImage::of_file(id, &segment),
        });
        images.collect()
    }

    /// The segment's ID, which determines its file name.
    pub fn id(&self) -> SegmentId {
        self.id
    }

    /// Processes about `budget_bytes` and returns the next chunk. After [`MergeStep::Empty`] there is no
    /// file, and the caller passes `None` to [`crate::Store::written`].
    ///
    /// # Errors
    ///
    /// [`Damage`] if a source segment is corrupt. The process must stop.
    ///
    /// # Panics
    ///
    /// If called after the last chunk.
    pub fn step(&mut self, budget_bytes: usize) -> Result<MergeStep, Damage> {
        match &mut self.making {
            Making::Run {
                records,
                next,
                builder,
            } => Ok(build_step(records, next, builder, budget_bytes)),
            Making::Copy(merge) => merge.step(budget_bytes),
            Making::File { scrub, pieces: parts } => file_step(scrub, parts, budget_bytes),
        }
    }
}

impl Copying {
    fn step(&mut self, budget_bytes: usize) -> Result<MergeStep, Damage> {
        if !self.looked {
            self.look(budget_bytes)?;
            return Ok(MergeStep::Chunk(Bytes::new()));
        }
        let (kept, copied) = (&self.kept, &mut self.copied);
        self.merge.step(budget_bytes, |_| {
            *copied += 1;
            kept[(*copied - 1) / 64] & (1 << ((*copied - 1) % 64)) != 0
        })
    }

    /// Also marks dead tombstones that are still needed.
    fn look(&mut self, budget_bytes: usize) -> Result<(), Damage> {
        let sources = self.merge.sources();
        let mut rows = match self.rows.take() {
            Some(rows) => rows,
            None => MergedKeys::new(sources)?,
        };
        for _ in 0..budget_bytes / KEY_ROW_BYTES + 1 {
            let Some(row) = rows.advance()? else {
                self.looked = true;
                return Ok(());
            };
            let is_needed = row.version == 0 && !self.is_oldest;
            if is_needed || self.index.contains(rows.key(), row.place.into()) {
                let source = rows.source();
                let number = self.first_rows[source] + sources[source].lower_bound(row.place);
                self.kept[number / 64] |= 1 << (number % 64);
            }
        }
        self.rows = Some(rows);
        Ok(())
    }
}

fn build_step(
    records: &Records,
    next: &mut Revision,
    builder: &mut Option<Box<Builder>>,
    budget_bytes: usize,
) -> MergeStep {
    let building = builder
        .as_mut()
        .expect("segment encoder called after its last chunk");
    let end = building.frame_bytes() + budget_bytes.max(1) as u64;
    for (at, logged) in records.ascend(Bound::Included(next)) {
        if building.frame_bytes() >= end {
            *next = *at;
            return MergeStep::Chunk(building.take());
        }
        building.push(&record_log::entry(logged));
    }
    let whole = builder.take().map(|builder| builder.finish());
    MergeStep::Last(whole.unwrap_or_default())
}

/// Emits empty chunks until the whole segment is verified.
fn file_step(
    scrub: &mut Option<Box<Scrub>>,
    parts: &mut [Bytes; 3],
    budget_bytes: usize,
) -> Result<MergeStep, Damage> {
    if let Some(scrubber) = scrub {
        let (_, is_whole) = scrubber.step(budget_bytes)?;
        if is_whole {
            *scrub = None;
        }
        return Ok(MergeStep::Chunk(Bytes::new()));
    }
    let [header, middle, end] = parts;
    for part in [header, middle] {
        if !part.is_empty() {
            let length = part.len().min(budget_bytes.max(1));
            return Ok(MergeStep::Chunk(part.split_to(length)));
        }
    }
    Ok(MergeStep::Last(std::mem::take(end)))
}
