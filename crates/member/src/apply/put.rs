//! Applies `Put` requests.
//!
//! Source: etcd v3.7.1 server/etcdserver/txn/put.go.

use kvorum_mvcc::KvRecord;
use kvorum_proto::etcdserverpb::PutRequest;
use kvorum_proto::ids::LeaseId;

use super::RequestError;
use super::response::PutResult;
use super::writer::KvWriter;
use crate::lease::LeaseTable;

/// Validates and applies a put.
///
/// # Errors
/// `LeaseNotFound`, or `KeyNotFound` if `ignore_value` or `ignore_lease` is set for a missing key. Nothing is
/// written in either case.
pub(super) fn check_and_apply_put(
    writer: &mut KvWriter<'_>,
    put: &PutRequest,
) -> Result<PutResult, RequestError> {
    check_lease(writer.grants(), put)?;
    if requires_existing_key(put) && writer.view().key_metadata(&put.key).is_none() {
        return Err(RequestError::KeyNotFound);
    }
    apply_put(writer, put)
}

/// Checks that the put's lease exists.
///
/// # Errors
/// `LeaseNotFound`.
pub(super) fn check_lease(grants: &LeaseTable, put: &PutRequest) -> Result<(), RequestError> {
    let lease = LeaseId(put.lease);
    if lease != LeaseId(0) && grants.lease(lease).is_none() {
        return Err(RequestError::LeaseNotFound);
    }
    Ok(())
}

pub(super) fn requires_existing_key(put: &PutRequest) -> bool {
    put.ignore_value || put.ignore_lease
}

/// Applies a validated put.
///
/// # Errors
/// `Damaged` if the previous value is unreadable.
pub(super) fn apply_put(
    writer: &mut KvWriter<'_>,
    put: &PutRequest,
) -> Result<PutResult, RequestError> {
    let previous = if requires_existing_key(put) || put.prev_kv {
        writer.view().get(&put.key)?
    } else {
        None
    };
    let kept = previous.as_ref();
    let value = match kept {
        Some(kept) if put.ignore_value => kept.value(),
        _ => &put.value,
    };
    let lease = match kept {
        Some(kept) if put.ignore_lease => kept.lease(),
        _ => LeaseId(put.lease),
    };
    writer.put(&put.key, value, lease);
    Ok(PutResult {
        revision: writer.revision(),
        // The previous pair may have been read only for its value or lease, and then does not belong in the response.
        previous: previous.filter(|_: &KvRecord| put.prev_kv),
    })
}
