//! The gRPC services of etcd, version 3.
//!
//! A service decodes and validates a request, passes it to the [`MemberHandle`] and encodes the result. It makes no
//! replicated decisions and never blocks: responses go through the transport's sinks.

mod access;
mod audit;
mod auth;
mod caller;
mod cluster;
mod deferred_stream;
mod gets;
mod health;
mod insight;
mod kv;
mod leaderless;
mod lease;
mod lease_lists;
mod maintenance;
mod methods;
mod range_stream;
mod reads;
mod recipes;
mod reserved;
mod snapshot;
mod task_stream;
mod traffic;
mod watch;

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use prost::Message;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use deferred_stream::DeferredStream;
use kvorum_config::Config;
use kvorum_member::condition::{Refusal, Role, Subject};
use kvorum_metrics::{Counter, Metrics};
use kvorum_proto::grpc::SOLE_ENDPOINT_KEY;
use kvorum_runtime::errors::{error_message, to_grpc_status, txn_nesting_status};
use kvorum_runtime::{MemberHandle, bootstrap};
use kvorum_transport::{
    Call, Code, GrpcMethod, Metadata, RejectedStream, ReplyBody, ReplySink, RequestStream, Service,
    Status, StreamSink, Turn,
};
pub use methods::METHODS;
use methods::{AllowedCallers, Audit, RULES, Rpc};
use task_stream::TaskStream;

/// Request limits of the gRPC services, from the flags.
#[derive(Clone, Debug)]
struct RequestLimits {
    /// Largest proposal in bytes (`--max-request-bytes`).
    request_bytes_max: usize,
    /// Maximum number of operations in a transaction (`--max-txn-ops`).
    txn_ops_max: usize,
    /// The election timeout, which determines the minimum lease TTL.
    election_timeout: std::time::Duration,
}

/// All gRPC services of one member.
pub(crate) struct GrpcApi {
    member: MemberHandle,
    limits: RequestLimits,
    health: health::GrpcHealthService,
    metrics: Arc<Metrics>,
    tasks: Handle,
    /// Limits the number of concurrent snapshot streams.
    snapshots: Arc<Semaphore>,
    queue_orders: recipes::QueueOrders,
    /// Caches the unary call counter for the first client API version seen, which covers nearly all calls. A
    /// label lookup would take a lock.
    cached_call_counter: OnceLock<(String, Arc<Counter>)>,
}

/// Creates the gRPC services of a member.
///
/// # Panics
/// If called outside a tokio runtime, which locks, elections and snapshots need.
#[must_use]
pub fn create_services(
    config: &Config,
    member: MemberHandle,
    metrics: Arc<Metrics>,
) -> Arc<dyn Service> {
    Arc::new(GrpcDispatcher(Arc::new(GrpcApi {
        member,
        limits: RequestLimits {
            request_bytes_max: config.max_request_bytes as usize,
            txn_ops_max: usize::try_from(config.max_txn_ops).unwrap_or(usize::MAX),
            election_timeout: bootstrap::election_timeout(config),
        },
        health: health::GrpcHealthService::default(),
        metrics,
        tasks: Handle::current(),
        snapshots: Arc::new(Semaphore::new(snapshot::DOWNLOADS_MAX)),
        queue_orders: recipes::QueueOrders::default(),
        cached_call_counter: OnceLock::new(),
    })))
}

/// Dispatches gRPC calls from the transport to the services.
struct GrpcDispatcher(Arc<GrpcApi>);

/// The metric label for unary calls.
const UNARY: &str = "unary";

impl Service for GrpcDispatcher {
    fn methods(&self) -> &[GrpcMethod] {
        METHODS
    }

    fn handle_unary(&self, turn: &mut Turn, call: Call, message: Bytes, reply: ReplySink) {
        let api = &self.0;
        let admitted = api.check_call_preconditions(&call, Some(&message));
        if let Err(refused) = admitted {
            return reply.send(Err(refused));
        }
        if access::is_token_newer_than_applied(&api.member, &call) {
            return access::resume_after_catching_up(api, reply, |api, turn, reply| {
                api.dispatch_unary(turn, call, message, reply);
            });
        }
        api.dispatch_unary(turn, call, message, reply);
    }

    fn end_turn(&self, turn: &mut Turn) {
        gets::serve_pending(&self.0.member, turn);
        self.0.member.submit_turn_commands(turn);
    }

    fn start_stream(&self, call: Call, replies: StreamSink) -> Box<dyn RequestStream> {
        let api = &self.0;
        let admitted = api.check_call_preconditions(&call, None).and_then(|()| {
            match api.member.memory().budget().admits_stream() {
                true => Ok(()),
                false => Err(to_grpc_status(api.member.memory().refuse())),
            }
        });
        if let Err(refused) = admitted {
            replies.finish(Err(refused));
            return Box::new(RejectedStream);
        }
        if access::is_token_newer_than_applied(&api.member, &call) {
            return Box::new(DeferredStream::start(api, call, replies));
        }
        api.open_stream(call, replies)
    }
}

impl GrpcApi {
    fn dispatch_unary(
        self: &Arc<Self>,
        turn: &mut Turn,
        call: Call,
        message: Bytes,
        reply: ReplySink,
    ) {
        traffic::count_keyless_call(&self.member, &call, message.len(), &reply);
        if let Err(denied) = self.check_method_permission(&call) {
            return reply.send(Err(denied));
        }
        let api = self;
        let session = || recipes::RecipeCallContext::new(api, &call);
        let mut propose = |payload: Result<Payload, Status>, call, reply: ReplySink| match payload {
            Ok(payload) => access::authorize_and_propose(api, turn, call, (&payload, None), reply),
            Err(refusal) => reply.send(Err(refusal)),
        };
        match RULES[call.index].rpc {
            Rpc::Range => kv::range(api, turn, call, message, reply),
            Rpc::Put => kv::put(api, turn, call, message, reply),
            Rpc::DeleteRange => kv::delete_range(api, turn, call, message, reply),
            Rpc::Txn => kv::txn(api, turn, call, message, reply),
            Rpc::Compact => propose(decode(message).map(Payload::Compaction), call, reply),
            Rpc::LeaseGrant => propose(lease::decode_grant(api, message), call, reply),
            Rpc::LeaseRevoke => propose(decode(message).map(Payload::LeaseRevoke), call, reply),
            Rpc::LeaseTimeToLive => lease::time_to_live(api, turn, call, message, reply),
            Rpc::LeaseLeases => lease_lists::list_leases(api, call, message, reply),
            Rpc::MemberAdd => cluster::member_add(api, message, reply),
            Rpc::MemberRemove => cluster::member_remove(api, message, reply),
            Rpc::MemberUpdate => cluster::member_update(api, message, reply),
            Rpc::MemberPromote => cluster::member_promote(api, call, message, reply),
            Rpc::MemberList => cluster::member_list(api, turn, message, reply),
            Rpc::Alarm => propose(maintenance::decode_alarm(api, &call, message), call, reply),
            Rpc::Status => maintenance::status(api, message, reply),
            Rpc::Defragment => maintenance::defragment(api, message, reply),
            Rpc::Hash => maintenance::hash(api, message, reply),
            Rpc::HashKv => maintenance::hash_kv(api, message, reply),
            Rpc::MoveLeader => maintenance::move_leader(api, message, reply),
            Rpc::Downgrade => maintenance::downgrade(api, turn, message, reply),
            Rpc::Authenticate => auth::authenticate(api, call, message, reply),
            Rpc::Auth(rpc) => auth::handle_auth_management(api, rpc, call, message, reply),
            Rpc::Lock => recipes::lock(session(), message, reply),
            Rpc::Unlock => recipes::unlock(session(), message, reply),
            Rpc::Campaign => recipes::campaign(session(), message, reply),
            Rpc::Proclaim => recipes::proclaim(session(), message, reply),
            Rpc::Leader => recipes::leader(session(), message, reply),
            Rpc::Resign => recipes::resign(session(), message, reply),
            Rpc::HealthCheck => api.health.check(message, reply),
            Rpc::HealthList => api.health.list(reply),
            Rpc::Usage => insight::usage(api, call, message, reply),
            Rpc::RevisionAt => insight::revision_at(api, message, reply),
            Rpc::Quotas => insight::quotas(api, &call, message, reply),
            Rpc::History => insight::history(api, call, message, reply),
            Rpc::Top => insight::top(api, message, reply),
            Rpc::FilteredTop => insight::filtered_top(api, message, reply),
            Rpc::Report => {
                let text = "this port does not serve the method";
                reply.send(Err(Status::new(Code::Unimplemented, text)));
            }
            Rpc::RangeStream
            | Rpc::Watch
            | Rpc::LeaseKeepAlive
            | Rpc::Snapshot
            | Rpc::Observe
            | Rpc::HealthWatch => {
                reply.send(Err(Status::new(
                    Code::Internal,
                    "a streaming gRPC method was called as a unary method",
                )));
            }
        }
    }

    fn open_stream(self: &Arc<Self>, call: Call, replies: StreamSink) -> Box<dyn RequestStream> {
        if let Err(denied) = self.check_method_permission(&call) {
            replies.finish(Err(denied));
            return Box::new(RejectedStream);
        }
        let api = self;
        let rpc = RULES[call.index].rpc;
        let needs_leader =
            matches!(rpc, Rpc::LeaseKeepAlive | Rpc::Observe) && requires_leader(&call.metadata);
        let monitored = needs_leader.then(|| replies.clone());
        let stream: Box<dyn RequestStream> = match rpc {
            Rpc::RangeStream => {
                let own = Arc::clone(api);
                let serve =
                    |message, replies| range_stream::send_pages(own, call, message, replies);
                Box::new(TaskStream::start(api, replies, serve))
            }
            Rpc::Watch => Box::new(watch::WatchStream::new(api, call, replies)),
            Rpc::LeaseKeepAlive => Box::new(lease::KeepAliveStream::new(api, call, replies)),
            Rpc::Snapshot => Box::new(snapshot::SnapshotStream::new(api, replies)),
            Rpc::Observe => {
                let session = recipes::RecipeCallContext::new(api, &call);
                let serve = |message, replies| recipes::observe(session, message, replies);
                Box::new(TaskStream::start(api, replies, serve))
            }
            Rpc::HealthWatch => Box::new(api.health.watch(replies)),
            _ => {
                let text = "a unary gRPC method was called as a stream";
                replies.finish(Err(Status::new(Code::Internal, text)));
                Box::new(RejectedStream)
            }
        };
        match monitored {
            Some(replies) => Box::new(leaderless::RequiresLeader::new(api, stream, replies)),
            None => stream,
        }
    }

    /// The permission check that depends on the gRPC method alone.
    fn check_method_permission(&self, call: &Call) -> Result<(), Status> {
        let checked = match RULES[call.index].callers {
            AllowedCallers::Anyone | AllowedCallers::ByRequest => return Ok(()),
            AllowedCallers::Identified => {
                access::authorize(&self.member, call, |it| it.check_identified())
            }
            AllowedCallers::Root => access::authorize(&self.member, call, |it| it.check_root()),
        };
        checked.map_err(to_grpc_status)?;
        if RULES[call.index].audit == Audit::Calls {
            audit::record_allowed(&self.member, call);
        }
        Ok(())
    }

    /// Checks the preconditions that apply to every gRPC call. A stream has no `message`.
    fn check_call_preconditions(&self, call: &Call, message: Option<&Bytes>) -> Result<(), Status> {
        let kind = message.map_or("stream", |_| UNARY);
        let version = match call.metadata.get_bytes("client-api-version") {
            None => "unknown",
            Some(_) => call.metadata.get_str("client-api-version").ok_or_else(|| {
                to_grpc_status(kvorum_member::apply::RequestError::InvalidClientApiVersion)
            })?,
        };
        self.increment_client_request_counter(version, kind);
        let rules = &RULES[call.index];
        let condition = self.member.condition();
        if let Err(refusal) = condition.may_serve(rules.subject) {
            let is_sole_endpoint = call.metadata.get_bytes(SOLE_ENDPOINT_KEY).is_some();
            let is_local = match rules.rpc {
                // `undo` would write the wrong values to the voters.
                Rpc::Range if self.member.trial_mismatch().is_some() => false,
                Rpc::Range => message.is_some_and(kv::is_serializable_range),
                rpc => self.member.is_on_trial() && rpc.is_served_on_trial(is_sole_endpoint),
            };
            if !is_local || condition.may_serve(Subject::OwnCopy).is_err() {
                // `clientv3` logs in before each stream, and fails the stream with the login's error.
                let is_for_stream = message.is_none() || rules.rpc == Rpc::Authenticate;
                return Err(refusal_status(refusal, is_for_stream));
            }
        }
        // A dead leader's watchers arrive during the election, and `clientv3` gives up a watch that is refused. etcd
        // takes them, because it needs this long to notice the loss.
        let grace = message.map_or(self.limits.election_timeout, |_| std::time::Duration::ZERO);
        if requires_leader(&call.metadata) && !self.member.had_leader_within(grace) {
            return Err(to_grpc_status(kvorum_member::apply::RequestError::NoLeader));
        }
        Ok(())
    }

    fn increment_client_request_counter(&self, version: &str, kind: &'static str) {
        let look_up = || self.metrics.client_requests.with_labels(&[version, kind]);
        if kind == UNARY {
            let first = || (version.to_owned(), look_up());
            let (first_version, counter) = self.cached_call_counter.get_or_init(first);
            if first_version == version {
                return counter.increment();
            }
        }
        look_up().increment();
    }

    /// Computes the response in a task, which is canceled if the caller goes away.
    fn respond_from_task<F>(&self, reply: ReplySink, respond: impl FnOnce(MemberHandle) -> F)
    where
        F: Future<Output = Result<ReplyBody, Status>> + Send + 'static,
    {
        let response = respond(self.member.clone());
        self.respond_from_task_unless_canceled(reply, async move {
            let body = response.await?;
            Ok(move || Ok(body))
        });
    }

    /// Like `respond_from_task`, but the task yields a closure that builds the response. The closure runs
    /// only if the caller is still waiting. Otherwise it is dropped, which releases whatever it owns, such as
    /// a lock.
    fn respond_from_task_unless_canceled<H>(
        &self,
        reply: ReplySink,
        build_response: impl Future<Output = Result<H, Status>> + Send + 'static,
    ) where
        H: FnOnce() -> Result<ReplyBody, Status> + Send + 'static,
    {
        let canceled = reply.closed();
        self.tasks.spawn(async move {
            // Check cancellation first, so that nothing stays acquired for a caller that is gone.
            tokio::select! {
                biased;
                () = canceled => {}
                result = build_response => match result {
                    Ok(build_response) => reply.compute_and_send_in_caller_task(build_response),
                    Err(refused) => reply.send(Err(refused)),
                },
            }
        });
    }
}

fn refusal_status(refusal: Refusal, is_for_stream: bool) -> Status {
    use kvorum_member::apply::RequestError::{DiskStalled, NotSupportedForLearner};
    match refusal {
        // After this status, clients repeat even a write on another member. After that of a learner, `clientv3` would
        // give up its watches.
        Refusal::Role(Role::Removed | Role::SuspendedReplica) => to_grpc_status(DiskStalled),
        Refusal::Diverged => Status::new(
            Code::Unavailable,
            "etcdserver: corrupt cluster: this member has diverged from the majority",
        ),
        // Only streams need another status: `clientv3` repeats other calls elsewhere after that of a learner.
        Refusal::Role(Role::Joining) if is_for_stream => Status::new(
            Code::Unavailable,
            "etcdserver: this member is still joining the cluster",
        ),
        Refusal::Role(_) => to_grpc_status(NotSupportedForLearner),
    }
}

/// Whether the caller wants the call to fail if the member has no leader.
fn requires_leader(metadata: &Metadata) -> bool {
    metadata
        .get_bytes("hasleader")
        .is_some_and(|value| value == b"true")
}

/// Decodes a request, with the same error message as gRPC-Go.
fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|error| decode_error_status(&error))
}

fn decode_error_status(error: &prost::DecodeError) -> Status {
    txn_nesting_status(error).unwrap_or_else(|| {
        let text = format!("grpc: error unmarshalling request: {error}");
        Status::new(Code::Internal, text)
    })
}

/// Decodes the request, or replies with an error and returns.
macro_rules! decode_or_reject {
    ($message:expr, $reply:expr) => {
        match $crate::v3::decode($message) {
            Ok(request) => request,
            Err(malformed) => return $reply.send(Err(malformed)),
        }
    };
}
use decode_or_reject;

fn ok_response(message: &impl Message) -> Result<ReplyBody, Status> {
    Ok(ReplyBody::from_message(message))
}
