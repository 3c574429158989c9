//! Checks mutual exclusion and fencing tokens of locks.

use std::collections::BTreeMap;

use kvorum_proto::ids::Moment;

use super::lease::LeaseHistoryIndex;
use super::state::ModelStore;
use crate::history::{
    ClientRequest, ClientResponse, ExpectedRevision, RecordedKeyChange, RequestOutcome, RunHistory,
    TxnWrite,
};
use crate::workload::locks::{FENCED_KEY, LOCK_KEY};
use crate::workload::value_payload;

/// Each write under the lock carries the current lock's create revision, and these tokens never decrease.
pub(super) fn check_fencing_tokens(history: &RunHistory) -> Result<(), String> {
    let mut state = ModelStore::new(history);
    let mut highest = 0;
    for (revision, (_, changes)) in &history.published {
        for change in changes {
            let RecordedKeyChange::Put(pair) = change else {
                continue;
            };
            if pair.key != FENCED_KEY {
                continue;
            }
            state.seek_to_revision(revision - 1);
            let fence: i64 = value_payload(&pair.value).parse().unwrap_or_default();
            let held = state
                .get(LOCK_KEY.as_bytes())
                .map(|lock| lock.create_revision);
            if held != Some(fence) || fence < highest {
                return Err(format!(
                    "revision {revision} was written with invalid fencing token {fence}: the lock's token was {held:?}, the highest was {highest}"
                ));
            }
            highest = fence;
        }
    }
    Ok(())
}

/// No client acquires the lock until the holder releases it or the holder's lease may have ended.
pub(super) fn check_mutual_exclusion(history: &RunHistory) -> Result<(), String> {
    let leases = LeaseHistoryIndex::new(history);
    // The earliest time at which each lock may have been released, keyed by its create revision.
    let mut releases: BTreeMap<i64, Moment> = BTreeMap::new();
    let mut acquisitions: Vec<(i64, i64)> = Vec::new();
    for operation in &history.operations {
        let ClientRequest::Txn(txn) = &operation.request else {
            continue;
        };
        match (&txn.writes[..], &txn.conditions[..], &operation.outcome) {
            ([TxnWrite::Delete(key)], [condition], outcome) if key == LOCK_KEY => {
                if let (ExpectedRevision::Created(fence), false) = (
                    condition.expected,
                    matches!(outcome, RequestOutcome::Refused(_)),
                ) {
                    let first = releases.entry(fence).or_insert(operation.invoked);
                    *first = operation.invoked.min(*first);
                }
            }
            (
                [TxnWrite::Put { key, lease, .. }],
                _,
                RequestOutcome::Replied(ClientResponse::Txn {
                    revision,
                    succeeded: true,
                    ..
                }),
            ) if key == LOCK_KEY => acquisitions.push((*revision, *lease)),
            _ => {}
        }
    }
    acquisitions.sort_unstable();
    for pair in acquisitions.windows(2) {
        let ((fence, lease), (next, _)) = (pair[0], pair[1]);
        let Some((at, _)) = history.published.get(&next) else {
            continue;
        };
        let is_released = releases.get(&fence).is_some_and(|first| first <= at);
        let deleted = history.operations.iter().any(|operation| {
            matches!(&operation.request, ClientRequest::Delete(keys) if keys.contains(LOCK_KEY.as_bytes()))
        });
        if is_released || deleted || leases.revoke_was_requested(lease, *at) {
            continue;
        }
        let promise = leases.longest_guarantee(lease, *at);
        let until = promise.map_or(Moment::default(), |promise| promise.valid_until(history));
        if *at < until {
            return Err(format!(
                "two lock holders at once: lock with token {fence} was held until {until:?}, but token {next} acquired it at {at:?}"
            ));
        }
    }
    Ok(())
}
