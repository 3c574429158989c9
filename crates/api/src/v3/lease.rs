//! The Lease service. Grants and revokes go through the log; keep-alives go to the leader's deadlines.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use kvorum_member::apply::RequestError;
use kvorum_member::core::Input;
use kvorum_member::{check, lease};
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseStatus, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use kvorum_proto::ids::LeaseId;

use super::{Api, access, body, decode, decode_or_answer, status};
use kvorum_runtime::{LeaseAnswer, LeaseStream, LeaseWaiter, leader};
use kvorum_transport::{Body, Call, Credit, ReplySink, RequestStream, Status, StreamSink, Turn};

pub(super) fn grant(api: &Arc<Api>, turn: &mut Turn, call: Call, message: Bytes, reply: ReplySink) {
    let mut request: LeaseGrantRequest = decode_or_answer!(message, reply);
    if let Err(error) = check::lease_grant(&mut request, api.limits.election_timeout) {
        return reply.send(Err(status(error)));
    }
    if request.id == 0 {
        request.id = api.member.next_lease_id().0;
    }
    let payload = Payload::LeaseGrant(request);
    access::propose(api, turn, call, (&payload, None), reply);
}

pub(super) fn revoke(
    api: &Arc<Api>,
    turn: &mut Turn,
    call: Call,
    message: Bytes,
    reply: ReplySink,
) {
    let request: LeaseRevokeRequest = decode_or_answer!(message, reply);
    let payload = Payload::LeaseRevoke(request);
    access::propose(api, turn, call, (&payload, None), reply);
}

pub(super) fn time_to_live(
    api: &Arc<Api>,
    turn: &mut Turn,
    call: Call,
    message: Bytes,
    reply: ReplySink,
) {
    let request: LeaseTimeToLiveRequest = decode_or_answer!(message, reply);
    let id = LeaseId(request.id);
    if !api.member.is_leader() {
        return time_to_live_there(api, call, request, reply);
    }
    let member = api.member.clone();
    let respond = move |ttl: Result<lease::Output, RequestError>, keys: Vec<Bytes>| {
        let (ttl, granted) = match ttl {
            Ok(lease::Output::TimeToLive {
                ttl_seconds,
                granted_seconds,
                ..
            }) => (ttl_seconds, granted_seconds),
            Ok(_) => return Err(status(RequestError::NotPrimary)),
            Err(error) => return Err(status(error)),
        };
        access::authorize(&member, &call, |it| it.check_read_each(&keys)).map_err(status)?;
        body(&LeaseTimeToLiveResponse {
            header: Some(member.header(member.view().current_revision())),
            id: id.0,
            ttl,
            granted_ttl: granted,
            keys,
        })
    };
    let member = api.member.clone();
    let make_input = |token, id| Input::TimeToLive { token, id };
    let callback = move |ttl| {
        if !request.keys {
            return reply.run(move || respond(ttl, Vec::new()));
        }
        member.inspect(move |core, _| {
            let grant = core.apply().grants().lease(id);
            let keys = grant
                .map(|grant| grant.keys().cloned().collect())
                .unwrap_or_default();
            reply.run(move || respond(ttl, keys));
        });
    };
    let waiter = LeaseWaiter::Other(Box::new(callback));
    api.member.ask_lease_for(turn, id, make_input, waiter);
}

fn time_to_live_there(
    api: &Arc<Api>,
    call: Call,
    request: LeaseTimeToLiveRequest,
    reply: ReplySink,
) {
    let member = api.member.clone();
    api.answer_by_task(reply, async move {
        let mut response = leader::time_to_live(&member, request)
            .await
            .map_err(status)?;
        access::authorize(&member, &call, |it| it.check_read_each(&response.keys)).map_err(status)?;
        response.header = Some(member.header(member.view().current_revision()));
        body(&response)
    });
}

pub(super) fn leases(api: &Arc<Api>, call: Call, message: Bytes, reply: ReplySink) {
    let _request: LeaseLeasesRequest = decode_or_answer!(message, reply);
    let member = api.member.clone();
    let user = access::authorize(&member, &call, |_| Ok(()));
    api.member.inspect(move |core, _| {
        let store = &core.apply().cluster().auth;
        let keys = core.apply().grants().iter().flat_map(|(_, it)| it.keys());
        if let Err(denied) = user.and_then(|it| store.access(it.principal()).check_read_each(keys))
        {
            return reply.send(Err(status(denied)));
        }
        let leases = core.leases().list();
        let header = member.header(core.apply().read_view().keys.current_revision());
        reply.run(move || {
            let leases = leases.iter().map(|id| LeaseStatus { id: id.0 }).collect();
            body(&LeaseLeasesResponse {
                header: Some(header),
                leases,
            })
        });
    });
}

/// Requests are pipelined, and responses are sent in request order.
pub(super) struct KeepAliveStream {
    shared: Arc<Renewer>,
}

struct Renewer {
    api: Arc<Api>,
    call: Call,
    replies: StreamSink,
    state: Mutex<State>,
}

/// One request of a keep-alive stream.
struct Renewal {
    id: LeaseId,
    credit: Credit,
    /// Its position in the stream.
    number: u64,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<(LeaseId, Credit)>,
    /// One slot per submitted request, in order. Holds results that arrived out of order.
    asked: VecDeque<Option<LeaseAnswer>>,
    /// Sequence number of the first slot.
    first: u64,
    /// The client will send no more.
    finished: bool,
    /// The stream has ended with an error.
    failed: bool,
}

impl State {
    /// A follower forwards only one request at a time.
    fn next(&mut self, is_leader: bool) -> Option<Renewal> {
        if self.failed || !is_leader && !self.asked.is_empty() {
            return None;
        }
        let (id, credit) = self.waiting.pop_front()?;
        let number = self.first + self.asked.len() as u64;
        self.asked.push_back(None);
        Some(Renewal { id, credit, number })
    }

    fn keep(&mut self, number: u64, result: LeaseAnswer) {
        let index = (number - self.first) as usize;
        if let Some(slot) = self.asked.get_mut(index) {
            *slot = Some(result);
        }
    }

    fn next_answer(&mut self) -> Option<LeaseAnswer> {
        let result = self.asked.front_mut()?.take()?;
        self.asked.pop_front();
        self.first += 1;
        Some(result)
    }
}

impl KeepAliveStream {
    pub(super) fn new(api: &Arc<Api>, call: Call, replies: StreamSink) -> Self {
        let state = Mutex::default();
        Self {
            shared: Arc::new(Renewer {
                api: Arc::clone(api),
                call,
                replies,
                state,
            }),
        }
    }
}

impl Renewer {
    fn lock(&self) -> MutexGuard<'_, State> {
        // Nothing that can panic runs under this lock.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Also finishes the stream once the client is done and all responses are sent.
    fn advance(self: &Arc<Self>, turn: &mut Turn) {
        let is_leader = self.api.member.is_leader();
        loop {
            let mut state = self.lock();
            let next = state.next(is_leader);
            let is_over = state.finished && !state.failed && state.asked.is_empty();
            drop(state);
            match next {
                Some(renewal) => self.renew_if_allowed(turn, renewal),
                None if is_over => return self.replies.finish(Ok(())),
                None => return,
            }
        }
    }

    /// Renews a lease if the caller is root or may write all its keys. Only the core thread knows those keys.
    fn renew_if_allowed(self: &Arc<Self>, turn: &mut Turn, renewal: Renewal) {
        let member = &self.api.member;
        let mut is_root = false;
        let user = access::authorize(member, &self.call, |access| {
            is_root = access.check_root().is_ok();
            access.check_identified()
        });
        if is_root && user.is_ok() {
            return self.renew(turn, renewal);
        }
        let shared = Arc::clone(self);
        member.inspect(move |core, _| {
            let allowed = user.and_then(|user| {
                let access = core.apply().cluster().auth.access(user.principal());
                access.check_lease(renewal.id, core.apply().grants())
            });
            match allowed {
                Ok(()) => shared
                    .api
                    .member
                    .in_turn(|turn| shared.renew(turn, renewal)),
                Err(denied) => shared.answer(renewal.number, Err(denied)),
            }
        });
    }

    fn renew(self: &Arc<Self>, turn: &mut Turn, Renewal { id, credit, number }: Renewal) {
        if !self.api.member.is_leader() {
            return self.pass_on(id, credit, number);
        }
        let make_input = |token, id| Input::KeepAlive { token, id };
        let waiter = LeaseWaiter::Stream {
            stream: Arc::clone(self) as Arc<dyn LeaseStream>,
            number,
            credit,
        };
        self.api.member.ask_lease_for(turn, id, make_input, waiter);
    }

    fn pass_on(self: &Arc<Self>, id: LeaseId, credit: Credit, number: u64) {
        let shared = Arc::clone(self);
        self.api.runtime.spawn(async move {
            let result = leader::keep_alive(&shared.api.member, id).await;
            drop(credit);
            let result = result.map(|ttl_seconds| lease::Output::KeptAlive {
                token: lease::Token(0),
                id,
                ttl_seconds,
            });
            shared.answer(number, result);
        });
    }

    /// Returns false if an error ended the stream.
    fn send(&self, response: LeaseAnswer) -> bool {
        let member = &self.api.member;
        let failure = match response {
            Ok(lease::Output::KeptAlive {
                id, ttl_seconds, ..
            }) => {
                if ttl_seconds > 0 {
                    member.metrics().lease_renewed.increment();
                }
                let response = LeaseKeepAliveResponse {
                    header: Some(member.header(member.current_revision())),
                    id: id.0,
                    ttl: ttl_seconds,
                };
                self.replies.send(Body::answer_of(&response));
                return true;
            }
            Ok(_) => RequestError::NotPrimary,
            Err(error) => error,
        };
        self.replies.finish(Err(status(failure)));
        false
    }
}

impl LeaseStream for Renewer {
    fn answer(self: Arc<Self>, number: u64, result: LeaseAnswer) {
        let mut state = self.lock();
        state.keep(number, result);
        // Send under the lock to keep the responses in order.
        while !state.failed
            && let Some(result) = state.next_answer()
        {
            state.failed = !self.send(result);
        }
        drop(state);
        // This runs on the core thread or in a task, outside of any connection's turn.
        self.api.member.in_turn(|turn| self.advance(turn));
    }
}

impl RequestStream for KeepAliveStream {
    fn message(&mut self, turn: &mut Turn, message: Bytes, credit: Credit) {
        let request: Result<LeaseKeepAliveRequest, Status> = decode(message);
        match request {
            Ok(request) => {
                self.shared
                    .lock()
                    .waiting
                    .push_back((LeaseId(request.id), credit));
                self.shared.advance(turn);
            }
            Err(malformed) => self.shared.replies.finish(Err(malformed)),
        }
    }

    fn finished(&mut self, turn: &mut Turn) {
        self.shared.lock().finished = true;
        self.shared.advance(turn);
    }

    fn room(&mut self) {}

    fn closed(&mut self) {
        self.shared.lock().waiting.clear();
    }
}

#[cfg(test)]
mod tests {
    use kvorum_member::apply::RequestError;

    use super::State;

    #[test]
    fn answers_leave_in_the_order_of_their_questions() {
        let mut state = State::default();
        state.asked.extend([None, None, None]);
        state.keep(2, Err(RequestError::Timeout));
        state.keep(1, Err(RequestError::NotPrimary));
        assert_eq!(state.next_answer(), None);
        state.keep(0, Err(RequestError::Stopped));
        let sent: Vec<_> = std::iter::from_fn(|| state.next_answer()).collect();
        assert_eq!(
            sent,
            [
                Err(RequestError::Stopped),
                Err(RequestError::NotPrimary),
                Err(RequestError::Timeout)
            ]
        );
        assert_eq!(state.first, 3);
    }
}
