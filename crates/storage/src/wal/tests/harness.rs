//! Test harness: drives a WAL with a random workload and models the records that it must recover.

use std::collections::VecDeque;
use std::path::Path;

use kvorum_proto::ids::{ClusterId, LogIndex, MemberId};

use super::super::*;
use crate::vfs::crash_disk::{CrashDisk, CrashTestRng};

/// WAL options with files so small that a short workload spans several.
pub(super) const OPTIONS: WalOptions = WalOptions {
    file_bytes: 4096,
    zero_fill_bytes: 2048,
    max_wals: 3,
};

/// The member of the worked example in `docs/formats/wal.md`.
pub(super) const METADATA: WalMetadata = WalMetadata {
    node: MemberId(0x8e9e_05c5_2164_694d),
    cluster: ClusterId(0xcdf8_1819_4e3a_8c32),
};

#[derive(Clone, Debug)]
enum ModelRecord {
    Entry(Entry),
    State(HardState),
    Snapshot(Snapshot),
}

/// Builds a Raft entry, whose `data` is `None` if `data_bytes` is 0.
pub(super) fn test_entry(term: u64, index: u64, data_bytes: usize) -> Entry {
    Entry {
        r#type: Some(0),
        term: Some(term),
        index: Some(index),
        data: (data_bytes > 0).then(|| {
            (0..data_bytes)
                .map(|at| (at as u8).wrapping_mul(7) ^ index as u8 | 1)
                .collect()
        }),
    }
}

/// A WAL with its pending jobs and its model.
pub(super) struct WalHarness {
    pub(super) log: WriteAheadLog,
    executor: WalExecutor<CrashDisk>,
    background: BackgroundExecutor<CrashDisk>,
    jobs: VecDeque<WalJob>,
    model: WalModel,
}

/// The appended and acknowledged records. Outlives simulated crashes.
#[derive(Clone, Default)]
pub(super) struct WalModel {
    rng: Option<CrashTestRng>,
    records: Vec<ModelRecord>,
    /// Number of records reported durable.
    durable: usize,
    /// For each unacknowledged append: its ticket, the record count after it, and whether it needs a sync.
    unreported: VecDeque<(AppendTicket, usize, bool)>,
    ticket: u64,
    term: u64,
    commit: u64,
    last: u64,
    snapshot: u64,
}

impl WalModel {
    /// The result of replaying the first `count` records.
    fn expected_state_after(&self, count: usize) -> (HardState, Snapshot, Vec<Entry>) {
        let mut state = HardState::default();
        let mut snapshot = Snapshot {
            index: Some(0),
            term: Some(0),
            conf_state: None,
        };
        let mut entries: Vec<Entry> = Vec::new();
        for record in &self.records[..count] {
            match record {
                ModelRecord::Entry(entry) => {
                    entries.retain(|earlier| earlier.index < entry.index);
                    entries.push(entry.clone());
                }
                ModelRecord::State(new) => state = *new,
                ModelRecord::Snapshot(new) => snapshot = new.clone(),
            }
        }
        entries.retain(|entry| entry.index > snapshot.index);
        (state, snapshot, entries)
    }

    /// The recovered state must match a prefix of the appends that includes all durable ones. The model
    /// continues from that prefix.
    pub(super) fn verify_and_adopt_recovered(&mut self, recovered: &RecoveredRaftState) {
        let found = (
            recovered.hard_state,
            recovered.snapshot.clone(),
            recovered.entries.clone(),
        );
        let count = (self.durable..=self.records.len())
            .find(|count| self.expected_state_after(*count) == found)
            .unwrap_or_else(|| {
                panic!(
                    "recovered {:?} {:?} and {} entries up to {:?}; reported durable: {:?}",
                    found.0,
                    found.1,
                    found.2.len(),
                    found.2.last().map(|entry| entry.index),
                    self.expected_state_after(self.durable)
                )
            });
        self.records.truncate(count);
        self.durable = count;
        self.unreported.clear();
        self.ticket = 0;
        self.term = found.0.term.unwrap_or(0).max(1);
        self.commit = found.0.commit.unwrap_or(0);
        self.snapshot = found.1.index.unwrap_or(0);
        self.last = replay::last_index(recovered).0;
        self.term = self
            .term
            .max(found.2.last().map_or(0, |entry| entry.term.unwrap_or(0)));
    }
}

impl WalHarness {
    pub(super) fn create(disk: &CrashDisk, seed: u64) -> Result<Self, WalError> {
        let opened = create(disk, Path::new("/wal"), METADATA, OPTIONS)?;
        let model = WalModel {
            rng: Some(CrashTestRng(seed)),
            term: 1,
            ..WalModel::default()
        };
        Ok(Self::new(opened, model))
    }

    /// Reopens the WAL and checks the recovered state against the model. Creates the WAL if the crash
    /// happened before it existed.
    pub(super) fn open(disk: &CrashDisk, mut model: WalModel) -> Result<Self, WalError> {
        if !exists(disk, Path::new("/wal"))? {
            assert_eq!(model.durable, 0, "WAL with acknowledged records is missing");
            return Self::create(disk, 1);
        }
        let before = read(disk, Path::new("/wal"))?;
        let opened = open(disk, Path::new("/wal"), OPTIONS)?;
        assert_eq!(
            before, opened.recovered,
            "reading and opening see the same log"
        );
        model.verify_and_adopt_recovered(&opened.recovered);
        Ok(Self::new(opened, model))
    }

    fn new(opened: OpenWal<CrashDisk>, model: WalModel) -> Self {
        let OpenWal {
            log,
            executor,
            background,
            ..
        } = opened;
        let mut wal = Self {
            log,
            executor,
            background,
            jobs: VecDeque::new(),
            model,
        };
        wal.process_outputs();
        wal
    }

    pub(super) fn into_model(self) -> WalModel {
        self.model
    }

    pub(super) fn counters(&self) -> WalCounters {
        self.executor.counters()
    }

    pub(super) fn all_appends_acknowledged(&self) -> bool {
        self.model.unreported.is_empty()
    }

    /// Makes one random WAL append or runs one pending disk job.
    pub(super) fn random_step(&mut self) -> Result<(), WalError> {
        let mut rng = self.model.rng.take().unwrap_or(CrashTestRng(1));
        match rng.next_below(12) {
            0..=2 => self.append_entries(1 + rng.next_below(3) as u64, rng.next_below(700)),
            3 => {
                self.model.last -=
                    rng.next_below((self.model.last - self.model.commit) as usize + 1) as u64;
                self.model.term += 1;
                self.append_entries(1, rng.next_below(20));
            }
            4 => self.commit_all(),
            5 => {
                self.append_snapshot();
                if rng.next_below(2) == 0 {
                    self.run_all_jobs()?;
                    self.release_entries_through_snapshot();
                }
            }
            6..=11 => {
                if !self.jobs.is_empty() {
                    let choice = rng.next_below(self.jobs.len());
                    self.run_job(choice)?;
                }
            }
            _ => unreachable!("random number is below 12"),
        }
        self.model.rng = Some(rng);
        Ok(())
    }

    pub(super) fn append_entries(&mut self, count: u64, data_bytes: usize) {
        let model = &mut self.model;
        let entries: Vec<_> = (1..=count)
            .map(|number| test_entry(model.term, model.last + number, data_bytes))
            .collect();
        model.last += count;
        let state = HardState {
            term: Some(model.term),
            vote: Some(METADATA.node.0),
            commit: Some(model.commit),
        };
        self.append(Some(state), entries);
    }

    pub(super) fn commit_all(&mut self) {
        let model = &mut self.model;
        model.commit = model.last;
        let state = HardState {
            term: Some(model.term),
            vote: Some(METADATA.node.0),
            commit: Some(model.commit),
        };
        self.append(Some(state), Vec::new());
    }

    pub(super) fn append_snapshot(&mut self) {
        let model = &mut self.model;
        if model.commit == model.snapshot {
            return;
        }
        model.snapshot = model.commit;
        let snapshot = Snapshot {
            index: Some(model.commit),
            term: Some(model.term),
            conf_state: None,
        };
        model.records.push(ModelRecord::Snapshot(snapshot.clone()));
        let ticket = self.issue_ticket(true);
        self.log.append_snapshot(ticket, &snapshot, None);
        self.process_outputs();
    }

    /// Lets the WAL drop the entries up to the snapshot, whose record must have been acknowledged.
    pub(super) fn release_entries_through_snapshot(&mut self) {
        assert!(self.all_appends_acknowledged());
        self.log
            .release_entries_through(LogIndex(self.model.snapshot));
        self.process_outputs();
    }

    pub(super) fn set_disk_space_low(&mut self) {
        self.log.set_disk_space_low(true);
        self.process_outputs();
    }

    pub(super) fn flush(&mut self) {
        self.log.flush();
        self.process_outputs();
    }

    pub(super) fn run_all_jobs(&mut self) -> Result<(), WalError> {
        while !self.jobs.is_empty() {
            self.run_job(0)?;
        }
        Ok(())
    }

    fn append(&mut self, hard_state: Option<HardState>, entries: Vec<Entry>) {
        let durable = !entries.is_empty();
        self.model
            .records
            .extend(entries.iter().cloned().map(ModelRecord::Entry));
        self.model
            .records
            .extend(hard_state.map(ModelRecord::State));
        let ticket = self.issue_ticket(durable);
        self.log.append(WalAppend {
            ticket,
            hard_state,
            entries,
            must_sync: false,
        });
        self.process_outputs();
    }

    fn issue_ticket(&mut self, durable: bool) -> AppendTicket {
        self.model.ticket += 1;
        let ticket = AppendTicket(self.model.ticket);
        self.model
            .unreported
            .push_back((ticket, self.model.records.len(), durable));
        ticket
    }

    fn run_job(&mut self, choice: usize) -> Result<(), WalError> {
        let job = self.jobs.remove(choice).unwrap();
        match job.lane() {
            WalJobLane::Foreground => self.executor.run(&job)?,
            WalJobLane::Background => self.background.run(&job)?,
        }
        self.log.on_job_done(job.id);
        self.process_outputs();
        Ok(())
    }

    fn process_outputs(&mut self) {
        while let Some(output) = self.log.take_output() {
            match output {
                WalOutput::Job(job) => self.jobs.push_back(job),
                WalOutput::Persisted(reported) => {
                    let model = &mut self.model;
                    while let Some((_, records, durable)) = model
                        .unreported
                        .pop_front_if(|(ticket, ..)| *ticket <= reported)
                    {
                        if durable {
                            model.durable = records;
                        }
                    }
                }
            }
        }
        assert!(self.jobs.len() <= 2, "at most one job per lane");
        self.log.check_invariants();
    }
}
