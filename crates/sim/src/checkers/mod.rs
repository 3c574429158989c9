//! Checkers for a recorded [`RunHistory`]. They know nothing about the state machines.
//!
//! Revisions put all changes in a total order. A history is linearizable if that order explains every
//! response and agrees with real time, so no search is needed.
//!
//! To add a request type, add a variant in `history`, its encoding in `world/wire.rs`, its rules here, and a
//! test in `tests.rs` showing that an invalid history is reported.

mod appends;
mod attachments;
mod compaction;
mod counters;
mod durable;
mod elections;
mod lease;
mod linearizable;
mod locks;
mod sets;
mod state;
mod watch;

use crate::history::RunHistory;

/// A violated property.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The name of the violated correctness property.
    pub property: &'static str,
    /// Observed and expected behaviour.
    pub details: String,
}

/// Runs all checkers and returns their violations.
#[must_use]
pub fn check_history(history: &RunHistory) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut record = |property, result: Result<(), String>| {
        if let Err(details) = result {
            violations.push(Violation { property, details });
        }
    };
    record(
        "revisions must have no gap",
        durable::check_contiguous_revisions(history),
    );
    record(
        "every stored value must come from one client write",
        durable::check_no_phantom_writes(history),
    );
    record(
        "no acknowledged write may be lost",
        durable::check_no_lost_writes(history),
    );
    record("linearizable", linearizable::check_real_time_order(history));
    record(
        "reads must match their revision",
        linearizable::check_read_results(history),
    );
    record(
        "transaction conditions must be evaluated correctly",
        linearizable::check_txn_conditions(history),
    );
    record(
        "watch events must be ordered, unique, complete, atomic",
        watch::check_event_delivery(history),
    );
    record(
        "progress notifications must not overtake events",
        watch::check_progress_notifications(history),
    );
    record(
        "watchers must catch up",
        watch::check_watchers_caught_up(history),
    );
    record(
        "only compaction may cancel watches",
        watch::check_cancellations_match_compactions(history),
    );
    record(
        "leases must not expire early",
        lease::check_no_early_expiry(history),
    );
    record(
        "live leases must be found",
        lease::check_live_leases_are_found(history),
    );
    record(
        "keys must be deleted with their lease",
        attachments::check_keys_deleted_with_lease(history),
    );
    record(
        "watch prev_kv must be correct",
        watch::check_prev_kv(history),
    );
    record(
        "compaction must retain later revisions",
        compaction::check_retained_history(history),
    );
    record(
        "counters must go up by one",
        counters::check_increments(history),
    );
    record(
        "sets must not lose elements",
        sets::check_no_lost_elements(history),
    );
    record(
        "lists must be append-only",
        appends::check_append_only(history),
    );
    record(
        "lock fencing tokens must be valid",
        locks::check_fencing_tokens(history),
    );
    record(
        "a lock must have at most one holder",
        locks::check_mutual_exclusion(history),
    );
    record(
        "the oldest election candidate must lead",
        elections::check_oldest_candidate_leads(history),
    );
    violations
}

#[cfg(test)]
mod tests;
