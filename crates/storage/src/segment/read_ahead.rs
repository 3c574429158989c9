//! Read-ahead for sequential scans.

use std::ops::Range;

/// The read-ahead distance is one to two times this: large enough for IOPS-limited disks, and small enough to
/// waste little if a scan ends early.
pub(super) const AHEAD_BYTES: usize = 256 << 10;

/// How far a file is prefetched ahead of a scan, which would otherwise wait for each page fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadAhead {
    /// The end of the prefetched range.
    until: usize,
}

impl ReadAhead {
    /// Returns the bytes to prefetch if a scan at offset `at` is near the end of the prefetched range.
    pub(super) fn advance_to(&mut self, at: usize) -> Option<Range<usize>> {
        // The range leaves out both what is already prefetched and what the scan has jumped over.
        let due = self.until.max(at)..at + 2 * AHEAD_BYTES;
        let due = (at + AHEAD_BYTES > self.until).then_some(due)?;
        self.until = due.end;
        Some(due)
    }
}
