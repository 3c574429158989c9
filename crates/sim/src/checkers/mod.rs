//! Checkers for a recorded [`History`]. They know nothing about the state machines.
//!
//! Revisions put all changes in a total order. A history is linearizable if that order explains every
//! response and agrees with real time, so no search is needed.
//!
//! To add a request type, add a variant in `history`, its encoding in `world/wire.rs`, its rules here, and a
//! test in `tests.rs` showing that an invalid history is reported.

mod appends;
mod attachments;
mod counters;
mod durable;
mod elections;
mod kept;
mod lease;
mod linearizable;
mod locks;
mod sets;
mod state;
mod watch;

use crate::history::History;

/// A violated property.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Name of the property.
    pub property: &'static str,
    /// Observed and expected behaviour.
    pub story: String,
}

/// Runs all checkers and returns their violations.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut record = |property, result: Result<(), String>| {
        if let Err(details) = result {
            violations.push(Violation { property, story: details });
        }
    };
    record("revisions have no gap", durable::no_gap(history));
    record("no phantom writes", durable::nothing_invented(history));
    record("no acknowledged write is lost", durable::nothing_lost(history));
    record("linearizable", linearizable::respects_real_time(history));
    record(
        "reads match their revision",
        linearizable::reads_match(history),
    );
    record(
        "transaction conditions are correct",
        linearizable::conditions_match(history),
    );
    record(
        "watch events are ordered, unique, complete, atomic",
        watch::complete(history),
    );
    record("progress notifications are correct", watch::bookmarks(history));
    record("watchers catch up", watch::caught_up(history));
    record(
        "only compaction cancels watches",
        watch::ended_by_compactions(history),
    );
    record("leases never expire early", lease::never_early(history));
    record("live leases are always found", lease::never_denied(history));
    record("keys are deleted with their lease", attachments::right(history));
    record("watch prev_kv is correct", watch::before(history));
    record(
        "compaction retains later revisions",
        kept::keeps_what_it_must(history),
    );
    record("counters go up by one", counters::go_up_by_one(history));
    record("sets lose no elements", sets::lose_nothing(history));
    record(
        "lists are append-only",
        appends::grow_at_their_end(history),
    );
    record("lock fencing tokens are valid", locks::fence(history));
    record("lock has one holder", locks::one_holder(history));
    record(
        "the oldest candidate leads",
        elections::the_first_speaks(history),
    );
    violations
}

#[cfg(test)]
mod tests;
