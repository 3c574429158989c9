//! Merges adjacent segments, keeping only selected changes.
//!
//! The new file is produced in bounded steps: first the frames, copied verbatim, then the tables. Memory use
//! is 16 bytes per kept change, and one bit per source change.

use bytes::{Bytes, BytesMut};

use super::layout::{self, HEADER_BYTES, RevisionTableWriter};
use super::read_ahead::ReadAhead;
use super::{
    ChangeRevision, KeyTableRow, MergedKeyTables, Segment, SegmentDamage, SegmentFooter, SegmentId,
};

/// Key table rows to merge per KiB of step budget.
const KEY_ROWS_PER_KIB: usize = 16;

/// The output of one encoding or merge step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SegmentChunk {
    /// The next bytes of the new segment file. May be empty.
    Chunk(Bytes),
    /// The final bytes of the new segment file.
    Last(Bytes),
    /// No change was kept, so there is no new segment. An earlier chunk may have held its header.
    Empty,
}

/// An incremental merge of adjacent segments.
#[derive(Debug)]
pub struct SegmentMerger {
    id: SegmentId,
    sources: Vec<Segment>,
    /// For each source segment, a bitmap of the rows that the merge keeps.
    kept: Vec<Vec<u64>>,
    source: usize,
    row: usize,
    read_ahead: ReadAhead,
    offset: u64,
    rows: RevisionTableWriter,
    keys: Option<(MergedKeyTables, SegmentFooter)>,
    out: BytesMut,
}

impl SegmentMerger {
    /// Starts merging the segments `sources`, which must be in revision order.
    ///
    /// # Panics
    ///
    /// When the sources overlap or are out of order.
    #[must_use]
    pub fn new(id: SegmentId, sources: Vec<Segment>) -> Self {
        let mut pairs = sources.iter().zip(sources.iter().skip(1));
        assert!(
            pairs.all(|(a, b)| a.last_revision() < b.first_revision()),
            "segments being merged must be in revision order and must not overlap"
        );
        let kept = sources
            .iter()
            .map(|source| vec![0; source.change_count().div_ceil(64)])
            .collect();
        let mut out = BytesMut::new();
        out.extend_from_slice(&layout::encode_header(id));
        SegmentMerger {
            id,
            sources,
            kept,
            source: 0,
            row: 0,
            read_ahead: ReadAhead::default(),
            offset: HEADER_BYTES as u64,
            rows: RevisionTableWriter::default(),
            keys: None,
            out,
        }
    }

    /// The segments being merged.
    #[must_use]
    pub fn sources(&self) -> &[Segment] {
        &self.sources
    }

    /// Processes about `budget_bytes`, and at least one change. `keep` is called once per change, in order.
    /// Dead changes stay dead, so it need not use a consistent view.
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] if a source is corrupt. The merge must be abandoned.
    pub fn next_chunk(
        &mut self,
        budget_bytes: usize,
        mut keep: impl FnMut(ChangeRevision) -> bool,
    ) -> Result<SegmentChunk, SegmentDamage> {
        if self.keys.is_some() {
            return self.merge_key_tables((budget_bytes / 1024 + 1) * KEY_ROWS_PER_KIB);
        }
        let mut visited = 0;
        while visited < budget_bytes.max(1) && self.source < self.sources.len() {
            visited += self.copy_next_row_if_kept(&mut keep)?;
        }
        let has_rows_left = self.source < self.sources.len();
        if self.rows.count() == 0 {
            // Hold the header back until a change is kept, so that an empty merge creates no file.
            return Ok(match has_rows_left {
                true => SegmentChunk::Chunk(Bytes::new()),
                false => SegmentChunk::Empty,
            });
        }
        // The revision table follows the frames in the file, so all frames are handed out first.
        if has_rows_left || !self.out.is_empty() {
            return Ok(SegmentChunk::Chunk(self.out.split().freeze()));
        }
        let (footer, revisions) =
            SegmentFooter::begin(self.id, self.offset, std::mem::take(&mut self.rows));
        self.keys = Some((MergedKeyTables::new(&self.sources)?, footer));
        Ok(SegmentChunk::Chunk(revisions))
    }

    /// Says how many changes will be kept, before the first step, so that their table is not copied as it grows.
    pub fn expect_changes(&mut self, changes: usize) {
        assert_eq!(self.rows.count(), 0, "the merge has already begun");
        self.rows = RevisionTableWriter::with_capacity(changes);
    }

    /// Copies the next change to the merged segment if it is kept. Returns the bytes to charge against the
    /// step's budget.
    fn copy_next_row_if_kept(
        &mut self,
        keep: &mut impl FnMut(ChangeRevision) -> bool,
    ) -> Result<usize, SegmentDamage> {
        let source = &self.sources[self.source];
        let row = self.row;
        let revision = source.revision_at(row);
        // A dropped change costs its row, so that a step through dead changes ends too.
        let mut cost = layout::ROW_BYTES;
        if keep(revision) {
            source.prefetch_for_scan(&mut self.read_ahead, row);
            // Verify the checksum before copying the raw frame.
            let change = source.read_row(row)?;
            let frame = source.raw_frame(row)?;
            self.kept[self.source][row / 64] |= 1 << (row % 64);
            self.rows.push(revision, self.offset, change.frees_bytes);
            self.out.extend_from_slice(frame);
            self.offset += frame.len() as u64;
            cost += frame.len();
        }
        self.row += 1;
        if self.row == source.change_count() {
            self.source += 1;
            self.row = 0;
            self.read_ahead = ReadAhead::default();
        }
        Ok(cost)
    }

    /// Merges up to `rows_max` key table rows.
    fn merge_key_tables(&mut self, rows_max: usize) -> Result<SegmentChunk, SegmentDamage> {
        let (mut merged, mut footer) = self.keys.take().expect("the frames are finished");
        for _ in 0..rows_max {
            let Some(row) = merged.advance()? else {
                // Verify the tables again, or the new checksum would hide corruption since they were opened.
                for source in &self.sources {
                    source.verify_table_checksum()?;
                }
                return Ok(SegmentChunk::Last(footer.finish()));
            };
            if is_row_kept(&self.sources, &self.kept, merged.segment_index(), &row) {
                footer.push(merged.key(), &row);
            }
        }
        let chunk = footer.take_chunk();
        self.keys = Some((merged, footer));
        Ok(SegmentChunk::Chunk(chunk))
    }
}

fn is_row_kept(sources: &[Segment], kept: &[Vec<u64>], source: usize, row: &KeyTableRow) -> bool {
    let number = sources[source].lower_bound(row.revision);
    kept[source]
        .get(number / 64)
        .is_some_and(|bits| bits & (1 << (number % 64)) != 0)
}
