//! Checks that the revision order explains every response and agrees with real time.

use kvorum_proto::ids::Moment;

use super::state::State;
use crate::history::{History, Holds, Operation, Outcome, Pair, Reply, Request, Txn};

/// A response's revision lies between the newest published revisions at invocation and at return.
///
/// A change is visible once it is published, so this is stricter than comparing responses with each other.
/// Serializable reads may be stale.
pub(super) fn respects_real_time(history: &History) -> Result<(), String> {
    let published: Vec<(Moment, i64)> = history
        .published
        .iter()
        .map(|(revision, (at, _))| (*at, *revision))
        .collect();
    let newest_at = |limit: Moment, inclusive: bool| {
        let known = published.partition_point(|(at, _)| *at < limit || (inclusive && *at == limit));
        known.checked_sub(1).map_or(1, |last| published[last].1)
    };
    for operation in &history.operations {
        let Outcome::Replied(reply) = &operation.outcome else {
            continue;
        };
        let (Some(revision), Some(returned)) = (reply.revision(), operation.returned) else {
            continue;
        };
        let before = newest_at(operation.invoked, false);
        let may_be_stale = matches!(
            operation.request,
            Request::Range {
                serializable: true,
                ..
            }
        );
        if revision < before && !may_be_stale {
            return Err(format!(
                "answered with revision {revision} although {before} had been published: {operation:?}"
            ));
        }
        let after = newest_at(returned, true);
        if revision > after {
            return Err(format!(
                "answered with revision {revision} when {after} was the newest: {operation:?}"
            ));
        }
    }
    Ok(())
}

/// A read returns exactly the pairs that existed at its revision.
pub(super) fn reads_match(history: &History) -> Result<(), String> {
    let mut reads: Vec<(i64, &Operation)> = Vec::new();
    for operation in &history.operations {
        if let (
            Request::Range {
                revision: requested, ..
            },
            Outcome::Replied(reply),
        ) = (&operation.request, &operation.outcome)
        {
            let answered = reply.revision().unwrap_or_default();
            reads.push((if *requested > 0 { *requested } else { answered }, operation));
        }
    }
    reads.sort_by_key(|(revision, _)| *revision);
    let mut state = State::new(history);
    for (revision, operation) in reads {
        state.go_to(revision);
        let (
            Request::Range { keys, limit, .. },
            Outcome::Replied(Reply::Pairs { pairs, count, .. }),
        ) = (&operation.request, &operation.outcome)
        else {
            return Err(format!("unexpected response type for a read: {operation:?}"));
        };
        let mut expected = state.select(keys);
        let total = expected.len();
        if *limit > 0 {
            expected.truncate(*limit as usize);
        }
        if *count != total as i64 || *pairs != expected {
            return Err(format!(
                "at revision {revision} expected {expected:?} of {total}: {operation:?}"
            ));
        }
    }
    Ok(())
}

/// A transaction succeeds exactly if its conditions hold in the preceding state.
pub(super) fn conditions_match(history: &History) -> Result<(), String> {
    let mut transactions: Vec<(i64, &Txn, &Operation)> = Vec::new();
    for operation in &history.operations {
        if let (
            Request::Txn(txn),
            Outcome::Replied(Reply::Txn {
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
    let mut state = State::new(history);
    for (revision, txn, operation) in transactions {
        state.go_to(revision);
        let Outcome::Replied(Reply::Txn {
            succeeded, found, ..
        }) = &operation.outcome
        else {
            continue;
        };
        let actual: Vec<Option<Pair>> = txn
            .conditions
            .iter()
            .map(|condition| state.get(&condition.key).cloned())
            .collect();
        let held = txn.conditions.iter().zip(&actual).all(|(condition, pair)| {
            let pair = pair.as_ref();
            match condition.holds {
                Holds::Modified(expected) => pair.map_or(0, |pair| pair.mod_revision) == expected,
                Holds::Created(expected) => pair.map_or(0, |pair| pair.create_revision) == expected,
            }
        });
        if held != *succeeded || (!held && *found != actual) {
            return Err(format!(
                "revision {revision} contains {actual:?}, which contradicts {operation:?}"
            ));
        }
    }
    Ok(())
}
