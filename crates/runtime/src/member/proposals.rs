//! Proposals: requests that change the state, checked against the quota before they go to consensus.

use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Bytes;
use kvorum_member::apply::{RequestError, Response};
use kvorum_member::auth::Principal;
use kvorum_member::check;
use kvorum_member::cluster::Change;
use kvorum_member::core;
use kvorum_member::quota::{self, Quota};
use kvorum_proto::etcdserverpb::AlarmType;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_transport::{ReplySink, Turn};
use tokio::sync::oneshot;

use super::Member;
use crate::command::Command;
use crate::entry::Asked;
use crate::measure;
use crate::turn::commands_of;
use crate::waiters::{Proposed, Waiter};

impl Member {
    /// Proposes a client's request at the end of `turn`; the response is encoded into `reply`. `message` has the
    /// client's bytes if they can go into the log unchanged. `bytes_max` limits the size of the whole proposal.
    pub fn propose(
        &self,
        turn: &mut Turn,
        principal: Principal<'_>,
        (payload, message): (&Payload, Option<&Bytes>),
        bytes_max: usize,
        reply: ReplySink,
    ) {
        let request = match message {
            Some(message) => Asked::Sent(payload, message),
            None => Asked::Made(payload.clone()),
        };
        let waiter = Waiter::Client(reply);
        self.add_proposal(commands_of(turn), principal, request, bytes_max, waiter);
    }

    /// Immediately proposes a request on behalf of `principal`. The future yields the result and may be
    /// dropped.
    pub fn propose_as(
        &self,
        principal: Principal<'_>,
        payload: Payload,
    ) -> impl Future<Output = Result<Response, RequestError>> + use<> {
        let (sender, receiver) = oneshot::channel();
        let callback = move |outcome| _ = sender.send(outcome);
        self.propose_now(principal, payload, Waiter::Inside(Box::new(callback)));
        async move { receiver.await.unwrap_or(Err(RequestError::Stopped)) }
    }

    /// Immediately proposes a server-originated request that needs no permission.
    pub fn propose_inside(
        &self,
        payload: Payload,
        callback: impl FnOnce(Result<Response, RequestError>) + Send + 'static,
    ) {
        let waiter = Waiter::Inside(Box::new(callback));
        self.propose_now(Principal::ANONYMOUS, payload, waiter);
    }

    fn propose_now(&self, principal: Principal<'_>, payload: Payload, waiter: Waiter) {
        let (mut commands, request) = (Vec::new(), Asked::Made(payload));
        self.add_proposal(&mut commands, principal, request, usize::MAX, waiter);
        for command in commands {
            self.0.queue.send(command);
        }
    }

    /// Adds the proposal of a request to `commands`. If it exceeds the quota or `bytes_max`, `waiter` gets the error. An
    /// exceeded quota also adds the `NOSPACE` alarm, after the proposals that were accepted before it.
    fn add_proposal(
        &self,
        commands: &mut Vec<Command>,
        principal: Principal<'_>,
        request: Asked<'_>,
        bytes_max: usize,
        waiter: Waiter,
    ) {
        let cost = quota::cost(request.payload());
        // A full disk counts as an exhausted quota.
        let quota = match self.0.disk_short.load(Ordering::Relaxed) {
            true => Quota::Bytes(0),
            false => self.0.settings.quota,
        };
        if let Err(full) = quota::check(self.stored_bytes(), quota, cost) {
            commands.extend(self.no_space_alarm());
            return waiter.refuse(full);
        }
        commands.extend(self.proposal_beyond_quota(principal, request, bytes_max, waiter));
    }

    fn proposal_beyond_quota(
        &self,
        principal: Principal<'_>,
        request: Asked<'_>,
        bytes_max: usize,
        waiter: Waiter,
    ) -> Option<Command> {
        let pending = Proposed {
            waiter,
            kind: measure::kind(request.payload()),
            since: Instant::now(),
        };
        let id = self.0.request_ids.next();
        let data = request.entry(principal.to_header(id));
        match check::proposal(data.len(), bytes_max) {
            Ok(()) => Some(Command::Propose { id, data, proposed: pending }),
            Err(error) => {
                pending.waiter.refuse(error);
                None
            }
        }
    }

    /// Records whether disk space is low. If so, raises the cluster-wide alarm, since every member must store
    /// every write.
    pub(crate) fn set_disk_short(&self, is_low: bool) {
        let was_low = self.0.disk_short.swap(is_low, Ordering::Relaxed);
        if is_low != was_low {
            self.tell_machines(core::Input::DiskShort(is_low));
        }
        if is_low
            && self.has_leader()
            && let Some(alarm) = self.no_space_alarm()
        {
            self.0.queue.send(alarm);
        }
    }

    /// The proposal of a `NOSPACE` alarm for this member, unless one is raised already.
    fn no_space_alarm(&self) -> Option<Command> {
        let raised = self
            .read_view()
            .cluster
            .alarms
            .is_raised(AlarmType::Nospace);
        if raised {
            return None;
        }
        let alarm = quota::alarm(self.identity().member);
        let waiter = Waiter::Inside(Box::new(|_| {}));
        let request = Asked::Made(Payload::Alarm(alarm));
        self.proposal_beyond_quota(Principal::ANONYMOUS, request, usize::MAX, waiter)
    }

    /// Proposes a membership change and returns the resulting member list.
    ///
    /// # Errors
    ///
    /// The change was rejected, or its outcome is unknown.
    pub(crate) async fn propose_change(&self, change: Change) -> Result<Response, RequestError> {
        let id = self.0.request_ids.next();
        let change = change.to_wire(id.0, &self.read_view().cluster.roster);
        let (sender, receiver) = oneshot::channel();
        let callback = move |outcome| _ = sender.send(outcome);
        let pending = Proposed {
            waiter: Waiter::Inside(Box::new(callback)),
            kind: "ConfChange",
            since: Instant::now(),
        };
        self.0.queue.send(Command::ProposeChange {
            id,
            change,
            proposed: pending,
        });
        receiver.await.unwrap_or(Err(RequestError::Stopped))
    }
}
