//! The in-memory Raft log.
//!
//! Holds the entries after `trimmed_index` for replication and apply; the WAL is the durable copy. Entries
//! share their data with the original proposal. Older entries that a follower needs are in the [`LogArchive`].
//!
//! Invariants: entries are consecutive from `trimmed_index + 1`; terms never decrease.

use std::collections::VecDeque;

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};
use raft::{GetEntriesContext, RaftState, StorageError};

use super::archive::LogArchive;

/// Per-entry overhead in raft-rs's message size accounting.
const ENTRY_OVERHEAD_BYTES: u64 = 24;

/// The memory that an entry takes besides its data. For small writes, this is most of it.
const ENTRY_MEMORY_BYTES: u64 = 124;

const _: () = assert!(size_of::<(Entry, u64)>() as u64 <= ENTRY_MEMORY_BYTES);

/// The in-memory log's capacity never shrinks below this many entries.
const RETAINED_CAPACITY: usize = 4096;

/// The in-memory Raft log that raft-rs reads.
#[derive(Debug)]
pub(super) struct MemoryLog {
    trimmed_index: u64,
    archive: LogArchive,
    /// Entries after this one move into the archive when they are trimmed.
    held_after: Option<u64>,
    /// Archived entries, while raft-rs puts them into messages. An empty list makes any message empty.
    lent: Option<Vec<Entry>>,
    entries: VecDeque<Entry>,
    /// Running totals of [`memory_bytes`]: before each entry, and after the last.
    offsets: VecDeque<u64>,
    /// The initial hard state, which raft-rs reads only at startup.
    initial: HardState,
    /// The last applied entry.
    applied: u64,
    /// The last entry that raft-rs has handed over for applying, which it does once the entry is durable here.
    handed_over: u64,
    /// The Raft configuration as of the last applied entry.
    conf_state: ConfState,
}

impl MemoryLog {
    /// Creates an in-memory Raft log whose entries follow the trimmed `(index, term)`.
    pub(super) fn new(
        trimmed: (u64, u64),
        entries: Vec<Entry>,
        hard_state: HardState,
        conf_state: ConfState,
    ) -> Self {
        MemoryLog {
            trimmed_index: trimmed.0,
            archive: LogArchive::after(trimmed.0, trimmed.1),
            held_after: None,
            lent: None,
            offsets: std::iter::once(0)
                .chain(running_totals(0, &entries))
                .collect(),
            entries: entries.into(),
            initial: hard_state,
            applied: trimmed.0,
            handed_over: trimmed.0,
            conf_state,
        }
    }

    pub(super) fn set_applied(&mut self, index: u64) {
        self.applied = index;
    }

    pub(super) fn handed_over(&self) -> u64 {
        self.handed_over
    }

    pub(super) fn set_handed_over(&mut self, index: u64) {
        self.handed_over = index;
    }

    pub(super) fn is_single_member(&self) -> bool {
        let state = &self.conf_state;
        let others = [
            &state.learners,
            &state.voters_outgoing,
            &state.learners_next,
        ];
        state.voters.len() == 1 && others.iter().all(|members| members.is_empty())
    }

    pub(super) fn set_conf_state(&mut self, state: ConfState) {
        self.conf_state = state;
    }

    pub(super) fn reset_to_snapshot(&mut self, snapshot: &SnapshotMetadata) {
        self.entries.clear();
        self.offsets.truncate(1);
        self.trimmed_index = snapshot.index;
        self.handed_over = snapshot.index;
        self.archive = LogArchive::after(snapshot.index, snapshot.term);
        self.conf_state = snapshot.get_conf_state().clone();
    }

    /// Appends entries, replacing any overlapping tail.
    ///
    /// # Panics
    /// If the entries leave a gap or overlap the trimmed prefix.
    pub(super) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        assert!(
            first.index > self.trimmed_index && first.index <= self.last_entry_index() + 1,
            "non-contiguous append to the raft log: index {} after entries {}..={}",
            first.index,
            self.trimmed_index,
            self.last_entry_index()
        );
        assert!(
            first.index > self.applied,
            "an append to the raft log must not replace an applied entry"
        );
        let kept = self.count_entries_up_to(first.index - 1);
        self.entries.truncate(kept);
        self.offsets.truncate(kept + 1);
        self.offsets
            .extend(running_totals(self.offsets[kept], entries));
        self.entries.extend(entries.iter().cloned());
    }

    /// Drops the entries up to `index` from memory, except those that were applied ahead of the disk.
    pub(super) fn trim(&mut self, index: u64) {
        let index = index.min(self.handed_over);
        if index <= self.trimmed_index {
            return;
        }
        let count = self.count_entries_up_to(index);
        self.offsets.drain(..count);
        self.trimmed_index = index;
        for entry in self.entries.drain(..count) {
            self.archive.push(entry.term, entry_bytes(&entry));
        }
        // Unless a follower needs them from the WAL, the entries are forgotten as soon as they have entered the
        // archive.
        self.archive.release(self.held_after.unwrap_or(index));
        // Shrink the entry buffer after a backlog, but not on normal fluctuations.
        let kept = self.entries.len().max(RETAINED_CAPACITY);
        if self.entries.capacity() > kept.saturating_mul(4) {
            self.entries.shrink_to(kept.saturating_mul(2));
            self.offsets.shrink_to(kept.saturating_mul(2));
        }
    }

    /// Drops the oldest applied entries until the remaining ones fit in `bytes_max`.
    pub(super) fn trim_to_bytes(&mut self, bytes_max: u64) {
        // Unapplied entries do not count and are never dropped, because apply has yet to get them from here.
        let start = self.offset_after(self.applied).saturating_sub(bytes_max);
        if self.offsets[0] < start {
            let count = self.offsets.partition_point(|&it| it < start);
            self.trim(self.trimmed_index + count as u64);
        }
    }

    pub(super) fn archive(&self) -> &LogArchive {
        &self.archive
    }

    pub(super) fn held_after(&self) -> Option<u64> {
        self.held_after.map(|it| it.max(self.archive.floor()))
    }

    pub(super) fn hold_after(&mut self, index: Option<u64>) {
        self.held_after = index;
        self.archive.release(index.unwrap_or(self.trimmed_index));
    }

    pub(super) fn release_archive(&mut self, index: u64) {
        self.archive.release(index);
    }

    /// # Panics
    /// If the entries differ from those that were trimmed.
    pub(super) fn lend(&mut self, entries: Option<Vec<Entry>>) {
        let is_same = |it: &Entry| {
            it.index <= self.trimmed_index
                && self
                    .archive
                    .term(it.index)
                    .is_none_or(|term| term == it.term)
        };
        assert!(
            entries.iter().flatten().all(is_same),
            "entries from the WAL must be those that were applied"
        );
        self.lent = entries;
    }

    pub(super) fn unapplied_bytes(&self) -> u64 {
        self.offset_after(u64::MAX) - self.offset_after(self.applied)
    }

    /// The size of the entries after `index`. That of archived ones is rounded up.
    pub(super) fn bytes_after(&self, index: u64) -> u64 {
        let archived = match index < self.trimmed_index {
            true => self.archive.bytes_after(index),
            false => 0,
        };
        archived + self.offset_after(u64::MAX) - self.offset_after(index)
    }

    fn offset_after(&self, index: u64) -> u64 {
        self.offsets[self.count_entries_up_to(index)]
    }

    fn lent_entries(&self, low: u64, budget: u64) -> Option<Vec<Entry>> {
        let lent = self.lent.as_ref()?;
        let Some(first) = lent.first() else {
            return Some(Vec::new());
        };
        let rest = lent
            .get(low.checked_sub(first.index)? as usize..)
            .filter(|it| !it.is_empty())?;
        Some(take_bytes(rest.iter(), budget))
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.entries.shrink_to_fit();
        self.offsets.shrink_to_fit();
    }

    /// The index of the last entry trimmed from memory, or 0.
    pub(super) fn trimmed_index(&self) -> u64 {
        self.trimmed_index
    }

    /// The last index, or the trimmed index if the log is empty.
    pub(super) fn last_entry_index(&self) -> u64 {
        self.trimmed_index + self.entries.len() as u64
    }

    pub(super) fn entry(&self, index: u64) -> Option<&Entry> {
        let position = index.checked_sub(self.trimmed_index + 1)?;
        self.entries.get(usize::try_from(position).ok()?)
    }

    fn count_entries_up_to(&self, index: u64) -> usize {
        let count = index.saturating_sub(self.trimmed_index);
        usize::try_from(count).map_or(self.entries.len(), |count| count.min(self.entries.len()))
    }

    pub(super) fn has_correct_offsets(&self) -> bool {
        let expected = running_totals(self.offsets[0], &self.entries);
        self.offsets.iter().copied().skip(1).eq(expected)
    }

    /// Whether entries are consecutive and their terms never decrease.
    pub(super) fn is_ordered(&self) -> bool {
        let mut previous = (
            self.trimmed_index,
            self.archive.term(self.trimmed_index).unwrap_or(u64::MAX),
        );
        self.entries.iter().all(|entry| {
            let fits = entry.index == previous.0 + 1 && entry.term >= previous.1;
            previous = (entry.index, entry.term);
            fits
        })
    }
}

impl raft::Storage for MemoryLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(
            self.initial.clone(),
            self.conf_state.clone(),
        ))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let budget = max_size.into().unwrap_or(u64::MAX);
        // Only a caller that can try again later, which is the sending of appends, can wait for archived entries.
        if low <= self.archive.floor() || (low <= self.trimmed_index && !context.can_async()) {
            return Err(StorageError::Compacted.into());
        }
        if low <= self.trimmed_index || self.lent.as_ref().is_some_and(Vec::is_empty) {
            return self
                .lent_entries(low, budget)
                .ok_or(StorageError::LogTemporarilyUnavailable.into());
        }
        if high > self.last_entry_index() + 1 {
            return Err(StorageError::Unavailable.into());
        }
        let first = (low - self.trimmed_index - 1) as usize;
        let end = (high - self.trimmed_index - 1) as usize;
        Ok(take_bytes(self.entries.range(first..end), budget))
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index <= self.trimmed_index {
            return self
                .archive
                .term(index)
                .ok_or(StorageError::Compacted.into());
        }
        Ok(self.entry(index).ok_or(StorageError::Unavailable)?.term)
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.archive.floor() + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last_entry_index())
    }

    /// Returns only the snapshot's metadata; the core attaches the state.
    fn snapshot(&self, request_index: u64, _: u64) -> raft::Result<Snapshot> {
        let term = self.term(self.applied).unwrap_or(0);
        // No snapshot can be described before an entry is applied. raft-rs asks again later.
        if self.applied < request_index || term == 0 {
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        }
        let mut metadata = SnapshotMetadata {
            index: self.applied,
            term,
            ..Default::default()
        };
        metadata.set_conf_state(self.conf_state.clone());
        let mut snapshot = Snapshot::default();
        snapshot.set_metadata(metadata);
        Ok(snapshot)
    }
}

/// Takes at least one entry.
fn take_bytes<'a>(entries: impl ExactSizeIterator<Item = &'a Entry>, budget: u64) -> Vec<Entry> {
    let (mut bytes, mut taken) = (0u64, Vec::with_capacity(entries.len().min(1024)));
    for entry in entries {
        bytes = bytes.saturating_add(entry_bytes(entry));
        if bytes > budget && !taken.is_empty() {
            break;
        }
        taken.push(entry.clone());
    }
    taken
}

fn running_totals<'a>(
    start: u64,
    entries: impl IntoIterator<Item = &'a Entry>,
) -> impl Iterator<Item = u64> {
    entries.into_iter().scan(start, |total, entry| {
        *total += memory_bytes(entry);
        Some(*total)
    })
}

fn entry_bytes(entry: &Entry) -> u64 {
    (entry.data.len() + entry.context.len()) as u64 + ENTRY_OVERHEAD_BYTES
}

fn memory_bytes(entry: &Entry) -> u64 {
    (entry.data.len() + entry.context.len()) as u64 + ENTRY_MEMORY_BYTES
}

#[cfg(test)]
mod tests {
    use raft::Storage as _;

    use super::*;

    fn entry(index: u64, term: u64) -> Entry {
        Entry {
            index,
            term,
            data: vec![0; 76].into(),
            ..Default::default()
        }
    }

    fn log(entries: &[(u64, u64)]) -> MemoryLog {
        let entries = entries
            .iter()
            .map(|&(index, term)| entry(index, term))
            .collect();
        MemoryLog::new((0, 0), entries, HardState::default(), ConfState::default())
    }

    fn read_entry_indexes(
        log: &MemoryLog,
        low: u64,
        high: u64,
        budget: u64,
    ) -> raft::Result<Vec<u64>> {
        let entries = log.entries(low, high, budget, GetEntriesContext::empty(false))?;
        Ok(entries.into_iter().map(|entry| entry.index).collect())
    }

    #[test]
    fn raft_log_append_replaces_overlapping_tail() {
        let mut log = log(&[(1, 1), (2, 1), (3, 1)]);
        log.append(&[entry(2, 2)]);
        assert_eq!((log.last_entry_index(), log.term(2)), (2, Ok(2)));
        assert!(log.is_ordered());
    }

    #[test]
    fn log_trim_keeps_term_of_last_dropped_entry() {
        let mut log = log(&[(1, 1), (2, 2), (3, 2)]);
        log.set_handed_over(2);
        log.trim(2);
        assert_eq!(
            (
                log.trimmed_index(),
                log.last_entry_index(),
                log.first_index()
            ),
            (2, 3, Ok(3))
        );
        assert_eq!(log.term(2), Ok(2));
        assert_eq!(log.term(1), Err(StorageError::Compacted.into()));
        assert_eq!(
            read_entry_indexes(&log, 2, 3, 1000),
            Err(StorageError::Compacted.into())
        );
        log.trim(9);
        assert_eq!(log.trimmed_index(), 2, "entry 3 is not durable yet");
    }

    #[test]
    fn trimming_raft_log_to_size_limit_drops_only_applied_entries() {
        let mut log = log(&[(1, 1), (2, 1), (3, 2), (4, 2), (5, 2)]);
        log.trim_to_bytes(0);
        assert_eq!(log.trimmed_index(), 0, "nothing is applied");
        log.set_handed_over(4);
        log.set_applied(4);
        log.trim_to_bytes(799);
        assert_eq!(log.trimmed_index(), 1, "an entry counts 200 bytes");
        log.trim_to_bytes(600);
        assert_eq!(log.trimmed_index(), 1);
        log.trim(2);
        log.trim_to_bytes(400);
        assert_eq!(log.trimmed_index(), 2);
        log.append(&[entry(5, 3), entry(6, 3)]);
        log.trim_to_bytes(0);
        assert_eq!(
            (log.trimmed_index(), log.last_entry_index(), log.term(4)),
            (4, 6, Ok(2))
        );
        log.reset_to_snapshot(&SnapshotMetadata {
            index: 9,
            ..Default::default()
        });
        log.set_applied(9);
        log.append(&[entry(10, 3)]);
        log.set_handed_over(10);
        log.set_applied(10);
        assert!(log.has_correct_offsets());
        log.trim_to_bytes(199);
        assert_eq!((log.trimmed_index(), log.has_correct_offsets()), (10, true));
    }

    #[test]
    fn size_limited_log_reads_return_at_least_one_entry() {
        let log = log(&[(1, 1), (2, 1), (3, 1)]);
        assert_eq!(read_entry_indexes(&log, 1, 4, 0), Ok(vec![1]));
        assert_eq!(read_entry_indexes(&log, 1, 4, 200), Ok(vec![1, 2]));
        assert_eq!(read_entry_indexes(&log, 1, 4, u64::MAX), Ok(vec![1, 2, 3]));
        assert_eq!(
            read_entry_indexes(&log, 1, 5, 0),
            Err(StorageError::Unavailable.into())
        );
    }
}
