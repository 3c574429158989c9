//! Verifies a whole segment, to find corruption in data that is never read.
//!
//! In bounded steps, it checks the header and tables against the checksum from when the file was opened, and
//! then each change against its own.

use super::ahead::Ahead;
use super::error::{Damage, Fault};
use super::layout::{END_MAGIC, HEADER_BYTES, TRAILER_BYTES};
use super::read::Segment;

/// Verifies one segment incrementally.
#[derive(Debug)]
pub struct Scrub {
    segment: Segment,
    next: Next,
}

#[derive(Debug)]
enum Next {
    /// `checksum` covers the header and the tables before `offset`.
    Tables { offset: usize, checksum: u32 },
    Row { row: usize, ahead: Ahead },
}

impl Scrub {
    /// Starts at the beginning of the segment.
    #[must_use]
    pub fn new(segment: Segment) -> Self {
        let next = Next::Tables {
            offset: segment.rows_offset(),
            checksum: crc32c::crc32c(&segment.bytes()[..HEADER_BYTES]),
        };
        Scrub { segment, next }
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
    /// The first [`Damage`] found.
    pub fn step(&mut self, budget_bytes: usize) -> Result<(usize, bool), Damage> {
        match self.next {
            Next::Tables { offset, checksum } => self.tables(offset, checksum, budget_bytes.max(1)),
            Next::Row { row, ahead } => self.rows(row, ahead, budget_bytes.max(1)),
        }
    }

    fn tables(
        &mut self,
        offset: usize,
        checksum: u32,
        budget_bytes: usize,
    ) -> Result<(usize, bool), Damage> {
        let file = self.segment.bytes();
        let end = file.len() - TRAILER_BYTES + 32;
        let until = end.min(offset.saturating_add(budget_bytes));
        self.segment.will_need(offset..until);
        let checksum = crc32c::crc32c_append(checksum, &file[offset..until]);
        self.next = if until < end {
            Next::Tables {
                offset: until,
                checksum,
            }
        } else {
            self.check_end(checksum)?;
            Next::Row {
                row: 0,
                ahead: Ahead::default(),
            }
        };
        Ok((until - offset, false))
    }

    /// Checks the computed and the stored checksum against the one from when the file was opened, then the
    /// end magic.
    fn check_end(&self, actual: u32) -> Result<(), Damage> {
        let (file, expected) = (self.segment.bytes(), self.segment.checksum());
        let stored = file.len() - TRAILER_BYTES + 32;
        let fail = |offset: usize, fault| Damage {
            segment: self.segment.id(),
            offset: offset as u64,
            fault,
        };
        if actual != expected {
            let fault = Fault::TableChecksum { expected, actual };
            return Err(fail(self.segment.rows_offset(), fault));
        }
        if file[stored..stored + 4] != expected.to_le_bytes() {
            let mut found = [0; 4];
            found.copy_from_slice(&file[stored..stored + 4]);
            let actual = u32::from_le_bytes(found);
            return Err(fail(stored, Fault::TableChecksum { expected, actual }));
        }
        if file[stored + 4..] != END_MAGIC {
            return Err(fail(stored + 4, Fault::Magic));
        }
        Ok(())
    }

    fn rows(
        &mut self,
        first: usize,
        mut ahead: Ahead,
        budget_bytes: usize,
    ) -> Result<(usize, bool), Damage> {
        let (mut row, mut bytes) = (first, 0);
        while row < self.segment.changes() && bytes < budget_bytes {
            ahead.reach(&self.segment, row);
            bytes += self.segment.at(row)?.encoded.len();
            row += 1;
        }
        self.next = Next::Row { row, ahead };
        Ok((bytes, row == self.segment.changes()))
    }
}
