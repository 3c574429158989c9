//! Serves the plain reads of single keys in one turn together, which overlaps their cache misses.

use std::time::Instant;

use kvorum_member::apply::ReadView;
use kvorum_mvcc::range::{RangeError, RangeReply};
use kvorum_mvcc::{ChangeMeta, PREFETCH_KEYS_MAX};
use kvorum_proto::etcdserverpb::RangeRequest;
use kvorum_runtime::MemberHandle;
use kvorum_transport::{Call, ReplySink, Turn};

use super::kv;

/// A larger record waits for space in the connection's buffer, which may have filled up since the call arrived.
const RECORD_BYTES_MAX: u64 = 16 << 10;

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
    member.with_read_view(|view| {
        let started = Instant::now();
        let mut answered = reject_denied(member, view, gets);
        let mut keys = [&[][..]; PREFETCH_KEYS_MAX];
        for (key, get) in keys.iter_mut().zip(&*gets) {
            *key = &get.request.key;
        }
        let changes = view.keys.look_up_many(&keys[..gets.len()]);
        let (mut executed, mut succeeded) = (0, 0);
        for (get, change) in gets.drain(..).zip(changes) {
            if change.is_some_and(|change| change.stored_bytes() > RECORD_BYTES_MAX) {
                read_when_buffer_has_space(member, get, since);
                continue;
            }
            let result = read(view, change);
            executed += 1;
            succeeded += u32::from(result.is_ok());
            get.reply
                .send_inline(kv::encode_range_result(member, &view.keys, result));
        }
        answered += executed;
        // The reads overlap, so each is charged an equal share of their time.
        let now = Instant::now();
        for number in 0..executed {
            member.record_range_execution((now - started) / executed, number < succeeded);
        }
        (0..answered).for_each(|_| member.record_range_latency(now - since));
    });
}

/// Answers and removes the reads that their caller may not make. Returns how many there were.
fn reject_denied(member: &MemberHandle, view: &ReadView, gets: &mut Vec<PendingGet>) -> u32 {
    let (mut index, mut rejected) = (0, 0);
    while let Some(PendingGet { call, request, .. }) = gets.get_mut(index) {
        match kv::exclude_reserved_keys_and_authorize_range(member, call, view, request) {
            Ok(()) => index += 1,
            Err(denied) => {
                gets.remove(index).reply.send(Err(denied));
                rejected += 1;
            }
        }
    }
    rejected
}

fn read_when_buffer_has_space(member: &MemberHandle, get: PendingGet, since: Instant) {
    let read = kv::range_reader(get.call, get.request, since);
    let member = member.clone();
    get.reply
        .compute_and_send_in_caller_task(move || read(&member, Instant::now()));
}

fn read(view: &ReadView, change: Option<ChangeMeta>) -> Result<RangeReply, RangeError> {
    let record = change
        .map(|change| view.keys.read_record(&change))
        .transpose()
        .map_err(|damage| RangeError::Read(damage.into()))?;
    Ok(RangeReply {
        count: record.is_some().into(),
        records: record.into_iter().collect(),
        more: false,
    })
}
