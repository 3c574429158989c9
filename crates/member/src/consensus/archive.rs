//! What a leader remembers of the entries that have left its memory, and that it keeps in the WAL for a follower.

use std::collections::VecDeque;

use kvorum_proto::ids::{LogIndex, Term};

/// A span ends at this size, which is therefore the precision of [`LogArchive::bytes_after`].
const SPAN_BYTES: u64 = 1 << 20;

/// Consecutive entries of one term.
#[derive(Clone, Copy, Debug)]
struct Span {
    last: u64,
    term: u64,
    bytes: u64,
    /// Of this span and all earlier ones.
    total_bytes: u64,
}

/// The entries after `floor`, up to the last that was trimmed from memory.
#[derive(Debug)]
pub(super) struct LogArchive {
    floor: u64,
    /// Never empty: the first has the entry `floor`.
    spans: VecDeque<Span>,
}

impl LogArchive {
    /// An empty archive that follows this entry.
    pub(super) fn after(index: u64, term: u64) -> Self {
        Self {
            floor: index,
            spans: [Span {
                last: index,
                term,
                bytes: 0,
                total_bytes: 0,
            }]
            .into(),
        }
    }

    /// The last entry that only a snapshot has.
    pub(super) fn floor(&self) -> u64 {
        self.floor
    }

    fn newest(&self) -> Span {
        *self
            .spans
            .back()
            .expect("an archive has the span of its floor")
    }

    /// Adds the next entry.
    pub(super) fn push(&mut self, term: u64, bytes: u64) {
        let mut span = self.newest();
        if span.term == term && span.bytes < SPAN_BYTES {
            self.spans.pop_back();
        } else {
            span.bytes = 0;
        }
        self.spans.push_back(Span {
            last: span.last + 1,
            term,
            bytes: span.bytes + bytes,
            total_bytes: span.total_bytes + bytes,
        });
    }

    /// Forgets the entries up to `index`.
    pub(super) fn release(&mut self, index: u64) {
        self.floor = index.clamp(self.floor, self.newest().last);
        while self.spans.pop_front_if(|it| it.last < self.floor).is_some() {}
    }

    fn spans_from(&self, index: u64) -> impl Iterator<Item = &Span> {
        self.spans
            .range(self.spans.partition_point(|it| it.last < index)..)
    }

    pub(super) fn term(&self, index: u64) -> Option<u64> {
        self.spans_from(index)
            .next()
            .filter(|_| index >= self.floor)
            .map(|it| it.term)
    }

    pub(super) fn bytes_after(&self, index: u64) -> u64 {
        let span = self.spans_from(index + 1).next();
        span.map_or(0, |it| {
            self.newest().total_bytes - it.total_bytes + it.bytes
        })
    }

    /// The terms of enough entries from `first` on to fill `bytes`.
    pub(super) fn terms_from(&self, first: u64, bytes: u64) -> Vec<(LogIndex, Term)> {
        // The first span may have only one entry left, and the division rounds down, so two more are taken.
        let spans = self
            .spans_from(first)
            .take(2 + (bytes / SPAN_BYTES) as usize);
        spans.map(|it| (LogIndex(it.last), Term(it.term))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{LogArchive, LogIndex, SPAN_BYTES, Term};

    #[test]
    fn archive_knows_the_terms_and_sizes_above_its_floor() {
        let mut archive = LogArchive::after(10, 1);
        for (term, bytes) in [(1, 5), (2, SPAN_BYTES), (2, 7), (2, 7)] {
            archive.push(term, bytes);
        }
        assert_eq!(
            [9, 10, 11, 12, 14, 15].map(|it| archive.term(it)),
            [None, Some(1), Some(1), Some(2), Some(2), None]
        );
        assert_eq!(
            [10, 12, 14].map(|it| archive.bytes_after(it)),
            [SPAN_BYTES + 19, 14, 0]
        );
        assert_eq!(
            archive.terms_from(11, 1),
            [(LogIndex(11), Term(1)), (LogIndex(12), Term(2))]
        );
        archive.release(13);
        assert_eq!([12, 13].map(|it| archive.term(it)), [None, Some(2)]);
        archive.release(99);
        assert_eq!(archive.floor(), 14);
    }
}
