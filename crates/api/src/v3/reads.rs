//! Executes ranges and read-only transactions: light ones at once, heavy ones in the pool.
//!
//! A heavy read holds no view while it waits. It reads the newest one when its turn comes, and is authorized again.

use std::time::{Duration, Instant};

use kvorum_member::apply::{ApplyResponse, ReadView, encode_header, read_txn, read_txn_cost};
use kvorum_mvcc::View;
use kvorum_mvcc::range::{LIGHT_READ_COST_MAX, LazyRangeReply, RangeError};
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{RangeRequest, TxnRequest};
use kvorum_runtime::errors::stop_on_damage;
use kvorum_runtime::{MemberHandle, record_request_duration};
use kvorum_transport::{
    Call, HeavyRead, REPLY_BYTES_MAX, ReadOutcome, ReplyBody, ReplySink, Status, Turn,
};

use super::{access, audit, reserved, to_grpc_status, traffic};

/// While unsent replies add up, a read above this cost is heavy. Otherwise each connection could leave a megabyte unread.
const TIGHT_READ_COST_MAX: usize = 64;

/// The cost above which a read is heavy at present.
pub(super) fn light_cost_max(member: &MemberHandle) -> usize {
    match member.memory().budget().unsent().is_tight() {
        true => TIGHT_READ_COST_MAX,
        false => LIGHT_READ_COST_MAX,
    }
}

/// A request that only reads.
pub(super) trait ReadRequest: Send + 'static {
    /// Excludes the reserved keys and checks the caller's permission.
    fn authorize(
        &mut self,
        member: &MemberHandle,
        call: &Call,
        view: &ReadView,
    ) -> Result<(), Status>;
    /// Whether the read costs more than `cost_max`, in keys visited and KiB read.
    fn is_heavy(&self, keys: &View, cost_max: usize) -> bool;
    fn memory_bytes(&self, keys: &View) -> usize;
    fn execute(&self, member: &MemberHandle, keys: &View) -> Result<ReplyBody, Status>;
    fn record_latency(member: &MemberHandle, latency: Duration);
}

/// A read and its caller.
pub(super) struct Read<R> {
    pub(super) call: Call,
    pub(super) request: R,
    /// When the request arrived.
    pub(super) since: Instant,
}

impl<R: ReadRequest> Read<R> {
    /// Starts the read once the newest view is known to be current.
    pub(super) fn start_after_read_index(
        self,
        member: &MemberHandle,
        turn: &mut Turn,
        reply: ReplySink,
    ) {
        let handle = member.clone();
        member.read_index(turn, move |confirmed| match confirmed {
            Ok(()) => self.start(handle, reply),
            Err(error) => reply.send(Err(to_grpc_status(error))),
        });
    }

    /// Starts the read in the connection's task, once there is buffer space for its response.
    pub(super) fn start(mut self, member: MemberHandle, reply: ReplySink) {
        reply.start_read_in_caller_task(move || {
            let cost_max = light_cost_max(&member);
            let heavy = member.with_read_view(|view| {
                self.request.is_heavy(&view.keys, cost_max).then(|| {
                    // A caller without permission must not take a place in the pool.
                    let allowed = self.request.authorize(&member, &self.call, view);
                    allowed.map(|()| self.request.memory_bytes(&view.keys))
                })
            });
            match heavy {
                None => ReadOutcome::Done(self.run(&member)),
                Some(Err(denied)) => {
                    R::record_latency(&member, self.since.elapsed());
                    ReadOutcome::Done(Err(denied))
                }
                Some(Ok(memory_bytes)) => ReadOutcome::Heavy(HeavyRead {
                    user: access::user_name(&member, &self.call),
                    memory_bytes,
                    work: Box::new(move || self.run(&member)),
                }),
            }
        });
    }

    /// Executes the read on this thread.
    pub(super) fn run(mut self, member: &MemberHandle) -> Result<ReplyBody, Status> {
        let started = Instant::now();
        member.with_read_view(|view| {
            self.request
                .authorize(member, &self.call, view)
                .inspect_err(|_| R::record_latency(member, self.since.elapsed()))?;
            let result = self.request.execute(member, &view.keys);
            let now = Instant::now();
            member.record_range_execution(now - started, result.is_ok());
            R::record_latency(member, now - self.since);
            result
        })
    }
}

impl ReadRequest for RangeRequest {
    fn authorize(
        &mut self,
        member: &MemberHandle,
        call: &Call,
        view: &ReadView,
    ) -> Result<(), Status> {
        let Self { key, range_end, .. } = self;
        reserved::exclude_reserved_keys_from_range(member, key, range_end)
            .map_err(to_grpc_status)?;
        access::authorize_read(member, call, view, |it| it.check_read(key, range_end))
            .map_err(|error| audit::deny(member, call, key, error))
    }

    fn is_heavy(&self, keys: &View, cost_max: usize) -> bool {
        !self.range_end.is_empty() && keys.range_cost(self, cost_max) > cost_max
    }

    fn memory_bytes(&self, keys: &View) -> usize {
        keys.range_memory(self)
    }

    fn execute(&self, member: &MemberHandle, keys: &View) -> Result<ReplyBody, Status> {
        encode_range_result(
            member,
            keys,
            keys.range_with_byte_limit(self, REPLY_BYTES_MAX),
        )
    }

    fn record_latency(member: &MemberHandle, latency: Duration) {
        member.record_range_latency(latency);
    }
}

impl ReadRequest for TxnRequest {
    fn authorize(
        &mut self,
        member: &MemberHandle,
        call: &Call,
        view: &ReadView,
    ) -> Result<(), Status> {
        reserved::exclude_from_txn(member, self).map_err(to_grpc_status)?;
        access::authorize_read(member, call, view, |it| it.check_txn(self, None)).map_err(|error| {
            audit::deny(
                member,
                call,
                traffic::first_key(self).map_or(&[], |key| key),
                error,
            )
        })
    }

    fn is_heavy(&self, keys: &View, cost_max: usize) -> bool {
        read_txn_cost(keys, self, cost_max) > cost_max
    }

    fn memory_bytes(&self, keys: &View) -> usize {
        let ops = self.success.iter().chain(&self.failure);
        let bytes = ops.map(|op| match &op.request {
            Some(Request::RequestRange(range)) => range.memory_bytes(keys),
            Some(Request::RequestTxn(nested)) => nested.memory_bytes(keys),
            _ => 0,
        });
        bytes.sum()
    }

    fn execute(&self, member: &MemberHandle, keys: &View) -> Result<ReplyBody, Status> {
        let result = read_txn(keys, self).map_err(to_grpc_status)?;
        member.finish_response(ApplyResponse::Txn(result))
    }

    fn record_latency(member: &MemberHandle, latency: Duration) {
        record_request_duration(member.metrics(), "ReadonlyTxn", true, latency);
    }
}

/// Larger range responses are encoded while being sent, so a stalled client does not pin a full copy.
const EAGER_ENCODE_BYTES_MAX: usize = 1 << 20;

/// The same while unsent replies add up.
const TIGHT_EAGER_ENCODE_BYTES_MAX: usize = 64 << 10;

/// A response whose pairs average more than this is sent straight from its records, which saves a copy.
pub(super) const COPIED_PAIR_BYTES_MAX: usize = 16 << 10;

fn encode_range_result(
    member: &MemberHandle,
    view: &View,
    result: Result<LazyRangeReply, RangeError>,
) -> Result<ReplyBody, Status> {
    let found = result.map_err(|error| match error {
        RangeError::Read(error) => to_grpc_status(error.into()),
        RangeError::TooLarge { bytes } => ReplyBody::too_large_error(bytes),
    })?;
    let header = encode_header(&member.response_header(view.current_revision()));
    let header = Some(&*header);
    let length = found.encoded_len(header);
    let is_small = |pairs: usize| {
        let is_tight = || member.memory().budget().unsent().is_tight();
        (length <= TIGHT_EAGER_ENCODE_BYTES_MAX || length <= EAGER_ENCODE_BYTES_MAX && !is_tight())
            && length <= COPIED_PAIR_BYTES_MAX * pairs.max(1)
    };
    if !found.pair_count_if_read().is_some_and(is_small) {
        let chunks = found.into_chunks(header);
        let chunks = chunks.map(|chunk| chunk.unwrap_or_else(|damage| stop_on_damage(damage)));
        return Ok(ReplyBody::from_lazy_chunks(length, chunks));
    }
    let found = found
        .read_all()
        .unwrap_or_else(|damage| stop_on_damage(damage));
    Ok(ReplyBody::encode_in_arena(length, |out| {
        found.encode_into(header, out);
    }))
}
