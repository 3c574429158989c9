//! Flow control between commit and apply.
//!
//! Committed entries are delivered in bounded batches, and unapplied bytes count against a credit. This
//! bounds apply's queue without blocking.

use std::collections::VecDeque;

use kvorum_proto::ids::LogIndex;
use kvorum_proto::raftpb;

use super::APPLY_CREDIT_BYTES;

/// A batch of committed entries is closed once it reaches this size.
const BATCH_BYTES_MAX: u64 = 1024 * 1024;

/// Committed entries beyond this many go into the next batch.
const BATCH_ENTRIES_MAX: usize = 4096;

/// Per-entry overhead, added to the data size for flow control.
const ENTRY_OVERHEAD_BYTES: u64 = 64;

const _: () = assert!(
    BATCH_BYTES_MAX < APPLY_CREDIT_BYTES,
    "a batch of committed entries must fit within the apply flow-control limit"
);

/// Log entries that are committed but not yet applied.
#[derive(Debug, Default)]
pub(super) struct CommitQueue {
    waiting: VecDeque<raftpb::Entry>,
    waiting_bytes: u64,
    /// Last index and size of each batch that was delivered but not yet applied, in order.
    unconfirmed: VecDeque<(LogIndex, u64)>,
    unconfirmed_bytes: u64,
    /// Maximum bytes of entries delivered to apply but not yet applied.
    credit_bytes: u64,
    /// A batch ends at this log index, so that replayed and new entries never share one.
    boundary: LogIndex,
}

impl CommitQueue {
    pub(super) fn new(boundary: LogIndex, credit_bytes: u64) -> Self {
        CommitQueue {
            boundary,
            credit_bytes,
            ..CommitQueue::default()
        }
    }

    pub(super) fn push(&mut self, entries: impl Iterator<Item = raftpb::Entry>) {
        let counted = entries.inspect(|entry| self.waiting_bytes += entry_bytes(entry));
        self.waiting.extend(counted);
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.waiting.shrink_to_fit();
    }

    /// The next batch of committed entries before `held`, if there is one and flow control allows it.
    pub(super) fn next_batch(&mut self, held: Option<LogIndex>) -> Option<Vec<raftpb::Entry>> {
        let has_next = |waiting: &VecDeque<raftpb::Entry>| {
            let next = waiting.front().map(|it| LogIndex(it.index()));
            next.is_some_and(|next| held.is_none_or(|held| next < held))
        };
        // The credit is checked before a batch is formed, so an entry that is larger than the whole credit is still
        // delivered.
        if self.unconfirmed_bytes >= self.credit_bytes || !has_next(&self.waiting) {
            return None;
        }
        let mut bytes = 0;
        let mut batch = Vec::with_capacity(self.waiting.len().min(BATCH_ENTRIES_MAX));
        while let Some(entry) = self.waiting.pop_front() {
            let index = LogIndex(entry.index());
            bytes += entry_bytes(&entry);
            batch.push(entry);
            let full =
                bytes >= BATCH_BYTES_MAX.min(self.credit_bytes) || batch.len() >= BATCH_ENTRIES_MAX;
            if full || index == self.boundary || !has_next(&self.waiting) {
                self.unconfirmed.push_back((index, bytes));
                self.waiting_bytes -= bytes;
                self.unconfirmed_bytes += bytes;
                break;
            }
        }
        Some(batch)
    }

    /// Drops the queued entries, which a snapshot has superseded.
    pub(super) fn clear(&mut self) {
        self.waiting.clear();
        self.waiting_bytes = 0;
    }

    /// Returns the flow control credit of all batches applied up to `index`.
    pub(super) fn on_applied(&mut self, index: LogIndex) {
        while let Some((_, bytes)) = self.unconfirmed.pop_front_if(|(last, _)| *last <= index) {
            self.unconfirmed_bytes -= bytes;
        }
    }

    /// Whether committed entries are waiting for apply to catch up.
    pub(super) fn has_apply_backlog(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The size of all entries that are not yet applied, whether delivered or not.
    pub(super) fn bytes(&self) -> u64 {
        self.waiting_bytes + self.unconfirmed_bytes
    }
}

fn entry_bytes(entry: &raftpb::Entry) -> u64 {
    entry.data().len() as u64 + ENTRY_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(from: u64, to: u64, bytes: usize) -> impl Iterator<Item = raftpb::Entry> {
        (from..=to).map(move |index| raftpb::Entry {
            index: Some(index),
            data: Some(vec![0; bytes].into()),
            ..Default::default()
        })
    }

    fn last_index(batch: Option<Vec<raftpb::Entry>>) -> Option<u64> {
        batch.and_then(|batch| batch.last().map(raftpb::Entry::index))
    }

    #[test]
    fn commit_queue_pauses_at_limit_of_unapplied_bytes() {
        let mut flow = CommitQueue::new(LogIndex(0), APPLY_CREDIT_BYTES);
        flow.push(entries(1, 40, 1024 * 1024));
        let mut delivered = 0;
        while let Some(index) = last_index(flow.next_batch(None)) {
            delivered = index;
        }
        assert_eq!(delivered, 32);
        assert!(flow.has_apply_backlog());
        flow.on_applied(LogIndex(1));
        assert_eq!(last_index(flow.next_batch(None)), Some(33));
        assert_eq!(last_index(flow.next_batch(None)), None);
    }

    #[test]
    fn entries_count_until_they_are_applied_or_superseded() {
        const BYTES: u64 = 100 + ENTRY_OVERHEAD_BYTES;
        let mut flow = CommitQueue::new(LogIndex(3), APPLY_CREDIT_BYTES);
        flow.push(entries(1, 5, 100));
        assert_eq!(last_index(flow.next_batch(None)), Some(3));
        assert_eq!(flow.bytes(), 5 * BYTES);
        flow.on_applied(LogIndex(3));
        assert_eq!(flow.bytes(), 2 * BYTES);
        flow.clear();
        assert_eq!(flow.bytes(), 0);
    }

    #[test]
    fn commit_batch_never_mixes_replayed_and_new_entries() {
        let mut flow = CommitQueue::new(LogIndex(3), APPLY_CREDIT_BYTES);
        flow.push(entries(1, 5, 10));
        assert_eq!(last_index(flow.next_batch(None)), Some(3));
        assert_eq!(last_index(flow.next_batch(None)), Some(5));
    }
}
