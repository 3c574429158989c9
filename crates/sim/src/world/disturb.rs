//! Fault injection, process crashes and restarts.
//!
//! - A kill keeps the page cache, and peers see closed connections. After a power loss they see nothing.
//! - Disks fail at any call, fill up, hang for up to 12 s, or ignore syncs until the power fails.
//! - Processes pause for up to 6 s. Clocks drift, jump ahead by up to 3 s, or stop with their machine.
//! - Partitions isolate the leader or a group, work one way only, or flap.
//!
//! To add a fault, add a case here or a variant in `disk`, a name in `faults.rs`, and a minimum count in
//! `tests/seeds.rs`.

use std::time::Duration;

use kvorum_member::checkpoint::OpenError;
use kvorum_member::core::Input;
use kvorum_proto::ids::{LogIndex, Moment};
use kvorum_storage::checkpoint::StateError;
use kvorum_storage::wal::WalError;

use super::node::Place;
use super::process::{Process, Start, StartError};
use super::transfer::Incoming;
use super::{Event, FAULTS, Weather, World};
use crate::disk::Fault;

/// On average, the process pauses once in this many state machine steps.
const STALL_ONE_IN: u64 = 20_000;

impl World {
    pub(super) fn plan_disturbance(&mut self) {
        let (low, high) = self.mix.fault_gap_millis;
        let delay = Duration::from_millis(self.weather.between(low, high));
        self.plan(delay, Event::Disturb);
    }

    pub(super) fn disturb(&mut self) {
        if self.is_resting {
            return;
        }
        if !self.mix.disturbs {
            return self.kill_for(0, "killed");
        }
        self.plan_disturbance();
        let node_index = self.weather.below(self.nodes.len() as u64) as Place;
        if !self.strikes(node_index) {
            return;
        }
        let kinds = match (self.mix.weather, self.nodes.len()) {
            (Weather::Quiet, _) => 1,
            (_, 1) => 14,
            _ => 26,
        };
        match self.weather.below(kinds) {
            kind @ 14.. => self.disturb_network(node_index, kind),
            kind => self.disturb_member(node_index, kind),
        }
    }

    /// Numbers the next fault. Returns false if the shrinker skips it or it exceeds the fault budget.
    pub(super) fn strikes(&mut self, node_index: Place) -> bool {
        let number = self.disturbances;
        self.disturbances += 1;
        self.count("disturbances");
        let is_too_much = self.is_too_much(node_index);
        if is_too_much {
            self.count("faults skipped to keep a quorum");
        }
        !is_too_much && !self.mix.left_out.contains(&number)
    }

    /// Rejects four in five faults that would cost the quorum, because a cluster without one exercises little
    /// code.
    fn is_too_much(&mut self, node_index: Place) -> bool {
        let here = self.nodes.iter().filter(|node| !node.is_gone);
        let minority = (here.count().max(1) - 1) / 2;
        let now = self.now;
        let impaired = (0..self.nodes.len())
            .filter(|other| *other != node_index && !self.nodes[*other].is_gone)
            .filter(|other| self.nodes[*other].is_impaired(now) || self.is_apart(*other))
            .count();
        let is_over = impaired + 1 > minority && self.nodes.len() > 1;
        is_over && self.weather.chance(4, 5)
    }

    fn is_apart(&self, node_index: Place) -> bool {
        (0..self.nodes.len()).any(|other| self.is_cut(node_index, other) || self.is_cut(other, node_index))
    }

    fn disturb_member(&mut self, node_index: Place, kind: u64) {
        let call = self.nodes[node_index].disk.calls() + self.weather.below(30);
        match kind {
            0 | 1 => self.kill_for(node_index, "killed"),
            2 => {
                self.nodes[node_index].disk.crash();
                self.lose_power(node_index);
            }
            3 | 4 => self.plan_fault(node_index, call, Fault::CrashBefore),
            5 | 6 => self.plan_fault(node_index, call, Fault::CrashAfter),
            7 | 8 => self.plan_fault(node_index, call, Fault::Fail),
            9 => {
                let free_bytes = self.weather.below(6_000);
                let disk = &self.nodes[node_index].disk;
                disk.set_capacity(disk.used_bytes() + free_bytes);
                self.log.line(self.now, || {
                    format!("member {node_index}: {free_bytes} bytes are left on the disk")
                });
                let delay = Duration::from_millis(self.weather.between(100, 4_000));
                self.plan(delay, Event::FreeDisk { place: node_index });
            }
            12 => self.put_clock_ahead(node_index),
            13 => self.suspend(node_index),
            _ => {
                let hang = Duration::from_millis(self.weather.between(100, 12_000));
                self.log.line(self.now, || {
                    format!("member {node_index}: the next disk job hangs for {hang:?}")
                });
                self.nodes[node_index].hang = Some(hang);
            }
        }
    }

    fn disturb_network(&mut self, node_index: Place, kind: u64) {
        let until = self.now + Duration::from_millis(self.weather.between(50, 6_000));
        let others = || (0..self.nodes.len()).filter(move |other| *other != node_index);
        let others: Vec<Place> = others().collect();
        match kind {
            14..17 => {
                let leader = self.leader();
                let isolated = leader.unwrap_or(node_index);
                self.tell_of_fault(isolated, "is isolated", "leaders isolated");
                self.part(&[isolated], until);
            }
            17 | 18 => {
                let side: Vec<Place> = others
                    .into_iter()
                    .filter(|_| self.weather.chance(1, 2))
                    .chain([node_index])
                    .collect();
                self.tell_of_fault(node_index, "and some others are cut off", "partitions");
                self.part(&side, until);
            }
            19 => {
                self.tell_of_fault(node_index, "cannot receive", "inbound partitions");
                for other in others {
                    self.cut(other, node_index, until);
                }
            }
            20 => {
                self.tell_of_fault(node_index, "cannot send", "outbound partitions");
                for other in others {
                    self.cut(node_index, other, until);
                }
            }
            21 => {
                let other = *self.weather.pick(&others);
                self.tell_of_fault(node_index, "has a link that flaps", "flapping links");
                self.flap((node_index, other), 12);
            }
            22 => {
                self.tell_of_fault(node_index, "is slow", "slow members");
                self.nodes[node_index].slow_until = until;
            }
            23 => {
                self.tell_of_fault(node_index, "loses its connections", "connections reset");
                self.close_connections(node_index);
            }
            _ => {
                self.tell_of_fault(node_index, "is paused", "process pauses");
                self.nodes[node_index].paused_until = until;
            }
        }
    }

    /// Simulates a machine suspend during which the clock kept running.
    fn put_clock_ahead(&mut self, node_index: Place) {
        let jump = Duration::from_millis(self.weather.between(10, 3_000));
        self.tell_of_fault(node_index, "has a clock that jumps", "forward clock jumps");
        self.nodes[node_index].clock.put_ahead(jump);
        self.history.clock_jumps.push((self.now, jump));
    }

    /// Pauses both the process and its clock.
    fn suspend(&mut self, node_index: Place) {
        let length = Duration::from_millis(self.weather.between(50, 6_000));
        let node = &mut self.nodes[node_index];
        if node.paused_until <= self.now && node.clock.stand_still(length) {
            node.paused_until = self.now + length;
            self.tell_of_fault(
                node_index,
                "is suspended with its clock stopped",
                "stopped clocks",
            );
        }
    }

    pub(super) fn tell_of_fault(&mut self, node_index: Place, description: &str, counter: &'static str) {
        self.log.line(self.now, || format!("member {node_index} {description}"));
        if FAULTS.contains(&counter) {
            self.struck(counter);
        } else {
            self.count(counter);
        }
    }

    pub(super) fn leader(&self) -> Option<Place> {
        let settled = |process: &Process| process.core.status().leadership.settled;
        self.nodes
            .iter()
            .position(|node| node.process.as_ref().is_some_and(settled))
    }

    /// Cuts every link between these members and the others.
    pub(super) fn part(&mut self, side: &[Place], until: Moment) {
        for one in 0..self.nodes.len() {
            for other in 0..self.nodes.len() {
                if side.contains(&one) != side.contains(&other) {
                    self.cut(one, other, until);
                }
            }
        }
    }

    /// Briefly cuts a link in both directions, and repeats that `left` more times.
    pub(super) fn flap(&mut self, link: (Place, Place), left: u32) {
        let until = self.now + Duration::from_millis(self.weather.between(10, 400));
        self.cut(link.0, link.1, until);
        self.cut(link.1, link.0, until);
        if left > 0 && !self.is_resting {
            let pause = Duration::from_millis(self.weather.between(20, 800));
            let left = left - 1;
            self.plan(pause, Event::Flap { link, left });
        }
    }

    pub(super) fn plan_fault(&mut self, node_index: Place, call: u64, fault: Fault) {
        self.log.line(self.now, || {
            format!("member {node_index}: scheduled {fault:?} for disk call {call}")
        });
        self.nodes[node_index].disk.plan(call, fault);
    }

    pub(super) fn stall(&mut self, node_index: Place) {
        if self.mix.weather != Weather::Quiet
            && !self.is_resting
            && self.schedule.chance(1, STALL_ONE_IN)
        {
            let pause = Duration::from_millis(self.schedule.between(50, 6_000));
            self.tell_of_fault(node_index, "is paused", "process pauses");
            self.nodes[node_index].paused_until = self.now + pause;
        }
    }

    pub(super) fn kill_for(&mut self, node_index: Place, why: &'static str) {
        if self.nodes[node_index].process.is_some() {
            self.tell_of_fault(node_index, why, "kills");
            self.kill(node_index);
        }
    }

    /// Unsynced writes survive in the page cache.
    pub(super) fn kill(&mut self, node_index: Place) {
        self.nodes[node_index].disk.kill_process();
        self.close_connections(node_index);
        self.forget_transfers(node_index, true);
        self.die(node_index);
    }

    /// Ends the process after its disk has crashed.
    pub(super) fn lose_power(&mut self, node_index: Place) {
        self.log
            .line(self.now, || format!("member {node_index}: power lost"));
        self.note_disk(node_index);
        if self.nodes[node_index].disk.lies() {
            self.nodes[node_index].is_gone = true;
            self.judge_liar(node_index);
        }
        self.forget_transfers(node_index, false);
        self.die(node_index);
    }

    pub(super) fn cut_power(&mut self, node_index: Place) {
        if !self.nodes[node_index].is_gone {
            self.nodes[node_index].disk.crash();
            self.lose_power(node_index);
        }
    }

    /// A disk that ignored syncs may open or be rejected, but must not cause a panic.
    fn judge_liar(&mut self, node_index: Place) {
        let disk = self.nodes[node_index].disk.copy();
        disk.restart();
        let start = Start {
            member: self.nodes[node_index].id,
            boot: self.boots,
            seed: self.seed,
            mix: &self.mix,
            founders: &self.founders,
            joins: self.nodes[node_index].joins,
        };
        let counter = match Process::start(&disk, &start) {
            Ok(_) => "disks opened after ignored syncs",
            Err(_) => "disks rejected after ignored syncs",
        };
        self.count(counter);
    }

    pub(super) fn retire(&mut self, node_index: Place) {
        if self.nodes[node_index].is_gone {
            return;
        }
        self.tell_of_fault(node_index, "is removed and stops", "removed members stopped");
        self.nodes[node_index].is_gone = true;
        self.kill(node_index);
    }

    fn die(&mut self, node_index: Place) {
        self.nodes[node_index].paused_until = self.now;
        if let Some(process) = self.nodes[node_index].process.take() {
            self.note_death(&process);
            self.break_streams(process.boot);
            let waiting: Vec<_> = self
                .clients
                .iter()
                .filter(|client| client.boot == process.boot)
                .filter_map(|client| client.waits_for)
                .collect();
            for operation in waiting {
                let delay = Duration::from_micros(self.schedule.between(10, 50_000));
                self.plan(delay, Event::GiveUp { operation });
            }
            self.plan_start(node_index);
        }
    }

    fn note_death(&mut self, process: &Process) {
        let [_, _, state, copier] = &process.lanes;
        let activities = [
            (state.busy, "crashes during a checkpoint"),
            (copier.busy, "crashes during a segment merge"),
            (
                process.core.apply().compaction_pending(),
                "crashes during a compaction",
            ),
            (
                process.installs_a_snapshot(),
                "crashes while installing a snapshot",
            ),
            (
                matches!(process.incoming, Some(Incoming::Coming { .. })),
                "crashes while receiving a snapshot",
            ),
            (
                self.sends_a_snapshot(process.boot),
                "crashes while sending a snapshot",
            ),
        ];
        for (was_running, fault) in activities {
            if was_running {
                self.struck(fault);
            }
        }
    }

    fn plan_start(&mut self, node_index: Place) {
        let (low, high) = self.mix.down_millis;
        let delay = Duration::from_millis(self.schedule.between(low, high));
        self.plan(delay, Event::Start { place: node_index });
    }

    pub(super) fn start(&mut self, node_index: Place) {
        let node = &self.nodes[node_index];
        if node.is_gone || node.process.is_some() {
            return;
        }
        if node.disk.is_crashed() {
            node.disk.restart();
        }
        self.boots += 1;
        self.count("starts");
        if self.nodes[node_index].clock.drifts() {
            self.struck("drifting clocks");
        }
        let node = &self.nodes[node_index];
        let start = Start {
            member: node.id,
            boot: self.boots,
            seed: self.seed,
            mix: &self.mix,
            founders: &self.founders,
            joins: node.joins,
        };
        match Process::start(&node.disk, &start) {
            Ok((process, found)) => {
                self.log.line(self.now, || {
                    format!(
                        "member {node_index}: start {}: {} entries after {}, repaired: {}",
                        self.boots, found.entries, found.checkpoint.0, found.repaired
                    )
                });
                if found.checkpoint > LogIndex(0) {
                    self.count("starts from a checkpoint");
                }
                if found.repaired {
                    self.count("torn tails cut");
                }
                if found.adopted {
                    self.count("starts that adopt a received snapshot");
                }
                self.nodes[node_index].process = Some(process);
                self.plan_tick(self.boots);
                if self.schedule.chance(1, 2) {
                    self.tell(self.boots, Input::AdvanceElection);
                }
            }
            Err(error) => self.not_started(node_index, &error),
        }
    }

    /// Retries after an injected disk fault. Any other startup error is a violation.
    fn not_started(&mut self, node_index: Place, error: &StartError) {
        self.log.line(self.now, || {
            format!("member {node_index}: start {} failed: {error:?}", self.boots)
        });
        self.count("starts that failed");
        let is_the_disks_fault = match error {
            _ if self.nodes[node_index].disk.is_crashed() => true,
            StartError::Log(WalError::Disk { .. } | WalError::DiskFull { .. }) => true,
            StartError::State(OpenError::State(StateError::Disk { .. })) => true,
            StartError::Log(_) | StartError::State(_) | StartError::Restore(_) => false,
        };
        if is_the_disks_fault {
            self.note_disk(node_index);
            self.nodes[node_index].disk.kill_process();
            self.plan_start(node_index);
        } else {
            let details = match error {
                StartError::Log(error) => error.to_string(),
                StartError::State(error) => error.to_string(),
                StartError::Restore(reason) => reason.clone(),
            };
            self.violated("log and state open after every crash", details);
        }
    }
}
