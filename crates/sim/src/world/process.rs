//! A member's process: the server's state machines and a simulated shell around them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;
use std::time::Duration;

use kvorum_member::apply::{Apply, LocalIdentity, ReadView};
use kvorum_member::backend::import::BackendImportError;
use kvorum_member::checkpoint::stream::SnapshotStreamDecoder;
use kvorum_member::checkpoint::{self, OpenError, ReceiveError};
use kvorum_member::cluster::{self, Membership, PeerRoutes};
use kvorum_member::consensus::{self, InitialMember};
use kvorum_member::consensus::{LogReadResult, LogReadTicket};
use kvorum_member::core::{Core, CoreInput};
use kvorum_member::history::HistoryFiles;
use kvorum_member::lease::LeaseDeadlines;
use kvorum_member::official::{self, ConversionError};
use kvorum_member::snapshot_slot::SnapshotSlot;
use kvorum_mvcc::watch::{self, WatchHub};
use kvorum_proto::ids::{ClusterId, LogIndex, MemberId, Moment, RequestId};
use kvorum_proto::raftpb;
use kvorum_storage::bolt::BoltReadError;
use kvorum_storage::checkpoint::{CheckpointDir, CheckpointFileError};
use kvorum_storage::vfs::{DIRECTORY_MODE, OpenMode, Vfs as _};
use kvorum_storage::wal::{
    self, BackgroundExecutor, JobId, WalError, WalExecutor, WalJobLane, WalMetadata, WalOptions,
};

use super::drill::FaultDrill;
use super::inputs::InputsSeen;
use super::run_config::RunConfig;
use super::transfer::{IncomingSnapshot, received_database_path};
use super::upkeep::Upkeep;
use super::wire::ELECTION_TIMEOUT;
use crate::disk::Disk;

/// Path of the WAL on the simulated disk.
pub const LOG_DIRECTORY: &str = "/wal";
/// Path of the manifest and segments.
pub const STATE_DIRECTORY: &str = "/state";

pub(super) const CLUSTER: ClusterId = ClusterId(0xc1);
/// The number of request IDs reserved for each process start.
const REQUESTS_PER_BOOT: u64 = 1 << 24;

/// Index of a client operation in the history.
pub(super) type OperationId = usize;

/// The party that waits for a proposal's result.
#[derive(Clone, Copy, Debug)]
pub(super) enum SimProposalWaiter {
    Client(OperationId),
    /// Counter name of the membership change, or `None` when a member publishes its name.
    Operator(Option<&'static str>),
    /// A proposal that raises or clears an alarm, with the name of its event counter.
    Alarm(&'static str),
    /// A change to users or permissions.
    Administrator,
}

/// A running member, from start to exit.
pub(super) struct MemberProcess {
    /// Boot number, unique across members and starting at 1.
    pub(super) boot: u64,
    member: MemberId,
    pub(super) core: Core,
    pub(super) inputs_seen: InputsSeen,
    pub(super) upkeep: Upkeep,
    pub(super) routes: PeerRoutes,
    /// Whether `routes` has yet to follow the membership in `view`.
    pub(super) has_new_membership: bool,
    /// Whether the member knows that it was removed. It takes no new clients then.
    pub(super) is_removed: bool,
    executor: WalExecutor<Disk>,
    background: BackgroundExecutor<Disk>,
    state: checkpoint::StateJobExecutor<Disk>,
    /// The snapshot being received.
    pub(super) incoming: Option<IncomingSnapshot>,
    pub(super) snapshot_slot: SnapshotSlot,
    /// The number of received snapshots that were passed to the core.
    pub(super) snapshots_taken: u64,
    local: LocalIdentity,
    segment_bytes: u64,
    message_bytes_max: usize,
    /// Earliest time of the next compaction step.
    pub(super) compacts_at: Moment,
    /// Queued disk jobs, by lane.
    pub(super) lanes: [DiskJobQueue; LANES],
    /// The watch hub; `None` until the WAL is replayed and clients are admitted.
    pub(super) hub: Option<WatchHub>,
    pub(super) hub_inputs: VecDeque<watch::WatchHubInput>,
    /// The view that serves reads.
    pub(super) view: ReadView,
    /// The newest revision this process has published.
    pub(super) published: i64,
    /// Requests that wait for their entry to be applied.
    pub(super) proposed: BTreeMap<RequestId, SimProposalWaiter>,
    last_request_before_snapshot: RequestId,
    /// Proposals whose responses may be lost with a leader, or because a snapshot replaced their entries.
    pub(super) unanswered: BTreeSet<RequestId>,
    /// Pending reads and keep-alives.
    pub(super) pending_by_token: BTreeMap<u64, OperationId>,
    next_request: u64,
    next_token: u64,
}

/// A queue of disk jobs that run one at a time.
#[derive(Default)]
pub(super) struct DiskJobQueue {
    pub(super) waiting: VecDeque<DiskJob>,
    pub(super) busy: bool,
}

/// The number of disk job queues: WAL foreground, WAL background, checkpoints, segment merges and WAL reads.
pub(super) const LANES: usize = 5;

#[derive(Debug)]
pub(super) enum DiskJob {
    Log(wal::WalJob),
    State(checkpoint::StateJob),
    Read(Box<(LogReadTicket, wal::WalRead)>),
}

impl DiskJob {
    pub(super) fn lane(&self) -> usize {
        match self {
            DiskJob::Log(job) => match job.lane() {
                WalJobLane::Foreground => 0,
                WalJobLane::Background => 1,
            },
            DiskJob::State(job) => match job.lane() {
                checkpoint::StateLane::State => 2,
                checkpoint::StateLane::Merge => 3,
            },
            DiskJob::Read(_) => 4,
        }
    }
}

#[derive(Debug)]
pub(super) enum DiskJobOutput {
    Log(JobId),
    State(checkpoint::StateJobDone),
    Read(Box<LogReadResult>),
}

#[derive(Debug)]
pub(super) enum DiskJobError {
    Log(#[expect(dead_code, reason = "shown in the event log")] WalError),
    State(#[expect(dead_code, reason = "shown in the event log")] CheckpointFileError),
}

#[derive(Debug)]
pub(super) enum ProcessStartError {
    Log(WalError),
    State(OpenError),
    History(ConversionError),
    Restore(String),
}

impl From<ConversionError> for ProcessStartError {
    fn from(error: ConversionError) -> Self {
        Self::History(error)
    }
}

impl From<WalError> for ProcessStartError {
    fn from(error: WalError) -> Self {
        Self::Log(error)
    }
}

/// Describes the state recovered from disk at startup.
pub(super) struct RecoveryReport {
    pub(super) entries: usize,
    /// The checkpoint's log index, from which the WAL is replayed.
    pub(super) checkpoint: LogIndex,
    /// Whether a received snapshot replaced the member's checkpoint.
    pub(super) adopted: bool,
    /// Whether recovery truncated a torn tail of the WAL.
    pub(super) repaired: bool,
}

pub(super) struct ProcessConfig<'a> {
    pub(super) member: MemberId,
    pub(super) boot: u64,
    pub(super) seed: u64,
    pub(super) mix: &'a RunConfig,
    /// The initial members.
    pub(super) founders: &'a [MemberId],
    /// Whether this member joins an existing cluster.
    pub(super) joins: bool,
    /// The member list that a joining member gets from the cluster.
    pub(super) membership: Option<Membership>,
}

impl MemberProcess {
    /// Starts a member like the server does: creates a WAL, or recovers the WAL and checkpoint.
    pub(super) fn start(
        disk: &Disk,
        start: &ProcessConfig<'_>,
    ) -> Result<(Self, RecoveryReport), ProcessStartError> {
        let (member, boot) = (start.member, start.boot);
        let state = ensure_state_directory(disk)?;
        let wal::OpenWal {
            recovered,
            repair,
            log,
            executor,
            background,
        } = open_or_create_wal(disk, member, start.mix.log)?;
        let files = history_files(disk);
        let mut history = official::read_history(&files, &recovered)?;
        if recovered.hard_state.term() == 0 && !start.joins {
            history.stamp = official::founding_stamp();
        }
        files
            .save_if_changed(&history)
            .map_err(ConversionError::from)?;
        let next_request = (member.0 << 48) + boot * REQUESTS_PER_BOOT;
        let local = LocalIdentity {
            member,
            first_request: RequestId(next_request),
        };
        let opened =
            checkpoint::open(&state, recovered, local).map_err(ProcessStartError::State)?;
        let checkpoint::OpenedCheckpoint {
            apply,
            recovered,
            adopted,
            ..
        } = opened;
        let found = RecoveryReport {
            entries: recovered.entries.len(),
            checkpoint: apply.applied_index(),
            adopted,
            repaired: repair.is_some(),
        };
        let view = apply.read_view();
        let lease = LeaseDeadlines::new(ELECTION_TIMEOUT);
        let mut config = consensus::RaftConfig::new(member, start.seed, boot);
        config.snapshot_count = start.mix.snapshot_count;
        config.catch_up_entries = start.mix.catch_up_entries;
        config.catch_up_bytes_max = start.mix.catch_up_bytes_max;
        config.in_flight_bytes_max = start.mix.in_flight_bytes_max();
        config.keeps_log_for_absent = start.mix.keeps_log_for_absent;
        config.unapplied_bytes_max = start.mix.unapplied_bytes_max;
        config.apply_credit_bytes = start.mix.apply_credit_bytes;
        config.message_bytes_max = start.mix.append_bytes_max;
        config.serves_as_learner = start.joins && start.mix.drill == Some(FaultDrill::Replicas);
        // Term 0 means the first WAL write never finished, so it is safe to start afresh.
        let term = recovered.hard_state.term();
        let initial_peers = start.membership.iter().filter(|_| term == 0);
        let initial_peers = initial_peers.flat_map(Membership::members);
        let initial_peers = initial_peers.map(|it| (it.id(), it.peer_urls.clone()));
        let core = match (term, start.joins) {
            (0, true) => Core::join(config, log, apply, lease),
            (0, false) => {
                let members = initial_members(start.founders);
                Core::bootstrap(config, &members, log, apply, lease)
            }
            _ => Core::restore(config, recovered, Vec::new(), log, apply, lease),
        };
        let mut core = core.map_err(|error| ProcessStartError::Restore(error.to_string()))?;
        core.set_history(history, files.load_start_marks());
        core.set_checkpoint_policy(start.mix.state.policy);
        core.set_flush_threshold_bytes(start.mix.state.segment_bytes);
        core.set_compaction_step_records(start.mix.compact_step);
        core.set_apply_slice_cost(start.mix.apply_slice_cost);
        let process = Self {
            boot,
            member,
            core,
            inputs_seen: InputsSeen::default(),
            upkeep: Upkeep::default(),
            routes: PeerRoutes::new(member, initial_peers.collect()),
            has_new_membership: true,
            is_removed: false,
            executor,
            background,
            state: checkpoint::StateJobExecutor::new(state).with_history(files),
            incoming: None,
            snapshot_slot: SnapshotSlot::default(),
            snapshots_taken: 0,
            local,
            segment_bytes: start.mix.state.segment_bytes,
            message_bytes_max: start.mix.message_bytes_max,
            compacts_at: Moment::default(),
            lanes: Default::default(),
            hub: None,
            hub_inputs: VecDeque::new(),
            published: view.keys.current_revision(),
            view,
            proposed: BTreeMap::new(),
            last_request_before_snapshot: RequestId(0),
            unanswered: BTreeSet::new(),
            pending_by_token: BTreeMap::new(),
            next_request,
            next_token: 0,
        };
        Ok((process, found))
    }

    pub(super) fn input(&mut self, input: CoreInput) {
        self.inputs_seen.note(&input);
        self.core.input(input);
    }

    /// Admits clients once the WAL is replayed. Returns true if this call did so.
    pub(super) fn start_serving_if_ready(&mut self, seed: u64) -> bool {
        let opens = self.hub.is_none() && self.core.replay_progress().is_none();
        if opens {
            let config = watch::WatchHubConfig {
                cluster: CLUSTER,
                member: self.member,
                message_bytes_max: self.message_bytes_max,
                progress_interval: Duration::from_secs(2),
                leaderless_max: 3 * ELECTION_TIMEOUT,
                seed,
            };
            self.hub = Some(WatchHub::new(config, self.view.keys.clone()));
        }
        opens
    }

    /// Like the server, ignores the memberships that the WAL replay passes through.
    pub(super) fn update_routes(&mut self) {
        if self.has_new_membership && self.core.replay_progress().is_none() {
            self.has_new_membership = false;
            self.routes.set_membership(&self.view.cluster.membership);
        }
    }

    /// Notes a peer's request, which names its URLs. Returns whether the peer is missing from the member list.
    pub(super) fn note_sender(&mut self, sender: MemberId) -> bool {
        // The simulated network ignores URLs, so those of a listed peer do not matter.
        let is_unlisted = !matches!(self.routes.route(sender), Some(cluster::Route::Listed(_)));
        if is_unlisted {
            self.routes
                .on_request(sender, member_record(sender, false).peer_urls);
        }
        is_unlisted
    }

    pub(super) fn next_request_id(&mut self) -> RequestId {
        self.next_request += 1;
        RequestId(self.next_request)
    }

    /// Passes a durable snapshot to the core.
    pub(super) fn install_snapshot(&mut self, message: Box<raftpb::Message>, state: Box<Apply>) {
        self.last_request_before_snapshot = RequestId(self.next_request);
        self.snapshots_taken += 1;
        self.input(CoreInput::Snapshot { message, state });
    }

    /// Removes and returns the waiters of proposals made before the last snapshot.
    pub(super) fn take_waiters_from_before_snapshot(&mut self) -> Vec<SimProposalWaiter> {
        let later = RequestId(self.last_request_before_snapshot.0 + 1);
        let later = self.proposed.split_off(&later);
        let lost = std::mem::replace(&mut self.proposed, later);
        self.unanswered.extend(lost.keys());
        lost.into_values().collect()
    }

    pub(super) fn next_token(&mut self) -> u64 {
        self.next_token += 1;
        self.next_token
    }

    pub(super) fn run_job(&mut self, job: DiskJob) -> Result<DiskJobOutput, DiskJobError> {
        match job {
            DiskJob::Log(job) => {
                let done = match job.lane() {
                    WalJobLane::Foreground => self.executor.run(&job),
                    WalJobLane::Background => self.background.run(&job),
                };
                done.map(|()| DiskJobOutput::Log(job.id))
                    .map_err(DiskJobError::Log)
            }
            DiskJob::Read(read) => {
                let (ticket, request) = *read;
                let batch = self
                    .background
                    .reader()
                    .read(&request)
                    .map_err(|error| error.to_string());
                Ok(DiskJobOutput::Read(Box::new(LogReadResult {
                    ticket,
                    batch,
                })))
            }
            DiskJob::State(job) => {
                let done = self.state.run(job, |_| ());
                done.map(DiskJobOutput::State).map_err(DiskJobError::State)
            }
        }
    }

    pub(super) fn load_received_database(
        &self,
        disk: &Disk,
        snapshot_index: LogIndex,
    ) -> Result<Option<Apply>, ReceiveError> {
        let file = disk.open(&received_database_path(), OpenMode::Read);
        let file = file.map_err(|source| {
            let (offset, length) = (0, 0);
            BackendImportError::File(BoltReadError::Disk {
                offset,
                length,
                source,
            })
        })?;
        checkpoint::import_snapshot(
            &self.state,
            file,
            snapshot_index,
            self.local,
            self.segment_bytes,
        )
    }

    /// Starts receiving a snapshot stream. Returns `None` if the snapshot is not needed.
    pub(super) fn begin_snapshot_stream(
        &self,
        snapshot_index: LogIndex,
    ) -> Result<Option<SnapshotStreamDecoder<Disk>>, ReceiveError> {
        SnapshotStreamDecoder::begin(&self.state, snapshot_index)
    }

    pub(super) fn finish_snapshot_stream(
        &self,
        files: SnapshotStreamDecoder<Disk>,
    ) -> Result<Apply, ReceiveError> {
        files.finish(self.local)
    }

    /// Makes a received snapshot durable without replacing the current checkpoint.
    pub(super) fn persist_snapshot(&self, state: &mut Apply) -> Result<bool, ReceiveError> {
        checkpoint::persist_snapshot(&self.state, state)
    }

    /// Whether a snapshot has arrived and is not in use yet.
    pub(super) fn is_installing_snapshot(&self) -> bool {
        let arrived = |it: &IncomingSnapshot| !matches!(it, IncomingSnapshot::Streaming { .. });
        self.incoming.as_ref().is_some_and(arrived)
    }

    pub(super) fn check_invariants(&self) {
        self.core.check_invariants();
        self.routes.check_invariants();
        if let Some(hub) = &self.hub {
            hub.check_invariants();
        }
    }
}

pub(super) fn history_files(disk: &Disk) -> HistoryFiles<Disk> {
    HistoryFiles {
        vfs: disk.clone(),
        member: "/".into(),
        wal: LOG_DIRECTORY.into(),
    }
}

fn ensure_state_directory(disk: &Disk) -> Result<CheckpointDir<Disk>, ProcessStartError> {
    let path = Path::new(STATE_DIRECTORY);
    let failed = |source| {
        ProcessStartError::State(OpenError::State(CheckpointFileError::Disk {
            file: path.to_owned(),
            operation: "creating the directory",
            source,
        }))
    };
    if !disk.exists(path).map_err(failed)? {
        disk.create_directory(path, DIRECTORY_MODE)
            .map_err(failed)?;
    }
    disk.sync_directory(Path::new("/")).map_err(failed)?;
    Ok(CheckpointDir::new(disk.clone(), path.to_owned()))
}

fn open_or_create_wal(
    disk: &Disk,
    member: MemberId,
    options: WalOptions,
) -> Result<wal::OpenWal<Disk>, WalError> {
    let directory = Path::new(LOG_DIRECTORY);
    if wal::exists(disk, directory)? {
        return wal::open(disk, directory, options);
    }
    let metadata = WalMetadata {
        node: member,
        cluster: CLUSTER,
    };
    wal::create(disk, directory, metadata, options)
}

pub(super) fn member_record(id: MemberId, is_learner: bool) -> cluster::ClusterMember {
    cluster::ClusterMember::new(id, vec![format!("http://member-{id}:2380")], is_learner)
}

fn initial_members(founders: &[MemberId]) -> Vec<InitialMember> {
    let member = |id: &MemberId| InitialMember {
        id: *id,
        context: member_record(*id, false).to_json().into(),
    };
    founders.iter().map(member).collect()
}
