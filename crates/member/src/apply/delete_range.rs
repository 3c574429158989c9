//! Applies `DeleteRange` requests.
//!
//! Source: etcd v3.7.1 server/etcdserver/txn/txn.go (deleteRange).

use kvorum_mvcc::Interval;
use kvorum_mvcc::range::PendingRange;
use kvorum_proto::etcdserverpb::{DeleteRangeRequest, RangeRequest};

use super::RequestError;
use super::reply_budget::ReplyBudget;
use super::response::DeleteRangeResult;
use super::writer::KvWriter;

/// Deletes a range. If no key matches, the revision does not change.
///
/// # Errors
/// `Damaged` if a previous value is requested and unreadable. Nothing is deleted in that case.
pub(super) fn apply_delete_range(
    writer: &mut KvWriter<'_>,
    delete: &DeleteRangeRequest,
    reply: &mut ReplyBudget,
) -> Result<DeleteRangeResult, RequestError> {
    let (interval, mut result) = begin_delete(writer, delete, reply)?;
    delete_keys(writer, &interval, &mut result);
    Ok(result)
}

/// Captures the previous pairs, if requested. Returns the arguments for [`delete_keys`].
pub(super) fn begin_delete(
    writer: &mut KvWriter<'_>,
    delete: &DeleteRangeRequest,
    reply: &mut ReplyBudget,
) -> Result<(Interval, DeleteRangeResult), RequestError> {
    let interval = Interval::from_wire(delete.key.clone(), delete.range_end.clone());
    let (view, mut result) = (writer.view(), DeleteRangeResult::default());
    // Only the member with the waiting client reads the previous values.
    if delete.prev_kv && reply.needs_reply {
        let range = RangeRequest {
            key: delete.key.clone(),
            range_end: delete.range_end.clone(),
            ..RangeRequest::default()
        };
        if reply.admit(view, &range) {
            result.previous = view.live_records(&interval).collect::<Result<_, _>>()?;
        } else {
            // They are too large to read during apply, so the response keeps the view from before the delete.
            result.pending_previous = Some(Box::new(PendingRange::new(view, range)));
        }
    }
    writer.txn().count_delete();
    Ok((interval, result))
}

/// Deletes all keys of a delete, or the next part of them.
pub(super) fn delete_keys(
    writer: &mut KvWriter<'_>,
    keys: &Interval,
    result: &mut DeleteRangeResult,
) {
    result.deleted += writer.delete_part(keys) as i64;
    result.revision = writer.revision();
}
