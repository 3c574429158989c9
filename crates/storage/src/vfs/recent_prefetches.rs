//! Remembers when each block of a mapped file was last prefetched.

#![expect(
    clippy::disallowed_types,
    reason = "the clock only times hints to the kernel, and simulated disks map no files"
)]

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

/// After this long, the kernel may have evicted a block.
const CACHED_SECONDS: u32 = 5;

#[derive(Debug)]
pub(super) struct RecentPrefetches {
    created: Instant,
    /// For each block, the second after `created` from which it is prefetched again.
    due: Box<[AtomicU32]>,
}

impl RecentPrefetches {
    pub(super) fn new(blocks: usize) -> Self {
        Self {
            created: Instant::now(),
            due: (0..blocks).map(|_| AtomicU32::new(0)).collect(),
        }
    }

    /// Returns whether the block should be prefetched, and if so records that it is.
    pub(super) fn record_if_due(&self, block: usize) -> bool {
        self.record_if_due_at(block, self.created.elapsed().as_secs() as u32)
    }

    fn record_if_due_at(&self, block: usize, second: u32) -> bool {
        // A block past the end of the file is never due. Two threads may both find a block due,
        // which only repeats a hint.
        let due = self.due.get(block);
        let due = due.filter(|due| due.load(Ordering::Relaxed) <= second);
        due.inspect(|due| due.store(second + CACHED_SECONDS, Ordering::Relaxed))
            .is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::RecentPrefetches;

    /// Without a second prefetch, a list reads evicted blocks one page at a time.
    #[test]
    fn prefetch_is_repeated_after_five_seconds() {
        let recent = RecentPrefetches::new(2);
        let due = [(0, 0), (0, 4), (1, 4), (0, 5), (1, 5), (2, 5)]
            .map(|(block, second)| recent.record_if_due_at(block, second));
        assert_eq!(due, [true, false, true, true, false, false]);
    }
}
