//! Verifies a whole segment, to find corruption in data that is never read.
//!
//! In bounded steps, it checks the header and tables against the checksum from when the file was opened, and
//! then each change against its own.

use std::ops::Range;

use super::error::{SegmentDamage, SegmentDamageKind};
use super::layout::{END_MAGIC, HEADER_BYTES};
use super::read::{Segment, u32_at};
use super::read_ahead::{AHEAD_BYTES, ReadAhead};

impl Segment {
    /// Verifies the checksum of the header, tables and trailer.
    pub(super) fn verify_table_checksum(&self) -> Result<(), SegmentDamage> {
        let mut scrubber = SegmentScrubber::new(self.clone());
        while scrubber.verify_tables_step(usize::MAX)? > 0 {}
        Ok(())
    }
}

/// Verifies one segment incrementally.
#[derive(Debug)]
pub struct SegmentScrubber {
    segment: Segment,
    /// The part of the tables that is still to be verified. The rows follow once it is empty.
    tables: Range<usize>,
    /// Covers the header and the verified part of the tables.
    checksum: u32,
    row: usize,
    ahead: ReadAhead,
}

impl SegmentScrubber {
    /// Creates a scrubber that starts at the beginning of the segment.
    #[must_use]
    pub fn new(segment: Segment) -> Self {
        SegmentScrubber {
            tables: segment.checksummed_tables(),
            checksum: crc32c::crc32c(&segment.bytes()[..HEADER_BYTES]),
            row: 0,
            ahead: ReadAhead::default(),
            segment,
        }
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
        if !self.tables.is_empty() {
            return Ok((self.verify_tables_step(budget_bytes)?, false));
        }
        let mut bytes = 0;
        while self.row < self.segment.change_count() && bytes < budget_bytes.max(1) {
            self.segment.prefetch_for_scan(&mut self.ahead, self.row);
            bytes += self.segment.read_row(self.row)?.encoded.len();
            self.row += 1;
        }
        Ok((bytes, self.row == self.segment.change_count()))
    }

    /// Verifies up to `budget_bytes` of the tables. Returns the bytes verified, which are 0 once none are left.
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] from the step that reaches their end.
    pub fn verify_tables_step(&mut self, budget_bytes: usize) -> Result<usize, SegmentDamage> {
        let Range { start, end } = self.tables;
        let until = end.min(start + budget_bytes.clamp(1, AHEAD_BYTES));
        self.segment.prefetch(start..until + AHEAD_BYTES);
        let checksum = crc32c::crc32c_append(self.checksum, &self.segment.bytes()[start..until]);
        if until == end {
            self.verify_trailer(checksum)?;
        }
        (self.tables.start, self.checksum) = (until, checksum);
        Ok(until - start)
    }

    /// Checks the computed and the stored checksum against the one from when the file was opened, then the
    /// end magic.
    fn verify_trailer(&self, computed: u32) -> Result<(), SegmentDamage> {
        let (segment, end) = (&self.segment, self.tables.end);
        let (stored, expected) = (u32_at(segment.bytes(), end), segment.checksum());
        let start = segment.checksummed_tables().start;
        for (offset, actual) in [(start, computed), (end, stored)] {
            if actual != expected {
                let fault = SegmentDamageKind::TableChecksum { expected, actual };
                return Err(segment.damage_at(offset, fault));
            }
        }
        if segment.bytes()[end + 4..] != END_MAGIC {
            return Err(segment.damage_at(end + 4, SegmentDamageKind::Magic));
        }
        Ok(())
    }
}
