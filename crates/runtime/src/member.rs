//! The member as the services see it.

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
    /// How much may be stored.
    pub quota: Quota,
    /// How long a request may take: 5 s and two election timeouts.
    pub request_timeout: Duration,
    /// Refuse membership changes that endanger the quorum (`--strict-reconfig-check`).
    pub strict_reconfig_check: bool,
    /// Most learners that there may be (`--max-learners`).
    pub learners_max: usize,
    /// `--enable-v2`.
    pub serves_v2: bool,
    /// Whether peers get the digests of applied entries (`--experimental-kvorum-digest`).
    pub compares_digests: bool,
    /// Whether gRPC health says `NOT_SERVING` during a defragmentation (`StopGRPCServiceOnDefrag`).
    pub unhealthy_during_defrag: bool,
}

/// A handle to the running member; clones are the same member.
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
    /// A member whose core thread is yet to start.
    pub(super) fn new(
        published: Arc<PublishedState>,
        queue: Arc<CommandQueue>,
        door: Arc<Door>,
        request_ids: RequestIds,
        settings: MemberSettings,
    ) -> Self {
        Self(Arc::new(MemberState {
            published,
            queue,
            door,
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

    /// The quota in force.
    #[must_use]
    pub fn quota(&self) -> Quota {
        self.0.settings.quota
    }

    /// Whether the member is about to end.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.0.queue.is_closed()
    }

    /// Counts a range, or a transaction that only reads, that was executed.
    pub fn range_executed(&self, started: Instant, succeeded: bool) {
        let times = &self.0.range_times;
        times.executed(self.metrics(), succeeded, started.elapsed());
    }

    /// Counts a range that was answered and had arrived at `since`.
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

    /// Sends all requests that the calls of a turn have made, together.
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

    /// Calls `look` with the state machines between two of their steps. It runs on the core thread.
    pub fn inspect(&self, look: impl FnOnce(&Core, ConsensusStatus) + Send + 'static) {
        self.0.queue.send(Command::Inspect(Box::new(look)));
    }

    /// Returns freed space of the store, then calls `then`.
    pub fn defragment(&self, then: impl FnOnce() + Send + 'static) {
        self.0.queue.send(Command::Defragment(Box::new(then)));
    }

    /// Tells the state machines about a peer, the disk or a received snapshot.
    pub(crate) fn tell_machines(&self, news: core::Input) {
        self.0.queue.send(Command::Input(news));
    }

    /// Begins to hand the leadership over. [`leader`](PublishedState::leader) shows whether it worked.
    pub(crate) fn transfer_leader(&self, to: MemberId) {
        self.tell_machines(core::Input::TransferLeader(to));
    }

    /// Stops the member because its disk failed: nobody knows what the disk holds now.
    pub(super) fn disk_failed(&self, reason: String) {
        self.0.queue.send(Command::Failed(reason));
    }

    /// Lets the core thread end.
    pub fn stop(&self) {
        self.0.queue.send(Command::Stop);
    }
}
