//! Test harness: drives a WAL with a random workload and models the records that it must recover.

use std::collections::VecDeque;
use std::path::Path;

use kvorum_proto::ids::{ClusterId, LogIndex, MemberId};

use super::super::*;
use crate::vfs::crash_disk::{CrashDisk, Dice};

/// Small enough that a short workload spans several files.
pub(super) const OPTIONS: Options = Options {
    segment_bytes: 4096,
    ahead_bytes: 2048,
    max_wals: 3,
};

/// The member of the worked example in `docs/formats/wal.md`.
pub(super) const METADATA: Metadata = Metadata {
    node: MemberId(0x8e9e_05c5_2164_694d),
    cluster: ClusterId(0xcdf8_1819_4e3a_8c32),
};

#[derive(Clone, Debug)]
enum Record {
    Entry(Entry),
    State(HardState),
    Snapshot(Snapshot),
}

/// `data` is `None` if `data_bytes` is 0.
pub(super) fn entry(term: u64, index: u64, data_bytes: usize) -> Entry {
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
pub(super) struct History {
    log: Log,
    executor: Executor<CrashDisk>,
    background: BackgroundExecutor<CrashDisk>,
    jobs: VecDeque<Job>,
    memory: Memory,
}

/// The appended and acknowledged records. Outlives simulated crashes.
#[derive(Clone, Default)]
pub(super) struct Memory {
    dice: Option<Dice>,
    records: Vec<Record>,
    /// Number of records reported durable.
    durable: usize,
    /// For each unacknowledged append: its ticket, the record count after it, and whether it needs a sync.
    unreported: VecDeque<(Ticket, usize, bool)>,
    ticket: u64,
    term: u64,
    commit: u64,
    last: u64,
    snapshot: u64,
}

impl Memory {
    /// The result of replaying the first `count` records.
    fn expected(&self, count: usize) -> (HardState, Snapshot, Vec<Entry>) {
        let mut state = HardState::default();
        let mut snapshot = Snapshot {
            index: Some(0),
            term: Some(0),
            conf_state: None,
        };
        let mut entries: Vec<Entry> = Vec::new();
        for record in &self.records[..count] {
            match record {
                Record::Entry(entry) => {
                    entries.retain(|earlier| earlier.index < entry.index);
                    entries.push(entry.clone());
                }
                Record::State(new) => state = *new,
                Record::Snapshot(new) => snapshot = new.clone(),
            }
        }
        entries.retain(|entry| entry.index > snapshot.index);
        (state, snapshot, entries)
    }

    /// The recovered state must match a prefix of the appends that includes all durable ones. The model
    /// continues from that prefix.
    pub(super) fn accept(&mut self, recovered: &Recovered) {
        let found = (
            recovered.hard_state,
            recovered.snapshot.clone(),
            recovered.entries.clone(),
        );
        let count = (self.durable..=self.records.len())
            .find(|count| self.expected(*count) == found)
            .unwrap_or_else(|| {
                panic!(
                    "recovered {:?} {:?} and {} entries up to {:?}; reported durable: {:?}",
                    found.0,
                    found.1,
                    found.2.len(),
                    found.2.last().map(|entry| entry.index),
                    self.expected(self.durable)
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

impl History {
    pub(super) fn create(disk: &CrashDisk, seed: u64) -> Result<Self, WalError> {
        let opened = create(disk, Path::new("/wal"), METADATA, OPTIONS)?;
        let model = Memory {
            dice: Some(Dice(seed)),
            term: 1,
            ..Memory::default()
        };
        Ok(Self::new(opened, model))
    }

    /// Creates the WAL if the crash happened before it existed.
    pub(super) fn open(disk: &CrashDisk, mut model: Memory) -> Result<Self, WalError> {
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
        model.accept(&opened.recovered);
        Ok(Self::new(opened, model))
    }

    fn new(opened: Opened<CrashDisk>, model: Memory) -> Self {
        let Opened {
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
            memory: model,
        };
        wal.take_outputs();
        wal
    }

    pub(super) fn into_memory(self) -> Memory {
        self.memory
    }

    pub(super) fn counts(&self) -> Counts {
        self.executor.counts()
    }

    pub(super) fn all_reported(&self) -> bool {
        self.memory.unreported.is_empty()
    }

    /// One random append or job.
    pub(super) fn step(&mut self) -> Result<(), WalError> {
        let mut rng = self.memory.dice.take().unwrap_or(Dice(1));
        match rng.below(12) {
            0..=2 => self.append_entries(1 + rng.below(3) as u64, rng.below(700)),
            3 => {
                self.memory.last -=
                    rng.below((self.memory.last - self.memory.commit) as usize + 1) as u64;
                self.memory.term += 1;
                self.append_entries(1, rng.below(20));
            }
            4 => self.commit_all(),
            5 => {
                self.snapshot();
                if rng.below(2) == 0 {
                    self.run_all()?;
                    self.release();
                }
            }
            6..=11 => {
                if !self.jobs.is_empty() {
                    let choice = rng.below(self.jobs.len());
                    self.run(choice)?;
                }
            }
            _ => unreachable!("random number is below 12"),
        }
        self.memory.dice = Some(rng);
        Ok(())
    }

    pub(super) fn append_entries(&mut self, count: u64, data_bytes: usize) {
        let model = &mut self.memory;
        let entries: Vec<_> = (1..=count)
            .map(|number| entry(model.term, model.last + number, data_bytes))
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
        let model = &mut self.memory;
        model.commit = model.last;
        let state = HardState {
            term: Some(model.term),
            vote: Some(METADATA.node.0),
            commit: Some(model.commit),
        };
        self.append(Some(state), Vec::new());
    }

    pub(super) fn snapshot(&mut self) {
        let model = &mut self.memory;
        if model.commit == model.snapshot {
            return;
        }
        model.snapshot = model.commit;
        let snapshot = Snapshot {
            index: Some(model.commit),
            term: Some(model.term),
            conf_state: None,
        };
        model.records.push(Record::Snapshot(snapshot.clone()));
        let ticket = self.ticket(true);
        self.log.append_snapshot(ticket, &snapshot, None);
        self.take_outputs();
    }

    /// The snapshot record must have been acknowledged.
    pub(super) fn release(&mut self) {
        assert!(self.all_reported());
        self.log.release(LogIndex(self.memory.snapshot));
        self.take_outputs();
    }

    pub(super) fn set_short(&mut self) {
        self.log.set_short(true);
        self.take_outputs();
    }

    pub(super) fn flush(&mut self) {
        self.log.flush();
        self.take_outputs();
    }

    pub(super) fn run_all(&mut self) -> Result<(), WalError> {
        while !self.jobs.is_empty() {
            self.run(0)?;
        }
        Ok(())
    }

    fn append(&mut self, hard_state: Option<HardState>, entries: Vec<Entry>) {
        let durable = !entries.is_empty();
        self.memory
            .records
            .extend(entries.iter().cloned().map(Record::Entry));
        self.memory.records.extend(hard_state.map(Record::State));
        let ticket = self.ticket(durable);
        self.log.append(Append {
            ticket,
            hard_state,
            entries,
            must_sync: false,
        });
        self.take_outputs();
    }

    fn ticket(&mut self, durable: bool) -> Ticket {
        self.memory.ticket += 1;
        let ticket = Ticket(self.memory.ticket);
        self.memory
            .unreported
            .push_back((ticket, self.memory.records.len(), durable));
        ticket
    }

    fn run(&mut self, choice: usize) -> Result<(), WalError> {
        let job = self.jobs.remove(choice).unwrap();
        match job.lane() {
            Lane::Foreground => self.executor.run(&job)?,
            Lane::Background => self.background.run(&job)?,
        }
        self.log.done(job.id);
        self.take_outputs();
        Ok(())
    }

    fn take_outputs(&mut self) {
        while let Some(output) = self.log.take_output() {
            match output {
                Output::Job(job) => self.jobs.push_back(job),
                Output::Persisted(reported) => {
                    let model = &mut self.memory;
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
