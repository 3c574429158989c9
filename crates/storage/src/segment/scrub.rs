//! Verifies a whole segment, to find corruption in data that is never read.
//!
//! In bounded steps, it checks the header and tables against the checksum from when the file was opened, and
//! then each change against its own.

use super::error::{SegmentDamage, SegmentDamageKind};
use super::layout::{END_MAGIC, HEADER_BYTES, TRAILER_BYTES};
use super::read::Segment;
use super::read_ahead::ReadAhead;

/// Verifies one segment incrementally.
#[derive(Debug)]
pub struct SegmentScrubber {
    segment: Segment,
    next: ScrubPosition,
}

#[derive(Debug)]
enum ScrubPosition {
    /// The scrubber is verifying the segment's tables. `checksum` covers the header and the tables before
    /// `offset`.
    Tables {
        offset: usize,
        checksum: u32,
    },
    Row {
        row: usize,
        ahead: ReadAhead,
    },
}

impl SegmentScrubber {
    /// Creates a scrubber that starts at the beginning of the segment.
    #[must_use]
    pub fn new(segment: Segment) -> Self {
        let next = ScrubPosition::Tables {
            offset: segment.revision_table_offset(),
            checksum: crc32c::crc32c(&segment.bytes()[..HEADER_BYTES]),
        };
        SegmentScrubber { segment, next }
    }

    /// The segment being verified.
    #[must_use]
    pub fn segment(&self) -> &Segment {
        &self.segment
    }

    /// Verifies about `budget_bytes`, and always makes progress. Returns the bytes verified and whether the
    /// segment is done.
    ///
    /// # Errors
    ///
    /// The first [`SegmentDamage`] found.
    pub fn step(&mut self, budget_bytes: usize) -> Result<(usize, bool), SegmentDamage> {
        match self.next {
            ScrubPosition::Tables { offset, checksum } => {
                self.verify_tables_step(offset, checksum, budget_bytes.max(1))
            }
            ScrubPosition::Row { row, ahead } => {
                self.verify_rows_step(row, ahead, budget_bytes.max(1))
            }
        }
    }

    fn verify_tables_step(
        &mut self,
        offset: usize,
        checksum: u32,
        budget_bytes: usize,
    ) -> Result<(usize, bool), SegmentDamage> {
        let file = self.segment.bytes();
        let end = file.len() - TRAILER_BYTES + 32;
        let until = end.min(offset.saturating_add(budget_bytes));
        self.segment.prefetch(offset..until);
        let checksum = crc32c::crc32c_append(checksum, &file[offset..until]);
        self.next = if until < end {
            ScrubPosition::Tables {
                offset: until,
                checksum,
            }
        } else {
            self.verify_trailer(checksum)?;
            ScrubPosition::Row {
                row: 0,
                ahead: ReadAhead::default(),
            }
        };
        Ok((until - offset, false))
    }

    /// Checks the computed and the stored checksum against the one from when the file was opened, then the
    /// end magic.
    fn verify_trailer(&self, actual: u32) -> Result<(), SegmentDamage> {
        let (file, expected) = (self.segment.bytes(), self.segment.checksum());
        let stored = file.len() - TRAILER_BYTES + 32;
        let fail = |offset: usize, fault| SegmentDamage {
            segment: self.segment.id(),
            offset: offset as u64,
            fault,
        };
        if actual != expected {
            let fault = SegmentDamageKind::TableChecksum { expected, actual };
            return Err(fail(self.segment.revision_table_offset(), fault));
        }
        if file[stored..stored + 4] != expected.to_le_bytes() {
            let mut found = [0; 4];
            found.copy_from_slice(&file[stored..stored + 4]);
            let actual = u32::from_le_bytes(found);
            return Err(fail(
                stored,
                SegmentDamageKind::TableChecksum { expected, actual },
            ));
        }
        if file[stored + 4..] != END_MAGIC {
            return Err(fail(stored + 4, SegmentDamageKind::Magic));
        }
        Ok(())
    }

    fn verify_rows_step(
        &mut self,
        first: usize,
        mut ahead: ReadAhead,
        budget_bytes: usize,
    ) -> Result<(usize, bool), SegmentDamage> {
        let (mut row, mut bytes) = (first, 0);
        while row < self.segment.change_count() && bytes < budget_bytes {
            ahead.prefetch_from(&self.segment, row);
            bytes += self.segment.read_row(row)?.encoded.len();
            row += 1;
        }
        self.next = ScrubPosition::Row { row, ahead };
        Ok((bytes, row == self.segment.change_count()))
    }
}
