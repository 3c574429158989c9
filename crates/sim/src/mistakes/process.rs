//! A running member: the core, its disk jobs, and what the server does around them.

use std::collections::{BTreeMap, VecDeque};

use kvorum_member::admission::{AdmissionRecord, AdmissionStage, DataOrigin, JoinFlags};
use kvorum_member::apply::{AppliedEntry, ApplyEffect, ApplyResponse, RequestError};
use kvorum_member::auth::Principal;
use kvorum_member::checkpoint::{CheckpointPolicy, StateJob, StateJobExecutor};
use kvorum_member::cluster::{ClusterMember, Membership, PeerRoutes};
use kvorum_member::consensus::LogReadResult;
use kvorum_member::consensus::{DataDirMismatch, Proposal, RaftRole};
use kvorum_member::core::{Core, CoreInput, CoreOutput};
use kvorum_member::history::{HistoryStamp, SavedHistory};
use kvorum_member::repair::{self, COPY_MARKER};
use kvorum_member::stop::StopCause;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::{InternalRaftRequest, PutRequest};
use kvorum_proto::ids::RequestId;
use kvorum_proto::membershippb::{Attributes, ClusterMemberAttrSetRequest};
use kvorum_storage::wal::{BackgroundExecutor, WalExecutor, WalJob, WalJobLane, WalMetadata};
use prost::Message as _;

use super::Site;
use super::checks::read_volume;
use super::host::{HostIndex, Truth, founder, host_at, url};
use crate::disk::Disk;

/// Ticks between two attempts to publish the member's attributes.
const PUBLISH_INTERVAL: u64 = 10;
/// For this long, all members must have known of each other before clients write; see [`Site::may_write`].
const SETTLED_TICKS: u64 = 4;

type Executors = (
    WalExecutor<Disk>,
    BackgroundExecutor<Disk>,
    StateJobExecutor<Disk>,
);

pub(super) struct Process {
    pub(super) core: Core,
    pub(super) owner: WalMetadata,
    pub(super) routes: PeerRoutes,
    pub(super) started_at: u64,
    /// Whether the comparison of logs with the peers is still to come.
    pub(super) is_comparing: bool,
    pub(super) is_installing_snapshot: bool,
    pub(super) origin: DataOrigin,
    join: JoinFlags,
    executors: Executors,
    wal_jobs: VecDeque<WalJob>,
    state_jobs: VecDeque<StateJob>,
    has_new_membership: bool,
    last_request: RequestId,
    publishes_at: u64,
    settled_ticks: u64,
    /// The number of each proposed write.
    writes: BTreeMap<RequestId, u64>,
}

impl Process {
    pub(super) fn new(
        mut core: Core,
        (owner, origin, join): (WalMetadata, DataOrigin, JoinFlags),
        routes: PeerRoutes,
        executors: Executors,
        (started_at, is_comparing): (u64, bool),
    ) -> Self {
        core.record_applied_entries();
        core.set_checkpoint_policy(CheckpointPolicy {
            entries_min: 5,
            interval: super::TICK * 10,
            ..CheckpointPolicy::default()
        });
        Self {
            last_request: core.applied_state().local_identity().first_request,
            core,
            owner,
            routes,
            started_at,
            is_comparing,
            is_installing_snapshot: false,
            origin,
            join,
            executors,
            wal_jobs: VecDeque::new(),
            state_jobs: VecDeque::new(),
            has_new_membership: true,
            publishes_at: 0,
            settled_ticks: 0,
            writes: BTreeMap::new(),
        }
    }

    pub(super) fn membership(&self) -> &Membership {
        &self.core.applied_state().cluster().membership
    }

    pub(super) fn has_leader(&self) -> bool {
        self.core.status().leadership.leader.0 != 0
    }

    pub(super) fn has_published(&self) -> bool {
        let own = self.membership().member(self.owner.node);
        own.is_some_and(ClusterMember::has_published)
    }

    pub(super) fn state_executor(&self) -> &StateJobExecutor<Disk> {
        &self.executors.2
    }

    pub(super) fn has_pending_state_jobs(&self) -> bool {
        !self.state_jobs.is_empty()
    }

    pub(super) fn next_request_id(&mut self) -> RequestId {
        self.last_request.0 += 1;
        self.last_request
    }

    pub(super) fn propose(&mut self, payload: Payload) -> RequestId {
        let id = self.next_request_id();
        let request = InternalRaftRequest {
            header: Some(Principal::ANONYMOUS.to_header(id)),
            id: 0,
            payload: Some(payload),
        };
        let data = request.encode_to_vec().into();
        self.core
            .input(CoreInput::Propose(vec![Proposal { id, data }]));
        id
    }

    fn run_disk_jobs(&mut self, runs_wal: bool, runs_state: bool) {
        let (foreground, background, state) = &mut self.executors;
        while let Some(job) = self.wal_jobs.pop_front_if(|_| runs_wal) {
            let done = match job.lane() {
                WalJobLane::Foreground => foreground.run(&job),
                WalJobLane::Background => background.run(&job),
            };
            done.expect("this drill has no disk faults");
            self.core.input(CoreInput::JobDone(job.id));
        }
        while let Some(job) = self.state_jobs.pop_front_if(|_| runs_state) {
            let done = state
                .run(job, |_| ())
                .expect("this drill has no disk faults");
            self.core.input(CoreInput::StateDone(Box::new(done)));
        }
    }
}

impl Site {
    pub(super) fn tick_process(&mut self, index: HostIndex) {
        let may_write = self.may_write(index) && self.random.chance(1, 2);
        let write = may_write.then(|| self.next_serial());
        let host = &mut self.hosts[index];
        let Some(process) = &mut host.process else {
            return;
        };
        process.core.input(CoreInput::Tick);
        if process.core.is_first_start() {
            host.ran_empty_at = Some(self.ticks);
        } else if process.has_published() {
            process.origin = DataOrigin::Cluster;
        } else if process.has_leader() && self.ticks >= process.publishes_at {
            process.publishes_at = self.ticks + PUBLISH_INTERVAL;
            process.propose(Payload::ClusterMemberAttrSet(ClusterMemberAttrSetRequest {
                member_id: process.owner.node.0,
                member_attributes: Some(Attributes {
                    name: url(index),
                    client_urls: vec![url(index)],
                }),
            }));
        }
        if let Some(write) = write {
            let id = process.propose(Payload::Put(PutRequest {
                key: write.to_be_bytes().to_vec().into(),
                ..PutRequest::default()
            }));
            process.writes.insert(id, write);
        }
    }

    /// Whether the host leads, and all its founders that have a log are known to have one. A founder that loses its disk
    /// before its peers have heard that it started cannot be told from a new one; `docs/design/history.md` says so.
    fn may_write(&mut self, index: HostIndex) -> bool {
        let host = &self.hosts[index];
        let (Some(process), Some(truth)) = (&host.process, host.mounted.truth) else {
            return false;
        };
        if !process.core.status().leadership.settled {
            return false;
        }
        let members = process.membership();
        let host_of = |member: &ClusterMember| host_at(&member.peer_urls[0]).expect("a host's URL");
        let progress = process.core.replication_progress();
        let has_log = |it: &&ClusterMember| {
            it.has_published()
                || progress
                    .iter()
                    .any(|p| p.member == it.id() && p.matched.0 > 0)
        };
        let founders = || {
            let with_log = members.members().filter(has_log);
            with_log.filter(|it| it.id() == founder(host_of(it)).id())
        };
        let key = (truth, founders().map(|it| it.id().0).collect());
        if self.open_histories.contains(&key) {
            return true;
        }
        let is_settled = founders().all(|member| {
            let peer = self.hosts[host_of(member)].process.as_ref();
            member.has_published() && peer.is_some_and(|it| it.membership() == members)
        });
        let process = self.hosts[index].process.as_mut().expect("checked above");
        process.settled_ticks = if is_settled {
            process.settled_ticks + 1
        } else {
            0
        };
        if process.settled_ticks >= SETTLED_TICKS {
            self.open_histories.insert(key);
        }
        false
    }

    pub(super) fn step_process(&mut self, index: HostIndex) {
        let now = self.now();
        let is_quick = [(); 2].map(|()| !self.is_rough || self.random.chance(3, 4));
        let Some(process) = &mut self.hosts[index].process else {
            return;
        };
        let lags = self.priorities.lagging == Some(index);
        process.run_disk_jobs(is_quick[0] && !lags, is_quick[1]);
        process.core.run_until_idle(now);
        self.check_warnings(index);
        while let Some(process) = &mut self.hosts[index].process {
            let Some(output) = process.core.take_output() else {
                if process.has_new_membership && process.core.replay_progress().is_none() {
                    process.has_new_membership = false;
                    let membership = &process.core.applied_state().cluster().membership;
                    process.routes.set_membership(membership);
                }
                return;
            };
            match output {
                CoreOutput::Job(job) => process.wal_jobs.push_back(job),
                CoreOutput::ReadLog(read) => {
                    let batch = process
                        .executors
                        .1
                        .reader()
                        .read(&read.1)
                        .map_err(|error| error.to_string());
                    process
                        .core
                        .input(CoreInput::LogRead(Box::new(LogReadResult {
                            ticket: read.0,
                            batch,
                        })));
                }
                CoreOutput::StateJob(job) => process.state_jobs.push_back(*job),
                CoreOutput::Notice(ApplyEffect::MembershipChanged) => {
                    process.has_new_membership = true;
                }
                CoreOutput::Notice(ApplyEffect::Entries(entries)) => {
                    self.establish_truth(index, &entries);
                }
                CoreOutput::SnapshotDone { .. } => process.is_installing_snapshot = false,
                CoreOutput::Send(message) => self.send(index, message, None),
                CoreOutput::SendSnapshot {
                    number,
                    message,
                    state,
                } => {
                    self.send(index, message, Some((number, *state)));
                }
                CoreOutput::Reply { id, result } => self.on_reply(index, id, result),
                CoreOutput::Leadership(it) if it.role == RaftRole::Leader => {
                    self.check_founding(index);
                }
                CoreOutput::OtherHistory => self.count("peers ignored for their history"),
                CoreOutput::PriorityMove => self.priorities.moved_at = self.ticks,
                CoreOutput::Removed => self.exit(index, StopCause::Removed),
                CoreOutput::Stop(error) => match error.cause {
                    Some(cause @ StopCause::Mismatch(_)) => self.exit(index, cause),
                    _ => self.violate("members must not stop unexpectedly", error.reason),
                },
                _ => {}
            }
        }
    }

    /// Gives a volume the history of the first request that it applies.
    fn establish_truth(&mut self, index: HostIndex, applied: &[AppliedEntry]) {
        let host = &mut self.hosts[index];
        let mut entries = applied.iter().map(|it| &it.entry);
        let first = entries.find(|it| it.term() > 1 && !it.data().is_empty());
        if let (Some(first), None) = (first, host.mounted.truth) {
            let new = Truth {
                founding: self.foundings.len() as u64,
                timeline: 0,
            };
            let founded = self.foundings.entry(first.data.clone().unwrap_or_default());
            host.mounted.truth = Some(*founded.or_insert(new));
        }
    }

    fn on_reply(
        &mut self,
        index: HostIndex,
        id: RequestId,
        result: Result<ApplyResponse, RequestError>,
    ) {
        let host = &mut self.hosts[index];
        let process = host.process.as_mut().expect("it has just replied");
        if let (Some(write), Ok(_)) = (process.writes.remove(&id), result) {
            let revision = process
                .core
                .applied_state()
                .read_view()
                .keys
                .current_revision();
            let truth = host
                .mounted
                .truth
                .expect("clients write only within a history");
            self.writes.acknowledge(write, truth, revision);
        }
    }

    /// Ends a process that the cluster has stopped, and prepares its admission if the flags allow one.
    fn exit(&mut self, index: HostIndex, cause: StopCause) {
        self.note(|| format!("host {index} exits: {cause:?}"));
        self.check_stop(index, cause);
        let host = &mut self.hosts[index];
        let process = host.process.as_mut().expect("it has just stopped");
        if cause == StopCause::Removed {
            // The server runs on for a second, which is enough for its disk.
            process.run_disk_jobs(false, true);
            host.mounted.knows_removal = !process.core.is_first_start();
        }
        let applies = process.join.applies_after(cause, process.origin);
        if applies {
            let record = AdmissionRecord {
                cluster: process.owner.cluster.0,
                members: process.membership().members().cloned().collect(),
                stage: AdmissionStage::Stopped {
                    reason: String::new(),
                },
            };
            let saved = host.files().save_admission(&record);
            saved.expect("this drill has no disk faults");
        }
        match cause {
            StopCause::Mismatch(DataDirMismatch::OtherCluster { .. }) => {
                self.count("members that yielded to another history");
            }
            StopCause::Mismatch(DataDirMismatch::Cloned) => self.count("clones noticed"),
            _ => {}
        }
        if cause.proves_copy() {
            let files = self.hosts[index].files();
            repair::create_marker(&files.vfs, &files.member.join("state"), COPY_MARKER)
                .expect("this drill has no disk faults");
        }
        self.kill(index);
        // A removed member exits with status 0, which is final.
        self.hosts[index].is_enabled &= applies || cause != StopCause::Removed;
    }

    /// Ends the host's process, perhaps by a power failure. The supervisor starts it again.
    pub(super) fn kill(&mut self, index: HostIndex) {
        let host = &mut self.hosts[index];
        (host.process, host.starting) = (None, None);
        host.restarts_at = self.ticks + self.random.between(1, 10);
        if self.random.chance(1, 2) {
            host.mounted.disk.crash();
            host.mounted.disk.restart();
        } else {
            host.mounted.disk.kill_process();
        }
        // A founder that dies at once may not have saved which founding it took part in. No client has written yet.
        let saved = host.files().load().ok().and_then(SavedHistory::best);
        let is_provisional =
            saved.is_some_and(|it| matches!(it.stamp, HistoryStamp::Provisional(_)));
        // After a snapshot it would not apply the first request again.
        if is_provisional
            && read_volume(host, &host.mounted).is_none_or(|(_, log)| log.snapshot.term() <= 1)
        {
            (host.mounted.truth)
                .take_if(|truth| !self.writes.has_any_in(*truth) && truth.timeline == 0);
        }
    }
}
