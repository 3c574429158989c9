//! The history checker. It is a pure function, so it can be tested with deliberately wrong histories.

use std::collections::{BTreeMap, BTreeSet};

use super::lease_check;
use super::{
    CasCondition, PutOrDelete, RecordedEvent, RecordedHistory, RecordedOperation, ValueAndLease,
};

/// Revision of the empty store.
const FIRST_REVISION: i64 = 1;

/// Returns one line per violation, prefixed with the kind of violation.
pub fn find_violations(evidence: &RecordedHistory) -> Vec<String> {
    let mut found: Vec<String> = evidence
        .errors
        .iter()
        .map(|text| format!("workload error: {text}"))
        .collect();
    let history = group_by_revision(&evidence.events);
    found.extend(find_event_gaps_and_duplicates(evidence));
    found.extend(find_watcher_disagreements(evidence));
    found.extend(find_lost_writes(evidence, &history));
    let unsent = find_unexplained_revisions(evidence, &history);
    found.extend(lease_check::find_lease_violations(
        evidence, &history, &unsent,
    ));
    for (worker, operations) in evidence.workers.iter().enumerate() {
        found.extend(find_revision_regressions(operations).map(|text| {
            format!("revision regression: worker {worker} saw revisions out of order: {text}")
        }));
    }
    found.extend(evidence.all_operations().filter_map(find_stale_response));
    found.extend(find_reads_contradicting_history(evidence));
    found.extend(find_wrong_cas_outcomes(evidence));
    found
}

pub(super) type ChangesByRevision<'a> = BTreeMap<i64, BTreeSet<&'a PutOrDelete>>;

fn group_by_revision(events: &[RecordedEvent]) -> ChangesByRevision<'_> {
    let mut revisions = ChangesByRevision::new();
    for event in events {
        let changes = revisions.entry(event.revision).or_default();
        changes.insert(&event.change);
    }
    revisions
}

fn find_event_gaps_and_duplicates(evidence: &RecordedHistory) -> Vec<String> {
    let mut found = Vec::new();
    let mut last = evidence.first_revision();
    let mut keys = BTreeSet::new();
    for RecordedEvent {
        revision, change, ..
    } in &evidence.events
    {
        if *revision != last {
            keys.clear();
        }
        if *revision != last && *revision != last + 1 {
            found.push(format!(
                "event gap or duplicate: watch events jumped from revision {last} to {revision}"
            ));
        } else if !keys.insert(&change.key) {
            found.push(format!(
                "event gap or duplicate: the watcher saw key {} twice at revision {revision}",
                change.key
            ));
        }
        last = *revision;
    }
    found
}

fn find_watcher_disagreements(evidence: &RecordedHistory) -> Vec<String> {
    let bare = |event: &RecordedEvent| (event.revision, event.change.clone());
    let mut found = Vec::new();
    for (number, other) in evidence.other_watchers.iter().enumerate() {
        let pairs = evidence.events.iter().zip(other);
        let differ = |(one, two): &(&RecordedEvent, &RecordedEvent)| bare(one) != bare(two);
        if let Some((one, two)) = pairs.clone().find(differ) {
            found.push(format!(
                "watcher mismatch: watcher {number} saw {two:?}, but the first watcher saw {one:?}"
            ));
        } else if other.len() != evidence.events.len() {
            let (seen, all) = (other.len(), evidence.events.len());
            found.push(format!(
                "watcher mismatch: watcher {number} saw {seen} events, but the first watcher saw \
                 {all}"
            ));
        }
    }
    found
}

/// Reports a response older than a revision that was observed before the request was sent.
fn find_stale_response(operation: &RecordedOperation) -> Option<String> {
    let (what, revision, least) = match operation {
        // A write creates a new revision.
        RecordedOperation::Write {
            revision: Some(revision),
            floor,
            ..
        } => ("write", *revision, *floor + 1),
        RecordedOperation::FailedCas {
            revision, floor, ..
        } => ("failed compare-and-swap", *revision, *floor),
        RecordedOperation::Read {
            revision,
            floor: Some(floor),
            ..
        } => ("read", *revision, *floor),
        _ => return None,
    };
    (revision < least).then(|| {
        format!("stale response: {what} returned revision {revision}, expected at least {least}")
    })
}

fn find_wrong_cas_outcomes(evidence: &RecordedHistory) -> Vec<String> {
    let mut changed: BTreeMap<&str, BTreeMap<i64, bool>> = BTreeMap::new();
    for RecordedEvent {
        revision, change, ..
    } in &evidence.events
    {
        let times = changed.entry(&change.key).or_default();
        times.insert(*revision, change.value.is_some());
    }
    let holds = |condition: &CasCondition, up_to: i64| {
        let times = changed.get(condition.key.as_str());
        let last = times.and_then(|times| times.range(..=up_to).next_back());
        let found = last.map_or(0, |(revision, is_there)| revision * i64::from(*is_there));
        found == condition.changed_at
    };
    let wrong = |operation: &RecordedOperation| match operation {
        RecordedOperation::Write {
            condition: Some(condition),
            revision: Some(revision),
            ..
        } if !holds(condition, revision - 1) => Some(format!(
            "wrong comparison: compare-and-swap wrongly succeeded at revision {revision}: \
             {condition:?}"
        )),
        RecordedOperation::FailedCas {
            condition,
            revision,
            ..
        } if holds(condition, *revision) => Some(format!(
            "wrong comparison: compare-and-swap wrongly failed at revision {revision}: \
             {condition:?}"
        )),
        _ => None,
    };
    evidence.all_operations().filter_map(wrong).collect()
}

fn find_lost_writes(evidence: &RecordedHistory, history: &ChangesByRevision<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for operation in evidence.all_operations() {
        let RecordedOperation::Write {
            changes,
            revision: Some(revision),
            ..
        } = operation
        else {
            continue;
        };
        let actual = history.get(revision);
        if actual != Some(&changes.iter().collect()) {
            found.push(format!(
                "lost write: {changes:?} was acknowledged at revision {revision}, but the \
                 history has {actual:?}"
            ));
        }
    }
    found
}

/// Returns the revisions that match no worker's write. An unacknowledged write may have been applied, but
/// only atomically.
fn find_unexplained_revisions(
    evidence: &RecordedHistory,
    history: &ChangesByRevision<'_>,
) -> BTreeSet<i64> {
    let mut sent: BTreeMap<BTreeSet<&PutOrDelete>, u32> = BTreeMap::new();
    for operation in evidence.all_operations() {
        if let RecordedOperation::Write { changes, .. } = operation {
            *sent.entry(changes.iter().collect()).or_default() += 1;
        }
    }
    let mut unsent = BTreeSet::new();
    for (revision, changes) in history {
        match sent.get_mut(changes) {
            Some(left) if *left > 0 => *left -= 1,
            _ => {
                unsent.insert(*revision);
            }
        }
    }
    unsent
}

fn find_revision_regressions(operations: &[RecordedOperation]) -> impl Iterator<Item = String> {
    let mut last = FIRST_REVISION;
    operations.iter().filter_map(move |operation| {
        let (revision, least) = match operation {
            // A write creates a new revision.
            RecordedOperation::Write {
                revision: Some(revision),
                ..
            } => (*revision, last + 1),
            // Revoking a lease without keys creates no revision.
            RecordedOperation::Read {
                revision,
                floor: Some(_),
                ..
            }
            | RecordedOperation::FailedCas { revision, .. }
            | RecordedOperation::Revoke {
                revision: Some(revision),
                ..
            } => (*revision, last),
            _ => return None,
        };
        let wrong = revision < least;
        let text = format!("a response had revision {revision} after one with revision {last}");
        last = revision;
        wrong.then_some(text)
    })
}

fn find_reads_contradicting_history(evidence: &RecordedHistory) -> Vec<String> {
    let mut reads: BTreeMap<i64, Vec<&BTreeMap<String, ValueAndLease>>> = BTreeMap::new();
    for operation in evidence.all_operations() {
        if let RecordedOperation::Read {
            revision, state, ..
        } = operation
        {
            reads.entry(*revision).or_default().push(state);
        }
    }
    let mut found = Vec::new();
    let mut state = BTreeMap::new();
    let mut events = evidence.events.iter().peekable();
    let last = evidence.events.last();
    let last = last.map_or(evidence.first_revision(), |event| event.revision);
    for (revision, seen) in reads {
        if revision > last {
            found.push(format!(
                "wrong read: read at revision {revision}, but the history ends at {last}"
            ));
        }
        while let Some(event) = events.next_if(|event| event.revision <= revision) {
            let PutOrDelete { key, value, lease } = event.change.clone();
            match value {
                Some(value) => state.insert(key, (value, lease)),
                None => state.remove(&key),
            };
        }
        for wrong in seen.into_iter().filter(|seen| **seen != state) {
            found.push(format!(
                "wrong read: read at revision {revision} returned {wrong:?} instead of {state:?}"
            ));
        }
    }
    found
}
