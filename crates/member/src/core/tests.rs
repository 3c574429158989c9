//! Tests a complete member on an in-memory disk, stepped manually.

mod checkpoints;
pub(crate) mod disk;
mod force_new_cluster;
mod lost_replies;
mod slices;
mod stream;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvorum_mvcc::watch;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::{
    CompactionRequest, InternalRaftRequest, LeaseGrantRequest, PutRequest, RequestHeader,
};
use kvorum_proto::ids::{ClusterId, LeaseId, MemberId, RequestId};
use kvorum_storage::checkpoint::CheckpointDir;
use kvorum_storage::wal::{BackgroundExecutor, WalExecutor, WalJobLane, WalMetadata, WalOptions};
use prost::Message as _;

use super::*;
use crate::apply::{ApplyResponse, LocalIdentity, ReadView, RequestError};
use crate::cluster;
use crate::consensus::{RaftRole, ReadToken};
use crate::stop::{FatalError, StopCause};
use disk::MemoryDisk;

const MEMBER: MemberId = MemberId(1);
const WAL: &str = "/wal";
const STATE: &str = "/state";
/// Disables automatic checkpoints.
const POLICY: checkpoint::CheckpointPolicy = checkpoint::CheckpointPolicy {
    entries_min: u64::MAX,
    log_bytes_max: u64::MAX,
    interval: Duration::ZERO,
    replay_bytes_max: u64::MAX,
};
const OPTIONS: WalOptions = WalOptions {
    file_bytes: 4096,
    zero_fill_bytes: 1024,
    max_wals: 2,
};

/// A test fixture: one member's state machines, its in-memory disk and its recorded outputs.
struct CoreFixture {
    disk: MemoryDisk,
    core: Core,
    executor: WalExecutor<MemoryDisk>,
    state: checkpoint::StateJobExecutor<MemoryDisk>,
    background: BackgroundExecutor<MemoryDisk>,
    /// Foreground WAL jobs that have not run yet.
    jobs: VecDeque<wal::WalJob>,
    now: Moment,
    next_request: u64,
    view: ReadView,
    replies: BTreeMap<u64, Result<ApplyResponse, RequestError>>,
    reads: Vec<u64>,
    lease_responses: Vec<lease::LeaseOutput>,
    sent: Vec<raftpb::Message>,
    /// All core outputs as text, in order.
    trace: Vec<String>,
    stopped: Option<FatalError>,
}

fn config() -> consensus::RaftConfig {
    consensus::RaftConfig::new(MEMBER, 42, 7)
}

fn single_initial_member() -> Vec<InitialMember> {
    let member =
        cluster::ClusterMember::new(MEMBER, vec!["http://localhost:2380".to_owned()], false);
    vec![InitialMember {
        id: MEMBER,
        context: member.to_json().into(),
    }]
}

fn new_apply_and_deadlines(run: u64) -> (Apply, LeaseDeadlines) {
    let first_request = RequestId((1 << 48) + run * 1_000_000);
    let apply = Apply::new(LocalIdentity {
        member: MEMBER,
        first_request,
    });
    (apply, LeaseDeadlines::new(Duration::from_secs(1)))
}

/// Formats a core output for the trace, abbreviating views to their position.
fn format_output(output: &CoreOutput) -> String {
    let at = |view: &View| view.current_revision();
    match output {
        CoreOutput::Publish(view) => format!("Publish {:?} {}", view.applied, at(&view.keys)),
        CoreOutput::Watch(input) => match &**input {
            watch::WatchHubInput::Events { batches, view } => {
                format!("Events {batches:?} {}", at(view))
            }
            watch::WatchHubInput::Compacted { view } => format!("Compacted {}", at(view)),
            other => format!("{other:?}"),
        },
        other => format!("{other:?}"),
    }
}

impl CoreFixture {
    fn new(run: u64, disk: MemoryDisk, opened: wal::OpenWal<MemoryDisk>) -> Self {
        CoreFixture::with_core_constructor(run, disk, opened, |recovered, log, apply, lease| {
            if recovered.hard_state.term() == 0 {
                Core::bootstrap(config(), &single_initial_member(), log, apply, lease)
            } else {
                Core::restore(config(), recovered, Vec::new(), log, apply, lease)
            }
        })
    }

    fn with_core_constructor(
        run: u64,
        disk: MemoryDisk,
        opened: wal::OpenWal<MemoryDisk>,
        start: impl FnOnce(
            wal::RecoveredRaftState,
            wal::WriteAheadLog,
            Apply,
            LeaseDeadlines,
        ) -> Result<Core, RaftRestoreError>,
    ) -> Self {
        let (empty, lease) = new_apply_and_deadlines(run);
        let wal::OpenWal {
            recovered,
            log,
            executor,
            background,
            ..
        } = opened;
        let state = CheckpointDir::new(disk.clone(), STATE.into());
        let found = checkpoint::open(&state, recovered, empty.local_identity())
            .expect("the checkpoint is intact");
        let checkpoint::OpenedCheckpoint {
            apply, recovered, ..
        } = found;
        let view = apply.read_view();
        let mut core = start(recovered, log, apply, lease).expect("the log is intact");
        core.set_checkpoint_policy(POLICY);
        core.set_flush_threshold_bytes(512);
        CoreFixture {
            disk,
            core,
            executor,
            state: checkpoint::StateJobExecutor::new(state),
            background,
            jobs: VecDeque::new(),
            now: Moment::default(),
            next_request: (1 << 48) + run * 1_000_000,
            view,
            replies: BTreeMap::new(),
            reads: Vec::new(),
            lease_responses: Vec::new(),
            sent: Vec::new(),
            trace: Vec::new(),
            stopped: None,
        }
    }

    fn before_first_write() -> Self {
        let disk = MemoryDisk::default();
        let metadata = WalMetadata {
            node: MEMBER,
            cluster: ClusterId(9),
        };
        let opened = wal::create(&disk, Path::new(WAL), metadata, OPTIONS).expect("an empty disk");
        CoreFixture::new(0, disk, opened)
    }

    fn single_leader() -> Self {
        let mut fixture = CoreFixture::before_first_write();
        fixture.run_until_idle();
        assert_eq!(fixture.core.status().leadership.role, RaftRole::Leader);
        assert_eq!(fixture.core.status().applied, LogIndex(2));
        fixture
    }

    fn crash_and_restart(self, run: u64) -> Self {
        let (disk, opened) = self.lose_power();
        CoreFixture::new(run, disk, opened)
    }

    fn lose_power(self) -> (MemoryDisk, wal::OpenWal<MemoryDisk>) {
        drop(self.executor);
        drop(self.background);
        self.disk.crash();
        let opened = wal::open(&self.disk, Path::new(WAL), OPTIONS).expect("the log is intact");
        (self.disk, opened)
    }

    /// Runs until idle, leaving foreground WAL jobs and compaction pending.
    fn run_without_wal_writes(&mut self) {
        let busy = |core: &Core, now| {
            core.ready_machines(now)
                .any(|machine| machine != MemberComponent::Compaction)
        };
        loop {
            self.core.run_until_idle(self.now);
            self.drain_outputs();
            if !busy(&self.core, self.now) {
                return;
            }
        }
    }

    fn drain_outputs(&mut self) {
        self.core.check_invariants();
        while let Some(output) = self.core.take_output() {
            self.trace.push(format_output(&output));
            self.handle_output(output);
        }
    }

    fn handle_output(&mut self, output: CoreOutput) {
        match output {
            CoreOutput::Job(job) if job.lane() == WalJobLane::Foreground => {
                self.jobs.push_back(job);
            }
            CoreOutput::Job(job) => {
                self.background.run(&job).expect("the disk works");
                self.core.input(CoreInput::JobDone(job.id));
            }
            CoreOutput::StateJob(job) => {
                let done = self.state.run(*job, |_| ()).expect("the disk works");
                self.core.input(CoreInput::StateDone(Box::new(done)));
            }
            CoreOutput::Publish(view) => {
                assert!(self.view.applied <= view.applied, "a view moved backwards");
                self.view = Arc::unwrap_or_clone(view);
            }
            CoreOutput::Reply { id, result } => {
                assert!(
                    self.replies.insert(id.0, result).is_none(),
                    "duplicate reply for {id}"
                );
            }
            CoreOutput::ReadReady(tokens) => self.reads.extend(tokens.iter().map(|token| token.0)),
            CoreOutput::Lease(response) => self.lease_responses.push(response),
            CoreOutput::Send(message) => self.sent.push(*message),
            CoreOutput::Stop(error) => self.stopped = Some(error),
            CoreOutput::Accepted { .. }
            | CoreOutput::Abandoned(_)
            | CoreOutput::RepliesLost
            | CoreOutput::Removed
            | CoreOutput::History(_)
            | CoreOutput::ReadLog(_)
            | CoreOutput::OtherHistory
            | CoreOutput::PriorityMove
            | CoreOutput::Shortage(_)
            | CoreOutput::Free(_)
            | CoreOutput::ReadRefused { .. }
            | CoreOutput::Watch(_)
            | CoreOutput::SendSnapshot { .. }
            | CoreOutput::SnapshotDone { .. }
            | CoreOutput::Leadership(_)
            | CoreOutput::Notice(_) => {}
        }
    }

    fn run_one_wal_job(&mut self) {
        if let Some(job) = self.jobs.pop_front() {
            self.executor.run(&job).expect("the disk works");
            self.core.input(CoreInput::JobDone(job.id));
        }
        self.run_without_wal_writes();
    }

    fn run_until_idle(&mut self) {
        self.run_without_wal_writes();
        while !self.jobs.is_empty() || self.core.ready_machines(self.now).next().is_some() {
            self.run_one_wal_job();
        }
    }

    fn propose(&mut self, payload: Payload) -> u64 {
        let id = self.next_request;
        self.next_request += 1;
        let request = InternalRaftRequest {
            header: Some(RequestHeader {
                id,
                ..Default::default()
            }),
            payload: Some(payload),
            ..Default::default()
        };
        let proposal = Proposal {
            id: RequestId(id),
            data: request.encode_to_vec().into(),
        };
        self.core.input(CoreInput::Propose(vec![proposal]));
        id
    }

    fn put(&mut self, key: &str, value: &str) -> u64 {
        self.put_with_lease(key, value, 0)
    }

    fn put_with_lease(&mut self, key: &str, value: &str, lease: i64) -> u64 {
        self.propose(Payload::Put(PutRequest {
            key: Bytes::copy_from_slice(key.as_bytes()),
            value: Bytes::copy_from_slice(value.as_bytes()),
            lease,
            ..Default::default()
        }))
    }

    /// Every record of the store, encoded.
    fn records(&self) -> Vec<Bytes> {
        let view = self.core.applied_state().read_view().keys;
        view.records()
            .map(|record| record.unwrap().encoded().clone())
            .collect()
    }

    fn value(&self, key: &str) -> Option<String> {
        let pair = self.view.keys.get(key.as_bytes()).unwrap()?;
        Some(String::from_utf8_lossy(pair.value()).into_owned())
    }
}

#[test]
fn put_is_acknowledged_once_after_it_is_durable() {
    let mut fixture = CoreFixture::single_leader();
    let id = fixture.put("a", "1");
    fixture.run_without_wal_writes();
    assert_eq!((fixture.jobs.len(), fixture.replies.len()), (1, 0));
    assert_eq!(fixture.value("a"), None);
    fixture.run_one_wal_job();
    assert!(matches!(fixture.replies[&id], Ok(ApplyResponse::Put(_))));
    assert_eq!(fixture.value("a").as_deref(), Some("1"));
    fixture.run_until_idle();
    assert_eq!(fixture.replies.len(), 1);
}

#[test]
fn read_view_is_published_before_write_is_acknowledged() {
    let mut fixture = CoreFixture::single_leader();
    fixture.trace.clear();
    fixture.put("a", "1");
    fixture.run_until_idle();
    let position = |start: &str| {
        fixture
            .trace
            .iter()
            .position(|line| line.starts_with(start))
            .expect("the output is in the trace")
    };
    assert!(position("Publish") < position("Reply"));
    assert!(position("Publish") < position("Events"));
}

#[test]
fn single_member_needs_ticks_until_commit_index_is_written() {
    let mut fixture = CoreFixture::single_leader();
    for value in ["1", "2"] {
        fixture.put("a", value);
        fixture.run_until_idle();
        let mut ticks = 0;
        while fixture.core.needs_ticks() {
            fixture.core.input(CoreInput::Tick);
            fixture.run_until_idle();
            ticks += 1;
        }
        assert_eq!(ticks, 2);
    }
    let mut fixture = fixture.crash_and_restart(1);
    fixture.run_without_wal_writes();
    assert_eq!(
        fixture.core.replay_progress(),
        None,
        "the replay has finished"
    );
    assert_eq!(fixture.core.status().committed, LogIndex(4));
}

#[test]
fn puts_arriving_during_a_wal_write_are_batched() {
    let mut fixture = CoreFixture::single_leader();
    fixture.put("a", "1");
    fixture.run_without_wal_writes();
    for value in ["2", "3", "4"] {
        fixture.put("a", value);
        fixture.run_without_wal_writes();
    }
    assert_eq!((fixture.jobs.len(), fixture.replies.len()), (1, 0));
    fixture.run_one_wal_job();
    assert_eq!((fixture.jobs.len(), fixture.replies.len()), (1, 1));
    fixture.run_one_wal_job();
    assert_eq!(fixture.replies.len(), 4);
}

#[test]
fn read_sees_acknowledged_writes_without_writing_to_disk() {
    let mut fixture = CoreFixture::single_leader();
    fixture.put("a", "1");
    fixture.run_until_idle();
    fixture.core.input(CoreInput::Read(ReadToken(7)));
    fixture.run_without_wal_writes();
    assert_eq!(fixture.reads, [7]);
    assert!(fixture.jobs.is_empty());
    assert_eq!(fixture.value("a").as_deref(), Some("1"));
}

#[test]
fn acknowledged_writes_survive_crash_without_duplicate_replies() {
    let mut fixture = CoreFixture::single_leader();
    for number in 0..100 {
        fixture.put(&format!("key{number}"), "kept");
        fixture.run_until_idle();
    }
    let records = fixture.records();
    fixture.put("a", "lost");
    fixture.run_without_wal_writes();
    let mut fixture = fixture.crash_and_restart(1);
    assert_eq!(
        fixture.core.replay_progress().map(|replay| replay.applied),
        Some(LogIndex(0))
    );
    fixture.core.input(CoreInput::Read(ReadToken(1)));
    fixture.run_until_idle();
    assert_eq!(fixture.core.replay_progress(), None);
    assert_eq!(fixture.replies, BTreeMap::new());
    assert_eq!(fixture.records(), records);
    assert_eq!(
        (fixture.value("key99").as_deref(), fixture.value("a")),
        (Some("kept"), None)
    );
    assert_eq!(fixture.reads, [1]);
    // The last put's commit index was not durable, so that put does not count as replay.
    let events = fixture
        .trace
        .iter()
        .filter(|line| line.starts_with("Events"));
    assert_eq!(events.count(), 1);
}

#[test]
fn read_after_restart_waits_for_previously_acknowledged_writes() {
    let mut fixture = CoreFixture::single_leader();
    fixture.put("a", "1");
    fixture.run_until_idle();
    // The put is durable, but its commit index is not.
    let mut fixture = fixture.crash_and_restart(1);
    let end = fixture
        .core
        .replay_progress()
        .expect("entries to replay")
        .end;
    assert_eq!(end, LogIndex(2));
    fixture.core.input(CoreInput::Read(ReadToken(1)));
    fixture.run_without_wal_writes();
    assert_eq!(fixture.reads, [0; 0], "the term has committed nothing yet");
    assert_eq!(fixture.value("a"), None);
    fixture.run_until_idle();
    assert_eq!(fixture.reads, [1]);
    assert_eq!(fixture.value("a").as_deref(), Some("1"));
}

#[test]
fn interrupted_bootstrap_is_retried() {
    let mut fixture = CoreFixture::before_first_write();
    fixture.run_without_wal_writes();
    assert_eq!(fixture.jobs.len(), 1);
    let mut fixture = fixture.crash_and_restart(1);
    fixture.run_until_idle();
    assert_eq!(fixture.core.status().applied, LogIndex(2));
    fixture.put("a", "1");
    fixture.run_until_idle();
    assert_eq!(fixture.replies.len(), 1);
}

#[test]
fn wal_flush_persists_the_commit_index() {
    let mut fixture = CoreFixture::single_leader();
    fixture.put("a", "1");
    fixture.run_until_idle();
    fixture.core.input(CoreInput::Flush);
    fixture.run_until_idle();
    let fixture = fixture.crash_and_restart(1);
    assert_eq!(
        fixture.core.replay_progress().map(|replay| replay.end),
        Some(LogIndex(3))
    );
}

// The previous membership may have no quorum left to commit the change again.
#[test]
fn applied_membership_change_is_still_committed_after_a_power_failure() {
    let mut fixture = CoreFixture::single_leader();
    let learner = cluster::ClusterMember::new(MemberId(9), vec!["http://m9".to_owned()], true);
    let change =
        cluster::MembershipChange::Add(learner).to_wire(0, &fixture.view.cluster.membership);
    fixture.core.input(CoreInput::ProposeConfChange(change));
    fixture.run_until_idle();
    assert_eq!(fixture.core.status().applied, LogIndex(3));
    let replay = fixture.crash_and_restart(1).core.replay_progress();
    assert_eq!(replay.map(|replay| replay.end), Some(LogIndex(3)));
}

#[test]
fn lease_expiry_deletes_attached_keys() {
    let mut fixture = CoreFixture::single_leader();
    fixture.propose(Payload::LeaseGrant(LeaseGrantRequest { id: 5, ttl: 2 }));
    fixture.put_with_lease("a", "1", 5);
    fixture.run_until_idle();
    let (token, id) = (lease::LeaseRequestToken(1), LeaseId(5));
    fixture.core.input(CoreInput::KeepAlive { token, id });
    fixture.run_without_wal_writes();
    let alive = lease::LeaseOutput::KeptAlive {
        token,
        id,
        ttl_seconds: 2,
    };
    assert_eq!(fixture.lease_responses, [alive]);
    fixture.now = fixture.core.deadline().expect("the lease has a deadline");
    assert!(fixture.now >= Moment(Duration::from_secs(2)));
    fixture.run_until_idle();
    assert_eq!(fixture.value("a"), None);
    assert_eq!(fixture.core.leases().lease_ids_by_expiry(), []);
}

#[test]
fn lease_survives_restart() {
    let mut fixture = CoreFixture::single_leader();
    fixture.propose(Payload::LeaseGrant(LeaseGrantRequest { id: 5, ttl: 2 }));
    fixture.run_until_idle();
    let mut fixture = fixture.crash_and_restart(1);
    fixture.run_until_idle();
    assert_eq!(fixture.core.leases().lease_ids_by_expiry(), [LeaseId(5)]);
    let (token, id) = (lease::LeaseRequestToken(1), LeaseId(5));
    fixture.core.input(CoreInput::KeepAlive { token, id });
    fixture.run_without_wal_writes();
    assert_eq!(fixture.lease_responses.len(), 1);
}

/// Returns the remaining TTL of a 1,000 s lease whose leader changes after 700 s.
fn remaining_ttl_after_leader_change(checkpoint_ttls: bool) -> i64 {
    let mut fixture = CoreFixture::single_leader();
    if checkpoint_ttls {
        fixture
            .core
            .lease
            .enable_ttl_checkpoints(Duration::from_secs(300));
    }
    let grant = LeaseGrantRequest { id: 5, ttl: 1_000 };
    fixture.propose(Payload::LeaseGrant(grant));
    fixture.run_until_idle();
    for second in 1..=700 {
        fixture.now = Moment(Duration::from_secs(second));
        fixture.run_until_idle();
    }
    // The next leader uses its own clock, which restarts here.
    let mut fixture = fixture.crash_and_restart(1);
    fixture.run_until_idle();
    let (token, id) = (lease::LeaseRequestToken(1), LeaseId(5));
    fixture.core.input(CoreInput::TimeToLive { token, id });
    fixture.run_until_idle();
    let Some(lease::LeaseOutput::TimeToLive { ttl_seconds, .. }) = fixture.lease_responses.pop()
    else {
        panic!("expected a TimeToLive response");
    };
    ttl_seconds
}

/// A follower can acknowledge a grant before the leader has applied it. The leader then reported the lease as expired.
#[test]
fn ttl_request_waits_for_committed_grant() {
    let mut fixture = CoreFixture::single_leader();
    fixture.propose(Payload::LeaseGrant(LeaseGrantRequest { id: 5, ttl: 60 }));
    fixture.run_without_wal_writes();
    let job = fixture
        .jobs
        .pop_front()
        .expect("the grant is being written");
    fixture.executor.run(&job).expect("the disk works");
    fixture.core.input(CoreInput::JobDone(job.id));
    fixture.core.step(MemberComponent::Log, fixture.now);
    fixture.core.step(MemberComponent::Consensus, fixture.now);
    assert!(fixture.core.status().committed > fixture.view.applied);
    let (token, id) = (lease::LeaseRequestToken(1), LeaseId(5));
    fixture.core.input(CoreInput::TimeToLive { token, id });
    fixture.core.step(MemberComponent::Lease, fixture.now);
    fixture.run_until_idle();
    let expected = lease::LeaseOutput::TimeToLive {
        token,
        id,
        ttl_seconds: 60,
        granted_seconds: 60,
    };
    assert_eq!(fixture.lease_responses, [expected]);
}

#[test]
fn checkpointed_remaining_ttl_survives_leader_change() {
    // The TTL was last checkpointed at 600 s, and a new leader adds one election timeout (1 s).
    let left = remaining_ttl_after_leader_change(true);
    assert!((400..=401).contains(&left), "{left} s");
    let left = remaining_ttl_after_leader_change(false);
    assert!((1_000..=1_001).contains(&left), "{left} s");
}

/// Also guards against busy polling between steps: a pending compaction must not set the foreground deadline.
#[test]
fn physical_compaction_runs_in_steps_and_replies_after_the_last() {
    let mut fixture = CoreFixture::single_leader();
    for _ in 0..3 * COMPACT_STEP_RECORDS {
        fixture.put("a", "1");
    }
    fixture.run_until_idle();
    let revision = fixture.view.keys.current_revision();
    let id = fixture.propose(Payload::Compaction(CompactionRequest {
        revision,
        physical: true,
    }));
    fixture.run_without_wal_writes();
    fixture.run_one_wal_job();
    assert!(
        !fixture.replies.contains_key(&id),
        "records are left to be removed"
    );
    assert_eq!(fixture.core.deadline(), Some(Moment::default()));
    assert_eq!(
        fixture.core.deadline_ignoring_compaction(),
        None,
        "a shell may pause between two steps"
    );
    let before = fixture.core.applied_state().compaction_pending();
    fixture.put("b", "1");
    fixture.run_until_idle();
    assert_eq!((before, fixture.core.deadline()), (true, None));
    assert!(matches!(
        fixture.replies[&id],
        Ok(ApplyResponse::Compaction { .. })
    ));
}

#[test]
fn compaction_honors_the_configured_step_size() {
    let runs = |records_max: usize| {
        let mut fixture = CoreFixture::single_leader();
        fixture.core.set_compaction_step_records(records_max);
        for _ in 0..12 {
            fixture.put("a", "1");
        }
        fixture.run_until_idle();
        let revision = fixture.view.keys.current_revision();
        fixture.propose(Payload::Compaction(CompactionRequest {
            revision,
            physical: false,
        }));
        fixture.run_without_wal_writes();
        fixture.run_one_wal_job();
        let mut runs = 0;
        while fixture.core.applied_state().compaction_pending() {
            fixture.run_without_wal_writes();
            runs += 1;
        }
        runs
    };
    assert!(runs(1) > runs(5), "{} {}", runs(1), runs(5));
    assert_eq!(runs(0), runs(1), "a step visits one record at least");
    assert_eq!(runs(usize::MAX), 0);
}

#[test]
fn apply_backlog_rejects_proposals_with_too_many_requests() {
    let mut fixture = CoreFixture::single_leader();
    for _ in 0..=consensus::PENDING_APPLY_ENTRIES_MAX + 1 {
        fixture.put("a", "1");
    }
    // Build a backlog: entries are committed, but never applied.
    while fixture.core.status().committed.0 < 5000 {
        fixture.core.step(MemberComponent::Consensus, fixture.now);
        fixture.core.step(MemberComponent::Log, fixture.now);
        fixture.drain_outputs();
        if let Some(job) = fixture.jobs.pop_front() {
            fixture.executor.run(&job).expect("the disk works");
            fixture.core.input(CoreInput::JobDone(job.id));
        }
    }
    let id = fixture.put("a", "late");
    fixture.run_until_idle();
    assert_eq!(fixture.replies[&id], Err(RequestError::TooManyRequests));
    assert_eq!(fixture.stopped, None);
}

#[test]
fn undecodable_entry_stops_the_member() {
    let mut fixture = CoreFixture::single_leader();
    let data = Bytes::from_static(b"\xff");
    fixture.core.input(CoreInput::Propose(vec![Proposal {
        id: RequestId(1),
        data,
    }]));
    fixture.run_until_idle();
    assert!(
        fixture.stopped.as_ref().is_some_and(
            |it| it.cause.is_none() && it.reason.starts_with("cannot apply log entry 3")
        )
    );
}

/// Steps the state machines in random order, interleaved with puts, reads, ticks and WAL writes.
fn run_random_schedule(seed: u64) -> CoreFixture {
    let mut fixture = CoreFixture::single_leader();
    let mut state = seed;
    let mut draw = |below: u64| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % below
    };
    for step in 0..2000 {
        match draw(10) {
            0 => {
                fixture.put(&format!("key{}", draw(20)), &step.to_string());
            }
            1 => fixture.core.input(CoreInput::Read(ReadToken(step))),
            2 => fixture.core.input(CoreInput::Tick),
            3 => {
                if let Some(job) = fixture.jobs.pop_front() {
                    fixture.executor.run(&job).expect("the disk works");
                    fixture.core.input(CoreInput::JobDone(job.id));
                }
            }
            _ => {
                let machine =
                    MemberComponent::ALL[draw(MemberComponent::ALL.len() as u64) as usize];
                fixture.core.step(machine, fixture.now);
            }
        }
        fixture.drain_outputs();
    }
    fixture.run_until_idle();
    fixture
}

#[test]
fn requests_get_one_reply_under_any_scheduling_order() {
    for seed in 0..8 {
        let fixture = run_random_schedule(seed);
        let proposed = fixture.next_request - (1 << 48);
        assert_eq!(fixture.replies.len() as u64, proposed, "seed {seed}");
        let mut reads = fixture.reads.clone();
        reads.sort_unstable();
        reads.dedup();
        assert_eq!(
            reads.len(),
            fixture.reads.len(),
            "seed {seed}: a read is answered once"
        );
        let records = fixture.records();
        let mut fixture = fixture.crash_and_restart(1);
        fixture.run_until_idle();
        assert_eq!(fixture.records(), records, "seed {seed}");
    }
}

#[test]
fn core_outputs_are_deterministic_for_same_schedule() {
    assert_eq!(run_random_schedule(3).trace, run_random_schedule(3).trace);
}
