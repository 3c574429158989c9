//! Fault injection, process crashes and restarts.
//!
//! - A kill keeps the page cache, and peers see closed connections. After a power loss they see nothing.
//! - Disks fail at any call, fill up, hang for up to 12 s, or ignore syncs until the power fails.
//! - Processes pause for up to 6 s. Clocks drift, jump ahead by up to 3 s, or stop with their machine.
//! - Partitions isolate the leader or a group, work one way only, or flap.
//!
//! To add a fault, add a case here or a variant in `disk`, a name in `faults.rs`, and a minimum count in
//! `coverage.rs`.

use std::path::Path;
use std::time::Duration;

use kvorum_member::checkpoint::OpenError;
use kvorum_member::core::{CoreInput, CoreOutput, MemberComponent};
use kvorum_member::official::ConversionError;
use kvorum_proto::ids::{LogIndex, Moment};
use kvorum_storage::checkpoint::CheckpointFileError;
use kvorum_storage::wal::{self, WalError};

use super::node::NodeIndex;
use super::process::{DiskJob, LOG_DIRECTORY, MemberProcess, ProcessConfig, ProcessStartError};
use super::transfer::IncomingSnapshot;
use super::{FAULTS, FaultDrill, FaultIntensity, SimEvent, Simulation};
use crate::disk::DiskFault;

/// On average, the process pauses once in this many state machine steps.
const STALL_ONE_IN: u64 = 20_000;

impl Simulation {
    pub(super) fn schedule_next_fault(&mut self) {
        let (low, high) = self.config.fault_gap_millis;
        let delay = Duration::from_millis(self.fault_rng.between(low, high));
        self.schedule(delay, SimEvent::InjectFault);
    }

    pub(super) fn inject_random_fault(&mut self) {
        let is_scripted = matches!(
            self.config.drill,
            Some(
                FaultDrill::Liveness
                    | FaultDrill::Shortages
                    | FaultDrill::Pairs
                    | FaultDrill::Absences
            )
        );
        if self.is_recovering || is_scripted {
            return;
        }
        if !self.config.has_random_faults {
            return self.kill_with_reason(0, "killed");
        }
        self.schedule_next_fault();
        let node_index = self.fault_rng.below(self.nodes.len() as u64) as NodeIndex;
        if !self.count_and_admit_fault(node_index) {
            return;
        }
        let kinds = match (self.config.intensity, self.nodes.len()) {
            (FaultIntensity::Quiet, _) => 1,
            (_, 1) => 14,
            _ => 26,
        };
        match self.fault_rng.below(kinds) {
            kind @ 14.. => self.inject_network_fault(node_index, kind),
            kind => self.inject_member_fault(node_index, kind),
        }
    }

    /// Numbers the next fault. Returns false if the shrinker skips it or it exceeds the fault budget.
    pub(super) fn count_and_admit_fault(&mut self, node_index: NodeIndex) -> bool {
        let number = self.disturbances;
        self.disturbances += 1;
        self.count_event("disturbances");
        let is_too_much = self.should_skip_fault_to_keep_quorum(node_index);
        if is_too_much {
            self.count_event("faults skipped to keep a quorum");
        }
        !is_too_much && !self.config.skipped_faults.contains(&number)
    }

    /// Rejects four in five faults that would cost the quorum, because a cluster without one exercises little
    /// code.
    fn should_skip_fault_to_keep_quorum(&mut self, node_index: NodeIndex) -> bool {
        let here = self.nodes.iter().filter(|node| !node.is_gone);
        let minority = (here.count().max(1) - 1) / 2;
        let now = self.now;
        let impaired = (0..self.nodes.len())
            .filter(|other| *other != node_index && !self.nodes[*other].is_gone)
            .filter(|other| self.nodes[*other].is_impaired(now) || self.has_cut_link(*other))
            .count();
        let is_over = impaired + 1 > minority && self.nodes.len() > 1;
        is_over && self.fault_rng.chance(4, 5)
    }

    fn has_cut_link(&self, node_index: NodeIndex) -> bool {
        (0..self.nodes.len())
            .any(|other| self.is_link_cut(node_index, other) || self.is_link_cut(other, node_index))
    }

    fn inject_member_fault(&mut self, node_index: NodeIndex, kind: u64) {
        let call = self.nodes[node_index].disk.call_count() + self.fault_rng.below(30);
        match kind {
            0 | 1 if self.upkeep_rng.chance(1, 3) => self.shut_down(node_index),
            0 | 1 => self.kill_with_reason(node_index, "killed"),
            2 => {
                self.nodes[node_index].disk.crash();
                self.on_power_loss(node_index);
            }
            3 | 4 => self.schedule_disk_fault(node_index, call, DiskFault::CrashBefore),
            5 | 6 => self.schedule_disk_fault(node_index, call, DiskFault::CrashAfter),
            7 | 8 => self.schedule_disk_fault(node_index, call, DiskFault::IoError),
            9 => {
                let free_bytes = self.fault_rng.below(6_000);
                self.nodes[node_index].was_low_on_space = true;
                let disk = &self.nodes[node_index].disk;
                disk.set_capacity(disk.used_bytes() + free_bytes);
                self.log.write_line(self.now, || {
                    format!("member {node_index}: {free_bytes} bytes are left on the disk")
                });
                let delay = Duration::from_millis(self.fault_rng.between(100, 4_000));
                self.schedule(delay, SimEvent::FreeDisk { node_index });
            }
            12 => self.jump_clock_forward(node_index),
            13 => self.suspend_machine(node_index),
            _ => {
                let hang = Duration::from_millis(self.fault_rng.between(100, 12_000));
                self.log.write_line(self.now, || {
                    format!("member {node_index}: the next disk job hangs for {hang:?}")
                });
                self.nodes[node_index].hang = Some(hang);
            }
        }
    }

    fn inject_network_fault(&mut self, node_index: NodeIndex, kind: u64) {
        let until = self.now + Duration::from_millis(self.fault_rng.between(50, 6_000));
        let others = || (0..self.nodes.len()).filter(move |other| *other != node_index);
        let others: Vec<NodeIndex> = others().collect();
        match kind {
            14..17 => {
                let leader = self.leader();
                let isolated = leader.unwrap_or(node_index);
                self.log_and_count_fault(
                    isolated,
                    "is isolated from all peers",
                    "leaders isolated",
                );
                self.partition(&[isolated], until);
            }
            17 | 18 => {
                let side: Vec<NodeIndex> = others
                    .into_iter()
                    .filter(|_| self.fault_rng.chance(1, 2))
                    .chain([node_index])
                    .collect();
                self.log_and_count_fault(
                    node_index,
                    "is partitioned from the cluster, together with a random set of peers",
                    "partitions",
                );
                self.partition(&side, until);
            }
            19 => {
                self.log_and_count_fault(
                    node_index,
                    "cannot receive messages from peers",
                    "inbound partitions",
                );
                for other in others {
                    self.cut_link(other, node_index, until);
                }
            }
            20 => {
                self.log_and_count_fault(
                    node_index,
                    "cannot send messages to peers",
                    "outbound partitions",
                );
                for other in others {
                    self.cut_link(node_index, other, until);
                }
            }
            21 => {
                let other = *self.fault_rng.pick(&others);
                self.log_and_count_fault(node_index, "has a link that flaps", "flapping links");
                self.flap_link((node_index, other), 12);
            }
            22 => {
                self.log_and_count_fault(node_index, "is slow", "slow members");
                self.nodes[node_index].slow_until = until;
            }
            23 => {
                self.log_and_count_fault(node_index, "loses its connections", "connections reset");
                self.close_connections(node_index);
            }
            _ => {
                self.log_and_count_fault(node_index, "is paused", "process pauses");
                self.nodes[node_index].paused_until = until;
            }
        }
    }

    /// Simulates a machine suspend during which the clock kept running.
    fn jump_clock_forward(&mut self, node_index: NodeIndex) {
        let jump = Duration::from_millis(self.fault_rng.between(10, 3_000));
        self.log_and_count_fault(
            node_index,
            "has its clock jump forward",
            "forward clock jumps",
        );
        self.nodes[node_index].clock.jump_forward(jump);
        self.history.clock_jumps.push((self.now, jump));
    }

    /// Pauses both the process and its clock.
    fn suspend_machine(&mut self, node_index: NodeIndex) {
        let length = Duration::from_millis(self.fault_rng.between(50, 6_000));
        let node = &mut self.nodes[node_index];
        if node.paused_until <= self.now && node.clock.pause_for(length) {
            node.paused_until = self.now + length;
            self.log_and_count_fault(
                node_index,
                "is suspended with its clock stopped",
                "stopped clocks",
            );
        }
    }

    pub(super) fn log_and_count_fault(
        &mut self,
        node_index: NodeIndex,
        description: &str,
        counter: &'static str,
    ) {
        self.log
            .write_line(self.now, || format!("member {node_index} {description}"));
        if FAULTS.contains(&counter) {
            self.count_fault(counter);
        } else {
            self.count_event(counter);
        }
    }

    pub(super) fn leader(&self) -> Option<NodeIndex> {
        let settled = |process: &MemberProcess| process.core.status().leadership.settled;
        self.nodes
            .iter()
            .position(|node| node.process.as_ref().is_some_and(settled))
    }

    /// Cuts every link between these members and the others.
    pub(super) fn partition(&mut self, side: &[NodeIndex], until: Moment) {
        for one in 0..self.nodes.len() {
            for other in 0..self.nodes.len() {
                if side.contains(&one) != side.contains(&other) {
                    self.cut_link(one, other, until);
                }
            }
        }
    }

    /// Briefly cuts a link in both directions, and repeats that `left` more times.
    pub(super) fn flap_link(&mut self, link: (NodeIndex, NodeIndex), left: u32) {
        let until = self.now + Duration::from_millis(self.fault_rng.between(10, 400));
        self.cut_link(link.0, link.1, until);
        self.cut_link(link.1, link.0, until);
        if left > 0 && !self.is_recovering {
            let pause = Duration::from_millis(self.fault_rng.between(20, 800));
            let left = left - 1;
            self.schedule(pause, SimEvent::Flap { link, left });
        }
    }

    pub(super) fn schedule_disk_fault(
        &mut self,
        node_index: NodeIndex,
        call: u64,
        fault: DiskFault,
    ) {
        self.log.write_line(self.now, || {
            format!("member {node_index}: scheduled {fault:?} for disk call {call}")
        });
        self.nodes[node_index].disk.schedule_fault(call, fault);
    }

    pub(super) fn maybe_pause_process(&mut self, node_index: NodeIndex) {
        if self.config.intensity != FaultIntensity::Quiet
            && !self.is_recovering
            && self.scheduler_rng.chance(1, STALL_ONE_IN)
        {
            let pause = Duration::from_millis(self.scheduler_rng.between(50, 6_000));
            self.log_and_count_fault(node_index, "is paused", "process pauses");
            self.nodes[node_index].paused_until = self.now + pause;
        }
    }

    pub(super) fn kill_with_reason(&mut self, node_index: NodeIndex, why: &'static str) {
        if self.nodes[node_index].process.is_some() {
            self.log_and_count_fault(node_index, why, "kills");
            self.kill_process(node_index);
        }
    }

    /// Like the server, flushes the WAL and waits for its writes, but takes no more inputs.
    fn shut_down(&mut self, node_index: NodeIndex) {
        let node = &mut self.nodes[node_index];
        let (now, Some(process)) = (node.clock.to_local_time(self.now), &mut node.process) else {
            return;
        };
        let is_idle = process.lanes.iter().all(|it| !it.busy)
            && process.core.ready_machines(now).next().is_none();
        let applied = process.view.applied;
        process.input(CoreInput::Flush);
        process.core.step(MemberComponent::Log, now);
        let mut jobs = Vec::from_iter(
            process.lanes[..2]
                .iter_mut()
                .flat_map(|it| it.waiting.drain(..)),
        );
        while let Some(output) = process.core.take_output() {
            if let CoreOutput::Job(job) = output {
                jobs.push(DiskJob::Log(job));
            }
        }
        let is_written = jobs.into_iter().all(|job| process.run_job(job).is_ok());
        if node.disk.is_crashed() {
            return self.on_power_loss(node_index);
        }
        if is_idle && is_written {
            self.check_commit_index_is_saved(node_index, applied);
        }
        self.kill_with_reason(node_index, "shuts down");
    }

    fn check_commit_index_is_saved(&mut self, node_index: NodeIndex, applied: LogIndex) {
        let disk = self.nodes[node_index].disk.deep_copy();
        disk.clear_scheduled_faults();
        let saved = wal::read(&disk, Path::new(LOG_DIRECTORY)).map(|it| it.hard_state.commit());
        self.count_event("shutdowns of idle members");
        if !saved.as_ref().is_ok_and(|saved| *saved >= applied.0) {
            let details = format!("member {node_index} has applied {applied}, and saved {saved:?}");
            self.report_violation("a shutdown must save the commit index", details);
        }
    }

    /// Kills a member's process. Unsynced writes survive in the page cache.
    pub(super) fn kill_process(&mut self, node_index: NodeIndex) {
        self.nodes[node_index].disk.kill_process();
        self.close_connections(node_index);
        self.fail_unacknowledged_transfers(node_index, true);
        self.on_process_exit(node_index);
    }

    /// Ends the process after its disk has crashed.
    pub(super) fn on_power_loss(&mut self, node_index: NodeIndex) {
        self.log
            .write_line(self.now, || format!("member {node_index}: power lost"));
        self.record_disk_fault_coverage(node_index);
        if self.nodes[node_index].disk.ignores_syncs() {
            self.nodes[node_index].is_gone = true;
            self.try_start_after_ignored_syncs(node_index);
        }
        self.fail_unacknowledged_transfers(node_index, false);
        self.on_process_exit(node_index);
    }

    pub(super) fn cut_power(&mut self, node_index: NodeIndex) {
        if !self.nodes[node_index].is_gone {
            self.nodes[node_index].disk.crash();
            self.on_power_loss(node_index);
        }
    }

    /// Starting on a disk that ignored syncs may succeed or fail, but must not panic.
    fn try_start_after_ignored_syncs(&mut self, node_index: NodeIndex) {
        let disk = self.nodes[node_index].disk.deep_copy();
        disk.restart();
        let start = ProcessConfig {
            member: self.nodes[node_index].id,
            boot: self.boots,
            seed: self.seed,
            mix: &self.config,
            founders: &self.founders,
            joins: self.nodes[node_index].joins,
            membership: None,
        };
        let counter = match MemberProcess::start(&disk, &start) {
            Ok(_) => "disks opened after ignored syncs",
            Err(_) => "disks rejected after ignored syncs",
        };
        self.count_event(counter);
    }

    pub(super) fn stop_removed_member(&mut self, node_index: NodeIndex) {
        if self.nodes[node_index].is_gone {
            return;
        }
        self.log_and_count_fault(
            node_index,
            "is removed and stops",
            "removed members stopped",
        );
        self.nodes[node_index].is_gone = true;
        self.kill_process(node_index);
    }

    fn on_process_exit(&mut self, node_index: NodeIndex) {
        self.nodes[node_index].paused_until = self.now;
        if let Some(process) = self.nodes[node_index].process.take() {
            self.count_interrupted_work(&process);
            process
                .inputs_seen
                .counters()
                .for_each(|it| self.count_event(it));
            self.break_watch_streams(process.boot);
            let waiting: Vec<_> = self
                .clients
                .iter()
                .filter(|client| client.boot == process.boot)
                .filter_map(|client| client.pending_operation)
                .collect();
            for operation in waiting {
                let delay = Duration::from_micros(self.scheduler_rng.between(10, 50_000));
                self.schedule(delay, SimEvent::RequestTimeout { operation });
            }
            self.schedule_restart(node_index);
        }
    }

    fn count_interrupted_work(&mut self, process: &MemberProcess) {
        let [_, _, state, copier, _] = &process.lanes;
        let activities = [
            (state.busy, "crashes during a checkpoint"),
            (copier.busy, "crashes during a segment merge"),
            (
                process.core.applied_state().compaction_pending(),
                "crashes during a compaction",
            ),
            (
                process.is_installing_snapshot(),
                "crashes while installing a snapshot",
            ),
            (
                matches!(process.incoming, Some(IncomingSnapshot::Streaming { .. })),
                "crashes while receiving a snapshot",
            ),
            (
                self.is_sending_snapshot(process.boot),
                "crashes while sending a snapshot",
            ),
        ];
        for (was_running, fault) in activities {
            if was_running {
                self.count_fault(fault);
            }
        }
    }

    fn schedule_restart(&mut self, node_index: NodeIndex) {
        let (low, high) = self.config.down_millis;
        let delay = Duration::from_millis(self.scheduler_rng.between(low, high));
        self.schedule(delay, SimEvent::Start { node_index });
    }

    pub(super) fn start_member(&mut self, node_index: NodeIndex) {
        let node = &self.nodes[node_index];
        if node.is_gone || node.process.is_some() {
            return;
        }
        if node.disk.is_crashed() {
            node.disk.restart();
        }
        if !self.repair_before_start(node_index) {
            return;
        }
        self.boots += 1;
        self.count_event("starts");
        self.note_trouble(node_index, self.now);
        if self.nodes[node_index].clock.is_drifting() {
            self.count_fault("drifting clocks");
        }
        let node = &self.nodes[node_index];
        let start = ProcessConfig {
            member: node.id,
            boot: self.boots,
            seed: self.seed,
            mix: &self.config,
            founders: &self.founders,
            joins: node.joins,
            membership: node.joins.then(|| self.newest_membership()).flatten(),
        };
        match MemberProcess::start(&node.disk, &start) {
            Ok((process, found)) => {
                self.log.write_line(self.now, || {
                    format!(
                        "member {node_index}: boot {} recovered {} WAL entries after checkpoint index {}, torn tail repaired: {}",
                        self.boots, found.entries, found.checkpoint.0, found.repaired
                    )
                });
                if found.checkpoint > LogIndex(0) {
                    self.count_event("starts from a checkpoint");
                }
                if found.repaired {
                    self.count_event("torn tails cut");
                }
                if found.adopted {
                    self.count_event("starts that adopt a received snapshot");
                }
                self.nodes[node_index].process = Some(process);
                self.enable_guards(self.boots);
                self.quarantine_if_diverged(node_index);
                self.start_shipper(node_index);
                self.schedule_tick(self.boots);
                if self.scheduler_rng.chance(1, 2) {
                    self.send_to_core(self.boots, CoreInput::AdvanceElection);
                }
            }
            Err(error) => self.on_start_failure(node_index, &error),
        }
    }

    /// Retries a member's startup after an injected disk fault. Any other startup error is a violation.
    fn on_start_failure(&mut self, node_index: NodeIndex, error: &ProcessStartError) {
        self.log.write_line(self.now, || {
            format!("member {node_index}: boot {} failed: {error:?}", self.boots)
        });
        self.count_event("starts that failed");
        let is_the_disks_fault = match error {
            _ if self.nodes[node_index].disk.is_crashed() => true,
            ProcessStartError::Log(WalError::Disk { .. } | WalError::DiskFull { .. })
            | ProcessStartError::State(OpenError::State(CheckpointFileError::Disk { .. }))
            | ProcessStartError::History(ConversionError::Disk { .. }) => {
                self.has_disk_failed(node_index)
            }
            ProcessStartError::Log(_)
            | ProcessStartError::History(_)
            | ProcessStartError::State(_)
            | ProcessStartError::Restore(_) => false,
        };
        if is_the_disks_fault {
            self.record_disk_fault_coverage(node_index);
            self.nodes[node_index].disk.kill_process();
            self.schedule_restart(node_index);
        } else {
            let details = match error {
                ProcessStartError::Log(error) => error.to_string(),
                ProcessStartError::State(error) => error.to_string(),
                ProcessStartError::History(error) => error.to_string(),
                ProcessStartError::Restore(reason) => reason.clone(),
            };
            self.report_violation("WAL and checkpoint must open after every crash", details);
        }
    }
}
