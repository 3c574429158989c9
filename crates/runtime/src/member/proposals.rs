//! Proposals: requests that change the state, checked against the quota before they go to consensus.

use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Bytes;
use kvorum_member::apply::{ApplyResponse, RequestError};
use kvorum_member::auth::Principal;
use kvorum_member::check;
use kvorum_member::cluster::MembershipChange;
use kvorum_member::compact_when_full::CompactWhenFull;
use kvorum_member::condition::Resource;
use kvorum_member::quota::{self, Quota};
use kvorum_proto::etcdserverpb::AlarmType;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_transport::{ReplySink, Turn};
use tokio::sync::oneshot;

use super::{Admitted, MemberHandle};
use crate::commands::command::CoreCommand;
use crate::commands::turn::pending_commands_mut;
use crate::commands::waiters::{PendingProposal, ProposalWaiter};
use crate::member::entry::RequestToPropose;
use crate::telemetry::measure;

/// A request that has yet to pass the quota and the size limit.
struct Candidate<'a> {
    principal: Principal<'a>,
    request: RequestToPropose<'a>,
    bytes_max: usize,
    /// Gets the result, or the refusal.
    waiter: ProposalWaiter,
}

impl<'a> Candidate<'a> {
    /// A request of the server itself, which has no size limit.
    fn internal(principal: Principal<'a>, payload: Payload, waiter: ProposalWaiter) -> Self {
        Self {
            principal,
            request: RequestToPropose::Unencoded(payload),
            bytes_max: usize::MAX,
            waiter,
        }
    }
}

fn result_channel(
    client: Option<std::net::IpAddr>,
) -> (
    ProposalWaiter,
    impl Future<Output = Result<ApplyResponse, RequestError>>,
) {
    let (sender, receiver) = oneshot::channel();
    let callback = Box::new(move |outcome| _ = sender.send(outcome));
    let result = async move { receiver.await.unwrap_or(Err(RequestError::Stopped)) };
    (ProposalWaiter::Internal { callback, client }, result)
}

impl MemberHandle {
    /// Proposes a client's request at the end of `turn`; the response is encoded into `reply`. `message` has the
    /// client's bytes if they can go into the log unchanged.
    pub fn propose(
        &self,
        turn: &mut Turn,
        principal: Principal<'_>,
        (Admitted(payload), message): (Admitted<'_>, Option<&Bytes>),
        reply: ReplySink,
    ) {
        let request = match message {
            Some(message) => RequestToPropose::Encoded(payload, message),
            None => RequestToPropose::Unencoded(payload.clone()),
        };
        let candidate = Candidate {
            principal,
            request,
            bytes_max: self.0.settings.request_bytes_max,
            waiter: ProposalWaiter::Client(reply),
        };
        self.add_proposal_or_raise_quota_alarm(pending_commands_mut(turn), candidate);
    }

    /// Immediately proposes a request of the server itself, which no admission holds back. The future yields the result
    /// and may be dropped.
    pub fn propose_as(
        &self,
        principal: Principal<'static>,
        payload: Payload,
    ) -> impl Future<Output = Result<ApplyResponse, RequestError>> + use<> {
        let (waiter, result) = result_channel(None);
        self.propose_now(Candidate::internal(principal, payload, waiter));
        result
    }

    /// Proposes a client's request from a task that holds no lock. Its address is for the audit log and the history.
    pub fn propose_for_client(
        &self,
        principal: Principal<'_>,
        client: Option<std::net::IpAddr>,
        Admitted(payload): Admitted<'_>,
    ) -> impl Future<Output = Result<ApplyResponse, RequestError>> + use<> {
        let (waiter, result) = result_channel(client);
        let candidate = Candidate {
            bytes_max: self.0.settings.request_bytes_max,
            ..Candidate::internal(principal, payload.clone(), waiter)
        };
        // Under light load, this thread then drives the state machines, as a connection's does.
        self.run_in_new_turn(|turn| {
            self.add_proposal_or_raise_quota_alarm(pending_commands_mut(turn), candidate);
        });
        result
    }

    /// Immediately proposes a server-originated request that needs no permission.
    pub fn propose_internal(
        &self,
        payload: Payload,
        callback: impl FnOnce(Result<ApplyResponse, RequestError>) + Send + 'static,
    ) {
        let waiter = ProposalWaiter::internal(callback);
        self.propose_now(Candidate::internal(Principal::ANONYMOUS, payload, waiter));
    }

    fn propose_now(&self, candidate: Candidate<'_>) {
        let mut commands = Vec::new();
        self.add_proposal_or_raise_quota_alarm(&mut commands, candidate);
        for command in commands {
            self.0.queue.send(command);
        }
    }

    /// Adds the proposal of a request to `commands`. If it exceeds the quota or its size limit, its waiter gets the error. An
    /// exceeded quota also adds the `NOSPACE` alarm, after the proposals that were accepted before it.
    fn add_proposal_or_raise_quota_alarm(
        &self,
        commands: &mut Vec<CoreCommand>,
        candidate: Candidate<'_>,
    ) {
        let payload = candidate.request.payload();
        if self.is_on_trial() && !matches!(payload, Payload::ClusterMemberAttrSet(_)) {
            // A member on trial must not change the cluster. It only publishes its own name and URLs, as every member
            // does.
            return (candidate.waiter).send_error(RequestError::NotSupportedForLearner);
        }
        if self.fits_quota(payload) {
            // The requests of one turn arrived together, so one reading of the clock serves them all.
            let received_at = match commands.last() {
                Some(CoreCommand::Propose { pending, .. }) => pending.received_at,
                _ => Instant::now(),
            };
            return commands.extend(self.build_proposal_ignoring_quota(candidate, received_at));
        }
        // Catching up would change nothing here: a sole voter is current, there is no leader to ask, or the cause is a
        // full disk.
        if self.can_skip_read_index() || !self.has_leader() || self.is_held_for_disk() {
            // Checking the quota again keeps a stalled thread from raising an alarm that was cleared meanwhile.
            let alarm = self.no_space_alarm_proposal();
            commands.extend(alarm.filter(|_| !self.fits_quota(payload)));
            return candidate.waiter.send_error(RequestError::NoSpace);
        }
        // Catch up with the log before refusing: a compaction and `alarm disarm` may just have been acknowledged by
        // another member.
        let (member, request) = (self.clone(), RequestToPropose::Unencoded(payload.clone()));
        let (principal, bytes_max, waiter) =
            (candidate.principal, candidate.bytes_max, candidate.waiter);
        let (name, revision) = (principal.name.to_owned(), principal.revision);
        commands.push(CoreCommand::Read(Box::new(move |_| {
            let principal = Principal {
                name: &name,
                revision,
            };
            member.propose_or_refuse_now(Candidate {
                principal,
                request,
                bytes_max,
                waiter,
            });
        })));
    }

    fn propose_or_refuse_now(&self, candidate: Candidate<'_>) {
        if !self.fits_quota(candidate.request.payload()) {
            // The alarm is queued first, so that a client that has the error also finds the alarm.
            if let Some(alarm) = self.no_space_alarm_proposal() {
                self.0.queue.send(alarm);
            }
            return candidate.waiter.send_error(RequestError::NoSpace);
        }
        if let Some(proposal) = self.build_proposal_ignoring_quota(candidate, Instant::now()) {
            self.0.queue.send(proposal);
        }
    }

    /// Whether the quorum needs a member whose disk is full, which counts as an exhausted quota.
    fn is_held_for_disk(&self) -> bool {
        self.condition().holds_writes(Resource::Disk)
    }

    fn fits_quota(&self, payload: &Payload) -> bool {
        let quota = match self.is_held_for_disk() {
            true => Quota::Bytes(0),
            false => self.0.settings.quota,
        };
        let stored_bytes = self.stored_bytes();
        if stored_bytes >= CompactWhenFull::threshold_bytes(quota) {
            // This wakes the task that compacts a store before it is full.
            self.0.nearly_full.notify_one();
        }
        quota::check(stored_bytes, quota, quota::request_cost(payload)).is_ok()
    }

    fn build_proposal_ignoring_quota(
        &self,
        candidate: Candidate<'_>,
        received_at: Instant,
    ) -> Option<CoreCommand> {
        let pending = PendingProposal {
            waiter: candidate.waiter,
            kind: measure::request_type_label(candidate.request.payload()),
            received_at,
        };
        let id = self.0.request_ids.next();
        let header = candidate.principal.to_header(id);
        let data = candidate.request.encode_log_entry(header);
        match check::proposal_size(data.len(), candidate.bytes_max) {
            Ok(()) => Some(CoreCommand::Propose { id, data, pending }),
            Err(error) => {
                pending.waiter.send_error(error);
                None
            }
        }
    }

    /// Waits for a proposal that finds the store near its quota.
    pub(crate) async fn written_while_nearly_full(&self) {
        self.0.nearly_full.notified().await;
    }

    /// Whether the disk will soon be low.
    pub(crate) fn is_disk_filling(&self) -> bool {
        self.0.is_disk_filling.load(Ordering::Relaxed)
    }

    pub(crate) fn set_disk_filling(&self, is_filling: bool) {
        self.0.is_disk_filling.store(is_filling, Ordering::Relaxed);
    }

    /// The bytes that a low disk lacks before it counts as recovered.
    #[must_use]
    pub fn missing_disk_bytes(&self) -> u64 {
        self.0.missing_disk_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn set_disk_space_low(&self, is_low: bool, missing_bytes: u64) {
        (self.0.missing_disk_bytes).store(missing_bytes, Ordering::Relaxed);
        self.0.was_disk_low.fetch_or(is_low, Ordering::Relaxed);
    }

    /// Whether the disk has been low at any time since the start.
    pub(crate) fn was_disk_low(&self) -> bool {
        self.0.was_disk_low.load(Ordering::Relaxed)
    }

    /// The proposal of a `NOSPACE` alarm for this member, unless it needs or may raise none.
    fn no_space_alarm_proposal(&self) -> Option<CoreCommand> {
        let cluster = self.read_view().cluster;
        // With peers, the alarm for a disk depends on what they run; see `cluster::no_space`.
        let is_for_later = self.is_held_for_disk() && cluster.membership.members().count() > 1;
        // A learner must not block the cluster's writes, even if its quota is lower than the voters'.
        if cluster.alarms.is_raised(AlarmType::Nospace) || is_for_later || self.is_learner() {
            return None;
        }
        let alarm = quota::raise_nospace_request(self.identity().member);
        let waiter = ProposalWaiter::internal(|_| {});
        let candidate = Candidate::internal(Principal::ANONYMOUS, Payload::Alarm(alarm), waiter);
        self.build_proposal_ignoring_quota(candidate, Instant::now())
    }

    /// Proposes a membership change and returns the resulting member list.
    ///
    /// # Errors
    ///
    /// The change was rejected, or its outcome is unknown.
    pub(crate) async fn propose_membership_change(
        &self,
        change: MembershipChange,
    ) -> Result<ApplyResponse, RequestError> {
        let is_beside_etcd = change.adds_learner() && self.has_official_peer().await;
        let (id, cluster) = (self.0.request_ids.next(), self.read_view().cluster);
        let change = match is_beside_etcd {
            true => change.to_wire_beside_etcd(id.0, &cluster.membership),
            false => change.to_wire(id.0, &cluster.membership),
        };
        let (sender, receiver) = oneshot::channel();
        let callback = move |outcome| _ = sender.send(outcome);
        let pending = PendingProposal {
            waiter: ProposalWaiter::internal(callback),
            kind: "ConfChange",
            received_at: Instant::now(),
        };
        self.0.queue.send(CoreCommand::ProposeChange {
            id,
            change: Box::new(change),
            pending,
        });
        receiver.await.unwrap_or(Err(RequestError::Stopped))
    }
}
