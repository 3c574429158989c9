//! The mistakes drill: hosts boot without their volumes, and are wiped, cloned, restored and recovered.
//!
//! The [`world`](crate::world) checks one history in depth. Here there are several with the same IDs, so this drill has
//! its own hosts and checkers, and a coarser clock. A host starts as the server does, with all of its guards, and a
//! supervisor restarts it whenever it exits. The drill knows which history each volume really has, and where each
//! acknowledged write is.

mod boot;
mod checks;
mod host;
mod joining;
mod network;
mod newcomers;
mod old_disks;
mod operator;
mod priorities;
mod process;
mod recovering;
mod repairing;
mod restore_mistakes;
mod restoring;
mod start_checks;
mod two_sites;
mod used_hosts;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kvorum_member::restore::RestoreId;
use kvorum_proto::ids::Moment;

use crate::checkers::Violation;
use crate::event_log::EventLog;
use crate::random::SimRng;
use crate::warnings::{self, Cause};
use crate::world::EventCounts;
use checks::AcknowledgedWrites;
use host::{Host, HostIndex, Settings, Truth, Volume};
use network::Packet;

const TICK: Duration = Duration::from_millis(100);
/// Rounds of messages and disk jobs per tick.
const ROUNDS: u64 = 3;
/// The time in which a cluster must be whole again once nothing stands in its way.
const SETTLE_TICKS: u64 = 300;

/// A cluster, its operator, and an unrelated cluster nearby.
pub(crate) struct Site {
    random: SimRng,
    ticks: u64,
    /// The founders, then the host for clones, then the unrelated cluster.
    hosts: Vec<Host>,
    founders: usize,
    /// Entries between trims of the log. A short log leaves two histories no overlap.
    log_length: u64,
    packets: Vec<Packet>,
    /// The last number that was given to a process, a member or a write.
    serial: u64,
    /// The history that each first request has founded.
    foundings: BTreeMap<Bytes, Truth>,
    /// The histories in which clients may write, with the founders that had published by then.
    open_histories: BTreeSet<(Truth, Vec<u64>)>,
    writes: AcknowledgedWrites,
    /// By the operator's request.
    restores: BTreeMap<u64, start_checks::AgreedRestore>,
    /// The receipts of restores, which outlast the hosts' volumes.
    receipts: BTreeSet<(HostIndex, RestoreId)>,
    priorities: priorities::PriorityDrill,
    /// Whether messages and disk jobs are delayed or lost.
    is_rough: bool,
    has_made_mistakes: bool,
    pub(crate) log: EventLog,
    pub(crate) counts: EventCounts,
    pub(crate) violations: Vec<Violation>,
}

impl Site {
    pub(crate) fn new(seed: u64, keeps_lines: bool) -> Self {
        let mut random = SimRng::new(seed);
        let founders = *random.pick(&[3, 3, 5]);
        let settings = Settings {
            founders: (0..founders).collect(),
            replaces_lost: random.chance(3, 4),
            requires_all_founders: random.chance(1, 4),
            has_separate_wal: random.chance(1, 2),
            is_old_release: random.chance(1, 4),
            ..Settings::default()
        };
        let mut site = Self {
            log_length: *random.pick(&[3, 3, 1_000]),
            random,
            ticks: 0,
            hosts: Vec::new(),
            founders,
            packets: Vec::new(),
            serial: 0x100,
            foundings: BTreeMap::new(),
            open_histories: BTreeSet::new(),
            writes: AcknowledgedWrites::default(),
            restores: BTreeMap::new(),
            receipts: BTreeSet::new(),
            priorities: priorities::PriorityDrill::default(),
            is_rough: true,
            has_made_mistakes: false,
            log: EventLog::new(keeps_lines),
            counts: EventCounts::new(),
            violations: Vec::new(),
        };
        site.note(|| format!("running seed {seed} with {settings:?}"));
        for index in 0..founders + 2 {
            let mut host = Host::new(index, settings.clone(), site.blank_volume());
            host.is_enabled = index < founders;
            site.hosts.push(host);
        }
        let stranger = site.stranger();
        site.hosts[stranger].settings.founders = vec![stranger];
        site.hosts[stranger].settings.replaces_lost = true;
        site.hosts[stranger].settings.is_old_release = false;
        site
    }

    pub(crate) fn run(&mut self) {
        self.run_until_whole("a new cluster must form");
        if self.hosts[0].settings.is_old_release {
            self.upgrade_and_roll_back();
        }
        for _ in 0..self.random.between(1, 3) {
            self.run_for_random(2, 10);
            self.make_mistake();
            self.run_for_random(5, 60);
        }
        self.put_things_right();
        self.add_unfit_newcomer();
    }

    /// The host that only clones run on.
    fn spare(&self) -> HostIndex {
        self.founders
    }

    /// The host of the unrelated cluster.
    fn stranger(&self) -> HostIndex {
        self.founders + 1
    }

    fn run_for_random(&mut self, low: u64, high: u64) {
        let end = self.ticks + self.random.between(low, high);
        self.run_until(|site| site.ticks >= end);
    }

    /// Returns false if [`SETTLE_TICKS`] were not enough.
    fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) -> bool {
        let end = self.ticks + SETTLE_TICKS;
        while self.violations.is_empty() && !is_done(self) {
            if self.ticks == end {
                return false;
            }
            self.tick();
        }
        true
    }

    fn tick(&mut self) {
        self.ticks += 1;
        for host in 0..self.hosts.len() {
            self.supervise(host);
            self.resume_start(host);
            self.step_promotion(host);
            self.ask_peers_at_start(host);
            self.tick_process(host);
        }
        for _ in 0..ROUNDS {
            self.deliver_packets();
            (0..self.hosts.len()).for_each(|host| self.step_process(host));
        }
        self.check_relations();
    }

    fn now(&self) -> Moment {
        Moment(TICK * self.ticks as u32)
    }

    fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    fn blank_volume(&mut self) -> Volume {
        let name = self.next_serial().to_string();
        Volume::blank(self.random.derive_rng(&name))
    }

    fn note(&mut self, text: impl FnOnce() -> String) {
        self.log.write_line(self.now(), text);
    }

    fn count(&mut self, name: &'static str) {
        self.note(|| name.to_owned());
        *self.counts.entry(name).or_default() += 1;
    }

    /// Judges the lines that the host's process has just logged.
    fn check_warnings(&mut self, index: HostIndex) {
        for line in warnings::take_logged() {
            self.note(|| format!("host {index} logs {line}"));
            let is_injected = |cause| match cause {
                // Hosts stop for upgrades too, and the network is rough until the end.
                Cause::SilentVoters | Cause::UnhealthyMembers | Cause::SlowDisk => true,
                Cause::OtherHistory | Cause::Repair | Cause::Restore => self.has_made_mistakes,
                // Hosts are wiped during upgrades too.
                Cause::Replacement => true,
                Cause::OldCopy => self.hosts[index].mounted.is_copy,
                Cause::OldLeader => self.priorities.cut_links.iter().any(|it| it.0 == index),
                _ => false,
            };
            if let Some(violation) = warnings::judge(&line, is_injected) {
                self.violate(violation.property, violation.details);
            }
        }
    }

    fn violate(&mut self, property: &'static str, details: String) {
        self.note(|| format!("VIOLATED {property}: {details}"));
        // Later ones follow from the first.
        if self.violations.is_empty() {
            self.violations.push(Violation { property, details });
        }
    }
}
