use std::time::Duration;

use kvorum_proto::ids::{LeaseId, Moment};
use proptest::prelude::*;

use super::*;

const ELECTION: Duration = Duration::from_secs(1);

fn at_ms(milliseconds: u64) -> Moment {
    Moment(Duration::from_millis(milliseconds))
}

fn leader_deadlines() -> LeaseDeadlines {
    let mut deadlines = LeaseDeadlines::new(ELECTION);
    deadlines.input(at_ms(0), LeaseInput::Promoted);
    deadlines
}

fn granted_input(id: i64, ttl_seconds: i64) -> LeaseInput {
    LeaseInput::Granted {
        id: LeaseId(id),
        ttl_seconds,
    }
}

fn checkpoint_input(id: i64, remaining_seconds: i64) -> LeaseInput {
    LeaseInput::Checkpointed {
        id: LeaseId(id),
        remaining_seconds,
    }
}

fn keep_alive(token: u64, id: i64) -> LeaseInput {
    LeaseInput::KeepAlive {
        token: LeaseRequestToken(token),
        id: LeaseId(id),
    }
}

fn keep_alive_response(token: u64, id: i64, ttl_seconds: i64) -> LeaseOutput {
    LeaseOutput::KeptAlive {
        token: LeaseRequestToken(token),
        id: LeaseId(id),
        ttl_seconds,
    }
}

/// Asserts the outputs of the lease state machine, confirming its leadership checks immediately.
#[track_caller]
fn assert_outputs(
    deadlines: &mut LeaseDeadlines,
    milliseconds: u64,
    input: LeaseInput,
    expected: &[LeaseOutput],
) {
    deadlines.input(at_ms(milliseconds), input);
    let mut outputs = Vec::new();
    while let Some(output) = deadlines.take_output() {
        match output {
            LeaseOutput::Confirm(round) => {
                deadlines.input(at_ms(milliseconds), LeaseInput::Confirmed(round));
            }
            other => outputs.push(other),
        }
    }
    deadlines.check_invariants();
    assert_eq!(outputs, expected);
}

/// A paused, deposed leader must not acknowledge renewals that its successor knows nothing about.
#[test]
fn confirmed_keep_alive_counts_ttl_from_request_arrival() {
    let mut leases = leader_deadlines();
    assert_outputs(&mut leases, 0, granted_input(7, 10), &[]);
    for (arrived, token) in [(4_000, 1), (4_500, 2)] {
        leases.input(at_ms(arrived), keep_alive(token, 7));
    }
    let confirmations = [leases.take_output(), leases.take_output()];
    assert_eq!(
        confirmations,
        [1, 2].map(|round| Some(LeaseOutput::Confirm(LeadershipCheckId(round))))
    );
    assert_outputs(
        &mut leases,
        6_000,
        LeaseInput::Confirmed(LeadershipCheckId(1)),
        &[keep_alive_response(1, 7, 10)],
    );
    assert_eq!(leases.expiry_time(LeaseId(7)), at_ms(14_000));
    assert_outputs(
        &mut leases,
        7_000,
        LeaseInput::Demoted,
        &[LeaseOutput::NotPrimary(LeaseRequestToken(2))],
    );
    assert_outputs(
        &mut leases,
        7_100,
        LeaseInput::Confirmed(LeadershipCheckId(2)),
        &[],
    );
}

/// A leader whose disk hung used up the TTLs of clients that were waiting for it.
#[test]
fn no_lease_expires_while_a_keep_alive_waits() {
    let mut leases = leader_deadlines();
    assert_outputs(&mut leases, 0, granted_input(7, 10), &[]);
    assert_outputs(&mut leases, 0, granted_input(8, 10), &[]);
    leases.input(at_ms(3_750), keep_alive(1, 7));
    let round = LeadershipCheckId(1);
    assert_eq!(leases.take_output(), Some(LeaseOutput::Confirm(round)));
    assert_eq!(leases.next_deadline(), None);
    assert_outputs(&mut leases, 20_000, LeaseInput::Tick, &[]);
    let renewed = [keep_alive_response(1, 7, 10)];
    assert_outputs(&mut leases, 30_000, LeaseInput::Confirmed(round), &renewed);
    assert_eq!(leases.next_deadline(), Some(at_ms(36_000)));
    assert_outputs(&mut leases, 36_000, LeaseInput::Tick, &[revoke_output(8)]);
}

#[test]
fn blocked_time_does_not_count_against_leases() {
    let mut leases = leader_deadlines();
    assert_outputs(&mut leases, 0, granted_input(7, 10), &[]);
    let blocked = LeaseInput::Blocked(Duration::from_secs(20));
    assert_outputs(&mut leases, 21_000, blocked, &[]);
    assert_outputs(&mut leases, 29_999, LeaseInput::Tick, &[]);
    assert_outputs(&mut leases, 30_000, LeaseInput::Tick, &[revoke_output(7)]);
}

#[test]
fn keep_alive_fails_when_leadership_is_unconfirmed() {
    let mut leases = leader_deadlines();
    assert_outputs(&mut leases, 0, granted_input(7, 10), &[]);
    leases.input(at_ms(4_000), keep_alive(1, 7));
    leases.input(at_ms(4_000), keep_alive(2, 7));
    assert_eq!(
        leases.take_output(),
        Some(LeaseOutput::Confirm(LeadershipCheckId(1)))
    );
    assert_eq!(
        leases.take_output(),
        Some(LeaseOutput::Confirm(LeadershipCheckId(2)))
    );
    let rejected = [1, 2].map(|token| LeaseOutput::NotPrimary(LeaseRequestToken(token)));
    assert_outputs(
        &mut leases,
        5_000,
        LeaseInput::Unconfirmed(LeadershipCheckId(2)),
        &rejected,
    );
    assert_eq!(leases.expiry_time(LeaseId(7)), at_ms(10_000));
}

#[test]
fn restoring_a_snapshot_replaces_all_leases() {
    let mut leases = LeaseDeadlines::new(ELECTION);
    assert_outputs(&mut leases, 0, granted_input(7, 10), &[]);
    let restored = RestoredLease {
        id: LeaseId(8),
        ttl_seconds: 10,
        remaining_seconds: 4,
    };
    assert_outputs(&mut leases, 0, LeaseInput::Restored(vec![restored]), &[]);
    assert_eq!(leases.lease_ids_by_expiry(), [LeaseId(8)]);
    assert_outputs(&mut leases, 1_000, LeaseInput::Promoted, &[]);
    assert_eq!(leases.expiry_time(LeaseId(8)), at_ms(6_000));
}

fn revoke_output(id: i64) -> LeaseOutput {
    LeaseOutput::Revoke(LeaseId(id))
}

#[test]
fn lease_expires_one_ttl_after_last_keep_alive() {
    let mut leases = leader_deadlines();
    assert_outputs(&mut leases, 0, granted_input(7, 10), &[]);
    assert_eq!(leases.next_deadline(), Some(at_ms(10_000)));
    assert_outputs(
        &mut leases,
        9_000,
        keep_alive(1, 7),
        &[keep_alive_response(1, 7, 10)],
    );
    assert_outputs(&mut leases, 18_999, LeaseInput::Tick, &[]);
    assert_eq!(leases.next_deadline(), Some(at_ms(19_000)));
    assert_outputs(&mut leases, 19_000, LeaseInput::Tick, &[revoke_output(7)]);
    assert_outputs(&mut leases, 19_100, LeaseInput::Revoked(LeaseId(7)), &[]);
    assert_eq!(leases.next_deadline(), None);
}

#[test]
fn keep_alive_for_missing_lease_returns_zero_ttl() {
    assert_outputs(
        &mut leader_deadlines(),
        0,
        keep_alive(1, 7),
        &[keep_alive_response(1, 7, 0)],
    );
}

#[test]
fn keep_alive_for_expired_lease_waits_for_revoke() {
    let mut leases = leader_deadlines();
    assert_outputs(&mut leases, 0, granted_input(7, 2), &[]);
    assert_outputs(&mut leases, 2_000, keep_alive(1, 7), &[]);
    assert_outputs(&mut leases, 2_100, LeaseInput::Tick, &[revoke_output(7)]);
    assert_outputs(&mut leases, 2_150, keep_alive(2, 7), &[]);
    assert_outputs(
        &mut leases,
        2_200,
        LeaseInput::Revoked(LeaseId(7)),
        &[keep_alive_response(1, 7, 0), keep_alive_response(2, 7, 0)],
    );
}

#[test]
fn unapplied_lease_revoke_is_retried() {
    let mut leases = leader_deadlines();
    assert_outputs(&mut leases, 0, granted_input(7, 2), &[]);
    assert_outputs(&mut leases, 2_000, LeaseInput::Tick, &[revoke_output(7)]);
    assert_eq!(leases.next_deadline(), Some(at_ms(5_000)));
    assert_outputs(&mut leases, 4_999, LeaseInput::Tick, &[]);
    assert_outputs(&mut leases, 5_000, LeaseInput::Tick, &[revoke_output(7)]);
    assert_outputs(&mut leases, 7_999, LeaseInput::Tick, &[]);
}

#[test]
fn short_ttls_are_raised_to_the_minimum() {
    assert_eq!(ttl_seconds_min(ELECTION), 2);
    assert_eq!(ttl_seconds_min(Duration::from_millis(2_001)), 4);
    let mut leases = leader_deadlines();
    assert_outputs(&mut leases, 0, granted_input(7, -5), &[]);
    assert_outputs(&mut leases, 1_999, LeaseInput::Tick, &[]);
    assert_outputs(&mut leases, 2_000, LeaseInput::Tick, &[revoke_output(7)]);
}

#[test]
fn remaining_ttl_is_rounded_down_to_seconds() {
    let mut leases = leader_deadlines();
    assert_outputs(&mut leases, 0, granted_input(7, 10), &[]);
    for (time, ttl) in [(0, 10), (1, 9), (9_001, 0), (12_000, 0)] {
        let response = LeaseOutput::TimeToLive {
            token: LeaseRequestToken(1),
            id: LeaseId(7),
            ttl_seconds: ttl,
            granted_seconds: 10,
        };
        assert_outputs(
            &mut leases,
            time,
            LeaseInput::TimeToLive {
                token: LeaseRequestToken(1),
                id: LeaseId(7),
            },
            &[response],
        );
    }
    let missing = LeaseOutput::TimeToLive {
        token: LeaseRequestToken(2),
        id: LeaseId(8),
        ttl_seconds: -1,
        granted_seconds: 0,
    };
    assert_outputs(
        &mut leases,
        0,
        LeaseInput::TimeToLive {
            token: LeaseRequestToken(2),
            id: LeaseId(8),
        },
        &[missing],
    );
}

#[test]
fn lease_revokes_beyond_the_per_check_limit_wait_for_the_next_check() {
    let count = EXPIRED_PER_CHECK_MAX + 100;
    let mut leases = leader_deadlines();
    for id in 0..count as i64 {
        leases.input(at_ms(0), granted_input(id, 2));
    }
    let mut seen = 0;
    let mut time = 2_000;
    leases.input(at_ms(time), LeaseInput::Tick);
    while let Some(output) = leases.take_output() {
        let LeaseOutput::Revoke(id) = output else {
            panic!("{output:?}")
        };
        if seen % 500 == 0 {
            leases.check_invariants();
        }
        leases.input(at_ms(time), LeaseInput::Revoked(id));
        seen += 1;
        if seen == EXPIRED_PER_CHECK_MAX {
            assert_eq!(
                leases.take_output(),
                None,
                "the rest waits for the next check"
            );
            assert_eq!(leases.next_deadline(), Some(at_ms(2_500)));
            time = 2_500;
            leases.input(at_ms(time), LeaseInput::Tick);
        }
    }
    assert_eq!((seen, leases.lease_ids_by_expiry().len()), (count, 0));
}

#[test]
fn new_leader_restarts_all_lease_timers() {
    let mut leases = LeaseDeadlines::new(ELECTION);
    assert_outputs(&mut leases, 0, granted_input(1, 60), &[]);
    assert_outputs(&mut leases, 0, granted_input(2, 60), &[]);
    assert_outputs(&mut leases, 0, checkpoint_input(2, 5), &[]);
    assert_outputs(
        &mut leases,
        0,
        keep_alive(1, 1),
        &[LeaseOutput::NotPrimary(LeaseRequestToken(1))],
    );
    assert_outputs(&mut leases, 1_000_000, LeaseInput::Tick, &[]);
    assert_outputs(&mut leases, 1_000_000, LeaseInput::Promoted, &[]);
    assert_eq!(leases.lease_ids_by_expiry(), [LeaseId(2), LeaseId(1)]);
    assert_outputs(&mut leases, 1_005_999, LeaseInput::Tick, &[]);
    assert_outputs(
        &mut leases,
        1_006_000,
        LeaseInput::Tick,
        &[revoke_output(2)],
    );
    assert_outputs(
        &mut leases,
        1_060_999,
        LeaseInput::Tick,
        &[revoke_output(2)],
    );
    assert_outputs(
        &mut leases,
        1_061_000,
        LeaseInput::Tick,
        &[revoke_output(1)],
    );
    assert_outputs(&mut leases, 1_061_000, keep_alive(4, 1), &[]);
    assert_outputs(
        &mut leases,
        1_061_000,
        LeaseInput::Demoted,
        &[LeaseOutput::NotPrimary(LeaseRequestToken(4))],
    );
    assert_outputs(&mut leases, 9_000_000, LeaseInput::Tick, &[]);
    assert_eq!(leases.lease_ids_by_expiry(), [LeaseId(1), LeaseId(2)]);
}

/// With a stale TTL checkpoint, the next leader would expire a renewed lease early.
#[test]
fn renewal_clears_applied_ttl_checkpoint() {
    let mut leases = LeaseDeadlines::new(ELECTION);
    assert_outputs(&mut leases, 0, granted_input(1, 60), &[]);
    assert_outputs(&mut leases, 0, checkpoint_input(1, 5), &[]);
    assert_outputs(&mut leases, 0, LeaseInput::Promoted, &[]);
    let clear = LeaseOutput::ClearCheckpoint(LeaseId(1));
    assert_outputs(
        &mut leases,
        1_000,
        keep_alive(1, 1),
        std::slice::from_ref(&clear),
    );
    assert_outputs(&mut leases, 1_100, keep_alive(2, 1), &[]);
    assert_eq!(leases.next_deadline(), Some(at_ms(4_000)));
    assert_outputs(&mut leases, 4_000, LeaseInput::Tick, &[clear]);
    assert_outputs(
        &mut leases,
        4_100,
        checkpoint_input(1, 0),
        &[keep_alive_response(1, 1, 60), keep_alive_response(2, 1, 60)],
    );
    assert_eq!(leases.next_deadline(), Some(at_ms(64_100)));
}

fn checkpoint_output(ttls: &[(i64, i64)]) -> LeaseOutput {
    LeaseOutput::CheckpointTtls(ttls.iter().map(|(id, ttl)| (LeaseId(*id), *ttl)).collect())
}

#[test]
fn remaining_ttls_of_long_leases_are_checkpointed() {
    let mut leases = LeaseDeadlines::new(ELECTION);
    leases.enable_ttl_checkpoints(Duration::from_secs(300));
    assert_outputs(&mut leases, 0, granted_input(1, 1_000), &[]);
    assert_outputs(&mut leases, 0, LeaseInput::Promoted, &[]);
    assert_outputs(&mut leases, 0, granted_input(2, 300), &[]);
    assert_outputs(&mut leases, 100_500, granted_input(3, 700), &[]);
    assert_eq!(leases.next_deadline(), Some(at_ms(300_000)));
    // Lease 2 is too short to checkpoint and has expired. Lease 1 gained an election timeout on promotion.
    assert_outputs(
        &mut leases,
        300_000,
        LeaseInput::Tick,
        &[revoke_output(2), checkpoint_output(&[(1, 701)])],
    );
    assert_outputs(&mut leases, 300_010, checkpoint_input(1, 701), &[]);
    assert_outputs(&mut leases, 300_010, LeaseInput::Revoked(LeaseId(2)), &[]);
    assert_outputs(
        &mut leases,
        400_500,
        LeaseInput::Tick,
        &[checkpoint_output(&[(3, 400)])],
    );
    assert_outputs(
        &mut leases,
        600_000,
        LeaseInput::Tick,
        &[checkpoint_output(&[(1, 401)])],
    );
    // The next leader resumes from the checkpointed TTL.
    let mut next = LeaseDeadlines::new(ELECTION);
    next.enable_ttl_checkpoints(Duration::from_secs(300));
    assert_outputs(&mut next, 0, granted_input(1, 1_000), &[]);
    assert_outputs(&mut next, 0, checkpoint_input(1, 401), &[]);
    assert_outputs(&mut next, 0, LeaseInput::Promoted, &[]);
    assert_eq!(next.expiry_time(LeaseId(1)), at_ms(402_000));
}

/// An in-flight TTL checkpoint would make the next leader expire the lease early.
#[test]
fn renewal_clears_pending_ttl_checkpoint() {
    let mut leases = LeaseDeadlines::new(ELECTION);
    leases.enable_ttl_checkpoints(Duration::from_secs(10));
    assert_outputs(&mut leases, 0, LeaseInput::Promoted, &[]);
    assert_outputs(&mut leases, 0, granted_input(1, 60), &[]);
    assert_outputs(
        &mut leases,
        10_000,
        LeaseInput::Tick,
        &[checkpoint_output(&[(1, 50)])],
    );
    let clear = LeaseOutput::ClearCheckpoint(LeaseId(1));
    assert_outputs(&mut leases, 10_100, keep_alive(1, 1), &[clear]);
    assert_outputs(&mut leases, 10_200, checkpoint_input(1, 50), &[]);
    assert_outputs(
        &mut leases,
        10_300,
        checkpoint_input(1, 0),
        &[keep_alive_response(1, 1, 60)],
    );
    assert_outputs(
        &mut leases,
        10_400,
        keep_alive(2, 1),
        &[keep_alive_response(2, 1, 60)],
    );
}

/// An expired lease must not be renewed, because its revoke may already be in the log.
#[test]
fn lease_expiring_during_checkpoint_clear_is_not_renewed() {
    let mut leases = LeaseDeadlines::new(ELECTION);
    assert_outputs(&mut leases, 0, granted_input(1, 60), &[]);
    assert_outputs(&mut leases, 0, checkpoint_input(1, 5), &[]);
    assert_outputs(&mut leases, 0, LeaseInput::Promoted, &[]);
    let clear = LeaseOutput::ClearCheckpoint(LeaseId(1));
    assert_outputs(&mut leases, 5_900, keep_alive(1, 1), &[clear]);
    assert_outputs(&mut leases, 6_000, LeaseInput::Tick, &[revoke_output(1)]);
    assert_outputs(&mut leases, 6_100, checkpoint_input(1, 0), &[]);
    let gone = keep_alive_response(1, 1, 0);
    assert_outputs(&mut leases, 6_200, LeaseInput::Revoked(LeaseId(1)), &[gone]);
}

#[test]
fn reelected_leader_rejects_pending_keep_alives() {
    let mut leases = leader_deadlines();
    assert_outputs(&mut leases, 0, granted_input(1, 60), &[]);
    assert_outputs(&mut leases, 60_000, keep_alive(1, 1), &[]);
    assert_outputs(
        &mut leases,
        60_000,
        LeaseInput::Promoted,
        &[LeaseOutput::NotPrimary(LeaseRequestToken(1))],
    );
    assert_outputs(
        &mut leases,
        60_000,
        keep_alive(2, 1),
        &[keep_alive_response(2, 1, 60)],
    );
}

#[test]
fn new_leader_spreads_out_mass_lease_expiry() {
    let mut leases = LeaseDeadlines::new(ELECTION);
    for id in 0..3_000 {
        leases.input(at_ms(0), granted_input(id, 10));
    }
    leases.input(at_ms(0), LeaseInput::Promoted);
    leases.check_invariants();
    let mut ends: Vec<_> = (0..3_000)
        .map(|id| leases.expiry_time(LeaseId(id)))
        .collect();
    ends.sort_unstable();
    assert_eq!((ends[0], ends[2_999]), (at_ms(11_000), at_ms(14_000)));
    for window in ends.windows(751) {
        assert!(window[750].since(window[0]) >= Duration::from_secs(1));
    }
}

#[derive(Clone, Debug)]
enum LeaseTestStep {
    Grant(i64),
    Revoke(i64),
    KeepAlive(i64),
    Checkpoint(i64, i64),
    SetLeader(bool),
    AdvanceTime(u64),
    Apply,
    DropCheckpoints,
}

fn arbitrary_step() -> impl Strategy<Value = LeaseTestStep> {
    let id = || 1..6_i64;
    prop_oneof![
        3 => id().prop_map(LeaseTestStep::Grant),
        1 => id().prop_map(LeaseTestStep::Revoke),
        4 => id().prop_map(LeaseTestStep::KeepAlive),
        1 => (id(), 0..3_i64).prop_map(|(id, rest)| LeaseTestStep::Checkpoint(id, rest)),
        1 => any::<bool>().prop_map(LeaseTestStep::SetLeader),
        6 => (0..2_000_u64).prop_map(LeaseTestStep::AdvanceTime),
        3 => Just(LeaseTestStep::Apply),
        1 => Just(LeaseTestStep::DropCheckpoints),
    ]
}

proptest! {
    /// A revoke is proposed only a full TTL after the grant, last renewal or leader change, and every
    /// keep-alive eventually gets a response.
    #[test]
    fn leases_never_end_early(steps in proptest::collection::vec(arbitrary_step(), 1..120)) {
        let mut leases = LeaseDeadlines::new(ELECTION);
        leases.enable_ttl_checkpoints(Duration::from_secs(1));
        let mut alive_until = std::collections::BTreeMap::new();
        // Proposed lease revokes and TTL checkpoints, in order.
        let (mut revokes, mut checkpoints) = (Vec::new(), Vec::<(i64, i64)>::new());
        let mut ttls = std::collections::BTreeMap::new();
        let (mut time, mut token, mut open) = (0, 0, 0_i64);
        let mut is_leader = false;
        for step in steps {
            match step {
                LeaseTestStep::Grant(id) if !alive_until.contains_key(&id) => {
                    alive_until.insert(id, time + 4_000);
                    ttls.insert(id, 0);
                    leases.input(at_ms(time), granted_input(id, 4));
                }
                LeaseTestStep::Revoke(id) => {
                    // The lease ID is reused only after the revoke is acknowledged, which follows any
                    // in-flight TTL checkpoints.
                    checkpoints.retain(|it| it.0 != id);
                    alive_until.remove(&id);
                    leases.input(at_ms(time), LeaseInput::Revoked(LeaseId(id)));
                }
                LeaseTestStep::KeepAlive(id) => {
                    token += 1;
                    open += 1;
                    leases.input(at_ms(time), keep_alive(token, id));
                }
                // A previous leader's TTL checkpoint, which is applied before this member becomes leader.
                LeaseTestStep::Checkpoint(id, ttl) if !is_leader && alive_until.contains_key(&id) => {
                    ttls.insert(id, ttl);
                    if ttl > 0 {
                        let until = alive_until[&id].min(time + 1_000 * ttl as u64);
                        alive_until.insert(id, until);
                    }
                    leases.input(at_ms(time), checkpoint_input(id, ttl));
                }
                LeaseTestStep::SetLeader(true) if !is_leader => {
                    is_leader = true;
                    leases.input(at_ms(time), LeaseInput::Promoted);
                }
                LeaseTestStep::SetLeader(false) => {
                    is_leader = false;
                    revokes.clear();
                    checkpoints.clear();
                    leases.input(at_ms(time), LeaseInput::Demoted);
                }
                LeaseTestStep::AdvanceTime(span) => time += span,
                LeaseTestStep::DropCheckpoints => checkpoints.clear(),
                LeaseTestStep::Apply => {
                    for id in revokes.drain(..) {
                        alive_until.remove(&id);
                        leases.input(at_ms(time), LeaseInput::Revoked(LeaseId(id)));
                    }
                    for (id, ttl) in checkpoints.drain(..) {
                        ttls.insert(id, ttl);
                        if let Some(until) = alive_until.get(&id).filter(|_| ttl > 0) {
                            prop_assert!(time + 1_000 * ttl as u64 >= *until, "checkpoint shortens an acknowledged TTL");
                        }
                        leases.input(at_ms(time), checkpoint_input(id, ttl));
                    }
                }
                _ => {}
            }
            leases.input(at_ms(time), LeaseInput::Tick);
            leases.check_invariants();
            while let Some(output) = leases.take_output() {
                match output {
                    LeaseOutput::Confirm(round) => leases.input(at_ms(time), LeaseInput::Confirmed(round)),
                    LeaseOutput::Revoke(LeaseId(id)) => {
                        prop_assert!(time >= alive_until[&id]);
                        revokes.push(id);
                    }
                    LeaseOutput::KeptAlive { ttl_seconds: 0, id, .. } => {
                        open -= 1;
                        prop_assert!(!alive_until.contains_key(&id.0));
                    }
                    LeaseOutput::KeptAlive { id, .. } => {
                        open -= 1;
                        prop_assert_eq!(ttls[&id.0], 0, "renewed without clearing the checkpoint");
                        let in_flight = checkpoints.iter().any(|it| it.0 == id.0 && it.1 > 0);
                        prop_assert!(!in_flight, "renewed with a checkpoint in flight");
                        alive_until.insert(id.0, time + 4_000);
                    }
                    LeaseOutput::NotPrimary(_) => open -= 1,
                    LeaseOutput::ClearCheckpoint(LeaseId(id)) => checkpoints.push((id, 0)),
                    LeaseOutput::CheckpointTtls(ttls) => {
                        checkpoints.extend(ttls.iter().map(|(id, ttl)| (id.0, *ttl)));
                    }
                    LeaseOutput::TimeToLive { .. } => prop_assert!(false, "unexpected TTL response"),
                }
            }
        }
        leases.input(at_ms(time), LeaseInput::Demoted);
        open -= std::iter::from_fn(|| leases.take_output()).count() as i64;
        prop_assert_eq!(open, 0);
    }
}

#[test]
fn only_short_unrenewed_leases_delay_a_move() {
    let mut deadlines = leader_deadlines();
    for (id, ttl_seconds) in [(1, 10), (2, 20), (3, 3_600)] {
        deadlines.input(at_ms(0), granted_input(id, ttl_seconds));
    }
    deadlines.input(at_ms(5_000), LeaseInput::Promoted);
    let awaited = |it: &LeaseDeadlines| it.unrenewed_since_election(Duration::from_mins(1));
    assert_eq!(awaited(&deadlines), Some(LeaseId(1)));
    let renewed = [keep_alive_response(7, 1, 10)];
    assert_outputs(&mut deadlines, 8_000, keep_alive(7, 1), &renewed);
    assert_eq!(awaited(&deadlines), Some(LeaseId(2)));
    deadlines.input(at_ms(30_000), LeaseInput::Tick);
    assert_eq!(awaited(&deadlines), Some(LeaseId(2)));
    deadlines.input(at_ms(30_001), LeaseInput::Revoked(LeaseId(2)));
    deadlines.input(at_ms(30_002), granted_input(4, 5));
    assert_eq!(awaited(&deadlines), None);
}
