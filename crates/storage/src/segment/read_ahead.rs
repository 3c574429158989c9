//! Read-ahead for sequential scans.

use super::read::Segment;

/// The read-ahead distance is one to two times this: large enough for IOPS-limited disks, and small enough to
/// waste little if a scan ends early.
const AHEAD_BYTES: usize = 256 << 10;

/// Prefetches a segment ahead of a scan, which would otherwise wait for each page fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadAhead {
    /// The end of the prefetched range.
    until: usize,
}

impl ReadAhead {
    /// Prefetches more of the segment if a scan at `row` is near the end of the prefetched range. The row
    /// must exist.
    pub fn prefetch_from(&mut self, segment: &Segment, row: usize) {
        let at = segment.frame_offset(row);
        if at + AHEAD_BYTES <= self.until {
            return;
        }
        let until = at + 2 * AHEAD_BYTES;
        segment.prefetch_frames_and_rows(row, self.until.max(at)..until);
        self.until = until;
    }
}
