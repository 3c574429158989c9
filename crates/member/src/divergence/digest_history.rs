//! The digests of the most recently applied entries.

use std::collections::VecDeque;

use kvorum_proto::ids::LogIndex;

/// The version of the digest algorithm. Members compare only digests of the same version. Increment it
/// whenever any entry's digest changes, or a rolling upgrade raises the CORRUPT alarm.
pub const DIGEST_SCHEME: u32 = 1;

/// Capacity of the digest history, at 8 bytes per entry.
pub const DIGEST_HISTORY_ENTRIES_MAX: usize = 1 << 18;

/// An inclusive range of Raft log indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntrySpan {
    /// The first log index of the span.
    pub first: LogIndex,
    /// The last log index of the span, inclusive.
    pub last: LogIndex,
}

impl EntrySpan {
    /// A span that holds a single log entry.
    pub fn single(index: LogIndex) -> Self {
        Self {
            first: index,
            last: index,
        }
    }

    /// The entries that are in both spans, if there are any.
    pub(super) fn intersection(self, other: Self) -> Option<Self> {
        let (first, last) = (self.first.max(other.first), self.last.min(other.last));
        (first <= last).then_some(Self { first, last })
    }
}

/// The checksums of one entry, or their wrapping sums over several entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EntryChecksums {
    /// A checksum that identifies the log entries. Members that differ here have different logs, so their
    /// results cannot be compared.
    pub log: u32,
    /// A checksum over the results of applying the entries.
    pub state: u32,
}

/// The digest of consecutive log entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpanDigest {
    /// The log entries that the digest covers.
    pub span: EntrySpan,
    /// The summed checksums of the log entries in the span.
    pub sums: EntryChecksums,
}

/// The digests of the entries applied since the state was loaded, up to [`DIGEST_HISTORY_ENTRIES_MAX`].
///
/// Stores prefix sums, so the digest of any span is one subtraction and does not depend on where the history
/// starts.
#[derive(Debug, Default)]
pub struct DigestHistory {
    /// The applied index of the checkpoint or snapshot that the state was loaded from.
    origin: LogIndex,
    /// The log index before the first entry in `totals`, and the running checksum up to it.
    base: LogIndex,
    base_total: EntryChecksums,
    totals: VecDeque<EntryChecksums>,
}

impl DigestHistory {
    /// Creates an empty digest history for a state loaded at this applied index.
    pub(crate) fn new(origin: LogIndex) -> Self {
        Self {
            origin,
            base: origin,
            ..Self::default()
        }
    }

    /// Appends the checksums of the next applied entry.
    pub(crate) fn push(&mut self, entry: EntryChecksums) {
        let before = self.prefix_sum(self.last_index());
        if self.totals.len() == DIGEST_HISTORY_ENTRIES_MAX
            && let Some(oldest) = self.totals.pop_front()
        {
            self.base.0 += 1;
            self.base_total = oldest;
        }
        // Running totals give the sum of any span by one subtraction, which also holds when they wrap around.
        self.totals.push_back(EntryChecksums {
            log: before.log.wrapping_add(entry.log),
            state: before.state.wrapping_add(entry.state),
        });
    }

    /// The digest of those entries in `wanted` that are still in the history, if any.
    pub fn digest_of_retained_entries(&self, wanted: EntrySpan) -> Option<SpanDigest> {
        let span = wanted.intersection(EntrySpan {
            first: LogIndex(self.base.0 + 1),
            last: self.last_index(),
        })?;
        let before = self.prefix_sum(LogIndex(span.first.0 - 1));
        let after = self.prefix_sum(span.last);
        let sums = EntryChecksums {
            log: after.log.wrapping_sub(before.log),
            state: after.state.wrapping_sub(before.state),
        };
        Some(SpanDigest { span, sums })
    }

    /// The applied index of the checkpoint or snapshot that the state was loaded from.
    pub fn applied_index_at_load(&self) -> LogIndex {
        self.origin
    }

    /// The last applied entry.
    pub(super) fn last_index(&self) -> LogIndex {
        LogIndex(self.base.0 + self.totals.len() as u64)
    }

    fn prefix_sum(&self, up_to: LogIndex) -> EntryChecksums {
        match (up_to.0 - self.base.0) as usize {
            0 => self.base_total,
            count => self.totals[count - 1],
        }
    }
}
