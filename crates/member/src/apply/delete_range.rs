//! Applies `DeleteRange` requests.
//!
//! Source: etcd v3.7.1 server/etcdserver/txn/txn.go (deleteRange).

use kvorum_mvcc::Interval;
use kvorum_proto::etcdserverpb::DeleteRangeRequest;

use super::response::DeleteRangeResult;
use super::writer::KvWriter;
use super::{ApplyResponse, RequestError};

/// Deletes a range. If no key matches, the revision does not change.
///
/// # Errors
/// `Damaged` if a previous value is requested and unreadable. Nothing is deleted in that case.
pub(super) fn apply_delete_range(
    writer: &mut KvWriter<'_>,
    delete: &DeleteRangeRequest,
) -> Result<DeleteRangeResult, RequestError> {
    let interval = Interval::from_wire(delete.key.clone(), delete.range_end.clone());
    let previous = if delete.prev_kv {
        writer
            .view()
            .live_records(&interval)
            .collect::<Result<_, _>>()?
    } else {
        Vec::new()
    };
    let deleted = writer.delete_range(&interval);
    Ok(DeleteRangeResult {
        revision: writer.revision(),
        deleted: deleted as i64,
        previous,
    })
}

impl From<DeleteRangeResult> for ApplyResponse {
    fn from(delete: DeleteRangeResult) -> Self {
        Self::DeleteRange(delete)
    }
}
