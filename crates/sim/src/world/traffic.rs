//! Requests, responses and watch messages between clients and members.

use std::time::Duration;

use kvorum_member::apply::{ApplyResponse, RequestError};
use kvorum_member::check;
use kvorum_member::condition::{Condition, Refusal, Role, Subject};
use kvorum_member::consensus::{FollowerTerm, Proposal, RaftRole, ReadToken};
use kvorum_member::core::CoreInput;
use kvorum_member::lease;
use kvorum_mvcc::watch::{self, MessagesAndBytes, StreamId};
use kvorum_proto::etcdserverpb::{RangeResponse, ResponseHeader, WatchCreateRequest};
use kvorum_proto::ids::LeaseId;
use prost::Message as _;

use super::node::NodeIndex;
use super::process::{OperationId, SimProposalWaiter};
use super::watcher::SimWatchStream;
use super::{SimEvent, Simulation, client, wire};
use crate::history::{ClientRequest, ClientResponse, RefusalReason, RequestOutcome};

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);
/// Delay before a client retries after finding a member down.
const RETRY: Duration = Duration::from_millis(100);

// Clients that write and read.
impl Simulation {
    pub(super) fn schedule_next_request(&mut self, client: usize) {
        let (low, high) = self.config.think_micros;
        let delay = Duration::from_micros(self.traffic_rng.between(low, high));
        self.schedule(delay, SimEvent::SendRequest { client });
    }

    /// Draws a client message's latency: usually short, with a long tail.
    fn random_client_latency(&mut self) -> Duration {
        let micros = match self.traffic_rng.below(20) {
            0 => self.traffic_rng.between(2_000, 200_000),
            _ => self.traffic_rng.between(20, 1_500),
        };
        Duration::from_micros(micros)
    }

    pub(super) fn send_next_request(&mut self, client: usize) {
        let known = &self.clients[client];
        if self.is_recovering || !known.runs_workload || known.pending_operation.is_some() {
            return;
        }
        let Some(boot) = self.boot_if_serving(self.clients[client].member) else {
            self.clients[client].member = self.random_member();
            return self.schedule(RETRY, SimEvent::SendRequest { client });
        };
        let request = self.clients[client].next_request(&mut self.traffic_rng);
        let name = self.clients[client].kind.name();
        *self.requests_by_workload.entry(name).or_default() += 1;
        self.send_request(client, boot, request);
    }

    /// Returns the member's boot number if its port is open. It may still refuse most calls.
    pub(super) fn boot_if_serving(&self, node_index: NodeIndex) -> Option<u64> {
        let process = self.nodes.get(node_index)?.process.as_ref()?;
        (process.hub.is_some() && !process.is_removed).then_some(process.boot)
    }

    /// Returns the member's boot number if it serves all calls.
    pub(super) fn boot_if_serving_data(&self, node_index: NodeIndex) -> Option<u64> {
        self.boot_if_serving(node_index)
            .filter(|_| self.condition(node_index).may_serve(Subject::Data).is_ok())
    }

    /// A member that is down counts as removed.
    pub(super) fn condition(&self, node_index: NodeIndex) -> Condition {
        let down = Condition {
            role: Role::Removed,
            ..Condition::default()
        };
        let process = self.nodes[node_index].process.as_ref();
        process.map_or(down, |it| it.core.condition())
    }

    /// `counter` counts the calls that read replicas accept.
    fn admit_call(
        &mut self,
        node_index: NodeIndex,
        subject: Subject,
        counter: &'static str,
    ) -> Result<(), Refusal> {
        let condition = self.condition(node_index);
        let verdict = condition.may_serve(subject);
        let process = self.nodes[node_index].process.as_ref();
        let is_replica = process.is_some_and(|it| it.core.consensus().is_replica());
        self.count_event(match (verdict, condition.role) {
            (Ok(()), Role::Replica) => counter,
            (Ok(()), _) | (_, Role::Removed) => return verdict,
            (Err(Refusal::Diverged), _) => "calls refused by diverged members",
            (_, Role::SuspendedReplica) => "calls refused by suspended replicas",
            _ if is_replica => "calls refused by unconfirmed replicas",
            _ => "calls refused by learners",
        });
        verdict
    }

    /// Picks a random member, which may be down.
    pub(super) fn random_member(&mut self) -> NodeIndex {
        self.traffic_rng.below(self.nodes.len() as u64) as NodeIndex
    }

    pub(super) fn send_request(
        &mut self,
        client: usize,
        boot: u64,
        request: ClientRequest,
    ) -> OperationId {
        let operation = self.history.operations.len();
        self.log.write_line(self.now, || {
            format!("client {client} sends request {operation}: {request:?}")
        });
        self.count_event("requests");
        self.history.operations.push(client::new_pending_operation(
            client as u32,
            self.now,
            request,
        ));
        self.clients[client].pending_operation = Some(operation);
        self.clients[client].boot = boot;
        let delay = self.random_client_latency();
        self.schedule(
            delay,
            SimEvent::RequestArrives {
                boot,
                operation,
                forwarded: None,
            },
        );
        self.schedule(REQUEST_TIMEOUT, SimEvent::RequestTimeout { operation });
        operation
    }

    pub(super) fn handle_request(
        &mut self,
        boot: u64,
        operation: OperationId,
        forwarded: Option<FollowerTerm>,
    ) {
        let request = self.history.operations[operation].request.clone();
        let Some(node_index) = self.node_index_by_boot(boot) else {
            return self.abandon_request(operation);
        };
        let subject = match request {
            ClientRequest::Range {
                serializable: true, ..
            } => Subject::OwnCopy,
            _ => Subject::Data,
        };
        if forwarded.is_none()
            && let Err(refusal) = self.admit_call(node_index, subject, "requests to replicas")
        {
            return self
                .send_response(operation, Err(RefusalReason::Other(format!("{refusal:?}"))));
        }
        if forwarded.is_none()
            && matches!(
                request,
                ClientRequest::KeepAlive { .. } | ClientRequest::TimeToLive { .. }
            )
            && !self.is_leader(node_index)
        {
            return self.forward_to_leader(node_index, operation);
        }
        let Some(process) = &mut self.nodes[node_index].process else {
            return;
        };
        match &request {
            ClientRequest::Range {
                serializable: true, ..
            } => self.execute_read(boot, operation),
            // A single voter may skip the read index. Exercise both paths.
            ClientRequest::Range { .. }
                if process.core.status().leadership.alone && operation.is_multiple_of(2) =>
            {
                self.execute_read(boot, operation);
            }
            ClientRequest::Range { .. } => {
                let token = process.next_token();
                process.pending_by_token.insert(token, operation);
                process.input(CoreInput::Read(ReadToken(token)));
            }
            ClientRequest::KeepAlive { lease } => {
                let token = process.next_token();
                process.pending_by_token.insert(token, operation);
                let (token, id) = (lease::LeaseRequestToken(token), LeaseId(*lease));
                process.input(match forwarded {
                    Some(follower) => CoreInput::ForwardedKeepAlive {
                        token,
                        id,
                        follower,
                    },
                    None => CoreInput::KeepAlive { token, id },
                });
            }
            ClientRequest::TimeToLive { lease } => {
                let token = process.next_token();
                process.pending_by_token.insert(token, operation);
                process.input(CoreInput::TimeToLive {
                    token: lease::LeaseRequestToken(token),
                    id: LeaseId(*lease),
                });
            }
            _ => self.propose_request(node_index, operation, &request),
        }
    }

    pub(super) fn is_leader(&self, node_index: NodeIndex) -> bool {
        let process = self.nodes[node_index].process.as_ref();
        process.is_some_and(|it| it.core.status().leadership.role == RaftRole::Leader)
    }

    fn forward_to_leader(&mut self, node_index: NodeIndex, operation: OperationId) {
        let known = self.nodes[node_index].process.as_ref();
        let known = known.map_or_default(|process| process.core.status().leadership);
        let follower = FollowerTerm {
            member: self.nodes[node_index].id,
            term: known.term,
        };
        let to = self.node_index_by_id(known.leader);
        let reached = to.filter(|to| self.is_connected(node_index, *to));
        match reached.and_then(|to| self.boot_if_serving(to)) {
            Some(boot) => {
                self.count_event("keep-alives forwarded to a leader");
                let delay = self.random_client_latency();
                self.schedule(
                    delay,
                    SimEvent::RequestArrives {
                        boot,
                        operation,
                        forwarded: Some(follower),
                    },
                );
            }
            None => {
                self.send_response(operation, Err(RefusalReason::Other("no leader".to_owned())));
            }
        }
    }

    fn propose_request(
        &mut self,
        node_index: NodeIndex,
        operation: OperationId,
        request: &ClientRequest,
    ) {
        let physical = self.traffic_rng.chance(1, 2);
        let proposal = wire::proposal_payload(request, physical);
        if let Ok(payload) = &proposal
            && !self.admit_or_raise_quota_alarm(node_index, payload)
        {
            let refusal = wire::refusal_reason(&RequestError::NoSpace);
            return self.send_response(operation, Err(refusal));
        }
        let principal = self.principal(node_index, operation);
        let Some(process) = &mut self.nodes[node_index].process else {
            return;
        };
        let id = process.next_request_id();
        let checked = proposal.and_then(|payload| {
            let data = wire::encode_entry(principal.to_header(id), payload);
            check::proposal_size(data.len(), check::REQUEST_BYTES_MAX_DEFAULT).map(|()| data)
        });
        match checked {
            Ok(data) => {
                process
                    .proposed
                    .insert(id, SimProposalWaiter::Client(operation));
                let proposal = Proposal { id, data };
                process.input(CoreInput::Propose(vec![proposal]));
            }
            Err(error) => self.send_response(operation, Err(wire::refusal_reason(&error))),
        }
    }

    pub(super) fn on_read_index_ready(&mut self, node_index: NodeIndex, token: u64) {
        let Some(process) = &mut self.nodes[node_index].process else {
            return;
        };
        let boot = process.boot;
        let Some(operation) = process.pending_by_token.remove(&token) else {
            return self.report_violation(
                "a request must get at most one response",
                format!("read {token} got its read index but is not pending"),
            );
        };
        // In the server, the read runs later in another task, on the view published by then.
        let delay = Duration::from_micros(self.scheduler_rng.between(0, 500));
        self.schedule(delay, SimEvent::Read { boot, operation });
    }

    pub(super) fn execute_read(&mut self, boot: u64, operation: OperationId) {
        let ClientRequest::Range {
            keys,
            revision,
            serializable,
            limit,
        } = &self.history.operations[operation].request
        else {
            return;
        };
        let request = wire::range_request(keys, *revision, *serializable, *limit);
        let node_index = self.node_index_by_boot(boot);
        if let Some(Err(denied)) =
            node_index.map(|node_index| self.authorize_read(node_index, operation, &request))
        {
            return self.send_response(operation, Err(wire::refusal_reason(&denied)));
        }
        let Some(process) =
            node_index.and_then(|node_index| self.nodes[node_index].process.as_ref())
        else {
            return self.abandon_request(operation);
        };
        let view = &process.view.keys;
        let header = ResponseHeader {
            revision: view.current_revision(),
            ..Default::default()
        };
        let answer = check::range(&request)
            .and_then(|()| view.range(&request).map_err(RequestError::from))
            .map(|reply| reply.encode(Some(&header.encode_to_vec())));
        match answer.map(RangeResponse::decode) {
            Ok(Ok(message)) => {
                let pairs = message.kvs.iter().map(wire::pair_from_proto).collect();
                self.send_response(
                    operation,
                    Ok(ClientResponse::Pairs {
                        revision: header.revision,
                        pairs,
                        count: message.count,
                    }),
                );
            }
            Ok(Err(error)) => {
                self.report_violation("responses must be decodable", error.to_string());
            }
            Err(error) => self.send_response(operation, Err(wire::refusal_reason(&error))),
        }
    }

    pub(super) fn respond_to_proposal(
        &mut self,
        operation: OperationId,
        result: Result<ApplyResponse, RequestError>,
    ) {
        let request = &self.history.operations[operation].request;
        match result.map(|response| wire::round_trip_response(request, &response)) {
            Ok(Ok(reply)) => self.send_response(operation, Ok(reply)),
            Ok(Err(details)) => self.report_violation("responses must be decodable", details),
            Err(error) => self.send_response(operation, Err(wire::refusal_reason(&error))),
        }
    }

    /// Schedules a response to a client. It is delivered even if the member crashes in the meantime.
    pub(super) fn send_response(
        &mut self,
        operation: OperationId,
        result: Result<ClientResponse, RefusalReason>,
    ) {
        let delay = self.random_client_latency();
        self.schedule(delay, SimEvent::ResponseArrives { operation, result });
    }

    pub(super) fn deliver_response(
        &mut self,
        operation: OperationId,
        result: Result<ClientResponse, RefusalReason>,
    ) {
        let now = self.now;
        let entry = &mut self.history.operations[operation];
        let client = entry.client as usize;
        if self.clients[client].pending_operation != Some(operation) {
            return;
        }
        self.log.write_line(now, || {
            format!("client {client} receives the response to request {operation}: {result:?}")
        });
        entry.returned = Some(now);
        entry.outcome = match result {
            Ok(reply) => RequestOutcome::Replied(reply),
            Err(refusal) => RequestOutcome::Refused(refusal),
        };
        let counter = match (&entry.request, &entry.outcome) {
            (_, RequestOutcome::Refused(RefusalReason::Compacted)) => {
                "reads of compacted revisions"
            }
            (ClientRequest::Compact { .. }, RequestOutcome::Replied(_)) => "compactions",
            (ClientRequest::Revoke { .. }, RequestOutcome::Replied(_)) => "leases revoked",
            (ClientRequest::KeepAlive { .. }, RequestOutcome::Replied(_)) => "leases kept alive",
            (ClientRequest::TimeToLive { .. }, RequestOutcome::Replied(_)) => "TTLs read",
            (ClientRequest::Range { .. }, RequestOutcome::Replied(_)) => "reads",
            (_, RequestOutcome::Replied(_)) => "writes",
            (_, _) => "refusals",
        };
        self.clients[client].pending_operation = None;
        self.clients[client].record_outcome(&self.history.operations[operation]);
        self.count_event(counter);
        if counter == "refusals" && self.traffic_rng.chance(1, 2) {
            self.clients[client].member = self.random_member();
        }
        self.schedule_next_request(client);
    }

    pub(super) fn abandon_request(&mut self, operation: OperationId) {
        let client = self.history.operations[operation].client as usize;
        if self.clients[client].pending_operation == Some(operation) {
            self.log.write_line(self.now, || {
                format!("client {client} abandons request {operation}")
            });
            self.clients[client].pending_operation = None;
            self.clients[client].record_outcome(&self.history.operations[operation]);
            self.clients[client].member = self.random_member();
            self.count_event("requests without a response");
            self.schedule_next_request(client);
        }
    }
}

// Clients that watch.
impl Simulation {
    pub(super) fn step_watch_client(&mut self, client: usize) {
        let pause = Duration::from_millis(self.traffic_rng.between(50, 1_500));
        self.schedule(pause, SimEvent::StepWatchClient { client });
        let mut member = self.random_member();
        // Among many removed members, chance might not find the last one before the final checks.
        if self.is_recovering {
            let current = self.current_members();
            member = (member.checked_rem(current.len())).map_or(member, |at| current[at]);
        }
        let Some(boot) = self.boot_if_serving(member) else {
            return;
        };
        if self
            .admit_call(member, Subject::Data, "watch clients at replicas")
            .is_err()
        {
            return;
        }
        match &self.watch_clients[client].stream {
            None => self.open_watch_stream(client, boot),
            Some(stream) => {
                let stream = stream.id;
                let leaves = if self.watch_clients[client].is_storm {
                    4
                } else {
                    1
                };
                if !self.is_recovering && self.traffic_rng.chance(leaves, 12) {
                    self.log
                        .write_line(self.now, || format!("watch client {client} disconnects"));
                    self.count_event("watch streams closed by the client");
                    self.send_watch_request(client, watch::WatchHubInput::StreamClosed { stream });
                    self.watch_clients[client].stream = None;
                } else if self.traffic_rng.chance(1, 3) {
                    self.send_watch_request(client, watch::WatchHubInput::Progress { stream });
                }
            }
        }
    }

    fn open_watch_stream(&mut self, client: usize, boot: u64) {
        self.streams += 1;
        let stream = StreamId(self.streams);
        self.log.write_line(self.now, || {
            format!("watch client {client} opens stream {stream}")
        });
        self.watch_clients[client].stream = Some(SimWatchStream {
            id: stream,
            boot,
            to_member: self.now,
            to_client: self.now,
        });
        let (messages, bytes) = self.config.window;
        let window = MessagesAndBytes { messages, bytes };
        self.send_watch_request(
            client,
            watch::WatchHubInput::StreamOpened {
                stream,
                window,
                requires_leader: self.watch_clients[client].requires_leader,
            },
        );
        for request in self.watch_clients[client].create_requests() {
            self.create_watcher(client, stream, request);
        }
    }

    fn create_watcher(&mut self, client: usize, stream: StreamId, request: WatchCreateRequest) {
        // Placeholder, replaced with the member's view when the request arrives.
        let view = kvorum_mvcc::View::default();
        self.send_watch_request(
            client,
            watch::WatchHubInput::Create {
                stream,
                request,
                view,
                denied: None,
            },
        );
    }

    /// Requests on one stream arrive in order.
    fn send_watch_request(&mut self, client: usize, request: watch::WatchHubInput) {
        let delay = self.random_client_latency();
        let Some(stream) = &mut self.watch_clients[client].stream else {
            return;
        };
        stream.to_member = stream.to_member.max(self.now + delay);
        let (at, boot) = (stream.to_member, stream.boot);
        self.schedule_at(at, SimEvent::WatchRequestArrives { boot, request });
    }

    pub(super) fn deliver_watch_request(&mut self, boot: u64, mut request: watch::WatchHubInput) {
        let Some(process) = self.process_by_boot(boot) else {
            return;
        };
        if let watch::WatchHubInput::Create { view, .. } = &mut request {
            *view = process.view.keys.clone();
        }
        process.hub_inputs.push_back(request);
    }

    /// Schedules a watch message's delivery, or drops it if the client has closed the stream.
    pub(super) fn send_watch_message(&mut self, message: watch::EncodedWatchResponse) {
        let delay = self.random_client_latency();
        let now = self.now;
        let mut streams = self.watch_clients.iter_mut().enumerate();
        let found = streams.find_map(|(client, watch_client)| {
            let stream = watch_client
                .stream
                .as_mut()
                .filter(|stream| stream.id == message.stream)?;
            stream.to_client = stream.to_client.max(now + delay);
            Some((client, stream.to_client))
        });
        if let Some((client, at)) = found {
            self.schedule_at(at, SimEvent::WatchMessageArrives { client, message });
        }
    }

    pub(super) fn deliver_watch_message(
        &mut self,
        client: usize,
        message: &watch::EncodedWatchResponse,
    ) {
        let Some(stream) = &self.watch_clients[client].stream else {
            return;
        };
        let (id, boot) = (stream.id, stream.boot);
        if id != message.stream {
            return;
        }
        self.log.write_line(self.now, || {
            format!(
                "watch client {client} receives a {:?} message with {} events",
                message.kind, message.events
            )
        });
        self.count_event(match message.kind {
            watch::WatchResponseKind::Control => "watches confirmed",
            watch::WatchResponseKind::Events => "watch messages",
            watch::WatchResponseKind::Compacted => "watches ended by a compaction",
            watch::WatchResponseKind::Progress => "watch progress notifications",
        });
        let gone = MessagesAndBytes {
            messages: 1,
            bytes: message.encoded_len(),
        };
        self.deliver_watch_request(
            boot,
            watch::WatchHubInput::WindowFreed {
                stream: id,
                sent: gone,
            },
        );
        let bytes = message.to_bytes().expect("the hub has read these records");
        match self.watch_clients[client].handle_message(&bytes, &mut self.history) {
            Ok(Some(again)) => self.create_watcher(client, id, again),
            Ok(None) => {}
            Err(details) => self.report_violation("watch messages must be valid", details),
        }
    }

    /// Disconnects all watch streams to this process.
    pub(super) fn break_watch_streams(&mut self, boot: u64) {
        let mut broken = 0;
        for client in &mut self.watch_clients {
            if client
                .stream
                .take_if(|stream| stream.boot == boot)
                .is_some()
            {
                broken += 1;
            }
        }
        *self.counts.entry("watch streams lost").or_default() += broken;
    }

    /// Cancels a watch stream because its member has no leader. The client later reconnects to a random
    /// member.
    pub(super) fn cancel_leaderless_stream(&mut self, id: StreamId) {
        self.count_event("watch streams ended without a leader");
        for client in &mut self.watch_clients {
            let asked = client.requires_leader;
            if client.stream.take_if(|stream| stream.id == id).is_some() && !asked {
                return self.report_violation(
                    "only require-leader streams may be canceled",
                    format!("watch stream {id} was canceled although it does not require a leader"),
                );
            }
        }
    }
}
