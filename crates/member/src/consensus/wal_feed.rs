//! Paces the reads that serve one follower from the leader's WAL.
//!
//! Entries from disk are sent once and dropped. Unlike those in memory, they are shared with nothing, so only a few
//! batches may be on their way. A lost batch is read again.

use std::collections::BTreeMap;

use kvorum_storage::wal::WalPosition;

/// With messages of 1 MiB and a round trip of 30 ms, this allows 270 MB/s.
const BATCHES_IN_FLIGHT_MAX: usize = 8;

#[derive(Debug, Default)]
pub(super) struct WalFeed {
    is_reading: bool,
    /// The bounds of recent batches, by the entry that follows each.
    positions: BTreeMap<u64, WalPosition>,
    /// What the follower had at the last check for a stall.
    checked: u64,
}

impl WalFeed {
    /// Starts a read from `next` if there is room. Returns where it can begin, if that is known.
    #[expect(clippy::option_option, reason = "whether to read, and from where")]
    pub(super) fn start_read(&mut self, matched: u64, next: u64) -> Option<Option<WalPosition>> {
        let oldest = self
            .positions
            .range(..=matched + 1)
            .next_back()
            .map_or(0, |(index, _)| *index);
        self.positions
            .retain(|index, _| (oldest..=next).contains(index));
        // A new leader does not know yet what the follower has, and sends one batch at a time.
        let in_flight = self
            .positions
            .keys()
            .filter(|&&it| matched > 0 && it > matched + 1)
            .count();
        if self.is_reading || in_flight >= BATCHES_IN_FLIGHT_MAX {
            return None;
        }
        self.is_reading = true;
        Some(self.positions.values().next_back().copied())
    }

    pub(super) fn on_read(&mut self, bounds: impl IntoIterator<Item = WalPosition>) {
        self.is_reading = false;
        self.positions
            .extend(bounds.into_iter().map(|it| (it.next.0, it)));
    }

    /// Whether the follower has acknowledged nothing since the last call.
    pub(super) fn has_stalled(&mut self, matched: u64) -> bool {
        std::mem::replace(&mut self.checked, matched) == matched
    }
}
