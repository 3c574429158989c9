//! Reading a segment.

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use prost::encoding::{decode_varint, encoded_len_varint};

use super::error::{Damage, Fault};
use super::keys::Keys;
use super::layout::{
    CHECKSUM_BYTES, END_MAGIC, HEADER_BYTES, MAGIC, ROW_BYTES, ROWS_PER_SUM, SUM_BYTES,
    TRAILER_BYTES, VERSION, frame_checksum, sums,
};
use super::{Place, SegmentId, Stored};
use crate::vfs::Mapped;

/// Larger changes are prefetched. Up to four cached pages, the page faults are cheaper than the `madvise`
/// call.
const LARGE_BYTES: usize = 16 << 10;

/// An open segment: the bytes of its file, normally mapped. A clone shares them.
#[derive(Clone, Debug)]
pub struct Segment {
    id: SegmentId,
    file: Mapped,
    /// Number of changes; not 0.
    rows: usize,
    rows_offset: usize,
    keys_offset: usize,
    stored_bytes: u64,
    checksum: u32,
    first: Place,
    last: Place,
}

impl Segment {
    /// Opens the file of a segment. Checks everything but the changes themselves.
    ///
    /// # Errors
    ///
    /// [`Damage`] if the file is corrupt or has a different ID.
    pub fn open(id: SegmentId, file: Bytes) -> Result<Self, Damage> {
        Segment::open_mapped(id, file.into())
    }

    /// Like [`Segment::open`], for a memory-mapped file.
    ///
    /// # Errors
    ///
    /// As for [`Segment::open`].
    pub fn open_mapped(id: SegmentId, mapped: Mapped) -> Result<Self, Damage> {
        let file = mapped.bytes();
        let fail = |offset: usize, fault| Damage {
            segment: id,
            offset: offset as u64,
            fault,
        };
        let length = file.len();
        if length < HEADER_BYTES + TRAILER_BYTES {
            let length = length as u64;
            return Err(fail(file.len(), Fault::Short { length }));
        }
        let trailer = length - TRAILER_BYTES;
        if file[..8] != MAGIC {
            return Err(fail(0, Fault::Magic));
        }
        if file[length - 8..] != END_MAGIC {
            return Err(fail(length - 8, Fault::Magic));
        }
        let (found, known) = (u32_at(file, 8), VERSION);
        if found > known {
            return Err(fail(8, Fault::Newer { found, known }));
        }
        let found = SegmentId(u64_at(file, 16));
        if found != id {
            return Err(fail(16, Fault::Id { found }));
        }
        let number = |at| usize::try_from(u64_at(file, trailer + at)).unwrap_or(usize::MAX);
        let (rows, rows_offset, keys_offset) = (number(0), number(8), number(16));
        let tables_end = rows
            .checked_mul(ROW_BYTES)
            .and_then(|rows| rows.checked_add(rows_offset))
            .and_then(|end| end.checked_add(sums(rows) * SUM_BYTES));
        let fits = rows > 0 && rows_offset >= HEADER_BYTES && keys_offset <= trailer;
        if !fits || tables_end != Some(keys_offset) {
            return Err(fail(trailer, Fault::Layout));
        }
        let mut segment = Segment {
            id,
            rows,
            rows_offset,
            keys_offset,
            stored_bytes: u64_at(file, trailer + 24),
            checksum: u32_at(file, trailer + 32),
            first: Place::default(),
            last: Place::default(),
            file: mapped,
        };
        segment.check_tables()?;
        segment.check_rows()?;
        segment.first = segment.place(0);
        segment.last = segment.place(rows - 1);
        Ok(segment)
    }

    /// The segment's ID.
    #[must_use]
    pub fn id(&self) -> SegmentId {
        self.id
    }

    /// Number of changes; never 0.
    #[must_use]
    pub fn changes(&self) -> usize {
        self.rows
    }

    /// The revision of the first change.
    #[must_use]
    pub fn first(&self) -> Place {
        self.first
    }

    /// The revision of the last change.
    #[must_use]
    pub fn last(&self) -> Place {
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
    pub fn place(&self, row: usize) -> Place {
        let at = self.row_at(row);
        Place {
            main: u64_at(self.bytes(), at) as i64,
            sub: i64::from(u32_at(self.bytes(), at + 8)),
        }
    }

    /// The first row at or above `revision`, or [`Segment::changes`] if there is none.
    #[must_use]
    pub fn lower_bound(&self, revision: Place) -> usize {
        if revision <= self.first {
            return 0;
        }
        if revision > self.last {
            return self.rows;
        }
        // Interpolation is exact for dense revisions. Otherwise gallop from the guess.
        let span = (self.last.main - self.first.main).max(1) as u128;
        let into = (revision.main - self.first.main) as u128;
        let guess = (into * (self.rows - 1) as u128 / span) as usize;
        let (mut low, mut high, mut step) = (guess + 1, self.rows - 1, 1);
        if self.place(guess) < revision {
            while low + step < high && self.place(low + step) < revision {
                low += step + 1;
                step *= 2;
            }
            high = high.min(low + step);
        } else {
            high = guess;
            while high > step && self.place(high - step) >= revision {
                high -= step;
                step *= 2;
            }
            low = high.saturating_sub(step);
        }
        while low < high {
            let middle = low.midpoint(high);
            if self.place(middle) < revision {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    /// Reads the change at exactly `revision`.
    ///
    /// # Errors
    ///
    /// [`Damage`] on a checksum mismatch.
    pub fn find(&self, revision: Place) -> Result<Option<Stored>, Damage> {
        let row = self.lower_bound(revision);
        if row == self.rows || self.place(row) != revision {
            return Ok(None);
        }
        // Avoid one disk read per page of a large value.
        let bytes = self.frame(row)?.len();
        if bytes > LARGE_BYTES {
            let start = self.frame_offset(row);
            self.will_need(start..start + bytes);
        }
        self.at(row).map(Some)
    }

    /// Reads and verifies the change in `row`.
    ///
    /// # Errors
    ///
    /// [`Damage`] on a checksum mismatch.
    ///
    /// # Panics
    ///
    /// If `row` is out of bounds.
    pub fn at(&self, row: usize) -> Result<Stored, Damage> {
        let (revision, frees_bytes, encoded) = self.checked_parts(row)?;
        Ok(Stored {
            place: revision,
            frees_bytes,
            encoded: self.bytes().slice_ref(encoded),
        })
    }

    /// Like [`Segment::at`], but borrows the bytes, which saves a reference count.
    ///
    /// # Errors
    ///
    /// [`Damage`] on a checksum mismatch.
    ///
    /// # Panics
    ///
    /// If `row` is out of bounds.
    pub fn checked(&self, row: usize) -> Result<(Place, &[u8]), Damage> {
        let (revision, _, encoded) = self.checked_parts(row)?;
        Ok((revision, encoded))
    }

    fn checked_parts(&self, row: usize) -> Result<(Place, u64, &[u8]), Damage> {
        let revision = self.place(row);
        let Place { main, sub } = revision;
        let frame = self.frame(row)?;
        let (checksum, content) = frame.split_at(CHECKSUM_BYTES);
        let expected = u32_at(checksum, 0);
        let actual = frame_checksum(revision, content);
        if actual != expected {
            return Err(self.damage(
                self.frame_offset(row),
                Fault::Checksum {
                    main,
                    sub,
                    expected,
                    actual,
                },
            ));
        }
        let mut rest = content;
        let frees_bytes = decode_varint(&mut rest)
            .map_err(|_| self.damage(self.frame_offset(row), Fault::Frame { main, sub }))?;
        Ok((revision, frees_bytes, rest))
    }

    /// Skips the checksum. Only for callers that verify the same data later.
    ///
    /// # Errors
    ///
    /// [`Damage`] if the frame is malformed.
    ///
    /// # Panics
    ///
    /// If `row` is out of bounds.
    pub fn unchecked(&self, row: usize) -> Result<(Place, &[u8]), Damage> {
        let revision = self.place(row);
        let mut rest = self.frame(row)?.split_at(CHECKSUM_BYTES).1;
        let frees_bytes = decode_varint(&mut rest);
        frees_bytes.map_err(|_| {
            let Place { main, sub } = revision;
            self.damage(self.frame_offset(row), Fault::Frame { main, sub })
        })?;
        Ok((revision, rest))
    }

    /// Iterates over the changes at or after `revision`.
    ///
    /// A corrupt table row could mislead the search into skipping changes. The search would then end next to
    /// that row, so the preceding change is verified too.
    pub fn from(&self, revision: Place) -> impl Iterator<Item = Result<Stored, Damage>> + '_ {
        let first = self.lower_bound(revision);
        let before = first.checked_sub(1).filter(|_| revision <= self.last);
        let misled = before.and_then(|row| self.at(row).err());
        let rows = if misled.is_some() { self.rows } else { first }..self.rows;
        misled
            .into_iter()
            .map(Err)
            .chain(rows.map(|row| self.at(row)))
    }

    /// Logical bytes freed by compacting past these revisions.
    ///
    /// # Errors
    ///
    /// [`Damage`] on a checksum mismatch.
    pub fn frees_bytes(&self, revisions: RangeInclusive<i64>) -> Result<u64, Damage> {
        let (first, last) = revisions.into_inner();
        let start = self.lower_bound(Place {
            main: first,
            sub: 0,
        });
        let end = self.lower_bound(Place {
            main: last,
            sub: i64::MAX,
        });
        if start >= end {
            return Ok(0);
        }
        Ok(self
            .frees_before(end)?
            .saturating_sub(self.frees_before(start)?))
    }

    /// Returns the end of the block that contains `row`, and whether any change in it frees bytes. Reads only
    /// the tables.
    ///
    /// # Panics
    ///
    /// If `row` is out of bounds.
    #[must_use]
    pub fn frees_until(&self, row: usize) -> (usize, bool) {
        assert!(row < self.rows, "row out of bounds");
        let sum = row / ROWS_PER_SUM;
        let until = self.rows.min((sum + 1) * ROWS_PER_SUM);
        (until, self.sum(sum) != self.sum(sum + 1))
    }

    /// A change's encoded length, from the tables alone. Correct only if its `frees_bytes` is 0.
    ///
    /// # Errors
    ///
    /// [`Damage`] if the tables are inconsistent.
    ///
    /// # Panics
    ///
    /// If `row` is out of bounds.
    pub fn bytes_if_freeing_nothing(&self, row: usize) -> Result<usize, Damage> {
        let before = CHECKSUM_BYTES + encoded_len_varint(0);
        let bytes = self.frame(row)?.len().checked_sub(before);
        bytes.ok_or_else(|| self.damage(self.row_at(row), Fault::RowOrder))
    }

    /// Returns a cursor over the key table.
    #[must_use]
    pub fn keys(&self) -> Keys {
        let end = self.bytes().len() - TRAILER_BYTES;
        let table = self.bytes().slice(self.keys_offset..end);
        Keys::new(self.id, self.first.main, end as u64, table)
    }

    /// Verifies the checksum of the header, tables and trailer.
    ///
    /// # Errors
    ///
    /// [`Damage`] on a checksum mismatch.
    pub fn check_tables(&self) -> Result<(), Damage> {
        self.will_need(self.tables());
        let end = self.bytes().len() - TRAILER_BYTES + 32;
        let header = crc32c::crc32c(&self.bytes()[..HEADER_BYTES]);
        let actual = crc32c::crc32c_append(header, &self.bytes()[self.rows_offset..end]);
        if actual != self.checksum {
            let expected = self.checksum;
            let fault = Fault::TableChecksum { expected, actual };
            return Err(self.damage(self.rows_offset, fault));
        }
        Ok(())
    }

    pub(super) fn bytes(&self) -> &Bytes {
        self.file.bytes()
    }

    pub(super) fn tables(&self) -> Range<usize> {
        self.rows_offset..self.bytes().len()
    }

    pub(super) fn will_need(&self, bytes: Range<usize>) {
        self.file.will_need(bytes);
    }

    /// Prefetches `frames`, and as many bytes of the revision table from `row` on.
    pub(super) fn will_need_changes(&self, row: usize, frames: Range<usize>) {
        let rows = self.row_at(row);
        let rows = rows..self.keys_offset.min(rows + frames.len());
        self.file
            .will_need(frames.start..frames.end.min(self.rows_offset));
        self.file.will_need(rows);
    }

    pub(super) fn rows_offset(&self) -> usize {
        self.rows_offset
    }

    /// Checksum and content, unverified.
    pub(super) fn frame(&self, row: usize) -> Result<&[u8], Damage> {
        let start = self.frame_offset(row);
        let end = if row + 1 == self.rows {
            self.rows_offset
        } else {
            self.frame_offset(row + 1)
        };
        // The offsets were checked on open, but a mapped file can be corrupted later.
        match self.bytes().get(start..end) {
            Some(frame) if frame.len() >= CHECKSUM_BYTES => Ok(frame),
            _ => Err(self.damage(self.row_at(row), Fault::RowOrder)),
        }
    }

    #[cfg(test)]
    pub(super) fn replace_bytes(&mut self, file: Bytes) {
        self.file = file.into();
    }

    fn check_rows(&self) -> Result<(), Damage> {
        let mut last = None;
        let mut end = HEADER_BYTES;
        for row in 0..self.rows {
            let (revision, offset) = (self.place(row), self.frame_offset(row));
            if last >= Some(revision) || revision.main < 0 || offset < end {
                return Err(self.damage(self.row_at(row), Fault::RowOrder));
            }
            last = Some(revision);
            end = offset + CHECKSUM_BYTES;
        }
        if self.frame_offset(0) != HEADER_BYTES || end > self.rows_offset {
            return Err(self.damage(self.rows_offset, Fault::RowOrder));
        }
        Ok(())
    }

    fn frees_before(&self, row: usize) -> Result<u64, Damage> {
        let mut sum = self.sum(row / ROWS_PER_SUM);
        for before in row / ROWS_PER_SUM * ROWS_PER_SUM..row {
            sum = sum.saturating_add(self.at(before)?.frees_bytes);
        }
        Ok(sum)
    }

    /// The entry after the last block is the grand total.
    fn sum(&self, block: usize) -> u64 {
        let sums_offset = self.rows_offset + self.rows * ROW_BYTES;
        u64_at(self.bytes(), sums_offset + block * SUM_BYTES)
    }

    fn row_at(&self, row: usize) -> usize {
        assert!(row < self.rows, "row out of bounds");
        self.rows_offset + row * ROW_BYTES
    }

    pub(super) fn frame_offset(&self, row: usize) -> usize {
        u32_at(self.bytes(), self.row_at(row) + 12) as usize
    }

    fn damage(&self, offset: usize, fault: Fault) -> Damage {
        Damage {
            segment: self.id,
            offset: offset as u64,
            fault,
        }
    }
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let mut number = [0; 4];
    number.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(number)
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    let mut number = [0; 8];
    number.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(number)
}
