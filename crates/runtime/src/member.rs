//! The handle through which services access the running member.

mod background;
mod leases;
mod peers;
mod proposals;
mod reads;

use std::ops::Deref;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use kvorum_member::consensus::Status as ConsensusStatus;
use kvorum_member::core::{self, Core};
use kvorum_member::quota::Quota;
use kvorum_proto::ids::MemberId;

use super::command::Command;
use super::command_queue::CommandQueue;
use super::door::Door;
use super::measure;
use super::peer::Links;
use super::published_state::PublishedState;
use super::request_ids::RequestIds;
use super::turn::take_commands;
use kvorum_transport::Turn;

/// Settings for requests and membership changes.
#[derive(Clone, Copy, Debug)]
pub struct MemberSettings {
    /// The storage quota.
    pub quota: Quota,
    /// The request timeout: 5 s plus two election timeouts.
    pub request_timeout: Duration,
    /// Refuse membership changes that endanger the quorum (`--strict-reconfig-check`).
    pub strict_reconfig_check: bool,
    /// Maximum number of learners (`--max-learners`).
    pub learners_max: usize,
    /// `--enable-v2`.
    pub serves_v2: bool,
    /// Whether peers get the digests of applied entries (`--experimental-kvorum-digest`).
    pub compares_digests: bool,
    /// Whether gRPC health says `NOT_SERVING` during a defragmentation (`StopGRPCServiceOnDefrag`).
    pub unhealthy_during_defrag: bool,
}

/// A cheaply cloneable handle to the running member.
///
/// It reads the [`PublishedState`] and sends requests to the state machines.
#[derive(Clone)]
pub struct Member(Arc<MemberState>);

struct MemberState {
    published: Arc<PublishedState>,
    queue: Arc<CommandQueue>,
    door: Arc<Door>,
    /// Set once, before the core thread starts.
    links: OnceLock<Links>,
    settings: MemberSettings,
    request_ids: RequestIds,
    /// Whether the disk has no space for more data.
    disk_short: AtomicBool,
    diverged: AtomicBool,
    range_times: measure::RangeTimes,
}

impl Deref for Member {
    type Target = PublishedState;

    fn deref(&self) -> &PublishedState {
        &self.0.published
    }
}

impl Member {
    /// Creates the handle before the core thread starts.
    pub(super) fn new(
        published: Arc<PublishedState>,
        queue: Arc<CommandQueue>,
        driver: Arc<Door>,
        request_ids: RequestIds,
        settings: MemberSettings,
    ) -> Self {
        Self(Arc::new(MemberState {
            published,
            queue,
            door: driver,
            links: OnceLock::new(),
            settings,
            request_ids,
            disk_short: AtomicBool::new(false),
            diverged: AtomicBool::new(false),
            range_times: measure::RangeTimes::default(),
        }))
    }

    /// Settings for requests and membership changes.
    #[must_use]
    pub fn settings(&self) -> MemberSettings {
        self.0.settings
    }

    /// The storage quota.
    #[must_use]
    pub fn quota(&self) -> Quota {
        self.0.settings.quota
    }

    /// Whether the member is shutting down.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.0.queue.is_closed()
    }

    /// Records the execution time of a range or read-only transaction.
    pub fn range_executed(&self, started: Instant, succeeded: bool) {
        let times = &self.0.range_times;
        times.executed(self.metrics(), succeeded, started.elapsed());
    }

    /// Records the total latency of a range that arrived at `since`.
    pub fn range_answered(&self, since: Instant) {
        let times = &self.0.range_times;
        times.requested(self.metrics(), since.elapsed());
    }

    /// Runs `requests` as a turn of its own, for code outside a connection's task.
    pub fn in_turn(&self, requests: impl FnOnce(&mut Turn)) {
        let mut turn = Turn::default();
        requests(&mut turn);
        self.end_turn(&mut turn);
    }

    /// Submits all commands collected during `turn` as one batch.
    pub fn end_turn(&self, turn: &mut Turn) {
        let Some(command) = take_commands(turn, self.0.queue.spare_lists()) else {
            return;
        };
        if self.is_stopping() {
            return command.refuse();
        }
        if let Some(command) = self.0.door.turn_here(command) {
            self.0.queue.send(command);
        }
    }

    /// Runs `callback` on the core thread, between two steps of the state machines.
    pub fn inspect(&self, callback: impl FnOnce(&Core, ConsensusStatus) + Send + 'static) {
        self.0.queue.send(Command::Inspect(Box::new(callback)));
    }

    /// Releases the store's unused space, then calls `on_done`.
    pub fn defragment(&self, on_done: impl FnOnce() + Send + 'static) {
        self.0.queue.send(Command::Defragment(Box::new(on_done)));
    }

    /// Sends a peer, disk or snapshot event to the state machines.
    pub(crate) fn tell_machines(&self, input: core::Input) {
        self.0.queue.send(Command::Input(input));
    }

    /// Starts a leadership transfer. [`leader`](PublishedState::leader) shows whether it succeeded.
    pub(crate) fn transfer_leader(&self, to: MemberId) {
        self.tell_machines(core::Input::TransferLeader(to));
    }

    /// Stops the member, because the disk's contents are unknown after a failure.
    pub(super) fn disk_failed(&self, reason: String) {
        self.0.queue.send(Command::Failed(reason));
    }

    /// Asks the core thread to stop.
    pub fn stop(&self) {
        self.0.queue.send(Command::Stop);
    }
}
