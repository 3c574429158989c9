//! Keeps v3 clients, root included, away from the keys that hold v2 data and password hashes.
//!
//! A request for such a key is refused, and a range that runs into them ends before them. That happens before a request is
//! proposed, so official members apply the same thing.

use bytes::Bytes;
use kvorum_member::apply::RequestError;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{TxnRequest, WatchCreateRequest};
use kvorum_runtime::MemberHandle;
use kvorum_v2_store::layout::{IMPORT, INDEX, PREFIX};

/// Holds true if the request was modified to exclude the reserved keys.
type RestrictionResult = Result<bool, RequestError>;

/// Rejects a reserved key, or clips a range to end before the reserved keys. For a read, call this after
/// taking the view.
pub(super) fn exclude_reserved_keys_from_range(
    member: &MemberHandle,
    key: &[u8],
    range_end: &mut Bytes,
) -> RestrictionResult {
    exclude_reserved_keys_if(key, range_end, || {
        member.settings().serves_v2
            || member.with_read_view(|view| {
                view.keys.key_metadata(INDEX).is_some() || view.keys.key_metadata(IMPORT).is_some()
            })
    })
}

/// Excludes the reserved keys from a watch, even if there is no v2 data yet, because some may appear while
/// the watch runs.
pub(super) fn exclude_from_watch(request: &mut WatchCreateRequest) -> RestrictionResult {
    exclude_reserved_keys_if(&request.key, &mut request.range_end, || true)
}

pub(super) fn exclude_from_write(
    member: &MemberHandle,
    payload: &mut Payload,
) -> RestrictionResult {
    match payload {
        Payload::Put(put) => exclude_reserved_keys_from_range(member, &put.key, &mut Bytes::new()),
        Payload::DeleteRange(delete) => {
            exclude_reserved_keys_from_range(member, &delete.key, &mut delete.range_end)
        }
        Payload::Txn(txn) => exclude_from_txn(member, txn),
        _ => Ok(false),
    }
}

pub(super) fn exclude_from_txn(member: &MemberHandle, txn: &mut TxnRequest) -> RestrictionResult {
    let mut changed = false;
    for compare in &mut txn.compare {
        changed |= exclude_reserved_keys_from_range(member, &compare.key, &mut compare.range_end)?;
    }
    for operation in txn.success.iter_mut().chain(&mut txn.failure) {
        changed |= match &mut operation.request {
            Some(Request::RequestRange(range)) => {
                exclude_reserved_keys_from_range(member, &range.key, &mut range.range_end)?
            }
            Some(Request::RequestPut(put)) => {
                exclude_reserved_keys_from_range(member, &put.key, &mut Bytes::new())?
            }
            Some(Request::RequestDeleteRange(delete)) => {
                exclude_reserved_keys_from_range(member, &delete.key, &mut delete.range_end)?
            }
            Some(Request::RequestTxn(nested)) => exclude_from_txn(member, nested)?,
            None => false,
        };
    }
    Ok(changed)
}

fn exclude_reserved_keys_if(
    key: &[u8],
    range_end: &mut Bytes,
    is_guarded: impl FnOnce() -> bool,
) -> RestrictionResult {
    let starts_inside = key.starts_with(PREFIX);
    let overlaps = starts_inside || range_end[..] == [0] || range_end.starts_with(PREFIX);
    if !overlaps || !is_guarded() {
        return Ok(false);
    }
    if starts_inside {
        return Err(RequestError::PermissionDenied);
    }
    *range_end = PREFIX.into();
    Ok(true)
}
