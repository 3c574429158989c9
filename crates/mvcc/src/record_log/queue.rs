//! Records that a large list reads one by one, as it sends them.
//!
//! A value is then verified while the client handles the previous ones, and is still in the CPU cache when it is
//! copied to the socket. The disk works ahead of both.

use std::collections::VecDeque;
use std::sync::Arc;

use kvorum_storage::segment::{Segment, SegmentDamage};

use super::run::{malformed_record_error, read_from_segment};
use crate::{KvRecord, Revision};

/// Files are read ahead in batches of this size. Up to two batches are ahead of the reader.
const READ_AHEAD_BYTES: usize = 4 << 20;

/// Smaller records are not read ahead: they share a page with their neighbours anyway.
const READ_AHEAD_RECORD_BYTES_MIN: usize = 1 << 10;

/// A record that has been located but not read. It keeps only its own file or buffer alive, so a stalled client
/// does not hold on to a whole view.
#[derive(Debug)]
pub(crate) enum LocatedRecord {
    Memory(KvRecord),
    File {
        segment: Arc<Segment>,
        at: Revision,
        /// The record's length according to the index.
        bytes: usize,
    },
}

impl LocatedRecord {
    fn read(self) -> Result<KvRecord, SegmentDamage> {
        match self {
            Self::Memory(record) => Ok(record),
            Self::File { segment, at, bytes } => {
                let record = read_from_segment(&segment, at)?;
                // The response's length, computed from the index, may already have been sent.
                if record.encoded().len() != bytes {
                    return Err(malformed_record_error(&segment, at));
                }
                Ok(record)
            }
        }
    }

    /// Prefetches the record with its neighbours. Returns its share of a read-ahead batch: its own size, or
    /// more if it made the kernel read more. So scattered records do not flood the page cache.
    fn prefetch(&self) -> usize {
        match *self {
            Self::Memory(ref record) => record.encoded().len(),
            Self::File { bytes, .. } if bytes < READ_AHEAD_RECORD_BYTES_MIN => bytes,
            Self::File {
                ref segment,
                at,
                bytes,
            } => segment.prefetch_neighbours(at).max(bytes),
        }
    }
}

/// Yields records in the order in which they were pushed.
#[derive(Debug, Default)]
pub(crate) struct RecordQueue {
    records: VecDeque<LocatedRecord>,
    /// Number of records at the front that have been prefetched.
    prefetched: usize,
    /// Number of records in the last prefetched batch.
    last_batch: usize,
}

impl RecordQueue {
    pub(crate) fn push(&mut self, record: LocatedRecord) {
        self.records.push_back(record);
    }

    pub(crate) fn len(&self) -> usize {
        self.records.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Prefetches the next batch once the reader has reached the last one.
    fn read_ahead(&mut self) {
        while self.prefetched <= self.last_batch && self.prefetched < self.records.len() {
            let (start, mut bytes) = (self.prefetched, 0);
            while bytes < READ_AHEAD_BYTES
                && let Some(record) = self.records.get(self.prefetched)
            {
                bytes += record.prefetch();
                self.prefetched += 1;
            }
            self.last_batch = self.prefetched - start;
        }
    }
}

impl Iterator for RecordQueue {
    type Item = Result<KvRecord, SegmentDamage>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read_ahead();
        let record = self.records.pop_front()?;
        self.prefetched -= 1;
        Some(record.read())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kvorum_proto::ids::LeaseId;
    use kvorum_storage::segment::{Segment, SegmentBuilder, SegmentEntry, SegmentId};

    use super::{LocatedRecord, READ_AHEAD_BYTES, RecordQueue};
    use crate::record_arena::RecordArena;
    use crate::{KvRecord, Revision};

    #[test]
    fn record_whose_length_differs_from_the_index_is_damage() {
        let (at, mut arena) = (Revision::start_of(2), RecordArena::default());
        let key = crate::KeyRef::from_slice(b"key");
        let record = KvRecord::new_put(key, b"value", LeaseId(0), 2, at, 1, &mut arena);
        let length = record.encoded().len();
        let mut builder = SegmentBuilder::new(SegmentId(1));
        builder.push(&SegmentEntry {
            revision: at,
            key: b"key",
            create_revision: 2,
            version: 1,
            lease: 0,
            stored_bytes: length as u32,
            frees_bytes: 0,
            encoded: record.encoded(),
        });
        let segment = Arc::new(Segment::open(SegmentId(1), builder.finish()).unwrap());
        let is_readable = [length - 1, length, length + 1].map(|bytes| {
            let segment = Arc::clone(&segment);
            LocatedRecord::File { segment, at, bytes }.read().is_ok()
        });
        assert_eq!(is_readable, [false, true, false]);
    }

    #[test]
    fn queue_stays_one_to_two_batches_ahead() {
        const BATCH: usize = 8;
        let value = vec![0; READ_AHEAD_BYTES / BATCH];
        let (at, mut arena) = (Revision::start_of(2), RecordArena::default());
        let key = crate::KeyRef::from_slice(b"key");
        let record = KvRecord::new_put(key, &value, LeaseId(0), 2, at, 1, &mut arena);
        let mut queue = RecordQueue::default();
        (0..50).for_each(|_| queue.push(LocatedRecord::Memory(record.clone())));
        for remaining in (0..50).rev() {
            assert!(queue.next().is_some());
            let ahead = queue.prefetched;
            assert!(
                (BATCH.min(remaining)..2 * BATCH).contains(&ahead),
                "{ahead} of {remaining}"
            );
        }
        assert!(queue.next().is_none());
    }
}
