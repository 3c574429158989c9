//! Checks that the published changes include every acknowledged write and no phantom writes.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::history::{
    ClientOperation, ClientRequest, ClientResponse, RecordedKeyChange, RequestOutcome, RunHistory,
    TxnWrite,
};

/// Revisions are contiguous, starting at 2, except across a recovery.
pub(super) fn check_contiguous_revisions(history: &RunHistory) -> Result<(), String> {
    let mut previous = 1;
    for found in history.published.keys() {
        let expected = std::mem::replace(&mut previous, *found) + 1;
        if *found != expected && Some(*found) != history.recovered_at {
            return Err(format!(
                "gap in revisions: revision {found} became visible to readers, expected {expected}"
            ));
        }
    }
    Ok(())
}

/// Every published put comes from a request that was not refused, and appears only once. The lease checker
/// covers deletes.
pub(super) fn check_no_phantom_writes(history: &RunHistory) -> Result<(), String> {
    let mut writers: BTreeMap<&Bytes, &ClientOperation> = BTreeMap::new();
    for operation in &history.operations {
        for (_, value) in written_pairs(&operation.request) {
            if !matches!(operation.outcome, RequestOutcome::Refused(_)) {
                writers.insert(value, operation);
            }
        }
    }
    let mut used: BTreeMap<&Bytes, i64> = BTreeMap::new();
    for (revision, (_, changes)) in &history.published {
        for change in changes {
            let RecordedKeyChange::Put(pair) = change else {
                continue;
            };
            let Some(operation) = writers.get(&pair.value) else {
                return Err(format!(
                    "revision {revision} contains value {:?}, which no client wrote",
                    pair.value
                ));
            };
            let was_requested = written_pairs(&operation.request)
                .iter()
                .any(|(key, value)| *key == &pair.key && *value == &pair.value);
            if !was_requested {
                return Err(format!(
                    "revision {revision} stores value {:?} under the wrong key",
                    pair.value
                ));
            }
            if let Some(first) = used.insert(&pair.value, *revision) {
                return Err(format!(
                    "unique value {:?} was written twice, at revisions {first} and {revision}",
                    pair.value
                ));
            }
        }
    }
    Ok(())
}

/// Every acknowledged write is published in full at the revision in its response.
pub(super) fn check_no_lost_writes(history: &RunHistory) -> Result<(), String> {
    for operation in &history.operations {
        let RequestOutcome::Replied(reply) = &operation.outcome else {
            continue;
        };
        if !request_created_a_revision(&operation.request, reply) {
            continue;
        }
        let revision = reply.revision().unwrap_or_default();
        let Some((_, changes)) = history.published.get(&revision) else {
            return Err(format!(
                "acknowledged revision {revision} never became visible to readers: {operation:?}"
            ));
        };
        for (key, value) in written_pairs(&operation.request) {
            let is_published = changes.iter().any(|change| match change {
                RecordedKeyChange::Put(pair) => pair.key == *key && pair.value == *value,
                RecordedKeyChange::Delete(_) => false,
            });
            if !is_published {
                return Err(format!(
                    "acknowledged write is missing from revision {revision}: {operation:?}"
                ));
            }
        }
        if let ClientRequest::Txn(txn) = &operation.request
            && txn.writes.len() != changes.len()
        {
            return Err(format!(
                "number of changes at revision {revision} differs from the transaction's number of writes: {changes:?}, {operation:?}"
            ));
        }
        if let (ClientRequest::Delete(keys), ClientResponse::Done { deleted, .. }) =
            (&operation.request, reply)
        {
            let found = changes
                .iter()
                .filter(
                    |change| matches!(change, RecordedKeyChange::Delete(key) if keys.contains(key)),
                )
                .count();
            if found as i64 != *deleted || found != changes.len() {
                return Err(format!(
                    "delete response reports {deleted} deleted keys, which does not match its revision ({found} deletions): {operation:?}"
                ));
            }
        }
    }
    Ok(())
}

fn written_pairs(request: &ClientRequest) -> Vec<(&Bytes, &Bytes)> {
    match request {
        ClientRequest::Put { key, value, .. } => vec![(key, value)],
        ClientRequest::Txn(txn) => {
            let writes = txn.writes.iter();
            let put = writes.filter_map(|write| match write {
                TxnWrite::Put { key, value, .. } => Some((key, value)),
                TxnWrite::Delete(_) => None,
            });
            put.collect()
        }
        _ => Vec::new(),
    }
}

fn request_created_a_revision(request: &ClientRequest, reply: &ClientResponse) -> bool {
    match (request, reply) {
        (ClientRequest::Put { .. }, _) => true,
        (ClientRequest::Txn(_), ClientResponse::Txn { succeeded, .. }) => *succeeded,
        (ClientRequest::Delete(_), ClientResponse::Done { deleted, .. }) => *deleted > 0,
        _ => false,
    }
}
