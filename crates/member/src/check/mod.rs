//! Stateless request validation, done before a request is proposed or served.
//!
//! Requests rejected here never reach the log. Checks that depend on the state run in apply.
//!
//! Source: etcd v3.7.1 server/etcdserver/api/v3rpc/key.go, server/etcdserver/v3_server.go.

mod duplicate;
#[cfg(test)]
mod tests;

use std::time::Duration;

use kvorum_proto::etcdserverpb::alarm_request::AlarmAction;
use kvorum_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{
    AlarmRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest,
};

pub(crate) use duplicate::IntervalSet;

use crate::lease::{TTL_SECONDS_MAX, ttl_seconds_min};
use crate::request_error::RequestError;

/// The default of `--max-txn-ops`.
pub const TXN_OPS_MAX_DEFAULT: usize = 128;
/// The default of `--max-request-bytes`.
pub const REQUEST_BYTES_MAX_DEFAULT: usize = 1_572_864;
/// Maximum nesting depth, counting the outermost transaction. Each level uses two of the decoder's 100
/// recursion levels, and an accepted request must still decode when wrapped in a log entry.
pub const TXN_DEPTH_MAX: usize = 32;

/// Whether a request is served as a serializable read, a linearizable read or a Raft proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestRoute {
    /// Served from the local published state, which may be stale.
    Serializable,
    /// Served from the local published state, once a confirmed read index is applied.
    Linearizable,
    /// Proposed to Raft, and served when its entry is applied.
    Propose,
}

/// Validates a range request.
///
/// # Errors
/// `EmptyKey` or `InvalidSortOption`.
pub fn range(request: &RangeRequest) -> Result<(), RequestError> {
    require_nonempty_key(&request.key)?;
    let known = SortOrder::try_from(request.sort_order).is_ok()
        && SortTarget::try_from(request.sort_target).is_ok();
    if known {
        Ok(())
    } else {
        Err(RequestError::InvalidSortOption)
    }
}

/// Validates a put request.
///
/// # Errors
/// `EmptyKey`, `ValueProvided` or `LeaseProvided`.
pub fn put(request: &PutRequest) -> Result<(), RequestError> {
    require_nonempty_key(&request.key)?;
    if request.ignore_value && !request.value.is_empty() {
        return Err(RequestError::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(RequestError::LeaseProvided);
    }
    Ok(())
}

/// Validates a delete request.
///
/// # Errors
/// `EmptyKey`.
pub fn delete_range(request: &DeleteRangeRequest) -> Result<(), RequestError> {
    require_nonempty_key(&request.key)
}

/// Validates a transaction. `ops_max` limits the comparisons and each branch. For a nested transaction it is
/// reduced by the length of the parent's longest list.
///
/// # Errors
/// `TooManyOps`, `KeyNotFound` for an empty operation, `DuplicateKey`, or the error of an operation.
pub fn txn(request: &TxnRequest, ops_max: usize) -> Result<(), RequestError> {
    check_txn_at_depth(request, ops_max, 1)?;
    duplicate::check_duplicate_keys(request)
}

fn check_txn_at_depth(
    request: &TxnRequest,
    ops_max: usize,
    depth: usize,
) -> Result<(), RequestError> {
    let longest = request
        .compare
        .len()
        .max(request.success.len())
        .max(request.failure.len());
    if longest > ops_max || depth > TXN_DEPTH_MAX {
        return Err(RequestError::TooManyOps);
    }
    for compare in &request.compare {
        require_nonempty_key(&compare.key)?;
    }
    for RequestOp { request } in request.success.iter().chain(&request.failure) {
        match request {
            Some(Request::RequestRange(request)) => range(request)?,
            Some(Request::RequestPut(request)) => put(request)?,
            Some(Request::RequestDeleteRange(request)) => delete_range(request)?,
            Some(Request::RequestTxn(request)) => {
                check_txn_at_depth(request, ops_max - longest, depth + 1)?;
            }
            None => return Err(RequestError::KeyNotFound),
        }
    }
    Ok(())
}

/// Decides how a transaction is served. It bypasses the log if it has only ranges, and is serializable if all
/// of them are (or there are none).
pub fn txn_route(request: &TxnRequest) -> RequestRoute {
    let mut route = RequestRoute::Serializable;
    for operation in request.success.iter().chain(&request.failure) {
        match &operation.request {
            Some(Request::RequestRange(range)) if range.serializable => {}
            Some(Request::RequestRange(_)) => route = RequestRoute::Linearizable,
            _ => return RequestRoute::Propose,
        }
    }
    route
}

/// Validates a lease grant and raises its TTL to the minimum of 1.5 election timeouts. The caller must
/// replace an ID of 0.
///
/// # Errors
/// `LeaseTtlTooLarge`.
pub fn lease_grant(
    request: &mut LeaseGrantRequest,
    election_timeout: Duration,
) -> Result<(), RequestError> {
    if request.ttl > TTL_SECONDS_MAX {
        return Err(RequestError::LeaseTtlTooLarge);
    }
    request.ttl = request.ttl.max(ttl_seconds_min(election_timeout));
    Ok(())
}

/// Validates an alarm request.
///
/// # Errors
/// `UnknownMethod` for an unknown action, which crashes etcd.
pub fn alarm(request: &AlarmRequest) -> Result<(), RequestError> {
    AlarmAction::try_from(request.action)
        .map(drop)
        .map_err(|_| RequestError::UnknownMethod)
}

/// Checks the size of an encoded proposal.
///
/// # Errors
/// `RequestTooLarge`.
pub fn proposal_size(bytes: usize, bytes_max: usize) -> Result<(), RequestError> {
    if bytes > bytes_max {
        Err(RequestError::RequestTooLarge)
    } else {
        Ok(())
    }
}

fn require_nonempty_key(key: &[u8]) -> Result<(), RequestError> {
    if key.is_empty() {
        Err(RequestError::EmptyKey)
    } else {
        Ok(())
    }
}
