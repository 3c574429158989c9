//! WAL replay.
//!
//! [`Replay`] takes whole files, oldest first. It verifies the checksum chain and collects the entries. An
//! entry with an existing index replaces the tail.
//!
//! No checksum covers the record type, so records are also rejected if they contradict earlier ones: a
//! decreasing term or commit index, an entry at or below the commit index, or a commit index beyond the last
//! entry.

use std::path::Path;

use kvorum_proto::ids::LogIndex;
use kvorum_proto::raftpb::{Entry, HardState};
use kvorum_proto::walpb::Snapshot;

use super::error::{Damage, WalError};
use super::frame::{self, Kind, Metadata, Next, Record};
use super::{Recovered, tear};

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Found {
    pub(super) offset: usize,
    pub(super) damage: Damage,
}

impl Found {
    pub(super) fn at(self, file: &Path) -> WalError {
        WalError::Damaged {
            file: file.to_owned(),
            offset: self.offset as u64,
            damage: self.damage,
        }
    }
}

/// The end of the last file.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Tail {
    /// Where the valid bytes end.
    pub(super) offset: usize,
    /// Checksum of the last valid record.
    pub(super) crc: u32,
    /// Whether groups in this file begin with a checksum record.
    pub(super) marked: bool,
    /// 0 in a file without group markers.
    pub(super) group: usize,
    /// Set if a torn tail follows `offset`.
    pub(super) torn: Option<Damage>,
}

/// Accumulates the Raft state from WAL files.
#[derive(Debug)]
pub(super) struct Replay {
    crc: u32,
    metadata: Option<Metadata>,
    state: HardState,
    /// The newest snapshot that is known to be committed.
    start: Option<Snapshot>,
    /// Later snapshots that the commit index has not reached.
    uncommitted: Vec<Snapshot>,
    /// Index of the first of `entries`.
    first: u64,
    /// Consecutive entries. A jump in the index restarts the list, and `finish` checks that a snapshot covers
    /// the gap.
    entries: Vec<Entry>,
    /// For the error message.
    before_run: u64,
}

/// Where and why the scan of one file ended.
struct Stop {
    offset: usize,
    marked: bool,
    group: usize,
    /// Records seen in this file.
    records: usize,
    damage: Option<Damage>,
}

impl Replay {
    pub(super) fn new() -> Self {
        Self {
            crc: 0,
            metadata: None,
            state: HardState::default(),
            start: None,
            uncommitted: Vec::new(),
            first: 0,
            entries: Vec::new(),
            before_run: 0,
        }
    }

    /// Any file but the last was synced before its successor was created, so it cannot be torn.
    pub(super) fn full_file(&mut self, file: &[u8]) -> Result<(), Found> {
        let scan = self.records(file)?;
        match scan.damage {
            Some(damage) => Err(Found {
                offset: scan.offset,
                damage,
            }),
            None => Ok(()),
        }
    }

    /// The last file may have a torn tail.
    pub(super) fn last_file(&mut self, file: &[u8]) -> Result<Tail, Found> {
        let Stop {
            offset,
            marked,
            group,
            records,
            damage,
        } = self.records(file)?;
        let torn = match damage {
            Some(damage) => {
                // The head cannot be torn: it is synced before the file is renamed.
                let torn = if records < 2 {
                    Err(damage)
                } else {
                    tear::judge(file, offset, marked, damage)
                };
                Some(torn.map_err(|damage| Found { offset, damage })?)
            }
            None => None,
        };
        Ok(Tail {
            offset,
            crc: self.crc,
            marked,
            group,
            torn,
        })
    }

    /// Applies records up to the end of the file or the first invalid frame.
    ///
    /// # Errors
    ///
    /// If a record has a valid checksum but impossible contents, which no crash can explain.
    fn records(&mut self, file: &[u8]) -> Result<Stop, Found> {
        let mut scan = Stop {
            offset: 0,
            marked: false,
            group: 0,
            records: 0,
            damage: None,
        };
        loop {
            let offset = scan.offset;
            let (record, end) = match frame::read(file, offset) {
                Next::Record { record, end } => (record, end),
                Next::End if scan.records < 2 => {
                    return Err(Found {
                        offset,
                        damage: Damage::Head,
                    });
                }
                Next::End => {
                    let clean = file[offset..].iter().all(|byte| *byte == 0);
                    scan.damage = (!clean).then_some(Damage::AfterEnd);
                    return Ok(scan);
                }
                Next::Damaged(damage) => {
                    scan.damage = Some(damage);
                    return Ok(scan);
                }
            };
            if let Err(damage) = self.check(&record) {
                scan.damage = Some(damage);
                return Ok(scan);
            }
            let head = [Kind::Crc, Kind::Metadata];
            if head
                .get(scan.records)
                .is_some_and(|kind| *kind != record.kind)
            {
                return Err(Found {
                    offset,
                    damage: Damage::Head,
                });
            }
            self.apply(&record)
                .map_err(|damage| Found { offset, damage })?;
            if record.kind == Kind::Crc {
                scan.marked |= offset > 0;
                scan.group = offset;
                // A snapshot record is committed within its group. If a crash tore the group between the two, the
                // snapshot was discarded at the next start, and a later commit index must not revive its record.
                if offset > 0 {
                    self.uncommitted.clear();
                }
            }
            scan.records += 1;
            scan.offset = end;
        }
    }

    /// The first checksum record seeds the chain.
    fn check(&mut self, record: &Record<'_>) -> Result<(), Damage> {
        let expected = match record.kind {
            Kind::Crc if self.crc == 0 => record.crc,
            Kind::Crc => self.crc,
            Kind::Metadata | Kind::Entry | Kind::State | Kind::Snapshot => {
                crc32c::crc32c_append(self.crc, record.data)
            }
        };
        if record.crc != expected {
            return Err(Damage::Checksum {
                expected,
                found: record.crc,
            });
        }
        self.crc = expected;
        Ok(())
    }

    fn apply(&mut self, record: &Record<'_>) -> Result<(), Damage> {
        match record.kind {
            Kind::Crc => Ok(()),
            Kind::Metadata => self.metadata(frame::metadata(record.data)?),
            Kind::Entry => self.entry(frame::entry(record.data)?),
            Kind::State => self.state(frame::state(record.data)?),
            Kind::Snapshot => {
                self.uncommitted.push(frame::snapshot(record.data)?);
                self.settle_snapshots(false);
                Ok(())
            }
        }
    }

    fn metadata(&mut self, metadata: Metadata) -> Result<(), Damage> {
        match self.metadata {
            Some(known) if known != metadata => Err(Damage::Metadata),
            Some(_) | None => {
                self.metadata = Some(metadata);
                Ok(())
            }
        }
    }

    fn entry(&mut self, entry: Entry) -> Result<(), Damage> {
        let index = entry.index.unwrap_or(0);
        if index <= self.commit() {
            return Err(Damage::Contradiction(
                "entry overwrites a committed index",
            ));
        }
        let next = self.first + self.entries.len() as u64;
        if !self.entries.is_empty() && (self.first..=next).contains(&index) {
            self.entries.truncate((index - self.first) as usize);
        } else {
            self.before_run = next.saturating_sub(1);
            self.entries.clear();
            self.first = index;
        }
        if self
            .entries
            .last()
            .is_some_and(|before| before.term > entry.term)
        {
            return Err(Damage::Contradiction(
                "entry has a lower term than the previous entry",
            ));
        }
        self.entries.push(entry);
        Ok(())
    }

    fn state(&mut self, state: HardState) -> Result<(), Damage> {
        if state.term.unwrap_or(0) < self.state.term.unwrap_or(0) {
            return Err(Damage::Contradiction("term decreased"));
        }
        if state.commit.unwrap_or(0) < self.commit() {
            return Err(Damage::Contradiction("commit index decreased"));
        }
        self.state = state;
        self.settle_snapshots(true);
        Ok(())
    }

    fn commit(&self) -> u64 {
        self.state.commit.unwrap_or(0)
    }

    /// A snapshot takes effect once it is committed, and the entries up to it are dropped.
    ///
    /// A snapshot that was ahead of the commit index came from a leader. If its term conflicts with the local
    /// entry at its index, this log had diverged, and the later entries are dropped too.
    fn settle_snapshots(&mut self, from_leader: bool) {
        let commit = self.commit();
        let is_committed = |snapshot: &Snapshot| snapshot.index.unwrap_or(0) <= commit;
        for snapshot in self
            .uncommitted
            .extract_if(.., |snapshot| is_committed(snapshot))
        {
            if self
                .start
                .as_ref()
                .is_none_or(|start| start.index <= snapshot.index)
            {
                let position = snapshot.index.unwrap_or(0).checked_sub(self.first);
                let entry = position.and_then(|position| self.entries.get(position as usize));
                if from_leader && entry.is_some_and(|entry| entry.term != snapshot.term) {
                    self.entries.clear();
                }
                self.start = Some(snapshot);
            }
        }
        if let Some(start) = &self.start {
            self.drop_entries(start.index.unwrap_or(0));
        }
    }

    fn drop_entries(&mut self, index: u64) {
        let count = (index + 1)
            .saturating_sub(self.first)
            .min(self.entries.len() as u64);
        self.entries.drain(..count as usize);
        self.first += count;
    }

    /// `first_index` comes from the name of the oldest file replayed.
    ///
    /// The entry at the snapshot's index must be in the replayed files, because its term shows whether later
    /// entries conflict with a leader's snapshot.
    pub(super) fn needs_nothing_before(&self, first_index: LogIndex) -> bool {
        let start = self.start.as_ref().and_then(|start| start.index);
        start.is_some_and(|start| start >= first_index.0)
    }

    /// Validates and returns the state after the last file.
    pub(super) fn finish(self) -> Result<Recovered, Damage> {
        let metadata = self.metadata.ok_or(Damage::Head)?;
        let snapshot = self.start.ok_or(Damage::Contradiction(
            "no committed snapshot record to start from",
        ))?;
        let start = LogIndex(snapshot.index.unwrap_or(0));
        if !self.entries.is_empty() && self.first > start.0 + 1 {
            let expected_after = LogIndex(self.before_run.max(start.0));
            return Err(Damage::IndexGap {
                expected_after,
                found: LogIndex(self.first),
            });
        }
        let recovered = Recovered {
            metadata,
            hard_state: self.state,
            snapshot,
            entries: self.entries,
        };
        if self.state.commit.unwrap_or(0) > last_index(&recovered).0 {
            return Err(Damage::Contradiction(
                "commit index is beyond the last entry",
            ));
        }
        Ok(recovered)
    }
}

/// The last entry's index, or the snapshot's if there are no entries.
pub(super) fn last_index(recovered: &Recovered) -> LogIndex {
    let last = recovered.entries.last().map(|entry| entry.index);
    LogIndex(last.unwrap_or(recovered.snapshot.index).unwrap_or(0))
}
