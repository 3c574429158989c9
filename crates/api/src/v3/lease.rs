//! The Lease gRPC service. Grants and revokes go through the Raft log; keep-alives only extend a deadline in
//! the leader's memory.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use kvorum_insight::Counts;
use kvorum_member::apply::RequestError;
use kvorum_member::{check, lease};
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use kvorum_proto::ids::LeaseId;
use kvorum_runtime::LeaseRequest;
use kvorum_threads::Mutex;

use super::{
    GrpcApi, access, audit, decode, decode_or_reject, lease_lists, ok_response, to_grpc_status,
    traffic,
};
use kvorum_runtime::{LeaseResult, LeaseResultSink, LeaseWaiter};
use kvorum_transport::{
    Call, ReplyBody, ReplySink, RequestPermit, RequestStream, Status, StreamSink, Turn,
};

pub(super) fn decode_grant(api: &GrpcApi, message: Bytes) -> Result<Payload, Status> {
    let mut request: LeaseGrantRequest = decode(message)?;
    check::lease_grant(&mut request, api.limits.election_timeout).map_err(to_grpc_status)?;
    if request.id == 0 {
        request.id = api.member.next_lease_id().0;
    }
    Ok(Payload::LeaseGrant(request))
}

pub(super) fn time_to_live(
    api: &Arc<GrpcApi>,
    turn: &mut Turn,
    call: Call,
    message: Bytes,
    reply: ReplySink,
) {
    let request: LeaseTimeToLiveRequest = decode_or_reject!(message, reply);
    let id = LeaseId(request.id);
    if request.keys || !api.member.has_lease_deadlines() {
        return lease_lists::time_to_live_in_task(api, call, request, reply);
    }
    let member = api.member.clone();
    let respond = move |ttl: Result<lease::LeaseOutput, RequestError>| {
        let (ttl, granted) = match ttl {
            Ok(lease::LeaseOutput::TimeToLive {
                ttl_seconds,
                granted_seconds,
                ..
            }) => (ttl_seconds, granted_seconds),
            Ok(_) => return Err(to_grpc_status(RequestError::LeaderChanged)),
            Err(error) => return Err(to_grpc_status(error)),
        };
        access::authorize(&member, &call, |it| it.check_read_each(&[] as &[Bytes]))
            .map_err(to_grpc_status)?;
        ok_response(&LeaseTimeToLiveResponse {
            header: Some(member.response_header(member.keys_view().current_revision())),
            id: id.0,
            ttl,
            granted_ttl: granted,
            keys: Vec::new(),
        })
    };
    let callback = move |ttl| reply.compute_and_send_in_caller_task(move || respond(ttl));
    let waiter = LeaseWaiter::Callback(Box::new(callback));
    api.member
        .queue_lease_request(turn, id, LeaseRequest::TimeToLive, waiter);
}

/// A lease keep-alive stream. Requests are pipelined, and responses are sent in request order.
pub(super) struct KeepAliveStream {
    shared: Arc<KeepAliveProcessor>,
}

struct KeepAliveProcessor {
    api: Arc<GrpcApi>,
    call: Call,
    replies: StreamSink,
    state: Mutex<KeepAliveQueue>,
}

/// One request of a keep-alive stream.
struct PendingRenewal {
    id: LeaseId,
    credit: RequestPermit,
    /// The request's sequence number within its keep-alive stream.
    number: u64,
}

#[derive(Default)]
struct KeepAliveQueue {
    /// One slot per submitted keep-alive request, in order. Holds results that arrived out of order.
    in_flight: VecDeque<Option<LeaseResult>>,
    /// Sequence number of the oldest keep-alive request in flight.
    first_in_flight: u64,
    /// The client has finished sending keep-alive requests.
    finished: bool,
    /// The keep-alive stream has ended with an error.
    failed: bool,
}

impl KeepAliveQueue {
    fn add_renewal(&mut self, id: LeaseId, credit: RequestPermit) -> Option<PendingRenewal> {
        if self.failed {
            return None;
        }
        let number = self.first_in_flight + self.in_flight.len() as u64;
        self.in_flight.push_back(None);
        Some(PendingRenewal { id, credit, number })
    }

    fn store_result(&mut self, number: u64, result: LeaseResult) {
        let index = (number - self.first_in_flight) as usize;
        if let Some(slot) = self.in_flight.get_mut(index) {
            *slot = Some(result);
        }
    }

    fn pop_result_in_order(&mut self) -> Option<LeaseResult> {
        let result = self.in_flight.front_mut()?.take()?;
        self.in_flight.pop_front();
        self.first_in_flight += 1;
        Some(result)
    }
}

impl KeepAliveStream {
    pub(super) fn new(api: &Arc<GrpcApi>, call: Call, replies: StreamSink) -> Self {
        let state = Mutex::default();
        Self {
            shared: Arc::new(KeepAliveProcessor {
                api: Arc::clone(api),
                call,
                replies,
                state,
            }),
        }
    }
}

impl KeepAliveProcessor {
    /// Finishes the stream once the client is done and all responses are sent.
    fn finish_if_done(&self, state: &KeepAliveQueue) {
        if state.finished && !state.failed && state.in_flight.is_empty() {
            self.replies.finish(Ok(()));
        }
    }

    /// Renews a lease if the caller is root or may write all its keys. Only the core thread knows those keys.
    fn renew_lease_if_authorized(self: &Arc<Self>, turn: &mut Turn, renewal: PendingRenewal) {
        let member = &self.api.member;
        let mut is_root = false;
        let user = access::authorize(member, &self.call, |access| {
            is_root = access.check_root().is_ok();
            access.check_identified()
        });
        if is_root && user.is_ok() {
            return self.renew_locally_or_forward_to_leader(turn, renewal);
        }
        let shared = Arc::clone(self);
        member.inspect_core(move |core, _| {
            let allowed = user.and_then(|user| {
                let access = core
                    .applied_state()
                    .cluster()
                    .auth
                    .permission_checker(user.principal());
                access
                    .check_lease_access(renewal.id, core.applied_state().grants())
                    .inspect_err(|error| {
                        audit::record_if_denied(&shared.api.member, &shared.call, &[], *error);
                    })
            });
            match allowed {
                Ok(()) => shared.api.member.run_in_new_turn(|turn| {
                    shared.renew_locally_or_forward_to_leader(turn, renewal);
                }),
                Err(denied) => shared.on_keep_alive_result(renewal.number, Err(denied)),
            }
        });
    }

    fn renew_locally_or_forward_to_leader(
        self: &Arc<Self>,
        turn: &mut Turn,
        PendingRenewal { id, credit, number }: PendingRenewal,
    ) {
        let member = &self.api.member;
        let waiter = LeaseWaiter::Stream {
            stream: Arc::clone(self) as Arc<dyn LeaseResultSink>,
            number,
            credit,
        };
        if !member.has_lease_deadlines() {
            return member.forward_keep_alive(id, waiter);
        }
        member.queue_lease_request(turn, id, LeaseRequest::KeepAlive, waiter);
    }

    /// Sends a keep-alive response. Returns false if an error ended the stream.
    fn send_response(&self, response: LeaseResult) -> bool {
        let member = &self.api.member;
        let failure = match response {
            Ok(lease::LeaseOutput::KeptAlive {
                id, ttl_seconds, ..
            }) => {
                if ttl_seconds > 0 {
                    member.metrics().lease_renewed.increment();
                }
                let response = LeaseKeepAliveResponse {
                    header: Some(member.response_header(member.current_revision())),
                    id: id.0,
                    ttl: ttl_seconds,
                };
                self.replies
                    .send(ReplyBody::from_message_in_arena(&response));
                return true;
            }
            Ok(_) => RequestError::LeaderChanged,
            Err(error) => error,
        };
        self.replies.finish(Err(to_grpc_status(failure)));
        false
    }
}

impl LeaseResultSink for KeepAliveProcessor {
    fn on_keep_alive_result(self: Arc<Self>, number: u64, result: LeaseResult) {
        let mut state = self.state.lock();
        state.store_result(number, result);
        // Send under the lock to keep the responses in order.
        while !state.failed
            && let Some(result) = state.pop_result_in_order()
        {
            state.failed = !self.send_response(result);
        }
        self.finish_if_done(&state);
    }
}

impl RequestStream for KeepAliveStream {
    fn on_message(&mut self, turn: &mut Turn, message: Bytes, credit: RequestPermit) {
        let counts = Counts::write(message.len());
        traffic::count(&self.shared.api.member, &self.shared.call, &[], counts);
        let request: Result<LeaseKeepAliveRequest, Status> = decode(message);
        match request {
            Ok(request) => {
                let renewal = self
                    .shared
                    .state
                    .lock()
                    .add_renewal(LeaseId(request.id), credit);
                if let Some(renewal) = renewal {
                    self.shared.renew_lease_if_authorized(turn, renewal);
                }
            }
            Err(malformed) => self.shared.replies.finish(Err(malformed)),
        }
    }

    fn on_half_close(&mut self, _turn: &mut Turn) {
        let mut state = self.shared.state.lock();
        state.finished = true;
        self.shared.finish_if_done(&state);
    }
}

#[cfg(test)]
mod tests {
    use kvorum_member::apply::RequestError;

    use super::KeepAliveQueue;

    #[test]
    fn keep_alive_responses_are_sent_in_request_order() {
        let mut state = KeepAliveQueue::default();
        state.in_flight.extend([None, None, None]);
        state.store_result(2, Err(RequestError::Timeout));
        state.store_result(1, Err(RequestError::NoLeader));
        assert_eq!(state.pop_result_in_order(), None);
        state.store_result(0, Err(RequestError::Stopped));
        let sent: Vec<_> = std::iter::from_fn(|| state.pop_result_in_order()).collect();
        assert_eq!(
            sent,
            [
                Err(RequestError::Stopped),
                Err(RequestError::NoLeader),
                Err(RequestError::Timeout)
            ]
        );
        assert_eq!(state.first_in_flight, 3);
    }
}
