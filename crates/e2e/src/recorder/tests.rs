//! Each test corrupts a valid history and expects the checker to report the violated property.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{
    CasCondition, FinalLeaseState, KeepAliveOutcome, LEASE_EXPIRY_GRACE, PutOrDelete,
    RecordedEvent, RecordedHistory, RecordedOperation, find_violations,
};

const TTL: Duration = Duration::from_secs(10);

/// Builds a put without a lease, or a delete if the value is `-`.
fn unleased_change(key: &str, value: &str) -> PutOrDelete {
    leased_change(key, value, 0)
}

fn leased_change(key: &str, value: &str, lease: i64) -> PutOrDelete {
    PutOrDelete {
        key: key.to_owned(),
        value: (value != "-").then(|| value.to_owned()),
        lease,
    }
}

fn write_op(changes: &[PutOrDelete], revision: i64) -> RecordedOperation {
    // Revision 0 means that the write got no response.
    RecordedOperation::Write {
        condition: None,
        changes: changes.to_vec(),
        floor: 0,
        revision: (revision > 0).then_some(revision),
    }
}

fn read_op(revision: i64, state: &[(&str, &str)]) -> RecordedOperation {
    let pair = |(key, value): &(&str, &str)| ((*key).to_owned(), ((*value).to_owned(), 0));
    RecordedOperation::Read {
        revision,
        floor: Some(0),
        state: state.iter().map(pair).collect::<BTreeMap<_, _>>(),
    }
}

fn sent_after_revision(mut operation: RecordedOperation, known: i64) -> RecordedOperation {
    match &mut operation {
        RecordedOperation::Write { floor, .. } | RecordedOperation::FailedCas { floor, .. } => {
            *floor = known;
        }
        RecordedOperation::Read { floor, .. } => *floor = Some(known),
        _ => {}
    }
    operation
}

fn into_serializable(mut operation: RecordedOperation) -> RecordedOperation {
    if let RecordedOperation::Read { floor, .. } = &mut operation {
        *floor = None;
    }
    operation
}

fn cas_condition(key: &str, changed_at: i64) -> CasCondition {
    CasCondition {
        key: key.to_owned(),
        changed_at,
    }
}

fn successful_cas_op(key: &str, changed_at: i64, value: &str, revision: i64) -> RecordedOperation {
    let mut operation = write_op(&[unleased_change(key, value)], revision);
    if let RecordedOperation::Write {
        condition: asked, ..
    } = &mut operation
    {
        *asked = Some(cas_condition(key, changed_at));
    }
    operation
}

fn failed_cas_op(key: &str, changed_at: i64, revision: i64) -> RecordedOperation {
    RecordedOperation::FailedCas {
        condition: cas_condition(key, changed_at),
        floor: 0,
        revision,
    }
}

fn grant_op(lease: i64, sent: u64) -> RecordedOperation {
    RecordedOperation::Grant {
        lease,
        sent: Duration::from_secs(sent),
        ttl: Some(TTL),
    }
}

/// Builds a keep-alive that is sent at `sent` seconds and answered immediately.
fn keep_alive_op(lease: i64, sent: u64, answer: KeepAliveOutcome) -> RecordedOperation {
    let sent = Duration::from_secs(sent);
    RecordedOperation::Renew {
        lease,
        sent,
        completed: sent,
        outcome: answer,
    }
}

fn revoke_op(lease: i64, revision: i64) -> RecordedOperation {
    RecordedOperation::Revoke {
        lease,
        revision: (revision > 0).then_some(revision),
    }
}

/// Builds a watch event whose arrival time in seconds equals its revision.
fn event(revision: i64, key: &str, value: &str) -> RecordedEvent {
    event_for_change(revision, unleased_change(key, value))
}

fn event_for_change(revision: i64, change: PutOrDelete) -> RecordedEvent {
    RecordedEvent {
        revision,
        at: Duration::from_secs(revision as u64),
        change,
    }
}

/// A valid history with two workers, a transaction, a delete, and two unacknowledged writes of which one was
/// applied.
fn valid_history() -> RecordedHistory {
    RecordedHistory {
        workers: vec![
            vec![
                write_op(&[unleased_change("a", "1")], 2),
                grant_op(7, 0),
                write_op(&[unleased_change("a", "-"), unleased_change("b", "2")], 4),
                read_op(4, &[("b", "2"), ("c", "3")]),
                write_op(&[unleased_change("lost", "4")], 0),
            ],
            vec![
                write_op(&[unleased_change("c", "3")], 0),
                read_op(3, &[("a", "1"), ("c", "3")]),
            ],
        ],
        events: vec![
            event(2, "a", "1"),
            event(3, "c", "3"),
            event(4, "a", "-"),
            event(4, "b", "2"),
        ],
        other_watchers: Vec::new(),
        final_state: final_leases(5, &[(7, &[])]),
        errors: Vec::new(),
        earlier_writes: 0,
    }
}

/// Lease 20 is renewed at 4 s and expires at 14 s. Lease 30 is revoked. Lease 40 survives, with one of its
/// two keys detached.
fn valid_lease_history() -> RecordedHistory {
    RecordedHistory {
        workers: vec![vec![
            grant_op(20, 1),
            grant_op(30, 1),
            grant_op(40, 1),
            write_op(
                &[leased_change("x", "1", 20), leased_change("y", "1", 20)],
                2,
            ),
            write_op(&[leased_change("z", "2", 30)], 3),
            keep_alive_op(20, 4, KeepAliveOutcome::Alive(TTL)),
            write_op(&[leased_change("k", "3", 40)], 4),
            write_op(&[leased_change("m", "4", 40)], 5),
            write_op(&[unleased_change("m", "5")], 6),
            revoke_op(30, 7),
            keep_alive_op(30, 8, KeepAliveOutcome::Gone),
            keep_alive_op(40, 9, KeepAliveOutcome::Alive(TTL)),
            keep_alive_op(20, 15, KeepAliveOutcome::Gone),
        ]],
        events: vec![
            event_for_change(2, leased_change("x", "1", 20)),
            event_for_change(2, leased_change("y", "1", 20)),
            event_for_change(3, leased_change("z", "2", 30)),
            event_for_change(4, leased_change("k", "3", 40)),
            event_for_change(5, leased_change("m", "4", 40)),
            event(6, "m", "5"),
            event(7, "z", "-"),
            delete_event_at(8, 14, "x"),
            delete_event_at(8, 14, "y"),
        ],
        other_watchers: Vec::new(),
        final_state: final_leases(16, &[(40, &["k"])]),
        errors: Vec::new(),
        earlier_writes: 0,
    }
}

/// A valid history with two watchers whose arrival times differ, compare-and-swaps, and a stale serializable
/// read.
fn valid_cluster_history() -> RecordedHistory {
    let events = vec![
        event(2, "a", "1"),
        event(3, "c", "3"),
        event(4, "a", "4"),
        event(5, "a", "-"),
        event(6, "a", "6"),
    ];
    let early = |event: &RecordedEvent| RecordedEvent {
        at: event.at / 2,
        ..event.clone()
    };
    RecordedHistory {
        workers: vec![
            vec![
                successful_cas_op("a", 0, "1", 2),
                sent_after_revision(successful_cas_op("a", 2, "4", 4), 3),
                sent_after_revision(failed_cas_op("a", 2, 4), 4),
                sent_after_revision(write_op(&[unleased_change("a", "-")], 5), 4),
                sent_after_revision(failed_cas_op("a", 4, 5), 5),
                sent_after_revision(successful_cas_op("a", 0, "6", 6), 5),
            ],
            vec![
                write_op(&[unleased_change("c", "3")], 3),
                sent_after_revision(read_op(4, &[("a", "4"), ("c", "3")]), 3),
                into_serializable(read_op(2, &[("a", "1")])),
                sent_after_revision(read_op(6, &[("a", "6"), ("c", "3")]), 5),
            ],
        ],
        other_watchers: vec![events.iter().map(early).collect()],
        events,
        final_state: final_leases(7, &[]),
        errors: Vec::new(),
        earlier_writes: 0,
    }
}

fn delete_event_at(revision: i64, at: u64, deleted: &str) -> RecordedEvent {
    RecordedEvent {
        at: Duration::from_secs(at),
        ..event(revision, deleted, "-")
    }
}

fn final_leases(at: u64, leases: &[(i64, &[&str])]) -> FinalLeaseState {
    let keys = |keys: &[&str]| keys.iter().map(|&key| key.to_owned()).collect();
    FinalLeaseState {
        leases: leases
            .iter()
            .map(|(lease, list)| (*lease, keys(list)))
            .collect(),
        at: Duration::from_secs(at),
        last_start: Duration::ZERO,
    }
}

/// Corrupts the valid history and expects a violation of `property`.
fn assert_violation(property: &str, corrupt: impl FnOnce(&mut RecordedHistory)) {
    assert_violation_in(valid_history(), property, corrupt);
}

fn assert_lease_violation(property: &str, corrupt: impl FnOnce(&mut RecordedHistory)) {
    assert_violation_in(valid_lease_history(), property, corrupt);
}

fn assert_cluster_violation(property: &str, corrupt: impl FnOnce(&mut RecordedHistory)) {
    assert_violation_in(valid_cluster_history(), property, corrupt);
}

fn assert_violation_in(
    mut evidence: RecordedHistory,
    property: &str,
    spoil: impl FnOnce(&mut RecordedHistory),
) {
    spoil(&mut evidence);
    let found = find_violations(&evidence);
    let named = found
        .iter()
        .any(|line| line.starts_with(&format!("{property}: ")));
    assert!(named, "{property} not among {found:?}");
}

#[test]
fn checker_accepts_valid_histories() {
    assert_eq!(find_violations(&valid_history()), Vec::<String>::new());
    assert_eq!(
        find_violations(&valid_lease_history()),
        Vec::<String>::new()
    );
    assert_eq!(
        find_violations(&valid_cluster_history()),
        Vec::<String>::new()
    );
}

#[test]
fn checker_reports_stale_linearizable_read() {
    // The same read is allowed if it is serializable.
    assert_cluster_violation("stale response", |evidence| {
        evidence.workers[1][1] = sent_after_revision(read_op(3, &[("a", "1"), ("c", "3")]), 4);
    });
    let mut evidence = valid_cluster_history();
    evidence.workers[1][1] = into_serializable(read_op(3, &[("a", "1"), ("c", "3")]));
    assert_eq!(find_violations(&evidence), Vec::<String>::new());
}

#[test]
fn checker_reports_write_at_already_observed_revision() {
    assert_cluster_violation("stale response", |evidence| {
        evidence.workers[1][0] = sent_after_revision(write_op(&[unleased_change("c", "3")], 3), 3);
    });
}

#[test]
fn checker_reports_failed_cas_at_stale_revision() {
    assert_cluster_violation("stale response", |evidence| {
        evidence.workers[0][2] = sent_after_revision(failed_cas_op("a", 2, 4), 5);
    });
}

#[test]
fn checker_reports_serializable_read_of_nonexistent_state() {
    assert_cluster_violation("wrong read", |evidence| {
        evidence.workers[1][2] = into_serializable(read_op(2, &[("a", "4")]));
    });
}

#[test]
fn checker_reports_read_beyond_last_revision() {
    assert_cluster_violation("wrong read", |evidence| {
        evidence.workers[1][2] = into_serializable(read_op(7, &[("a", "6"), ("c", "3")]));
    });
}

#[test]
fn checker_reports_cas_that_should_have_failed() {
    // Two compare-and-swaps that must fail: the key has been deleted meanwhile, or it exists although it must
    // not.
    assert_cluster_violation("wrong comparison", |evidence| {
        evidence.workers[0][5] = successful_cas_op("a", 4, "6", 6);
    });
    assert_cluster_violation("wrong comparison", |evidence| {
        evidence.workers[0][1] = successful_cas_op("a", 0, "4", 4);
    });
}

#[test]
fn checker_reports_cas_that_should_have_succeeded() {
    assert_cluster_violation("wrong comparison", |evidence| {
        evidence.workers[0][2] = failed_cas_op("a", 4, 4);
    });
    assert_cluster_violation("wrong comparison", |evidence| {
        evidence.workers[0][4] = failed_cas_op("a", 0, 5);
    });
}

#[test]
fn checker_reports_watchers_with_different_events() {
    assert_cluster_violation("watcher mismatch", |evidence| {
        evidence.other_watchers[0].pop();
    });
    assert_cluster_violation("watcher mismatch", |evidence| {
        evidence.other_watchers[0][1] = event(3, "c", "invented");
    });
    assert_cluster_violation("watcher mismatch", |evidence| {
        let again = evidence.other_watchers[0][2].clone();
        evidence.other_watchers[0].insert(2, again);
    });
}

#[test]
fn checker_reports_early_lease_expiry_seen_by_second_watcher() {
    assert_lease_violation("early expiry", |evidence| {
        evidence.other_watchers.push(evidence.events.clone());
        for event in &mut evidence.other_watchers[0][7..] {
            event.at = Duration::from_secs(13);
        }
    });
}

#[test]
fn checker_reports_lost_acknowledged_write() {
    assert_violation("lost write", |evidence| {
        evidence.workers[1].push(write_op(&[unleased_change("d", "9")], 5));
    });
}

#[test]
fn checker_reports_acknowledged_write_at_wrong_revision() {
    assert_violation("lost write", |evidence| {
        evidence.workers[0][0] = write_op(&[unleased_change("a", "1")], 3);
    });
}

#[test]
fn checker_reports_partially_applied_txn() {
    assert_violation("lost write", |evidence| {
        evidence.events.pop();
    });
}

#[test]
fn checker_reports_partially_applied_unacknowledged_txn() {
    assert_violation("phantom write", |evidence| {
        let both = [unleased_change("c", "3"), unleased_change("d", "3")];
        evidence.workers[1][0] = write_op(&both, 0);
    });
}

#[test]
fn checker_reports_watch_event_with_unwritten_value() {
    assert_violation("phantom write", |evidence| {
        evidence.events.push(event(5, "a", "invented"));
    });
}

#[test]
fn checker_reports_write_applied_twice() {
    assert_violation("phantom write", |evidence| {
        evidence.events.push(event(5, "c", "3"));
    });
}

#[test]
fn checker_reports_decreasing_revision() {
    assert_violation("revision regression", |evidence| {
        evidence.workers[0].push(read_op(3, &[("a", "1"), ("c", "3")]));
    });
}

#[test]
fn checker_reports_two_writes_at_same_revision() {
    assert_violation("revision regression", |evidence| {
        evidence.workers[0].insert(1, write_op(&[unleased_change("a", "1")], 2));
    });
}

#[test]
fn checker_reports_missing_watch_event() {
    assert_violation("event gap or duplicate", |evidence| {
        evidence.events.remove(1);
    });
}

#[test]
fn checker_reports_missing_first_watch_event() {
    assert_violation("event gap or duplicate", |evidence| {
        evidence.events.remove(0);
    });
}

#[test]
fn checker_reports_duplicate_watch_event() {
    assert_violation("event gap or duplicate", |evidence| {
        evidence.events.insert(1, event(2, "a", "1"));
    });
}

#[test]
fn checker_reports_out_of_order_events() {
    assert_violation("event gap or duplicate", |evidence| {
        evidence.events.swap(0, 1);
    });
}

#[test]
fn checker_reports_read_missing_an_earlier_write() {
    assert_violation("wrong read", |evidence| {
        evidence.workers[1][1] = read_op(3, &[("a", "1")]);
    });
}

#[test]
fn checker_reports_lost_lease() {
    assert_violation("wrong lease list", |evidence| {
        evidence.final_state.leases.clear();
    });
}

#[test]
fn checker_reports_watch_error() {
    assert_violation("workload error", |evidence| {
        evidence.errors.push("the watch was cancelled".to_owned());
    });
}

#[test]
fn checker_reports_lease_that_was_never_granted() {
    assert_lease_violation("wrong lease list", |evidence| {
        evidence.final_state.leases.insert(99, BTreeSet::new());
    });
}

#[test]
fn checker_reports_write_stored_without_its_lease() {
    assert_lease_violation("lost write", |evidence| evidence.events[3].change.lease = 0);
}

#[test]
fn checker_reports_read_missing_the_lease_id() {
    assert_lease_violation("wrong read", |evidence| {
        let state = [("k", "3"), ("m", "5")];
        evidence.workers.push(vec![read_op(8, &state)]);
    });
}

#[test]
fn checker_reports_lease_missing_an_attached_key() {
    assert_lease_violation("wrong lease keys", |evidence| {
        evidence.final_state.leases.insert(40, BTreeSet::new());
    });
}

#[test]
fn checker_reports_lease_listing_a_detached_key() {
    assert_lease_violation("wrong lease keys", |evidence| {
        evidence.final_state = final_leases(16, &[(40, &["k", "m"])]);
    });
}

#[test]
fn checker_reports_key_outliving_expired_lease() {
    assert_lease_violation("wrong lease keys", |evidence| {
        evidence.events.truncate(7);
    });
}

#[test]
fn checker_reports_lease_expiry_deleting_only_some_keys() {
    assert_lease_violation("phantom write", |evidence| {
        evidence.events.pop();
    });
}

#[test]
fn checker_reports_expiry_deleting_a_detached_key() {
    assert_lease_violation("phantom write", |evidence| {
        evidence.events.push(delete_event_at(8, 14, "m"));
    });
}

#[test]
fn checker_reports_lease_expiring_before_renewed_ttl_ends() {
    assert_lease_violation("early expiry", |evidence| {
        for event in &mut evidence.events[7..] {
            event.at = Duration::from_secs(13);
        }
    });
}

#[test]
fn checker_reports_successful_keep_alive_after_expiry() {
    assert_lease_violation("early expiry", |evidence| {
        evidence.workers[0].push(keep_alive_op(20, 15, KeepAliveOutcome::Alive(TTL)));
    });
}

#[test]
fn checker_reports_keep_alive_rejected_within_ttl() {
    assert_lease_violation("early expiry", |evidence| {
        evidence.workers[0].push(keep_alive_op(40, 18, KeepAliveOutcome::Gone));
    });
}

#[test]
fn checker_accepts_expiry_after_unacknowledged_keep_alive() {
    let mut evidence = valid_lease_history();
    evidence.workers[0].insert(6, keep_alive_op(20, 13, KeepAliveOutcome::Unknown));
    assert_eq!(find_violations(&evidence), Vec::<String>::new());
}

#[test]
fn checker_accepts_either_outcome_of_unacknowledged_revoke() {
    let mut evidence = valid_lease_history();
    evidence.workers[0].push(revoke_op(40, 0));
    assert_eq!(find_violations(&evidence), Vec::<String>::new());
    evidence.events.push(event(9, "k", "-"));
    evidence.final_state = final_leases(16, &[]);
    assert_eq!(find_violations(&evidence), Vec::<String>::new());
}

#[test]
fn checker_reports_key_outliving_revoked_lease() {
    assert_lease_violation("incomplete revoke", |evidence| {
        evidence.events.remove(6);
        // Another change takes the revision, so that nothing else is wrong with the history.
        evidence.events.insert(6, event(7, "c", "6"));
        evidence
            .workers
            .push(vec![write_op(&[unleased_change("c", "6")], 7)]);
    });
}

#[test]
fn checker_reports_key_attached_to_revoked_lease() {
    assert_lease_violation("incomplete revoke", |evidence| {
        evidence.workers[0].push(write_op(&[leased_change("z", "9", 30)], 9));
        evidence
            .events
            .push(event_for_change(9, leased_change("z", "9", 30)));
    });
}

#[test]
fn checker_reports_revoked_lease_reappearing() {
    assert_lease_violation("incomplete revoke", |evidence| {
        evidence.final_state.leases.insert(30, BTreeSet::new());
    });
}

#[test]
fn checker_reports_successful_keep_alive_after_revoke() {
    assert_lease_violation("incomplete revoke", |evidence| {
        evidence.workers[0].push(keep_alive_op(30, 9, KeepAliveOutcome::Alive(TTL)));
    });
}

#[test]
fn checker_reports_lease_that_never_expires() {
    assert_lease_violation("late expiry", |evidence| {
        evidence.final_state.at = Duration::from_secs(9 + 1) + TTL + LEASE_EXPIRY_GRACE;
    });
}

#[test]
fn checker_accepts_ttl_reset_by_server_restart() {
    let mut evidence = valid_lease_history();
    evidence.final_state.at = Duration::from_secs(9 + 1) + TTL + LEASE_EXPIRY_GRACE;
    evidence.final_state.last_start = Duration::from_secs(11);
    assert_eq!(find_violations(&evidence), Vec::<String>::new());
}
