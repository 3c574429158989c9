//! Damages checkpoints, and repairs them from a peer as a starting server does.
//!
//! A divergence is only declared here: the member's state stays correct, so that all other checkers apply, and the
//! simulator tracks who must not be copied. `tests/divergences` heals real ones. If a repair takes too long, as when
//! every member is damaged, the operator puts the intact files back.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::time::Duration;

use kvorum_member::apply::LocalIdentity;
use kvorum_member::checkpoint;
use kvorum_member::checkpoint::stream::{SendStep, SnapshotStreamEncoder};
use kvorum_member::condition::Data;
use kvorum_member::core::CoreInput;
use kvorum_member::repair::{self, Defect, IncomingState, RepairError, RepairPlan, RepairRecords};
use kvorum_proto::ids::{LogIndex, Moment, RequestId};
use kvorum_storage::checkpoint::CheckpointDir;
use kvorum_storage::vfs::Vfs as _;
use kvorum_storage::wal::{self, RecoveredRaftState};

use super::node::NodeIndex;
use super::process::CLUSTER;
use super::process::history_files;
use super::{LOG_DIRECTORY, STATE_DIRECTORY, SimEvent, Simulation};
use crate::disk::{Disk, DiskFault};
use crate::random::SimRng;
use kvorum_member::official;

const MEMBER_DIRECTORY: &str = "/";
const OPERATOR_PATIENCE: Duration = Duration::from_secs(2);
const RETRY: Duration = Duration::from_millis(100);
/// The limits on repairs see a day pass in about three seconds.
const CALENDAR_SPEED: u32 = 30_000;
/// A flipped bit in the version, which ends here, looks like a newer format and is never repaired.
const VERSION_END: u64 = 12;
/// More disk calls than most repairs and recoveries make.
const DISK_CALLS_MAX: u64 = 150;

type Outcome<T> = Result<T, Box<dyn Error>>;

pub(super) struct DamageState {
    pub(super) random: SimRng,
    /// The members that await a repair: since when, and their disks from before the damage.
    victims: BTreeMap<NodeIndex, (Moment, Disk)>,
    diverged: BTreeMap<NodeIndex, LogIndex>,
}

impl DamageState {
    pub(super) fn new(random: SimRng) -> Self {
        Self {
            random,
            victims: BTreeMap::new(),
            diverged: BTreeMap::new(),
        }
    }

    /// Makes one of the next disk calls fail, half of the time.
    pub(super) fn maybe_schedule_fault(&mut self, disk: &Disk) {
        if self.random.chance(1, 2) {
            let faults = [
                DiskFault::CrashBefore,
                DiskFault::CrashAfter,
                DiskFault::IoError,
                DiskFault::Full,
            ];
            let call = disk.call_count() + self.random.below(DISK_CALLS_MAX);
            disk.schedule_fault(call, *self.random.pick(&faults));
        }
    }
}

impl Simulation {
    pub(super) fn schedule_damage(&mut self) {
        if let Some((low, high)) = self.config.damage_gap_millis {
            let pause = Duration::from_millis(self.damage.random.between(low, high));
            self.schedule(pause, SimEvent::Damage);
        }
    }

    pub(super) fn damage_random_member(&mut self) {
        if self.is_recovering {
            return;
        }
        self.schedule_damage();
        let node_index = self.damage.random.below(self.nodes.len() as u64) as NodeIndex;
        let disk = self.nodes[node_index].disk.clone();
        let Some(applied) = self.nodes[node_index]
            .process
            .as_ref()
            .map(|it| it.view.applied)
        else {
            return;
        };
        if applied.0 <= self.founders.len() as u64
            || disk.ignores_syncs()
            || !self.count_and_admit_fault(node_index)
        {
            return;
        }
        // A sender that lags leaves the next victim with entries beyond the state.
        if self.damage.random.chance(1, 4) {
            self.nodes[node_index].stalled_until = self.now + Duration::from_secs(1);
            return;
        }
        self.kill_process(node_index);
        disk.clear_scheduled_faults();
        disk.set_capacity(u64::MAX);
        let damaged = self.damage_checkpoint(node_index, &disk, applied);
        damaged.expect("a disk without faults must work");
    }

    fn damage_checkpoint(
        &mut self,
        node_index: NodeIndex,
        disk: &Disk,
        applied: LogIndex,
    ) -> Outcome<()> {
        let directory = state_directory(disk);
        directory.sync_directory()?;
        let Some(manifest) = directory
            .load_manifest()?
            .filter(|_| self.damage.random.chance(3, 4))
        else {
            self.log_and_count_fault(node_index, "is outvoted", "members outvoted");
            Defect::Divergence(applied).record(disk, directory.path())?;
            self.damage.diverged.insert(node_index, applied);
            // Otherwise it runs on in quarantine.
            if self.damage.random.chance(2, 3) {
                self.damage
                    .victims
                    .insert(node_index, (self.now, disk.deep_copy()));
            }
            return Ok(());
        };
        self.log_and_count_fault(
            node_index,
            "has a damaged checkpoint",
            "checkpoints damaged",
        );
        self.damage
            .victims
            .insert(node_index, (self.now, disk.deep_copy()));
        self.check_lost_tail_is_not_repaired(&disk.deep_copy(), manifest.index)?;
        let random = &mut self.damage.random;
        let is_segment = !manifest.segments.is_empty() && random.chance(2, 3);
        let (file, bytes) = if is_segment {
            let segment = random.pick(&manifest.segments);
            (
                directory.path().join(segment.id.file_name()),
                segment.file_bytes,
            )
        } else {
            (directory.manifest_path(), manifest.encode().len() as u64)
        };
        if random.chance(1, 2) {
            disk.remove(&file)?;
        } else {
            disk.flip_bit(
                &file,
                random.between(VERSION_END, bytes - 1),
                random.below(8) as u8,
            );
            // Opening does not read the values, so this is what the scrubber is for.
            if is_segment {
                Defect::Damage.record(disk, directory.path())?;
            }
        }
        Ok(directory.sync_directory()?)
    }

    /// Removes WAL files from `copy` until it ends before the checkpoint.
    fn check_lost_tail_is_not_repaired(
        &mut self,
        copy: &Disk,
        checkpoint: LogIndex,
    ) -> Outcome<()> {
        let files = copy.files().into_iter().rev();
        for (file, _) in files
            .filter(|(file, _)| file.extension().is_some_and(|it| it == "wal"))
            .take(2)
        {
            copy.remove(&file)?;
            if let Ok(log) = wal::read(copy, Path::new(LOG_DIRECTORY))
                && last_index(&log) < checkpoint.0
            {
                self.count_event("repairs asked for after a lost WAL tail");
                let plan = RepairPlan::new(
                    copy,
                    Path::new(MEMBER_DIRECTORY),
                    (&log, Default::default()),
                    u64::MAX,
                );
                if plan.is_ok() {
                    let details = format!(
                        "the WAL ends at {}, before checkpoint {checkpoint}",
                        last_index(&log)
                    );
                    self.report_violation(
                        "a member that lost WAL entries must not repair itself",
                        details,
                    );
                }
                break;
            }
        }
        Ok(())
    }

    /// A member that starts without its repair serves no data, and does not lead.
    pub(super) fn quarantine_if_diverged(&mut self, node_index: NodeIndex) {
        let process = self.nodes[node_index].process.as_mut();
        let has_diverged = self.damage.diverged.contains_key(&node_index) && !self.is_recovering;
        if let Some(process) = process.filter(|_| has_diverged) {
            process.input(CoreInput::Compared(Data::Diverged));
        }
    }

    /// Returns whether the member can start. If not, another attempt is scheduled.
    pub(super) fn repair_before_start(&mut self, node_index: NodeIndex) -> bool {
        let Some((since, intact)) = self.damage.victims.remove(&node_index) else {
            return true;
        };
        if self.is_recovering || self.now.since(since) > OPERATOR_PATIENCE {
            self.log_and_count_fault(node_index, "gets its files back", "repairs given up");
            self.nodes[node_index].disk = intact;
            return true;
        }
        let disk = self.nodes[node_index].disk.clone();
        let faults = disk.fault_counts();
        self.damage.maybe_schedule_fault(&disk);
        let repaired = self.try_repair(node_index, &disk);
        disk.clear_scheduled_faults();
        match repaired {
            Ok(true) => {
                self.damage.diverged.remove(&node_index);
                return true;
            }
            Ok(false) => {}
            Err(_) if disk.fault_counts() != faults => self.count_event("repairs interrupted"),
            Err(error) => self.report_violation(
                "a repair must succeed",
                format!("member {node_index}: {error:?}"),
            ),
        }
        disk.kill_process();
        self.damage.victims.insert(node_index, (since, intact));
        self.schedule(RETRY, SimEvent::Start { node_index });
        false
    }

    /// Returns whether the checkpoint is sound now.
    fn try_repair(&mut self, node_index: NodeIndex, disk: &Disk) -> Outcome<bool> {
        let member = Path::new(MEMBER_DIRECTORY);
        if disk.exists(&member.join(repair::STAGED_STATE))?
            && self.install_and_check(node_index, disk)?
        {
            self.count_event("repairs resumed");
            return Ok(true);
        }
        let log = wal::open(disk, Path::new(LOG_DIRECTORY), self.config.log)?.recovered;
        if !needs_repair(disk, &log)? {
            return Ok(true);
        }
        let history = official::read_history(&history_files(disk), &log)?.stamp;
        let plan = match RepairPlan::new(
            disk,
            member,
            (&log, history),
            (self.now.0 * CALENDAR_SPEED).as_secs(),
        ) {
            Err(
                RepairError::TooOften
                | RepairError::DivergedAgain
                | RepairError::NoPeers
                | RepairError::NeverJoined,
            ) => return Ok(false),
            plan => plan?,
        };
        let peers: Vec<_> = plan
            .peers
            .keys()
            .filter_map(|id| self.node_index_by_id(*id))
            .collect();
        let sender = *self.damage.random.pick(&peers);
        Ok(self.receive_state(sender, node_index, &plan)?
            && self.install_and_check(node_index, disk)?)
    }

    fn receive_state(
        &mut self,
        from: NodeIndex,
        to: NodeIndex,
        plan: &RepairPlan<'_>,
    ) -> Outcome<bool> {
        let is_wrong = self.damage.diverged.contains_key(&from);
        let sender = self.nodes[from]
            .process
            .as_ref()
            .filter(|_| !self.is_link_cut(from, to));
        let offered =
            sender.map(|it| repair::offer_state(&it.core, CLUSTER, is_wrong, &plan.request()));
        let Some(Ok((offer, state))) = offered else {
            return Ok(false);
        };
        let mut incoming = IncomingState::begin(
            &self.nodes[to].disk,
            Path::new(MEMBER_DIRECTORY),
            plan,
            &offer,
        )?;
        if is_wrong
            || self
                .damage
                .diverged
                .get(&to)
                .is_some_and(|at| offer.index < at.0)
        {
            let details = format!(
                "member {to} took {offer:?}; diverged: {:?}",
                self.damage.diverged
            );
            self.report_violation("a repair must end a divergence", details);
        }
        let mut encoder = SnapshotStreamEncoder::new(&state);
        loop {
            match encoder.step()? {
                // The connection breaks.
                SendStep::Bytes(_) if self.damage.random.chance(1, 100) => return Ok(false),
                SendStep::Bytes(bytes) => incoming.push_bytes(&bytes)?,
                SendStep::Read(_) => {}
                SendStep::End => break,
            }
        }
        incoming.finish()?;
        Ok(true)
    }

    /// Returns whether a state was installed.
    fn install_and_check(&mut self, node_index: NodeIndex, disk: &Disk) -> Outcome<bool> {
        let wal = wal::open(disk, Path::new(LOG_DIRECTORY), self.config.log)?;
        let before = wal.recovered.clone();
        if repair::install_staged_state(disk, Path::new(MEMBER_DIRECTORY), wal)?.is_none() {
            return Ok(false);
        }
        self.log_and_count_fault(node_index, "is repaired", "checkpoints repaired");
        let after = wal::read(disk, Path::new(LOG_DIRECTORY))?;
        if let Err(details) = check_promises(&before, &after) {
            self.report_violation("a repair must keep votes and log entries", details);
        }
        Ok(true)
    }
}

fn state_directory(disk: &Disk) -> CheckpointDir<Disk> {
    CheckpointDir::new(disk.clone(), STATE_DIRECTORY.into())
}

fn needs_repair(disk: &Disk, log: &RecoveredRaftState) -> Outcome<bool> {
    if RepairRecords::read(disk, Path::new(STATE_DIRECTORY))?
        .defect
        .is_some()
    {
        return Ok(true);
    }
    let local = LocalIdentity {
        member: log.metadata.node,
        first_request: RequestId(0),
    };
    match checkpoint::open(&state_directory(disk), log.clone(), local) {
        Ok(_) => Ok(false),
        Err(error) if repair::is_repairable(&error) => Ok(true),
        Err(error) => Err(error.into()),
    }
}

pub(super) fn last_index(log: &RecoveredRaftState) -> u64 {
    log.snapshot.index() + log.entries.len() as u64
}

/// Breaking these promises loses a write only after a rare election, so they are checked directly.
fn check_promises(before: &RecoveredRaftState, after: &RecoveredRaftState) -> Result<(), String> {
    let (old, new, start) = (before.hard_state, after.hard_state, &after.snapshot);
    if new.term() < old.term()
        || new.commit() < old.commit()
        || (new.term() == old.term() && new.vote() != old.vote())
    {
        return Err(format!("{old:?} became {new:?}"));
    }
    let is_overruled = before
        .entries
        .iter()
        .any(|it| it.index == start.index && it.term != start.term);
    let later = before
        .entries
        .iter()
        .filter(|it| it.index > start.index && !is_overruled);
    match later.eq(&after.entries) {
        true => Ok(()),
        false => Err(format!(
            "the log ended at {}, and ends at {}",
            last_index(before),
            last_index(after)
        )),
    }
}
