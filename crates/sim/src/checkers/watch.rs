//! Checks that watchers receive each published change once, in order, and in whole revisions.

use std::collections::BTreeSet;

use super::state::ModelStore;
use crate::history::{
    ClientRequest, RecordedKeyChange, RequestOutcome, RunHistory, WatchFilter, WatchMessage,
    WatcherHistory,
};

/// Events are ordered, unique, complete, and atomic per revision.
pub(super) fn check_event_delivery(history: &RunHistory) -> Result<(), String> {
    history
        .watchers
        .iter()
        .try_for_each(|watched| check_watcher_events(history, watched))
}

fn check_watcher_events(history: &RunHistory, watched: &WatcherHistory) -> Result<(), String> {
    let mut next = watched.start_revision;
    for message in &watched.messages {
        let events = match message {
            WatchMessage::Events(events) => events,
            WatchMessage::Progress(_) | WatchMessage::PreviousValues(_) => continue,
            WatchMessage::Compacted(revision) => {
                // The watcher skips the compacted revisions and resumes after them.
                next = next.max(*revision);
                continue;
            }
        };
        let Some((last, _)) = events.last() else {
            return Err(format!(
                "watcher received an event message with no events: {watched:?}"
            ));
        };
        let expected = expected_events(history, watched, next, *last);
        if *events != expected {
            return Err(format!(
                "wrong watch events for revisions {next} to {last}: expected {expected:?}, got {events:?} (start {}, {:?})",
                watched.start_revision, watched.keys
            ));
        }
        next = last + 1;
    }
    Ok(())
}

/// A progress notification follows all events up to its revision.
pub(super) fn check_progress_notifications(history: &RunHistory) -> Result<(), String> {
    for watched in &history.watchers {
        let mut next = watched.start_revision;
        for message in &watched.messages {
            match message {
                WatchMessage::PreviousValues(_) => {}
                WatchMessage::Events(events) => {
                    next = events.last().map_or(next, |(last, _)| last + 1);
                }
                WatchMessage::Compacted(revision) => next = next.max(*revision),
                WatchMessage::Progress(revision) => {
                    let missing = expected_events(history, watched, next, *revision);
                    if !missing.is_empty() {
                        return Err(format!(
                            "progress notification for revision {revision} arrived before the earlier events {missing:?}"
                        ));
                    }
                    next = next.max(revision + 1);
                }
            }
        }
    }
    Ok(())
}

/// By the end of the run, every watcher has received all its events.
pub(super) fn check_watchers_caught_up(history: &RunHistory) -> Result<(), String> {
    let Some(newest) = history.final_revision else {
        return Ok(());
    };
    for watched in history
        .watchers
        .iter()
        .filter(|watched| watched.start_revision > 0)
    {
        let mut next = watched.start_revision;
        for message in &watched.messages {
            next = match message {
                WatchMessage::Events(events) => events.last().map_or(next, |(last, _)| last + 1),
                WatchMessage::Compacted(revision) | WatchMessage::Progress(revision) => {
                    next.max(*revision)
                }
                WatchMessage::PreviousValues(_) => next,
            };
        }
        let missing = expected_events(history, watched, next, newest);
        if !missing.is_empty() {
            let keys = &watched.keys;
            return Err(format!(
                "a watcher of {keys:?} stopped at revision {next} and never received the events {missing:?}"
            ));
        }
    }
    Ok(())
}

/// A watcher is only canceled with a compaction revision that a client requested.
pub(super) fn check_cancellations_match_compactions(history: &RunHistory) -> Result<(), String> {
    let compacted: BTreeSet<i64> = history
        .operations
        .iter()
        .filter(|operation| !matches!(operation.outcome, RequestOutcome::Refused(_)))
        .filter_map(|operation| match operation.request {
            ClientRequest::Compact { revision } => Some(revision),
            _ => None,
        })
        .collect();
    for message in history
        .watchers
        .iter()
        .flat_map(|watched| &watched.messages)
    {
        if let WatchMessage::Compacted(revision) = message
            && !compacted.contains(revision)
        {
            return Err(format!(
                "watch was canceled by a compaction at revision {revision} that no client requested"
            ));
        }
    }
    Ok(())
}

/// An event's `prev_kv` matches the preceding revision. It may be absent if that revision is compacted.
pub(super) fn check_prev_kv(history: &RunHistory) -> Result<(), String> {
    let compacted = history.operations.iter();
    let compacted = compacted.filter_map(|operation| match operation.request {
        ClientRequest::Compact { revision } => Some(revision),
        _ => None,
    });
    let compacted = compacted.max().unwrap_or_default();
    for watched in &history.watchers {
        let mut state = ModelStore::new(history);
        for message in &watched.messages {
            let WatchMessage::PreviousValues(events) = message else {
                continue;
            };
            for (revision, key, actual) in events {
                state.seek_to_revision(revision - 1);
                let expected = state.get(key);
                if actual.as_ref() != expected && (actual.is_some() || *revision > compacted) {
                    return Err(format!(
                        "watch event at revision {revision}, key {key:?}: expected prev_kv {expected:?}, got {actual:?}"
                    ));
                }
            }
        }
    }
    Ok(())
}

/// Returns the events the watcher must receive for revisions `from..=to`.
fn expected_events(
    history: &RunHistory,
    watched: &WatcherHistory,
    from: i64,
    to: i64,
) -> Vec<(i64, RecordedKeyChange)> {
    if from > to {
        return Vec::new();
    }
    let mut events = Vec::new();
    for (revision, (_, changes)) in history.published.range(from..=to) {
        for change in changes {
            let is_kind = match (watched.filter, change) {
                (WatchFilter::NoPuts, RecordedKeyChange::Put(_))
                | (WatchFilter::NoDeletes, RecordedKeyChange::Delete(_)) => false,
                (WatchFilter::AllEvents | WatchFilter::NoPuts | WatchFilter::NoDeletes, _) => true,
            };
            if is_kind
                && watched
                    .keys
                    .as_ref()
                    .is_some_and(|keys| keys.contains(change.key()))
            {
                events.push((*revision, change.clone()));
            }
        }
    }
    events
}
