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
        let asked = match message {
            Some(message) => Asked::Sent(payload, message),
            None => Asked::Made(payload.clone()),
        };
        let waiter = Waiter::Client(reply);
        self.add_proposal(commands_of(turn), principal, asked, bytes_max, waiter);
    }

    /// Proposes a request in the name of `principal` at once. The future yields its result and may be dropped.
    pub fn propose_as(
        &self,
        principal: Principal<'_>,
        payload: Payload,
    ) -> impl Future<Output = Result<Response, RequestError>> + use<> {
        let (sender, receiver) = oneshot::channel();
        let then = move |outcome| _ = sender.send(outcome);
        self.propose_now(principal, payload, Waiter::Inside(Box::new(then)));
        async move { receiver.await.unwrap_or(Err(RequestError::Stopped)) }
    }

    /// Proposes, at once, a request of the server that needs no permission.
    pub fn propose_inside(
        &self,
        payload: Payload,
        then: impl FnOnce(Result<Response, RequestError>) + Send + 'static,
    ) {
        let waiter = Waiter::Inside(Box::new(then));
        self.propose_now(Principal::ANONYMOUS, payload, waiter);
    }

    fn propose_now(&self, principal: Principal<'_>, payload: Payload, waiter: Waiter) {
        let (mut commands, asked) = (Vec::new(), Asked::Made(payload));
        self.add_proposal(&mut commands, principal, asked, usize::MAX, waiter);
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
        asked: Asked<'_>,
        bytes_max: usize,
        waiter: Waiter,
    ) {
        let cost = quota::cost(asked.payload());
        // A full disk counts as an exhausted quota.
        let quota = match self.0.disk_short.load(Ordering::Relaxed) {
            true => Quota::Bytes(0),
            false => self.0.settings.quota,
        };
        if let Err(full) = quota::check(self.stored_bytes(), quota, cost) {
            commands.extend(self.no_space_alarm());
            return waiter.refuse(full);
        }
        commands.extend(self.proposal_beyond_quota(principal, asked, bytes_max, waiter));
    }

    fn proposal_beyond_quota(
        &self,
        principal: Principal<'_>,
        asked: Asked<'_>,
        bytes_max: usize,
        waiter: Waiter,
    ) -> Option<Command> {
        let proposed = Proposed {
            waiter,
            kind: measure::kind(asked.payload()),
            since: Instant::now(),
        };
        let id = self.0.request_ids.next();
        let data = asked.entry(principal.to_header(id));
        match check::proposal(data.len(), bytes_max) {
            Ok(()) => Some(Command::Propose { id, data, proposed }),
            Err(error) => {
                proposed.waiter.refuse(error);
                None
            }
        }
    }

    /// Records whether the disk is full. A full disk raises the alarm of the whole cluster, since every member stores
    /// what the others accept.
    pub(crate) fn set_disk_short(&self, is_short: bool) {
        let was_short = self.0.disk_short.swap(is_short, Ordering::Relaxed);
        if is_short != was_short {
            self.tell_machines(core::Input::DiskShort(is_short));
        }
        if is_short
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
        let asked = Asked::Made(Payload::Alarm(alarm));
        self.proposal_beyond_quota(Principal::ANONYMOUS, asked, usize::MAX, waiter)
    }

    /// Proposes a membership change and waits for the list of members after it.
    ///
    /// # Errors
    ///
    /// The reason for a refusal, or an error that leaves the outcome open.
    pub(crate) async fn propose_change(&self, change: Change) -> Result<Response, RequestError> {
        let id = self.0.request_ids.next();
        let change = change.to_wire(id.0, &self.read_view().cluster.roster);
        let (sender, receiver) = oneshot::channel();
        let then = move |outcome| _ = sender.send(outcome);
        let proposed = Proposed {
            waiter: Waiter::Inside(Box::new(then)),
            kind: "ConfChange",
            since: Instant::now(),
        };
        self.0.queue.send(Command::ProposeChange {
            id,
            change,
            proposed,
        });
        receiver.await.unwrap_or(Err(RequestError::Stopped))
    }
}
