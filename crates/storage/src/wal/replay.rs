//! WAL replay.
//!
//! [`WalReplayer`] takes the files, oldest first. It verifies the checksum chain and collects the entries. An
//! entry with an existing index replaces the tail.
//!
//! The log since the last snapshot can be larger than memory. Only its first entries are copied, and the data of the
//! others refers to the mapped files.
//!
//! No checksum covers the record type, so records are also rejected if they contradict earlier ones: a
//! decreasing term or commit index, an entry at or below the commit index, or a commit index beyond the last
//! entry.

use std::ops::RangeBounds;

use bytes::Bytes;
use kvorum_proto::ids::LogIndex;
use kvorum_proto::raftpb::{Entry, HardState};
use kvorum_proto::walpb::Snapshot;

use super::error::{WalDamage, WalError};
use super::frame::{self, FrameReadResult, RawWalRecord, WalMetadata, WalRecordType};
use super::window::FileWindow;
use super::{RecoveredRaftState, torn_tail};
use crate::vfs::{SECTOR_BYTES, VfsFile};

/// Where and why the replay of a WAL file ended.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct WalTail {
    /// The offset in the file at which the valid records end.
    pub(super) offset: usize,
    /// Checksum of the last valid record.
    pub(super) crc: u32,
    /// Whether each write to this WAL file begins with a checksum record.
    pub(super) has_group_markers: bool,
    /// The offset of the last write to the WAL file; 0 if its writes are not marked by checksum records.
    pub(super) last_group_offset: usize,
    /// CRC-32C of the bytes from `last_group_offset` to `offset`.
    pub(super) last_group_checksum: u32,
    /// Number of records read from this WAL file.
    records: usize,
    /// What follows `offset`, unless the file ends there. [`WalReplayer::replay_last_file`] only leaves a torn tail here.
    pub(super) damage: Option<WalDamage>,
}

/// Accumulates the Raft state from WAL files.
#[derive(Debug, Default)]
pub(super) struct WalReplayer {
    crc: u32,
    metadata: Option<WalMetadata>,
    state: HardState,
    /// The newest snapshot that is known to be committed.
    committed_snapshot: Option<Snapshot>,
    /// Later snapshots that the commit index has not reached.
    uncommitted: Vec<Snapshot>,
    /// Index of the first of `entries`.
    first_index: u64,
    /// Consecutive entries. A jump in the index restarts the list, and `finish` checks that a snapshot covers
    /// the gap.
    entries: Vec<Entry>,
    /// The size of the data in `entries`.
    entry_bytes: u64,
    /// From this `entry_bytes` on, the data of further entries stays in the file.
    copied_bytes_max: u64,
    /// The last entry index before a gap in the WAL. Only used to report missing entries in an error.
    last_index_before_gap: u64,
}

impl WalReplayer {
    pub(super) fn new(copied_bytes_max: u64) -> Self {
        Self {
            copied_bytes_max,
            ..Self::default()
        }
    }

    /// Replays a WAL file other than the last. It was synced before its successor was created, so any damage
    /// is corruption, not a torn tail.
    pub(super) fn replay_rotated_file(
        &mut self,
        file: &mut FileWindow<impl VfsFile>,
    ) -> Result<(), WalError> {
        let scan = self.replay_records(file, false)?;
        match scan.damage {
            Some(damage) => Err(file.damaged_at(scan.offset, damage)),
            None => Ok(()),
        }
    }

    /// Replays the last WAL file, which may have a torn tail.
    pub(super) fn replay_last_file(
        &mut self,
        file: &mut FileWindow<impl VfsFile>,
    ) -> Result<WalTail, WalError> {
        let mut scan = self.replay_records(file, true)?;
        let (offset, marked) = (scan.offset, scan.has_group_markers);
        scan.damage = match scan.damage {
            // A WAL file's first two records cannot be torn: they are synced before the file is renamed.
            Some(damage) if scan.records < 2 => return Err(file.damaged_at(offset, damage)),
            Some(damage) => {
                let start = offset / SECTOR_BYTES * SECTOR_BYTES;
                let rest = (start, file.bytes_at(start, usize::MAX)?);
                let torn = torn_tail::check_is_torn_tail(rest, offset, marked, damage);
                Some(torn.map_err(|damage| file.damaged_at(offset, damage))?)
            }
            None => None,
        };
        Ok(scan)
    }

    /// Applies records up to the end of the file or the first invalid frame.
    ///
    /// # Errors
    ///
    /// If the file cannot be read, or a record has a valid checksum but impossible contents, which no crash can explain.
    fn replay_records(
        &mut self,
        file: &mut FileWindow<impl VfsFile>,
        is_last: bool,
    ) -> Result<WalTail, WalError> {
        let mut scan = WalTail::default();
        loop {
            let offset = scan.offset;
            let is_long = self.entry_bytes >= self.copied_bytes_max;
            let mapped = is_long.then(|| file.mapped()).transpose()?;
            let bytes = file.frame_at(offset)?;
            let (record, length) = match frame::read_frame(bytes, 0) {
                FrameReadResult::Record { record, end } => (record, end),
                // A file gets its name only after its head is durable, so no crash leaves it this short.
                FrameReadResult::End if scan.records < 2 => {
                    return Err(file.damaged_at(offset, WalDamage::Head));
                }
                FrameReadResult::End => {
                    // Bytes after the end can come from a torn write whose first sector was lost. The caller decides
                    // whether they do.
                    scan.damage = (!file.is_zero_from(offset)?).then_some(WalDamage::AfterEnd);
                    return Ok(scan);
                }
                FrameReadResult::Damaged(damage) => {
                    scan.damage = Some(damage);
                    return Ok(scan);
                }
            };
            match record.continue_checksum(self.crc) {
                Ok(crc) => (self.crc, scan.crc) = (crc, crc),
                Err(damage) => {
                    scan.damage = Some(damage);
                    return Ok(scan);
                }
            }
            let head = [WalRecordType::Crc, WalRecordType::Metadata];
            if head
                .get(scan.records)
                .is_some_and(|kind| *kind != record.kind)
            {
                return Err(file.damaged_at(offset, WalDamage::Head));
            }
            let in_file = mapped.and_then(|mapped| mapped_data(&mapped, (offset, bytes), &record));
            if let Err(damage) = self.apply_record(&record, in_file) {
                return Err(file.damaged_at(offset, damage));
            }
            if record.kind == WalRecordType::Crc {
                // Every file begins with a checksum record, also one of etcd. Only a later one shows that each write
                // has its own.
                scan.has_group_markers |= offset > 0;
                (scan.last_group_offset, scan.last_group_checksum) = (offset, 0);
                // A snapshot record is committed within its group. If a crash tore the group between the two, the
                // snapshot was discarded at the next start, and a later commit index must not revive its record.
                if offset > 0 {
                    self.uncommitted.clear();
                }
            }
            if is_last {
                scan.last_group_checksum =
                    crc32c::crc32c_append(scan.last_group_checksum, &bytes[..length]);
            }
            scan.records += 1;
            scan.offset += length;
        }
    }

    /// `in_file` is the record's data in the mapped file, if an entry should refer to that.
    fn apply_record(
        &mut self,
        record: &RawWalRecord<'_>,
        in_file: Option<Bytes>,
    ) -> Result<(), WalDamage> {
        match record.kind {
            WalRecordType::Crc => Ok(()),
            WalRecordType::Metadata => self.apply_metadata(frame::decode_metadata(record.data)?),
            WalRecordType::Entry => {
                let mut entry = frame::decode_entry(record.data)?;
                // Every known writer puts the entry's data last.
                if let (Some(data), Some(in_file)) = (&mut entry.data, in_file)
                    && record.data.ends_with(data)
                {
                    *data = in_file.slice(in_file.len() - data.len()..);
                }
                self.apply_entry(entry)
            }
            WalRecordType::State => self.apply_hard_state(frame::decode_hard_state(record.data)?),
            WalRecordType::Snapshot => {
                self.uncommitted.push(frame::decode_snapshot(record.data)?);
                self.apply_committed_snapshots(false);
                Ok(())
            }
        }
    }

    fn apply_metadata(&mut self, metadata: WalMetadata) -> Result<(), WalDamage> {
        match self.metadata {
            Some(known) if known != metadata => Err(WalDamage::Metadata),
            Some(_) | None => {
                self.metadata = Some(metadata);
                Ok(())
            }
        }
    }

    fn apply_entry(&mut self, entry: Entry) -> Result<(), WalDamage> {
        let index = entry.index.unwrap_or(0);
        if index <= self.commit_index() {
            return Err(WalDamage::Contradiction(
                "WAL entry overwrites a committed index",
            ));
        }
        let next = self.first_index + self.entries.len() as u64;
        if !self.entries.is_empty() && (self.first_index..=next).contains(&index) {
            // The entry continues the list, or replaces its tail, as after a change of leader.
            self.remove_entries((index - self.first_index) as usize..);
        } else {
            // After a snapshot from the leader, the log goes on at another index. `finish` checks that a snapshot
            // covers the gap.
            self.last_index_before_gap = next.saturating_sub(1);
            self.remove_entries(..);
            self.first_index = index;
        }
        if self
            .entries
            .last()
            .is_some_and(|before| before.term > entry.term)
        {
            return Err(WalDamage::Contradiction(
                "WAL entry has a lower term than the previous entry",
            ));
        }
        self.entry_bytes += entry.data().len() as u64;
        self.entries.push(entry);
        Ok(())
    }

    fn remove_entries(&mut self, positions: impl RangeBounds<usize>) {
        let removed = self.entries.drain(positions);
        self.entry_bytes -= removed.map(|it| it.data().len() as u64).sum::<u64>();
    }

    fn apply_hard_state(&mut self, state: HardState) -> Result<(), WalDamage> {
        if state.term.unwrap_or(0) < self.state.term.unwrap_or(0) {
            return Err(WalDamage::Contradiction(
                "Raft term decreased between two WAL records",
            ));
        }
        if state.commit.unwrap_or(0) < self.commit_index() {
            return Err(WalDamage::Contradiction(
                "commit index decreased between two WAL records",
            ));
        }
        self.state = state;
        self.apply_committed_snapshots(true);
        Ok(())
    }

    fn commit_index(&self) -> u64 {
        self.state.commit.unwrap_or(0)
    }

    /// A snapshot takes effect once it is committed, and the entries up to it are dropped.
    ///
    /// A snapshot that was ahead of the commit index came from a leader. If its term conflicts with the local
    /// entry at its index, this log had diverged, and the later entries are dropped too.
    fn apply_committed_snapshots(&mut self, from_leader: bool) {
        let commit = self.commit_index();
        let is_committed = |snapshot: &Snapshot| snapshot.index.unwrap_or(0) <= commit;
        for snapshot in self
            .uncommitted
            .extract_if(.., |snapshot| is_committed(snapshot))
        {
            if self
                .committed_snapshot
                .as_ref()
                .is_none_or(|start| start.index <= snapshot.index)
            {
                let position = snapshot.index.unwrap_or(0).checked_sub(self.first_index);
                let entry = position.and_then(|position| self.entries.get(position as usize));
                if from_leader && entry.is_some_and(|entry| entry.term != snapshot.term) {
                    self.entries.clear();
                    self.entry_bytes = 0;
                }
                self.committed_snapshot = Some(snapshot);
            }
        }
        if let Some(start) = &self.committed_snapshot {
            self.drop_entries_through(start.index.unwrap_or(0));
        }
    }

    fn drop_entries_through(&mut self, index: u64) {
        let count = (index + 1)
            .saturating_sub(self.first_index)
            .min(self.entries.len() as u64);
        self.remove_entries(..count as usize);
        self.first_index += count;
    }

    /// Whether recovery can do without older WAL files. `first_index` comes from the name of the oldest file
    /// replayed.
    ///
    /// The entry at the snapshot's index must be in the replayed files, because its term shows whether later
    /// entries conflict with a leader's snapshot.
    pub(super) fn can_skip_older_files(&self, first_index: LogIndex) -> bool {
        let start = self
            .committed_snapshot
            .as_ref()
            .and_then(|start| start.index);
        start.is_some_and(|start| start >= first_index.0)
    }

    /// Validates and returns the recovered Raft state after the last WAL file was replayed.
    pub(super) fn finish(self) -> Result<RecoveredRaftState, WalDamage> {
        let metadata = self.metadata.ok_or(WalDamage::Head)?;
        let snapshot = self.committed_snapshot.ok_or(WalDamage::Contradiction(
            "the WAL has no committed snapshot record to start replay from",
        ))?;
        let start = LogIndex(snapshot.index.unwrap_or(0));
        // Entries are missing between the snapshot and the first one that was found.
        if !self.entries.is_empty() && self.first_index > start.0 + 1 {
            let expected_after = LogIndex(self.last_index_before_gap.max(start.0));
            return Err(WalDamage::IndexGap {
                expected_after,
                found: LogIndex(self.first_index),
            });
        }
        let recovered = RecoveredRaftState {
            metadata,
            hard_state: self.state,
            snapshot,
            entries: self.entries,
        };
        if self.state.commit.unwrap_or(0) > last_index(&recovered).0 {
            return Err(WalDamage::Contradiction(
                "commit index is beyond the last entry in the WAL",
            ));
        }
        Ok(recovered)
    }
}

/// Finds the data of `record`, whose frame was read from `offset`, in the mapped file.
fn mapped_data(
    mapped: &Bytes,
    (offset, frame): (usize, &[u8]),
    record: &RawWalRecord<'_>,
) -> Option<Bytes> {
    if record.kind != WalRecordType::Entry {
        return None;
    }
    let start = offset + (record.data.as_ptr().addr() - frame.as_ptr().addr());
    let end = start + record.data.len();
    (end <= mapped.len()).then(|| mapped.slice(start..end))
}

/// The last entry's index, or the snapshot's if there are no entries.
pub(super) fn last_index(recovered: &RecoveredRaftState) -> LogIndex {
    let last = recovered.entries.last().map(|entry| entry.index);
    LogIndex(last.unwrap_or(recovered.snapshot.index).unwrap_or(0))
}
