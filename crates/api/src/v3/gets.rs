//! Serves the plain reads of single keys in one turn together, which overlaps their cache misses.

use std::time::Instant;

use kvorum_insight::Counts;
use kvorum_member::apply::{ReadView, encode_header};
use kvorum_mvcc::PREFETCH_KEYS_MAX;
use kvorum_proto::etcdserverpb::RangeRequest;
use kvorum_runtime::MemberHandle;
use kvorum_transport::{Call, ReplyBody, ReplySink, Turn};

use super::reads::{COPIED_PAIR_BYTES_MAX, Read, ReadRequest as _};
use super::traffic;

/// A read that waits for the end of its turn.
pub(super) struct PendingGet {
    pub(super) call: Call,
    pub(super) request: RangeRequest,
    pub(super) reply: ReplySink,
}

#[derive(Default)]
struct PendingGets {
    gets: Vec<PendingGet>,
    /// When the first of them arrived.
    since: Option<Instant>,
}

/// Whether the request asks for the current record of one key. Limit and order cannot change that result.
pub(super) fn is_plain_get(request: &RangeRequest) -> bool {
    let revisions = [
        request.revision,
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    request.range_end.is_empty() && !request.keys_only && !request.count_only && revisions == [0; 5]
}

/// Queues a plain get that may read the newest view. [`serve_pending`] must run at the end of the turn.
pub(super) fn queue(member: &MemberHandle, turn: &mut Turn, get: PendingGet) {
    let pending: &mut PendingGets = turn.data_or_default();
    pending.since.get_or_insert_with(Instant::now);
    pending.gets.push(get);
    if pending.gets.len() == PREFETCH_KEYS_MAX {
        serve_pending(member, turn);
    }
}

pub(super) fn serve_pending(member: &MemberHandle, turn: &mut Turn) {
    let Some(PendingGets { gets, since }) = turn.existing_data() else {
        return;
    };
    let Some(since) = since.take() else { return };
    let mut gets = std::mem::take(gets);
    member.with_read_view(|view| {
        reject_denied(member, view, &mut gets, since);
        read_and_reply(member, view, turn, &mut gets, since);
    });
    turn.data_or_default::<PendingGets>().gets = gets;
}

/// Answers and removes the reads that their caller may not make.
fn reject_denied(
    member: &MemberHandle,
    view: &ReadView,
    gets: &mut Vec<PendingGet>,
    since: Instant,
) {
    let mut index = 0;
    while let Some(PendingGet { call, request, .. }) = gets.get_mut(index) {
        match request.authorize(member, call, view) {
            Ok(()) => index += 1,
            Err(denied) => {
                member.record_range_latency(since.elapsed());
                gets.remove(index).reply.send(Err(denied));
            }
        }
    }
}

fn read_and_reply(
    member: &MemberHandle,
    view: &ReadView,
    turn: &mut Turn,
    gets: &mut Vec<PendingGet>,
    since: Instant,
) {
    let started = Instant::now();
    let mut keys = [&[][..]; PREFETCH_KEYS_MAX];
    for (key, get) in keys.iter_mut().zip(&*gets) {
        *key = &get.request.key;
    }
    let changes = view.keys.look_up_many(&keys[..gets.len()]);
    let header = encode_header(&member.response_header(view.keys.current_revision()));
    let mut answered = 0;
    for (get, change) in gets.drain(..).zip(changes) {
        let is_small = change.is_none_or(|it| it.stored_bytes() <= COPIED_PAIR_BYTES_MAX as u64);
        let Some(Ok(found)) = is_small.then(|| view.keys.single_key_reply(change)) else {
            read_as_general_range(member, get, since);
            continue;
        };
        let length = found.encoded_len(&header);
        let body = ReplyBody::encode_in_arena(length, |out| found.encode_into(&header, out));
        let counts = Counts::sent(body.wire_len());
        traffic::count(member, &get.call, &get.request.key, counts);
        get.reply.send_inline(turn, Ok(body));
        answered += 1;
    }
    let now = Instant::now();
    member.record_range_batch(answered, now - started, now - since);
}

/// For a large record, which must wait for space in the connection's buffer, and to report a damaged one.
fn read_as_general_range(member: &MemberHandle, get: PendingGet, since: Instant) {
    traffic::count_reply(member, &get.call, &get.request.key, &get.reply);
    let read = Read {
        call: get.call,
        request: get.request,
        since,
    };
    read.start(member.clone(), get.reply);
}
