//! Reading a segment.

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use kvorum_proto::split_varint;
use prost::encoding::encoded_len_varint;

use super::error::{SegmentDamage, SegmentDamageKind};
use super::keys::KeyTableCursor;
use super::layout::{
    CHECKSUM_BYTES, END_MAGIC, HEADER_BYTES, MAGIC, ROW_BYTES, ROWS_PER_SUM, SUM_BYTES,
    TRAILER_BYTES, VERSION, frame_checksum, freed_bytes_table_len,
};
use super::read_ahead::{AHEAD_BYTES, ReadAhead};
use super::{ChangeRevision, SegmentId, StoredChange};
use crate::cpu_cache;
use crate::vfs::MappedFile;

/// A segment record larger than this is prefetched before it is read. Up to four cached pages, the page
/// faults are cheaper than the `madvise` call.
const PREFETCH_BYTES_MIN: usize = 16 << 10;

/// An open segment: the bytes of its file, normally mapped. A clone shares them.
#[derive(Clone, Debug)]
pub struct Segment {
    id: SegmentId,
    file: MappedFile,
    /// Number of changes in the segment; never 0.
    rows: usize,
    rows_offset: usize,
    keys_offset: usize,
    stored_bytes: u64,
    checksum: u32,
    first: ChangeRevision,
    last: ChangeRevision,
}

impl Segment {
    /// Opens the file of a segment. Checks everything but the changes themselves.
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] if the file is corrupt or has a different ID.
    pub fn open(id: SegmentId, file: Bytes) -> Result<Self, SegmentDamage> {
        Segment::open_mapped(id, file.into())
    }

    /// Like [`Segment::open`], for a memory-mapped file.
    ///
    /// # Errors
    ///
    /// As for [`Segment::open`].
    pub fn open_mapped(id: SegmentId, mapped: MappedFile) -> Result<Self, SegmentDamage> {
        let file = mapped.bytes();
        let fail = |offset: usize, fault| SegmentDamage {
            segment: id,
            offset: offset as u64,
            fault,
        };
        let length = file.len();
        if length < HEADER_BYTES + TRAILER_BYTES {
            let length = length as u64;
            return Err(fail(file.len(), SegmentDamageKind::Truncated { length }));
        }
        let trailer = length - TRAILER_BYTES;
        if file[..8] != MAGIC {
            return Err(fail(0, SegmentDamageKind::Magic));
        }
        if file[length - 8..] != END_MAGIC {
            return Err(fail(length - 8, SegmentDamageKind::Magic));
        }
        let (found, known) = (u32_at(file, 8), VERSION);
        // A newer format may lay out the rest differently, so it is reported before anything else is interpreted.
        if found > known {
            return Err(fail(8, SegmentDamageKind::Newer { found, known }));
        }
        let found = SegmentId(u64_at(file, 16));
        if found != id {
            // A sound file under the wrong name would pass all checksums.
            return Err(fail(16, SegmentDamageKind::Id { found }));
        }
        let number = |at| usize::try_from(u64_at(file, trailer + at)).unwrap_or(usize::MAX);
        let (rows, rows_offset, keys_offset) = (number(0), number(8), number(16));
        // These numbers are not verified yet, and they say where the checksummed tables are, so no sum may overflow.
        let tables_end = rows
            .checked_mul(ROW_BYTES)
            .and_then(|rows| rows.checked_add(rows_offset))
            .and_then(|end| end.checked_add(freed_bytes_table_len(rows) * SUM_BYTES));
        let fits = rows > 0 && rows_offset >= HEADER_BYTES && keys_offset <= trailer;
        if !fits || tables_end != Some(keys_offset) {
            return Err(fail(trailer, SegmentDamageKind::Layout));
        }
        let mut segment = Segment {
            id,
            rows,
            rows_offset,
            keys_offset,
            stored_bytes: u64_at(file, trailer + 24),
            checksum: u32_at(file, trailer + 32),
            first: ChangeRevision::default(),
            last: ChangeRevision::default(),
            file: mapped,
        };
        segment.verify_table_checksum()?;
        // The searches rely on this order, and a checksum shows only that the table is as it was written.
        segment.check_revision_table_order()?;
        segment.first = segment.revision_at(0);
        segment.last = segment.revision_at(rows - 1);
        Ok(segment)
    }

    /// The segment's ID.
    #[must_use]
    pub fn id(&self) -> SegmentId {
        self.id
    }

    /// Number of changes in the segment; never 0.
    #[must_use]
    pub fn change_count(&self) -> usize {
        self.rows
    }

    /// The revision of the first change.
    #[must_use]
    pub fn first_revision(&self) -> ChangeRevision {
        self.first
    }

    /// The revision of the last change.
    #[must_use]
    pub fn last_revision(&self) -> ChangeRevision {
        self.last
    }

    /// Length of the file, in bytes.
    #[must_use]
    pub fn file_bytes(&self) -> u64 {
        self.bytes().len() as u64
    }

    /// Sum of the stored bytes of all changes.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        self.stored_bytes
    }

    /// Checksum of the header and tables, which identifies the file.
    #[must_use]
    pub fn checksum(&self) -> u32 {
        self.checksum
    }

    /// The revision of the change in `row`.
    ///
    /// # Panics
    ///
    /// If `row` is out of bounds.
    #[must_use]
    #[inline]
    pub fn revision_at(&self, row: usize) -> ChangeRevision {
        let at = self.row_offset(row);
        ChangeRevision {
            main: u64_at(self.bytes(), at) as i64,
            sub: i64::from(u32_at(self.bytes(), at + 8)),
        }
    }

    /// The first row at or above `revision`, or [`Segment::change_count`] if there is none.
    #[must_use]
    pub fn lower_bound(&self, revision: ChangeRevision) -> usize {
        if revision <= self.first {
            return 0;
        }
        if revision > self.last {
            return self.rows;
        }
        let guess = self.guess_row(revision);
        if self.revision_at(guess) == revision {
            return guess;
        }
        // Search exponentially from the guess.
        let (mut low, mut high, mut step) = (guess + 1, self.rows - 1, 1);
        if self.revision_at(guess) < revision {
            while low + step < high && self.revision_at(low + step) < revision {
                low += step + 1;
                step *= 2;
            }
            high = high.min(low + step);
        } else {
            high = guess;
            while high > step && self.revision_at(high - step) >= revision {
                high -= step;
                step *= 2;
            }
            low = high.saturating_sub(step);
        }
        while low < high {
            let middle = low.midpoint(high);
            if self.revision_at(middle) < revision {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    /// Interpolates the row of a revision, which is exact if the revisions have no gaps.
    fn guess_row(&self, revision: ChangeRevision) -> usize {
        let span = (self.last.main - self.first.main).max(1) as u64;
        let into = (revision.main.clamp(self.first.main, self.last.main) - self.first.main) as u64;
        (into.saturating_mul(self.rows as u64 - 1) / span) as usize
    }

    /// Starts loading the table row at which [`Segment::find`] begins, and the next, into the CPU cache.
    pub fn cache_row(&self, revision: ChangeRevision) {
        let start = self.row_offset(self.guess_row(revision));
        cpu_cache::prefetch_slice(&self.bytes()[start..], 2 * ROW_BYTES);
    }

    /// Starts loading up to `bytes_max` bytes of the change at `revision` into the CPU cache.
    pub fn cache_change(&self, revision: ChangeRevision, bytes_max: usize) {
        let row = self.lower_bound(revision).min(self.rows - 1);
        cpu_cache::prefetch_slice(self.raw_frame(row).unwrap_or_default(), bytes_max);
    }

    /// Reads the change at exactly `revision`.
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] on a checksum mismatch.
    pub fn find(&self, revision: ChangeRevision) -> Result<Option<StoredChange>, SegmentDamage> {
        let row = self.find_row_and_prefetch(revision)?;
        row.map(|row| self.read_row(row)).transpose()
    }

    /// Returns the row of the change at exactly `revision`. Prefetches a large change, to avoid one disk read per
    /// page.
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] if the tables are inconsistent.
    pub fn find_row_and_prefetch(
        &self,
        revision: ChangeRevision,
    ) -> Result<Option<usize>, SegmentDamage> {
        let row = self.lower_bound(revision);
        if row == self.rows || self.revision_at(row) != revision {
            return Ok(None);
        }
        if self.raw_frame(row)?.len() > PREFETCH_BYTES_MIN {
            self.prefetch_rows(row..row + 1);
        }
        Ok(Some(row))
    }

    /// Prefetches the blocks of the file that hold the change at `revision`, unless that was done recently.
    /// Returns the number of bytes requested.
    #[must_use]
    pub fn prefetch_neighbours(&self, revision: ChangeRevision) -> usize {
        let row = self.lower_bound(revision).min(self.rows - 1);
        let frame = self.frames_of(row..row + 1);
        self.file.prefetch_blocks_unless_recent(frame)
    }

    /// Prefetches the changes in `rows`, which must exist, and nothing else.
    pub fn prefetch_rows(&self, rows: Range<usize>) {
        self.prefetch(self.frames_of(rows));
    }

    /// Reads and verifies the change in `row`.
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] on a checksum mismatch.
    ///
    /// # Panics
    ///
    /// If `row` is out of bounds.
    pub fn read_row(&self, row: usize) -> Result<StoredChange, SegmentDamage> {
        let (revision, frees_bytes, encoded) = self.verify_and_parse_frame(row)?;
        Ok(StoredChange {
            revision,
            frees_bytes,
            encoded: self.bytes().slice_ref(encoded),
        })
    }

    /// Like [`Segment::read_row`], but borrows the bytes, which saves a reference count.
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] on a checksum mismatch.
    ///
    /// # Panics
    ///
    /// If `row` is out of bounds.
    #[inline]
    pub fn borrow_row(&self, row: usize) -> Result<(ChangeRevision, &[u8]), SegmentDamage> {
        let (revision, _, encoded) = self.verify_and_parse_frame(row)?;
        Ok((revision, encoded))
    }

    #[inline(always)]
    fn verify_and_parse_frame(
        &self,
        row: usize,
    ) -> Result<(ChangeRevision, u64, &[u8]), SegmentDamage> {
        let revision = self.revision_at(row);
        let ChangeRevision { main, sub } = revision;
        let frame = self.raw_frame(row)?;
        // A scan's read-ahead covers only the start of such a change.
        if frame.len() > AHEAD_BYTES {
            self.prefetch_rows(row..row + 1);
        }
        let (checksum, content) = frame.split_at(CHECKSUM_BYTES);
        let expected = u32_at(checksum, 0);
        let actual = frame_checksum(revision, content);
        if actual != expected {
            return Err(self.damage_at(
                self.frame_offset(row),
                SegmentDamageKind::Checksum {
                    main,
                    sub,
                    expected,
                    actual,
                },
            ));
        }
        let (frees_bytes, rest) = split_varint(content).ok_or_else(|| self.malformed_frame(row))?;
        Ok((revision, frees_bytes, rest))
    }

    /// Borrows the change in `row` without verifying its checksum. Only for callers that verify the same data
    /// later.
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] if the frame is malformed.
    ///
    /// # Panics
    ///
    /// If `row` is out of bounds.
    #[inline]
    pub fn borrow_row_unverified(
        &self,
        row: usize,
    ) -> Result<(ChangeRevision, &[u8]), SegmentDamage> {
        let revision = self.revision_at(row);
        let content = &self.raw_frame(row)?[CHECKSUM_BYTES..];
        let (_, rest) = split_varint(content).ok_or_else(|| self.malformed_frame(row))?;
        Ok((revision, rest))
    }

    /// The row at which a scan from `revision` starts.
    ///
    /// A corrupt table row could mislead the search into skipping changes. The search would then end just after
    /// that row, so the scan starts at the preceding row if it is corrupt, and fails there.
    #[must_use]
    pub fn scan_start_row(&self, revision: ChangeRevision) -> usize {
        let first = self.lower_bound(revision);
        first
            .checked_sub(1)
            .filter(|&row| revision <= self.last && self.borrow_row(row).is_err())
            .unwrap_or(first)
    }

    /// Iterates over the changes at or after `revision`.
    pub fn iter_from(
        &self,
        revision: ChangeRevision,
    ) -> impl Iterator<Item = Result<StoredChange, SegmentDamage>> + '_ {
        (self.scan_start_row(revision)..self.rows).map(|row| self.read_row(row))
    }

    /// Logical bytes freed by compacting past these revisions.
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] on a checksum mismatch.
    pub fn bytes_freed_by_compacting(
        &self,
        revisions: RangeInclusive<i64>,
    ) -> Result<u64, SegmentDamage> {
        let (first, last) = revisions.into_inner();
        let start = self.lower_bound(ChangeRevision::start_of(first));
        let end = self.lower_bound(ChangeRevision::end_of(last));
        if start >= end {
            return Ok(0);
        }
        // The totals come from the mapped file, which may be damaged after it was opened.
        Ok(self
            .bytes_freed_before_row(end)?
            .saturating_sub(self.bytes_freed_before_row(start)?))
    }

    /// Returns the end of the block that contains `row`, and whether any change in it frees bytes. Reads only
    /// the tables.
    ///
    /// # Panics
    ///
    /// If `row` is out of bounds.
    #[must_use]
    pub fn block_end_row_and_whether_it_frees_bytes(&self, row: usize) -> (usize, bool) {
        assert!(
            row < self.rows,
            "row index is beyond the segment's revision table"
        );
        let sum = row / ROWS_PER_SUM;
        let until = self.rows.min((sum + 1) * ROWS_PER_SUM);
        (
            until,
            self.bytes_freed_before_block(sum) != self.bytes_freed_before_block(sum + 1),
        )
    }

    /// A change's encoded length, from the tables alone. Correct only if its `frees_bytes` is 0.
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] if the tables are inconsistent.
    ///
    /// # Panics
    ///
    /// If `row` is out of bounds.
    pub fn record_len_assuming_nothing_freed(&self, row: usize) -> Result<usize, SegmentDamage> {
        let before = CHECKSUM_BYTES + encoded_len_varint(0);
        let bytes = self.raw_frame(row)?.len().checked_sub(before);
        bytes.ok_or_else(|| self.damage_at(self.row_offset(row), SegmentDamageKind::RowOrder))
    }

    /// Returns a cursor over the key table.
    #[must_use]
    pub fn key_table(&self) -> KeyTableCursor {
        let table = self.keys_offset..self.bytes().len() - TRAILER_BYTES;
        KeyTableCursor::new(self.id, self.first..=self.last, self.file.clone(), table)
    }

    pub(super) fn bytes(&self) -> &Bytes {
        self.file.bytes()
    }

    pub(super) fn prefetch(&self, bytes: Range<usize>) {
        self.file.prefetch(bytes);
    }

    /// Prefetches the changes for a scan that has come to `row`, which must exist, and as many bytes of the revision table.
    #[inline]
    pub fn prefetch_for_scan(&self, ahead: &mut ReadAhead, row: usize) {
        if let Some(frames) = ahead.advance_to(self.frame_offset(row)) {
            let rows = self.row_offset(row);
            self.prefetch(frames.start..frames.end.min(self.rows_offset));
            self.prefetch(rows..self.keys_offset.min(rows + frames.len()));
        }
    }

    /// The bytes that the table checksum covers besides the header. The checksum follows them.
    pub(super) fn checksummed_tables(&self) -> Range<usize> {
        self.rows_offset..self.bytes().len() - TRAILER_BYTES + 32
    }

    /// Returns a row's checksum and content without verifying them.
    #[inline]
    pub(super) fn raw_frame(&self, row: usize) -> Result<&[u8], SegmentDamage> {
        // The offsets were checked on open, but a mapped file can be corrupted later.
        match self.bytes().get(self.frames_of(row..row + 1)) {
            Some(frame) if frame.len() >= CHECKSUM_BYTES => Ok(frame),
            _ => Err(self.damage_at(self.row_offset(row), SegmentDamageKind::RowOrder)),
        }
    }

    #[cfg(test)]
    pub(super) fn replace_file(&mut self, file: MappedFile) {
        self.file = file;
    }

    #[cfg(test)]
    pub(super) fn replace_bytes(&mut self, file: Bytes) {
        self.replace_file(file.into());
    }

    fn check_revision_table_order(&self) -> Result<(), SegmentDamage> {
        let mut last = None;
        let mut end = HEADER_BYTES;
        for row in 0..self.rows {
            let (revision, offset) = (self.revision_at(row), self.frame_offset(row));
            if last >= Some(revision) || revision.main < 0 || offset < end {
                return Err(self.damage_at(self.row_offset(row), SegmentDamageKind::RowOrder));
            }
            last = Some(revision);
            end = offset + CHECKSUM_BYTES;
        }
        if self.frame_offset(0) != HEADER_BYTES || end > self.rows_offset {
            return Err(self.damage_at(self.rows_offset, SegmentDamageKind::RowOrder));
        }
        Ok(())
    }

    fn bytes_freed_before_row(&self, row: usize) -> Result<u64, SegmentDamage> {
        // The table has a total only for each block, so the rows of the last, partial block are read.
        let mut sum = self.bytes_freed_before_block(row / ROWS_PER_SUM);
        let rows = row / ROWS_PER_SUM * ROWS_PER_SUM..row;
        self.prefetch_rows(rows.clone());
        for before in rows {
            sum = sum.saturating_add(self.read_row(before)?.frees_bytes);
        }
        Ok(sum)
    }

    /// Returns the running total of freed bytes before a block of rows. One past the last block gives the
    /// grand total.
    fn bytes_freed_before_block(&self, block: usize) -> u64 {
        let sums_offset = self.rows_offset + self.rows * ROW_BYTES;
        u64_at(self.bytes(), sums_offset + block * SUM_BYTES)
    }

    #[inline]
    fn row_offset(&self, row: usize) -> usize {
        assert!(
            row < self.rows,
            "row index is beyond the segment's revision table"
        );
        self.rows_offset + row * ROW_BYTES
    }

    /// The bytes of the file that hold the changes in `rows`.
    #[inline]
    fn frames_of(&self, rows: Range<usize>) -> Range<usize> {
        let offset = |row| match row == self.rows {
            true => self.rows_offset,
            false => self.frame_offset(row),
        };
        offset(rows.start)..offset(rows.end)
    }

    #[inline]
    pub(super) fn frame_offset(&self, row: usize) -> usize {
        u32_at(self.bytes(), self.row_offset(row) + 12) as usize
    }

    #[cold]
    fn malformed_frame(&self, row: usize) -> SegmentDamage {
        let ChangeRevision { main, sub } = self.revision_at(row);
        let fault = SegmentDamageKind::Frame { main, sub };
        self.damage_at(self.frame_offset(row), fault)
    }

    #[cold]
    pub(super) fn damage_at(&self, offset: usize, fault: SegmentDamageKind) -> SegmentDamage {
        SegmentDamage {
            segment: self.id,
            offset: offset as u64,
            fault,
        }
    }
}

#[inline]
pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let mut number = [0; 4];
    number.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(number)
}

#[inline]
fn u64_at(bytes: &[u8], at: usize) -> u64 {
    let mut number = [0; 8];
    number.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(number)
}
