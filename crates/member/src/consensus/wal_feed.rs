//! Tracks the reads that serve one follower from the leader's WAL, so that each begins without a search.
//!
//! Entries from disk are sent once and dropped. A lost batch is read again.

use std::collections::BTreeMap;

use kvorum_storage::wal::WalPosition;

#[derive(Debug, Default)]
pub(super) struct WalFeed {
    is_reading: bool,
    /// The bounds of recent batches, by the entry that follows each.
    positions: BTreeMap<u64, WalPosition>,
}

impl WalFeed {
    /// Starts a read from `next`, unless one is running. Returns where it can begin, if that is known.
    #[expect(clippy::option_option, reason = "whether to read, and from where")]
    pub(super) fn start_read(&mut self, matched: u64, next: u64) -> Option<Option<WalPosition>> {
        // A lost batch is read again after the last acknowledged entry, so the nearest position before that stays.
        let oldest = self
            .positions
            .range(..=matched + 1)
            .next_back()
            .map_or(0, |(index, _)| *index);
        self.positions
            .retain(|index, _| (oldest..=next).contains(index));
        if std::mem::replace(&mut self.is_reading, true) {
            return None;
        }
        Some(self.positions.values().next_back().copied())
    }

    pub(super) fn on_read(&mut self, bounds: impl IntoIterator<Item = WalPosition>) {
        self.is_reading = false;
        self.positions
            .extend(bounds.into_iter().map(|it| (it.next.0, it)));
    }
}
