//! Merges adjacent segments, keeping only selected changes.
//!
//! The new file is produced in bounded steps: first the frames, copied verbatim, then the tables. Memory use
//! is 16 bytes per kept change, one bit per source change, and the new key table.

use bytes::{Bytes, BytesMut};

use super::ahead::Ahead;
use super::keys::KeysWriter;
use super::layout::{self, HEADER_BYTES, RowsWriter};
use super::{Damage, KeyRow, MergedKeys, Place, Segment, SegmentId};

/// Key table rows to merge per KiB of step budget.
const KEY_ROWS_PER_KIB: usize = 16;

/// The output of one encoding or merge step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MergeStep {
    /// The next bytes of the file. May be empty.
    Chunk(Bytes),
    /// The last bytes of the file.
    Last(Bytes),
    /// No change was kept, so there is no new segment. An earlier chunk may have held its header.
    Empty,
}

/// An incremental merge of adjacent segments.
#[derive(Debug)]
pub struct Merge {
    id: SegmentId,
    sources: Vec<Segment>,
    /// For each source, a bitmap of the kept rows.
    kept: Vec<Vec<u64>>,
    source: usize,
    row: usize,
    ahead: Ahead,
    offset: u64,
    rows: RowsWriter,
    keys: Option<(MergedKeys, KeysWriter)>,
    stored_bytes: u64,
    out: BytesMut,
}

impl Merge {
    /// `sources` must be in revision order.
    ///
    /// # Panics
    ///
    /// When the sources overlap or are out of order.
    #[must_use]
    pub fn new(id: SegmentId, sources: Vec<Segment>) -> Self {
        let mut pairs = sources.iter().zip(sources.iter().skip(1));
        assert!(
            pairs.all(|(a, b)| a.last() < b.first()),
            "source segments must be ordered and must not overlap"
        );
        let kept = sources
            .iter()
            .map(|source| vec![0; source.changes().div_ceil(64)])
            .collect();
        let mut out = BytesMut::new();
        out.extend_from_slice(&layout::header(id));
        Merge {
            id,
            sources,
            kept,
            source: 0,
            row: 0,
            ahead: Ahead::default(),
            offset: HEADER_BYTES as u64,
            rows: RowsWriter::default(),
            keys: None,
            stored_bytes: 0,
            out,
        }
    }

    /// The new segment's ID.
    #[must_use]
    pub fn id(&self) -> SegmentId {
        self.id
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
    /// [`Damage`] if a source is corrupt. The merge must be abandoned.
    ///
    /// # Panics
    ///
    /// If the merge has already finished.
    pub fn step(
        &mut self,
        budget_bytes: usize,
        mut keep: impl FnMut(Place) -> bool,
    ) -> Result<MergeStep, Damage> {
        let mut visited = 0;
        while visited < budget_bytes.max(1) && self.source < self.sources.len() {
            visited += self.copy_row(&mut keep)?;
        }
        if self.source < self.sources.len() {
            return Ok(MergeStep::Chunk(self.out.split().freeze()));
        }
        let Some(first_main) = self.rows.first_main() else {
            return Ok(MergeStep::Empty);
        };
        if self.keys.is_none() {
            for source in &self.sources {
                source.will_need(source.tables());
            }
            let merged = MergedKeys::new(&self.sources)?;
            self.keys = Some((merged, KeysWriter::new(first_main)));
        }
        let rows_max = (budget_bytes / 1024 + 1) * KEY_ROWS_PER_KIB;
        if !self.merge_keys(rows_max)? {
            return Ok(MergeStep::Chunk(self.out.split().freeze()));
        }
        self.finish()
    }

    /// Returns the cost in bytes.
    fn copy_row(&mut self, keep: &mut impl FnMut(Place) -> bool) -> Result<usize, Damage> {
        let source = &self.sources[self.source];
        let row = self.row;
        let revision = source.place(row);
        let mut cost = layout::ROW_BYTES;
        if keep(revision) {
            self.ahead.reach(source, row);
            // Verify the checksum before copying the raw frame.
            let change = source.at(row)?;
            let frame = source.frame(row)?;
            self.kept[self.source][row / 64] |= 1 << (row % 64);
            self.rows.push(revision, self.offset, change.frees_bytes);
            self.out.extend_from_slice(frame);
            self.offset += frame.len() as u64;
            cost += frame.len();
        }
        self.row += 1;
        if self.row == source.changes() {
            self.source += 1;
            self.row = 0;
            self.ahead = Ahead::default();
        }
        Ok(cost)
    }

    /// Returns whether all rows are done.
    fn merge_keys(&mut self, rows_max: usize) -> Result<bool, Damage> {
        let Some((merged, keys)) = &mut self.keys else {
            return Ok(false);
        };
        for _ in 0..rows_max {
            let Some(row) = merged.advance()? else {
                return Ok(true);
            };
            if is_kept(&self.sources, &self.kept, merged.source(), &row) {
                keys.push(merged.key(), &row);
                self.stored_bytes += u64::from(row.stored_bytes);
            }
        }
        Ok(false)
    }

    fn finish(&mut self) -> Result<MergeStep, Damage> {
        // Verify the tables again, or the new checksum would hide corruption since they were opened.
        for source in &self.sources {
            source.check_tables()?;
        }
        let keys = self.keys.take().map(|(_, keys)| keys.finish());
        let keys = keys.expect("the key tables are merged before the end");
        let rows = std::mem::take(&mut self.rows);
        let footer = layout::footer(self.id, self.offset, rows, &keys, self.stored_bytes);
        let mut out = self.out.split();
        out.unsplit(footer);
        Ok(MergeStep::Last(out.freeze()))
    }
}

fn is_kept(sources: &[Segment], kept: &[Vec<u64>], source: usize, row: &KeyRow) -> bool {
    let number = sources[source].lower_bound(row.place);
    kept[source]
        .get(number / 64)
        .is_some_and(|bits| bits & (1 << (number % 64)) != 0)
}
