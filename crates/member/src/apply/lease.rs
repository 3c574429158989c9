//! Applies lease grants, revokes and checkpoints.
//!
//! The minimum TTL depends on the local election timeout, so the proposer enforces it
//! ([`crate::check::lease_grant`]) and apply uses the logged TTL unchanged.
//!
//! Source: etcd v3.7.1 server/lease/lessor.go (Grant, Revoke, Checkpoint).

use kvorum_proto::etcdserverpb::{LeaseCheckpointRequest, LeaseGrantRequest};
use kvorum_proto::ids::LeaseId;

use super::no_response::NoResponse;
use super::state::ReplicatedState;
use super::{ApplyEffect, ApplyResponse, RequestError};
use crate::lease::{LeaseInput, TTL_SECONDS_MAX};

pub(super) fn grant(
    state: &mut ReplicatedState,
    request: &LeaseGrantRequest,
    effects: &mut Vec<ApplyEffect>,
) -> Result<ApplyResponse, NoResponse> {
    let (id, ttl_seconds) = (LeaseId(request.id), request.ttl);
    if id == LeaseId(0) {
        // The ID 0 stands for no lease. The proposer replaces it, so only an entry from elsewhere can have it.
        return Err(RequestError::LeaseNotFound.into());
    }
    if ttl_seconds > TTL_SECONDS_MAX {
        return Err(RequestError::LeaseTtlTooLarge.into());
    }
    if !state.grants.grant(id, ttl_seconds) {
        return Err(RequestError::LeaseExist.into());
    }
    effects.push(ApplyEffect::Lease(LeaseInput::Granted { id, ttl_seconds }));
    Ok(ApplyResponse::LeaseGrant {
        revision: state.store.current_revision(),
        id,
        ttl_seconds,
    })
}

/// Revokes a lease and deletes its keys in ascending order, in one revision.
pub(super) fn revoke(
    state: &mut ReplicatedState,
    id: LeaseId,
    effects: &mut Vec<ApplyEffect>,
) -> Result<ApplyResponse, RequestError> {
    let (_, events) = state.with_write_txn(|writer| writer.delete_keys_of_lease(id, usize::MAX));
    // An unknown lease has no keys, so nothing was written before this error.
    state.grants.revoke(id).ok_or(RequestError::LeaseNotFound)?;
    effects.extend(events.map(ApplyEffect::Events));
    effects.push(ApplyEffect::Lease(LeaseInput::Revoked(id)));
    Ok(ApplyResponse::LeaseRevoke {
        revision: state.store.current_revision(),
    })
}

/// Records the remaining TTLs of leases, stopping at the first unknown lease.
pub(super) fn checkpoint_remaining_ttls(
    state: &mut ReplicatedState,
    request: &LeaseCheckpointRequest,
    effects: &mut Vec<ApplyEffect>,
) -> Result<ApplyResponse, NoResponse> {
    for checkpoint in &request.checkpoints {
        let (id, remaining_seconds) = (LeaseId(checkpoint.id), checkpoint.remaining_ttl);
        if !state.grants.set_remaining_ttl(id, remaining_seconds) {
            return Err(RequestError::LeaseNotFound.into());
        }
        effects.push(ApplyEffect::Lease(LeaseInput::Checkpointed {
            id,
            remaining_seconds,
        }));
    }
    Ok(ApplyResponse::Done {
        revision: state.store.current_revision(),
    })
}
