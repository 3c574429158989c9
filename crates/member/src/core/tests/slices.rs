//! Tests what the other state machines do while an entry is applied in slices.

use kvorum_proto::etcdserverpb::LeaseRevokeRequest;

use super::*;

fn grant(id: i64) -> Payload {
    Payload::LeaseGrant(LeaseGrantRequest { id, ttl: 9 })
}

fn run_all_but_apply(fixture: &mut CoreFixture) {
    loop {
        let ready = fixture
            .core
            .ready_machines(fixture.now)
            .find(|it| *it != MemberComponent::Apply);
        if let Some(machine) = ready {
            fixture.core.step(machine, fixture.now);
            fixture.drain_outputs();
        } else if let Some(job) = fixture.jobs.pop_front() {
            fixture.executor.run(&job).unwrap();
            fixture.core.input(CoreInput::JobDone(job.id));
        } else {
            return;
        }
    }
}

/// Leases 1 to 3 exist, and some of the keys of lease 1 are deleted by its revoke.
fn leader_amid_revoke() -> CoreFixture {
    let mut fixture = CoreFixture::single_leader();
    (1..=3).for_each(|id| _ = fixture.propose(grant(id)));
    (0..10).for_each(|key| _ = fixture.put_with_lease(&key.to_string(), "v", 1));
    fixture.run_until_idle();
    fixture.core.set_apply_slice_cost(2);
    fixture.propose(Payload::LeaseRevoke(LeaseRevokeRequest { id: 1 }));
    run_all_but_apply(&mut fixture);
    (0..3).for_each(|_| fixture.core.step(MemberComponent::Apply, fixture.now));
    assert!(fixture.core.applied_state().is_mid_entry());
    fixture
}

#[test]
fn keep_alive_waits_only_for_its_own_lease() {
    let mut fixture = leader_amid_revoke();
    fixture.propose(Payload::LeaseRevoke(LeaseRevokeRequest { id: 2 }));
    fixture.propose(grant(4));
    run_all_but_apply(&mut fixture);
    let token = |id| lease::LeaseRequestToken(id as u64);
    for id in 1..=4 {
        fixture.core.input(CoreInput::KeepAlive {
            token: token(id),
            id: LeaseId(id),
        });
    }
    let expected =
        [(3, 9), (1, 0), (2, 0), (4, 9)].map(|(id, ttl_seconds)| lease::LeaseOutput::KeptAlive {
            token: token(id),
            id: LeaseId(id),
            ttl_seconds,
        });
    run_all_but_apply(&mut fixture);
    assert_eq!(fixture.lease_responses, expected[..1]);
    fixture.run_until_idle();
    assert_eq!(fixture.lease_responses, expected);
}

#[test]
fn checkpoint_waits_for_the_last_slice() {
    let mut fixture = leader_amid_revoke();
    fixture.core.input(CoreInput::Checkpoint);
    run_all_but_apply(&mut fixture);
    assert_eq!(fixture.core.last_checkpoint(), LogIndex(0));
    assert_eq!(fixture.value("0").as_deref(), Some("v"));
    fixture.run_until_idle();
    assert_eq!(fixture.core.last_checkpoint(), fixture.view.applied);
    assert_eq!(fixture.value("9"), None);
}

#[test]
fn health_probe_passes_a_long_entry_but_reads_wait() {
    let mut fixture = leader_amid_revoke();
    let probe = ReadToken(2).for_health_probe();
    for token in [ReadToken(1), probe] {
        fixture.core.input(CoreInput::Read(token));
    }
    run_all_but_apply(&mut fixture);
    fixture.core.step(MemberComponent::Apply, fixture.now);
    fixture.drain_outputs();
    assert_eq!(fixture.reads, [probe.0]);
    fixture.run_until_idle();
    assert!(fixture.reads.contains(&1));
}

#[test]
fn defragment_is_pending_until_after_the_last_slice() {
    let mut fixture = leader_amid_revoke();
    fixture.core.input(CoreInput::Defragment);
    fixture.core.step(MemberComponent::Apply, fixture.now);
    assert!(fixture.core.is_defragment_pending());
    fixture.run_until_idle();
    assert!(!fixture.core.is_defragment_pending());
}
