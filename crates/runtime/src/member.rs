//! The handle through which services access the running member.

mod admit;
mod background;
mod entry;
mod leases;
mod peers;
mod prefix_quotas;
mod proposals;
mod reads;
pub(crate) mod request_ids;

use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kvorum_member::condition::Supply;
use kvorum_member::consensus::RaftStatus;
use kvorum_member::core::{self, Core};
use kvorum_member::quota::Quota;
use kvorum_member::stop::FatalError;
use kvorum_proto::ids::MemberId;
use tokio::sync::{Notify, Semaphore, mpsc};

use super::peer::PeerLinks;
use super::published_state::PublishedState;
use crate::commands::command::CoreCommand;
use crate::commands::command_queue::CommandQueue;
use crate::commands::renewal::Renewal;
use crate::commands::turn::take_commands;
use crate::member::request_ids::RequestIdGenerator;
use crate::memory::{MemoryGate, MemoryPlan};
use crate::telemetry::forwarding::ForwardingFailures;
use crate::telemetry::measure;
pub use admit::Admitted;
use kvorum_transport::Turn;
use prefix_quotas::SharedPrefixQuotas;
pub use prefix_quotas::enforce_quota_file;

/// Settings for requests and membership changes.
#[derive(Clone, Copy, Debug)]
pub struct MemberSettings {
    /// The storage quota.
    pub quota: Quota,
    /// The size of the largest entry that a client may propose (`--max-request-bytes`).
    pub request_bytes_max: usize,
    /// The memory limit at the start.
    pub memory: MemoryPlan,
    /// The request timeout: 5 s plus two election timeouts.
    pub request_timeout: Duration,
    /// The Raft election timeout (`--election-timeout`).
    pub election_timeout: Duration,
    /// Refuse membership changes that endanger the quorum (`--strict-reconfig-check`).
    pub strict_reconfig_check: bool,
    /// Maximum number of learners (`--max-learners`).
    pub learners_max: usize,
    /// Whether the v2 API is served (`--enable-v2`).
    pub serves_v2: bool,
    /// Whether peers get the digests of applied entries (`--kvorum-digest`).
    pub compares_digests: bool,
    /// Whether the member reads its keys for the default comparison of hashes (`--kvorum-scrub-pause` is not 0).
    pub compares_hashes: bool,
    /// Whether the member is meant to stay a learner (`--kvorum-serve-as-learner`).
    pub serves_as_learner: bool,
    /// Whether the member is on trial until it is promoted.
    pub starts_on_trial: bool,
    /// Whether gRPC health says `NOT_SERVING` during a defragmentation (`StopGRPCServiceOnDefrag`).
    pub unhealthy_during_defrag: bool,
}

/// A cheaply cloneable handle to the running member.
///
/// It reads the [`PublishedState`] and sends requests to the state machines.
#[derive(Clone)]
pub struct MemberHandle(Arc<MemberHandleInner>);

struct MemberHandleInner {
    published: Arc<PublishedState>,
    queue: Arc<CommandQueue>,
    /// The links to peers. Set once, before the core thread starts.
    links: OnceLock<PeerLinks>,
    /// Keep-alives that wait to be forwarded to the leader.
    renewals: mpsc::UnboundedSender<Renewal>,
    forwarding_failures: ForwardingFailures,
    settings: MemberSettings,
    request_ids: RequestIdGenerator,
    missing_disk_bytes: AtomicU64,
    was_disk_low: AtomicBool,
    is_disk_filling: AtomicBool,
    /// Signals a write to a store from which history should give way.
    nearly_full: Notify,
    prefix_quotas: SharedPrefixQuotas,
    has_dispute: AtomicBool,
    /// The peers that have another hash, while no majority confirms this member's.
    disputing_peers: kvorum_threads::Mutex<Vec<MemberId>>,
    trial_mismatch: OnceLock<i64>,
    state_sender: Arc<Semaphore>,
    memory: MemoryGate,
    hash_threads: Arc<Semaphore>,
    background_hash_threads: Arc<Semaphore>,
    range_histograms: measure::RangeHistograms,
}

impl Deref for MemberHandle {
    type Target = PublishedState;

    fn deref(&self) -> &PublishedState {
        &self.0.published
    }
}

impl MemberHandle {
    /// Creates the handle before the core thread starts.
    pub(super) fn new(
        published: Arc<PublishedState>,
        queue: Arc<CommandQueue>,
        request_ids: RequestIdGenerator,
        settings: MemberSettings,
        memory: MemoryGate,
        renewals: mpsc::UnboundedSender<Renewal>,
    ) -> Self {
        Self(Arc::new(MemberHandleInner {
            published,
            queue,
            links: OnceLock::new(),
            renewals,
            forwarding_failures: ForwardingFailures::default(),
            settings,
            request_ids,
            missing_disk_bytes: AtomicU64::new(0),
            was_disk_low: AtomicBool::new(false),
            is_disk_filling: AtomicBool::new(false),
            nearly_full: Notify::new(),
            prefix_quotas: SharedPrefixQuotas::default(),
            has_dispute: AtomicBool::new(false),
            disputing_peers: kvorum_threads::Mutex::default(),
            trial_mismatch: OnceLock::new(),
            state_sender: Arc::new(Semaphore::new(1)),
            memory,
            hash_threads: Arc::new(Semaphore::new(background::CONCURRENT_HASHES_MAX)),
            background_hash_threads: Arc::new(Semaphore::new(background::CONCURRENT_HASHES_MAX)),
            range_histograms: measure::RangeHistograms::default(),
        }))
    }

    /// Settings for requests and membership changes.
    #[must_use]
    pub fn settings(&self) -> MemberSettings {
        self.0.settings
    }

    /// The memory limit and the budget of the clients.
    #[must_use]
    pub fn memory(&self) -> &MemoryGate {
        &self.0.memory
    }

    pub(crate) fn shared_prefix_quotas(&self) -> &SharedPrefixQuotas {
        &self.0.prefix_quotas
    }

    /// The storage quota.
    #[must_use]
    pub fn quota(&self) -> Quota {
        self.0.settings.quota
    }

    /// Whether the disk has no space for more data.
    #[must_use]
    pub fn is_disk_low(&self) -> bool {
        self.condition().space >= Supply::Full
    }

    /// Whether the member is shutting down.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.0.queue.is_closed()
    }

    /// Records whether the member has added itself to the cluster, and may still wait for its vote.
    pub fn set_joining(&self, is_joining: bool) {
        self.send_core_input(core::CoreInput::Joining(is_joining));
    }

    /// Records the execution time of a range or read-only transaction.
    pub fn record_range_execution(&self, took: Duration, succeeded: bool) {
        let times = &self.0.range_histograms;
        times.record_execution_duration(self.metrics(), succeeded, took, 1);
    }

    /// Records the time from a range request's arrival to its result.
    pub fn record_range_latency(&self, took: Duration) {
        let times = &self.0.range_histograms;
        times.record_request_duration(self.metrics(), took, 1);
    }

    /// Records `count` successful range requests that were executed together, in `took`, and answered after
    /// `latency`. Each is charged an equal share of the execution time.
    pub fn record_range_batch(&self, count: u32, took: Duration, latency: Duration) {
        // An empty batch has nothing to record.
        if let Some(share) = took.checked_div(count) {
            let times = &self.0.range_histograms;
            times.record_execution_duration(self.metrics(), true, share, count);
            times.record_request_duration(self.metrics(), latency, count);
        }
    }

    /// Calls `requests` with a new turn and submits the commands it adds as one batch. For code outside a
    /// connection's task.
    pub fn run_in_new_turn(&self, requests: impl FnOnce(&mut Turn)) {
        let mut turn = Turn::default();
        requests(&mut turn);
        self.submit_turn_commands(&mut turn);
    }

    /// Submits all commands collected during `turn` as one batch.
    pub fn submit_turn_commands(&self, turn: &mut Turn) {
        if let Some(command) = take_commands(turn, self.0.queue.list_pool()) {
            self.0.queue.execute_or_send(command);
        }
    }

    /// Runs `callback` on the core thread, between two steps of the state machines.
    pub fn inspect_core(&self, callback: impl FnOnce(&Core, RaftStatus) + Send + 'static) {
        self.0.queue.send(CoreCommand::Inspect(Box::new(callback)));
    }

    /// Releases the store's unused space, then calls `on_done`.
    pub fn defragment(&self, on_done: impl FnOnce() + Send + 'static) {
        self.0
            .queue
            .send(CoreCommand::Defragment(Box::new(on_done)));
    }

    /// Sends a peer, disk or snapshot event to the state machines.
    pub(crate) fn send_core_input(&self, input: core::CoreInput) {
        self.0.queue.send(CoreCommand::Input(input));
    }

    /// Starts a leadership transfer. [`leader`](PublishedState::leader) shows whether it succeeded.
    pub(crate) fn transfer_leader(&self, to: MemberId) {
        self.send_core_input(core::CoreInput::TransferLeader(to));
    }

    /// Stops the member, because the disk's contents are unknown after a failure.
    pub(super) fn stop_on_disk_failure(&self, error: impl Into<FatalError>) {
        self.0.queue.send(CoreCommand::DiskFailed(error.into()));
    }

    /// Asks the core thread to stop.
    pub fn stop(&self) {
        self.0.queue.send(CoreCommand::Stop);
    }
}
