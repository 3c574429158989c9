//! Runs each checker on valid and invalid histories.

use std::time::Duration;

use bytes::Bytes;
use kvorum_proto::ids::Moment;

use super::check_history;
use crate::history::{
    ClientOperation, ClientRequest, ClientResponse, ClientTxn, ExpectedRevision, KeySpan,
    KeyValuePair, RecordedKeyChange, RequestOutcome, RevisionSample, RunHistory, TxnCondition,
    TxnWrite, WatchFilter, WatchMessage, WatcherHistory,
};

fn at_second(seconds: u64) -> Moment {
    Moment(Duration::from_secs(seconds))
}

fn pair(
    key: &'static str,
    value: &'static str,
    create: i64,
    revision: i64,
    version: i64,
) -> KeyValuePair {
    KeyValuePair {
        key: Bytes::from_static(key.as_bytes()),
        value: Bytes::from_static(value.as_bytes()),
        create_revision: create,
        mod_revision: revision,
        version,
        lease: 0,
    }
}

fn operation(from: u64, to: u64, request: ClientRequest, reply: ClientResponse) -> ClientOperation {
    ClientOperation {
        client: 0,
        invoked: at_second(from),
        returned: Some(at_second(to)),
        request,
        outcome: RequestOutcome::Replied(reply),
    }
}

fn put(key: &'static str, value: &'static str) -> ClientRequest {
    ClientRequest::Put {
        key: Bytes::from_static(key.as_bytes()),
        value: value.into(),
        lease: 0,
    }
}

fn done_reply(revision: i64) -> ClientResponse {
    ClientResponse::Done {
        revision,
        deleted: 0,
        ttl_seconds: 0,
    }
}

fn successful_txn_reply(revision: i64) -> ClientResponse {
    ClientResponse::Txn {
        revision,
        succeeded: true,
        found: Vec::new(),
    }
}

/// Grants lease 7 for ten seconds. The response arrives at second 10.
fn grant_operation() -> ClientOperation {
    let (lease, ttl_seconds) = (7, 10);
    let reply = ClientResponse::Done {
        revision: 3,
        deleted: 0,
        ttl_seconds,
    };
    operation(9, 10, ClientRequest::Grant { lease, ttl_seconds }, reply)
}

/// A keep-alive for lease 7 that reports the lease as missing.
fn failed_keep_alive(from: u64, to: u64) -> ClientOperation {
    let reply = ClientResponse::KeptAlive { ttl_seconds: 0 };
    operation(from, to, ClientRequest::KeepAlive { lease: 7 }, reply)
}

/// A pair attached to lease 7.
fn leased_pair(key: &'static str, revision: i64) -> KeyValuePair {
    KeyValuePair {
        lease: 7,
        ..pair(key, "leased", revision, revision, 1)
    }
}

fn read_all_operation(
    from: u64,
    to: u64,
    revision: i64,
    pairs: Vec<KeyValuePair>,
) -> ClientOperation {
    let request = ClientRequest::Range {
        keys: KeySpan::all_keys(),
        revision: 0,
        serializable: false,
        limit: 0,
    };
    let reply = ClientResponse::Pairs {
        revision,
        count: pairs.len() as i64,
        pairs,
    };
    operation(from, to, request, reply)
}

fn conditional_put(
    condition: &'static str,
    holds: ExpectedRevision,
    key: &'static str,
    value: &'static str,
) -> ClientRequest {
    ClientRequest::Txn(ClientTxn {
        conditions: vec![TxnCondition {
            key: condition.into(),
            expected: holds,
        }],
        writes: vec![TxnWrite::Put {
            key: key.into(),
            value: value.into(),
            lease: 0,
        }],
    })
}

/// Two puts, each followed by a read, and a watcher on all keys.
fn valid_history() -> RunHistory {
    let first = pair("a", "1", 2, 2, 1);
    let second = pair("a", "2", 2, 3, 2);
    let mut history = RunHistory::default();
    publish_revision(
        &mut history,
        2,
        1,
        vec![RecordedKeyChange::Put(first.clone())],
    );
    publish_revision(
        &mut history,
        3,
        5,
        vec![RecordedKeyChange::Put(second.clone())],
    );
    history.operations = vec![
        operation(0, 2, put("a", "1"), done_reply(2)),
        read_all_operation(3, 4, 2, vec![first.clone()]),
        operation(4, 6, put("a", "2"), done_reply(3)),
        read_all_operation(7, 8, 3, vec![second.clone()]),
    ];
    history.watchers.push(WatcherHistory {
        keys: Some(KeySpan::all_keys()),
        start_revision: 2,
        filter: WatchFilter::AllEvents,
        messages: vec![
            WatchMessage::Events(vec![(2, RecordedKeyChange::Put(first))]),
            WatchMessage::Progress(2),
            WatchMessage::Events(vec![(3, RecordedKeyChange::Put(second))]),
        ],
    });
    history
}

fn publish_revision(
    history: &mut RunHistory,
    revision: i64,
    seconds: u64,
    changes: Vec<RecordedKeyChange>,
) {
    history
        .published
        .insert(revision, (at_second(seconds), changes));
}

fn violated_properties(history: &RunHistory) -> Vec<&'static str> {
    check_history(history)
        .iter()
        .map(|it| it.property)
        .collect()
}

/// Modifies the valid history and asserts that `property` is reported.
fn assert_violates(break_it: impl FnOnce(&mut RunHistory), property: &str) {
    let mut history = valid_history();
    break_it(&mut history);
    let found = violated_properties(&history);
    assert!(
        found.contains(&property),
        "expected a violation of {property}, got {found:?}"
    );
}

/// Publishes a change that no client requested, and asserts that the checkers report `property`.
fn assert_phantom_change_violates(change: RecordedKeyChange, property: &str) {
    assert_violates(|h| publish_revision(h, 4, 9, vec![change]), property);
}

#[test]
fn valid_history_passes_all_checkers() {
    assert_eq!(check_history(&valid_history()), []);
}

#[test]
fn checker_reports_lost_acknowledged_write() {
    assert_violates(
        |h| drop(h.published.remove(&3)),
        "no acknowledged write may be lost",
    );
}

#[test]
fn checker_reports_write_that_no_client_requested() {
    let change = RecordedKeyChange::Put(pair("b", "nobody", 4, 4, 1));
    assert_phantom_change_violates(change, "every stored value must come from one client write");
}

#[test]
fn checker_reports_write_applied_twice() {
    let change = RecordedKeyChange::Put(pair("a", "1", 2, 4, 3));
    assert_phantom_change_violates(change, "every stored value must come from one client write");
}

#[test]
fn checker_reports_unrequested_delete() {
    assert_phantom_change_violates(
        RecordedKeyChange::Delete("a".into()),
        "leases must not expire early",
    );
}

#[test]
fn checker_reports_revision_gap() {
    assert_violates(
        |h| drop(h.published.remove(&2)),
        "revisions must have no gap",
    );
}

#[test]
fn checker_reports_stale_future_and_inconsistent_reads() {
    let (older, newer) = (pair("a", "1", 2, 2, 1), pair("a", "2", 2, 3, 2));
    let wrong =
        |read: ClientOperation, property| assert_violates(|h| h.operations.push(read), property);
    wrong(
        read_all_operation(9, 10, 2, vec![older.clone()]),
        "linearizable",
    );
    wrong(read_all_operation(3, 4, 3, vec![newer]), "linearizable");
    wrong(
        read_all_operation(9, 10, 3, vec![older]),
        "reads must match their revision",
    );
}

#[test]
fn checker_reports_watcher_that_never_catches_up() {
    let rested = |newest: i64| {
        let mut history = valid_history();
        history.final_revision = Some(3);
        history.watchers[0].messages.truncate(newest as usize);
        check_history(&history)
    };
    assert_eq!(rested(3), []);
    assert_eq!(rested(2)[0].property, "watchers must catch up");
}

#[test]
fn checker_reports_watch_canceled_without_compaction() {
    assert_violates(
        |h| h.watchers[0].messages.push(WatchMessage::Compacted(3)),
        "only compaction may cancel watches",
    );
}

#[test]
fn checker_reports_failed_keep_alive_of_live_lease() {
    let denied_at = |asked| {
        let mut history = valid_history();
        history
            .operations
            .extend([grant_operation(), failed_keep_alive(asked, asked)]);
        violated_properties(&history)
    };
    assert_eq!(denied_at(18), ["live leases must be found"]);
    assert_eq!(denied_at(20), Vec::<&str>::new());
}

#[test]
fn checker_reports_wrongly_evaluated_txn_condition() {
    let request = conditional_put("a", ExpectedRevision::Modified(2), "a", "3");
    assert_violates(
        |h| {
            publish_revision(
                h,
                4,
                9,
                vec![RecordedKeyChange::Put(pair("a", "3", 2, 4, 3))],
            );
            h.operations
                .push(operation(9, 10, request, successful_txn_reply(4)));
        },
        "transaction conditions must be evaluated correctly",
    );
}

#[test]
fn checker_reports_missing_duplicated_or_reordered_watch_events() {
    let property = "watch events must be ordered, unique, complete, atomic";
    assert_violates(|h| drop(h.watchers[0].messages.remove(0)), property);
    assert_violates(
        |h| {
            let again = h.watchers[0].messages[2].clone();
            h.watchers[0].messages.push(again);
        },
        property,
    );
    assert_violates(|h| h.watchers[0].messages.swap(0, 2), property);
}

#[test]
fn checker_reports_revision_split_across_watch_messages() {
    assert_violates(
        |h| {
            let other = RecordedKeyChange::Put(pair("b", "x", 3, 3, 1));
            h.published.get_mut(&3).unwrap().1.push(other.clone());
            h.watchers[0]
                .messages
                .push(WatchMessage::Events(vec![(3, other)]));
        },
        "watch events must be ordered, unique, complete, atomic",
    );
}

#[test]
fn checker_reports_progress_notification_ahead_of_events() {
    assert_violates(
        |h| h.watchers[0].messages.insert(1, WatchMessage::Progress(3)),
        "progress notifications must not overtake events",
    );
}

#[test]
fn checker_reports_early_lease_expiry() {
    let deleted_at = |seconds| {
        let mut history = valid_history();
        let request = ClientRequest::Put {
            key: "l".into(),
            value: "leased".into(),
            lease: 7,
        };
        let attached = operation(10, 11, request, done_reply(4));
        history.operations.extend([grant_operation(), attached]);
        publish_revision(
            &mut history,
            4,
            11,
            vec![RecordedKeyChange::Put(leased_pair("l", 4))],
        );
        publish_revision(
            &mut history,
            5,
            seconds,
            vec![RecordedKeyChange::Delete("l".into())],
        );
        violated_properties(&history)
    };
    assert_eq!(deleted_at(19), Vec::<&str>::new());
    assert_eq!(deleted_at(18)[0], "leases must not expire early");
}

#[test]
fn checker_reports_keys_that_outlive_their_lease() {
    let run = |changes: [Vec<RecordedKeyChange>; 2]| {
        let mut history = valid_history();
        let attached = ["k", "l"].map(|key| RecordedKeyChange::Put(leased_pair(key, 4)));
        publish_revision(&mut history, 4, 11, attached.to_vec());
        for (revision, changes) in (5..).zip(changes) {
            if !changes.is_empty() {
                publish_revision(&mut history, revision, 30, changes);
            }
        }
        let revoke = operation(30, 31, ClientRequest::Revoke { lease: 7 }, done_reply(5));
        history.operations.push(revoke);
        violated_properties(&history).contains(&"keys must be deleted with their lease")
    };
    let gone = |key: &'static str| RecordedKeyChange::Delete(key.into());
    assert!(!run([vec![gone("k"), gone("l")], vec![]]));
    assert!(run([vec![gone("k")], vec![]]), "one key remains");
    assert!(
        run([vec![gone("k")], vec![gone("l")]]),
        "one key is deleted late"
    );
    assert!(run([vec![], vec![]]), "both keys remain");
    let comes_back = [
        vec![gone("k"), gone("l")],
        vec![RecordedKeyChange::Put(leased_pair("l", 6))],
    ];
    assert!(run(comes_back), "a key is attached after the revoke");
}

fn violations_after_two_writes(
    first: (&'static str, &'static str),
    second: (&'static str, &'static str),
) -> Vec<&'static str> {
    let mut history = valid_history();
    for (revision, (key, value)) in (4..).zip([first, second]) {
        let request = conditional_put("nothing", ExpectedRevision::Created(0), key, value);
        let time = 10 * revision as u64;
        let change = RecordedKeyChange::Put(pair(key, value, 4, revision, revision - 3));
        publish_revision(&mut history, revision, time, vec![change]);
        let write = operation(time - 1, time + 1, request, successful_txn_reply(revision));
        history.operations.push(write);
    }
    violated_properties(&history)
}

#[test]
fn checker_reports_broken_workload_invariants() {
    let wrong = |property| vec![property];
    assert_eq!(
        violations_after_two_writes(("c0", "1.1|1"), ("c0", "1.2|2")),
        Vec::<&str>::new()
    );
    assert_eq!(
        violations_after_two_writes(("c0", "1.1|1"), ("c0", "1.2|1")),
        wrong("counters must go up by one")
    );
    assert_eq!(
        violations_after_two_writes(("a00", "1.1|x"), ("a00", "1.2|x,y")),
        Vec::<&str>::new()
    );
    assert_eq!(
        violations_after_two_writes(("a00", "1.1|x"), ("a00", "1.2|x,y,z")),
        wrong("lists must be append-only")
    );
    assert_eq!(
        violations_after_two_writes(("m/lock", "1.1|held"), ("m/fenced", "1.2|4")),
        Vec::<&str>::new()
    );
    assert_eq!(
        violations_after_two_writes(("m/lock", "1.1|held"), ("m/fenced", "1.2|3")),
        wrong("lock fencing tokens must be valid")
    );
    assert_eq!(
        violations_after_two_writes(("e/1.1", "1.2|"), ("speech", "1.3|e/1.1")),
        Vec::<&str>::new()
    );
    assert_eq!(
        violations_after_two_writes(("e/1.1", "1.2|"), ("speech", "1.3|e/1.9")),
        wrong("the oldest election candidate must lead")
    );
}

#[test]
fn checker_reports_set_element_missing_from_read() {
    let request = conditional_put("s/1", ExpectedRevision::Created(0), "s/1", "1.1");
    let added = operation(9, 11, request, successful_txn_reply(4));
    let missed = read_all_operation(12, 13, 3, vec![pair("a", "2", 2, 3, 2)]);
    assert_violates(
        |h| {
            publish_revision(
                h,
                4,
                10,
                vec![RecordedKeyChange::Put(pair("s/1", "1.1", 4, 4, 1))],
            );
            h.operations.extend([added, missed]);
        },
        "sets must not lose elements",
    );
}

#[test]
fn checker_reports_lock_with_two_holders() {
    let taken_again_at = |second_at| {
        let mut history = valid_history();
        history.operations.push(grant_operation());
        for (revision, time, value) in [(4, 11, "1.1|held"), (5, second_at, "1.2|held")] {
            let mut request = ClientTxn::default();
            request.writes.push(TxnWrite::Put {
                key: "m/lock".into(),
                value: value.into(),
                lease: 7,
            });
            let change = RecordedKeyChange::Put(pair("m/lock", value, revision, revision, 1));
            publish_revision(&mut history, revision, time, vec![change]);
            let write = operation(
                time,
                time,
                ClientRequest::Txn(request),
                successful_txn_reply(revision),
            );
            history.operations.push(write);
        }
        violated_properties(&history)
    };
    assert_eq!(taken_again_at(19), Vec::<&str>::new());
    assert_eq!(taken_again_at(18), ["a lock must have at most one holder"]);
}

#[test]
fn checker_reports_compaction_that_removes_too_much() {
    let kept = |pairs, compacted| RevisionSample {
        member: 1,
        compacted,
        revision: 2,
        pairs,
    };
    let property = "compaction must retain later revisions";
    assert_violates(|h| h.revision_samples.push(kept(Vec::new(), 0)), property);
    assert_violates(
        |h| {
            h.revision_samples
                .push(kept(vec![pair("a", "1", 2, 2, 1)], 2));
        },
        property,
    );
}

#[test]
fn checker_reports_watch_event_with_wrong_prev_kv() {
    let before = |there| WatchMessage::PreviousValues(vec![(3, "a".into(), there)]);
    let mut history = valid_history();
    history.watchers[0]
        .messages
        .push(before(Some(pair("a", "1", 2, 2, 1))));
    assert_eq!(check_history(&history), []);
    assert_violates(
        |h| h.watchers[0].messages.push(before(None)),
        "watch prev_kv must be correct",
    );
}

#[test]
fn checker_reports_event_that_bypasses_watch_filter() {
    assert_violates(
        |h| h.watchers[0].filter = WatchFilter::NoPuts,
        "watch events must be ordered, unique, complete, atomic",
    );
}

#[test]
fn checker_allows_early_lease_expiry_after_forward_clock_jump() {
    let mut history = valid_history();
    history
        .operations
        .extend([grant_operation(), failed_keep_alive(11, 12)]);
    assert_eq!(violated_properties(&history), ["live leases must be found"]);
    history
        .clock_jumps
        .push((at_second(10), Duration::from_secs(8)));
    assert_eq!(violated_properties(&history), Vec::<&str>::new());
}
