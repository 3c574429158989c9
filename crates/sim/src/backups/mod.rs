//! The backups drill: clones, old disks, restores, wrong clocks, late listings, damaged objects, and full or vanishing folders.
//!
//! The [`world`](crate::world) restores real states from one history. Retention needs minutes and several histories, so
//! here the shippers get their entries from a tree of made-up logs, and the checkers know every path through it.

mod checks;
mod faults;
mod histories;
mod host;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvorum_backup::{ChainId, ObjectName, Policy};
use kvorum_proto::ids::Moment;

use crate::bucket::SimBucket;
use crate::checkers::Violation;
use crate::event_log::EventLog;
use crate::random::SimRng;
use crate::warnings::{self, Cause};
use crate::world::EventCounts;
use host::Host;

const TICK: Duration = Duration::from_millis(500);

/// Identifies an entry, and so the whole log up to it.
type EntryId = usize;

#[derive(Clone, Copy)]
struct LoggedEntry {
    parent: EntryId,
    index: u64,
    term: u64,
    revision: i64,
    at: Moment,
}

/// A cluster that ships to one bucket, and the copies of it.
pub(crate) struct BackupSite {
    random: SimRng,
    now: Moment,
    policy: Policy,
    entries: Vec<LoggedEntry>,
    /// The committed entries of each cluster, by index.
    logs: Vec<Vec<EntryId>>,
    /// The history of each log. A copy of a disk has that of its original.
    histories: Vec<u64>,
    /// The history of each chain that has had a base.
    chain_histories: BTreeMap<ChainId, u64>,
    /// The histories that a restore or a recovery has named as its predecessor.
    followed: BTreeSet<u64>,
    /// Whether there may be two logs that no record orders.
    may_ask: bool,
    /// The log of the real cluster.
    real: usize,
    /// The last entries of real clusters that were lost.
    lost_ends: Vec<EntryId>,
    hosts: Vec<Host>,
    bucket: SimBucket,
    /// Where uploads go while a network disk is not mounted.
    local_disk: Option<SimBucket>,
    /// The entries of each log object, and the one that each base ends with.
    contents: BTreeMap<ObjectName, Vec<EntryId>>,
    listing_delay: Duration,
    is_bucket_down: bool,
    is_bucket_full: bool,
    is_idle: bool,
    /// Whether some reads fail, or come with other bytes.
    spoils_replies: bool,
    /// By when the members must have noticed the last damage.
    damage_deadline: Moment,
    /// When objects last vanished, or could not be looked for.
    last_loss: Option<Moment>,
    /// Whether anything has happened that may look like a second history.
    may_have_forks: bool,
    has_had_fault: bool,
    pub(crate) log: EventLog,
    pub(crate) counts: EventCounts,
    pub(crate) violations: Vec<Violation>,
}

impl BackupSite {
    pub(crate) fn new(seed: u64, keeps_lines: bool) -> Self {
        let mut random = SimRng::new(seed);
        let keep = Duration::from_secs(*random.pick(&[0, 40, 40]));
        let policy = Policy::new(TICK, keep);
        let policy = *random.pick(&[policy, policy, policy.for_folder()]);
        let founding = LoggedEntry {
            parent: 0,
            index: 0,
            term: 2,
            revision: 1,
            at: Moment::default(),
        };
        Self {
            hosts: (1..=*random.pick(&[1, 1, 2, 3])).map(Host::new).collect(),
            listing_delay: Duration::from_secs(*random.pick(&[0, 0, 0, 1, 4, 40])),
            random,
            now: Moment::default(),
            policy,
            entries: vec![founding],
            logs: vec![vec![0]],
            histories: vec![0],
            chain_histories: BTreeMap::new(),
            followed: BTreeSet::new(),
            may_ask: false,
            real: 0,
            lost_ends: Vec::new(),
            bucket: SimBucket::default(),
            local_disk: None,
            contents: BTreeMap::new(),
            is_bucket_down: false,
            is_bucket_full: false,
            is_idle: false,
            spoils_replies: false,
            damage_deadline: Moment::default(),
            last_loss: None,
            may_have_forks: false,
            has_had_fault: false,
            log: EventLog::new(keeps_lines),
            counts: EventCounts::new(),
            violations: Vec::new(),
        }
    }

    pub(crate) fn run(&mut self) {
        let (keep, delay) = (self.policy.keep, self.listing_delay);
        self.note(|| format!("keeping {keep:?}, with listings {delay:?} late"));
        (0..self.hosts.len()).for_each(|host| self.start(host));
        let faults = self.random.between(1, 3);
        for _ in 0..faults {
            self.run_for(5, 70);
            self.is_idle = self.random.chance(1, 4);
            self.has_had_fault = true;
            self.inject_fault();
        }
        self.is_idle = false;
        self.run_for(200, 200);
        self.check_end(faults);
        self.check_selection();
    }

    /// Runs for a number of seconds between the two.
    fn run_for(&mut self, low: u64, high: u64) {
        let end = self.now + Duration::from_secs(self.random.between(low, high));
        while self.now < end && self.violations.is_empty() {
            self.now = self.now + TICK;
            for log in 0..self.logs.len() {
                let is_idle = self.is_idle && log == self.real;
                if self.is_serving(log) && !is_idle && self.random.chance(1, 3) {
                    self.append(log, (0, 1));
                }
            }
            (0..self.hosts.len()).for_each(|host| self.step(host));
            self.check_warnings();
            if self.now.0.as_millis().is_multiple_of(2_000) {
                self.check_ages();
            }
        }
    }

    fn check_warnings(&mut self) {
        for line in warnings::take_logged() {
            self.note(|| format!("a host logs {line}"));
            let is_injected = |cause| match cause {
                Cause::BackupGap => self.has_had_fault || !self.listing_delay.is_zero(),
                Cause::OtherHistory => self.may_have_forks,
                _ => false,
            };
            if let Some(violation) = warnings::judge(&line, is_injected) {
                self.violate(violation.property, violation.details);
            }
        }
    }

    fn is_serving(&self, log: usize) -> bool {
        self.hosts
            .iter()
            .any(|it| it.log == log && it.process.is_some())
    }

    /// Commits an entry that raises term and revision by this much.
    fn append(&mut self, log: usize, (terms, revisions): (u64, i64)) {
        let parent = *self.logs[log]
            .last()
            .expect("a log begins with its founding");
        let last = self.entries[parent];
        self.logs[log].push(self.entries.len());
        self.entries.push(LoggedEntry {
            parent,
            index: last.index + 1,
            term: last.term + terms,
            revision: last.revision + revisions,
            at: self.now,
        });
    }

    fn note(&mut self, text: impl FnOnce() -> String) {
        self.log.write_line(self.now, text);
    }

    fn count(&mut self, name: &'static str) {
        self.note(|| name.to_owned());
        *self.counts.entry(name).or_default() += 1;
    }

    fn violate(&mut self, property: &'static str, details: String) {
        self.note(|| format!("VIOLATED {property}: {details}"));
        // Later ones follow from the first.
        if self.violations.is_empty() {
            self.violations.push(Violation { property, details });
        }
    }
}
