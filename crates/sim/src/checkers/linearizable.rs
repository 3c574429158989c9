//! Checks that the revision order explains every response and agrees with real time.

use kvorum_proto::ids::Moment;

use super::state::ModelStore;
use crate::history::{
    ClientOperation, ClientRequest, ClientResponse, ClientTxn, ExpectedRevision, KeyValuePair,
    RequestOutcome, RunHistory,
};

/// A response's revision lies between the newest published revisions at invocation and at return.
///
/// A change is visible once it is published, so this is stricter than comparing responses with each other.
/// Serializable reads may be stale.
pub(super) fn check_real_time_order(history: &RunHistory) -> Result<(), String> {
    let published: Vec<(Moment, i64)> = history
        .published
        .iter()
        .map(|(revision, (at, _))| (*at, *revision))
        .collect();
    let shown: Vec<(Moment, i64)> = published
        .iter()
        .filter_map(|&(at, revision)| {
            let shown_at = history.withheld.get(&revision).map_or(Some(at), |it| *it);
            Some((shown_at?, revision))
        })
        .collect();
    let newest_at = |published: &[(Moment, i64)], limit: Moment, inclusive: bool| {
        let known = published.partition_point(|(at, _)| *at < limit || (inclusive && *at == limit));
        known.checked_sub(1).map_or(1, |last| published[last].1)
    };
    for operation in &history.operations {
        let RequestOutcome::Replied(reply) = &operation.outcome else {
            continue;
        };
        let (Some(revision), Some(returned)) = (reply.revision(), operation.returned) else {
            continue;
        };
        let before = newest_at(&shown, operation.invoked, false);
        let may_be_stale = matches!(
            operation.request,
            ClientRequest::Range {
                serializable: true,
                ..
            }
        );
        if revision < before && !may_be_stale {
            return Err(format!(
                "response revision {revision} is stale, revision {before} was visible before the \
                 request: {operation:?}"
            ));
        }
        let after = newest_at(&published, returned, true);
        if revision > after {
            return Err(format!(
                "response revision {revision} is ahead of the newest revision visible on any \
                 member, {after}: {operation:?}"
            ));
        }
    }
    Ok(())
}

/// A read returns exactly the pairs that existed at its revision.
pub(super) fn check_read_results(history: &RunHistory) -> Result<(), String> {
    let mut reads: Vec<(i64, &ClientOperation)> = Vec::new();
    for operation in &history.operations {
        if let (
            ClientRequest::Range {
                revision: requested,
                ..
            },
            RequestOutcome::Replied(reply),
        ) = (&operation.request, &operation.outcome)
        {
            let answered = reply.revision().unwrap_or_default();
            reads.push((
                if *requested > 0 { *requested } else { answered },
                operation,
            ));
        }
    }
    reads.sort_by_key(|(revision, _)| *revision);
    let mut state = ModelStore::new(history);
    for (revision, operation) in reads {
        state.seek_to_revision(revision);
        let (
            ClientRequest::Range { keys, limit, .. },
            RequestOutcome::Replied(ClientResponse::Pairs { pairs, count, .. }),
        ) = (&operation.request, &operation.outcome)
        else {
            return Err(format!(
                "unexpected response type for a read: {operation:?}"
            ));
        };
        let mut expected = state.pairs_in_range(keys);
        let total = expected.len();
        if *limit > 0 {
            expected.truncate(*limit as usize);
        }
        if *count != total as i64 || *pairs != expected {
            return Err(format!(
                "wrong read result at revision {revision}, expected pairs {expected:?} and count {total}: {operation:?}"
            ));
        }
    }
    Ok(())
}

/// A transaction succeeds exactly if its conditions hold in the preceding state.
pub(super) fn check_txn_conditions(history: &RunHistory) -> Result<(), String> {
    let mut transactions: Vec<(i64, &ClientTxn, &ClientOperation)> = Vec::new();
    for operation in &history.operations {
        if let (
            ClientRequest::Txn(txn),
            RequestOutcome::Replied(ClientResponse::Txn {
                revision,
                succeeded,
                ..
            }),
        ) = (&operation.request, &operation.outcome)
        {
            // A successful transaction creates a revision, so its conditions saw the previous one.
            transactions.push((revision - i64::from(*succeeded), txn, operation));
        }
    }
    transactions.sort_by_key(|(revision, ..)| *revision);
    let mut state = ModelStore::new(history);
    for (revision, txn, operation) in transactions {
        state.seek_to_revision(revision);
        let RequestOutcome::Replied(ClientResponse::Txn {
            succeeded, found, ..
        }) = &operation.outcome
        else {
            continue;
        };
        let actual: Vec<Option<KeyValuePair>> = txn
            .conditions
            .iter()
            .map(|condition| state.get(&condition.key).cloned())
            .collect();
        let held = txn.conditions.iter().zip(&actual).all(|(condition, pair)| {
            let pair = pair.as_ref();
            match condition.expected {
                ExpectedRevision::Modified(expected) => {
                    pair.map_or(0, |pair| pair.mod_revision) == expected
                }
                ExpectedRevision::Created(expected) => {
                    pair.map_or(0, |pair| pair.create_revision) == expected
                }
            }
        });
        if held != *succeeded || (!held && *found != actual) {
            return Err(format!(
                "at revision {revision} the compared keys were {actual:?}, which contradicts the result of transaction {operation:?}"
            ));
        }
    }
    Ok(())
}
