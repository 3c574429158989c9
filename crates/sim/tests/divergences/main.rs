//! Injects divergence and checks that digests identify the entry and the member. Every simulation run checks
//! for false alarms (`world::digests`).

mod cures;
mod faults;
mod hashes;
mod replicas;

use kvorum_member::apply::ApplyInput;
use kvorum_member::cluster::MembershipChange;
use kvorum_member::divergence::{
    DIGEST_HISTORY_ENTRIES_MAX, DIGEST_SCHEME, DisputeOutcome, EntrySpan, MAJORITY_WAIT_MAX,
};
use kvorum_proto::ids::LogIndex;
use kvorum_proto::leasepb::Lease;

use faults::{DivergenceCause, alarm, compact, delete, grant, put, put_if, revoke};
use replicas::{EntryContent, ROUND, ReplicaSet, StateCorruption, add_member_entry, member_id_at};

const SEEDS_PER_FAULT: u64 = 10;

const WHOLE_LOG: EntrySpan = EntrySpan {
    first: LogIndex(0),
    last: LogIndex(u64::MAX),
};

/// Commits random requests that leave the key `k` and lease 1 alone, while members lag and responses are lost.
fn commit_random_requests(cluster: &mut ReplicaSet) {
    for _ in 0..cluster.random.below(200) {
        let key = format!("a{}", cluster.random.below(8));
        let lease = cluster.random.between(10, 12) as i64;
        let step = match cluster.random.below(10) {
            0 => grant(lease),
            1 => revoke(lease),
            2 => put(&key, "leased", lease),
            3 => delete(&key, "b"),
            4 => put_if(&key, "v"),
            5 => EntryContent::Empty,
            _ => put(&key, "v", 0),
        };
        cluster.commit(&step);
        if cluster.random.chance(1, 30) {
            cluster.run_lossy_audit_round();
        }
    }
}

/// Makes the `faulty` members write a different value.
fn commit_divergent_put(cluster: &mut ReplicaSet, faulty: &[usize]) -> LogIndex {
    cluster.commit_with_divergence(&put("k", "v", 0), faulty, &put("k", "wrong", 0))
}

fn assert_no_finding(cluster: &mut ReplicaSet) {
    cluster.catch_up_and_audit_for(2 * MAJORITY_WAIT_MAX);
    for member in &cluster.members {
        assert_eq!(member.findings, []);
    }
}

#[test]
fn every_divergence_is_detected_at_the_right_entry() {
    for (number, (name, step, fault)) in (0..).zip(faults::divergence_cases()) {
        for seed in number * SEEDS_PER_FAULT..(number + 1) * SEEDS_PER_FAULT {
            // A member that counts one voter too many needs more than two peers to be outvoted.
            let has_five = seed % 2 == 0 || matches!(step, EntryContent::Membership(_));
            let voters = if has_five { 5 } else { 3 };
            let mut cluster = ReplicaSet::new(voters, 1, seed);
            let faulty = cluster.random.below(voters as u64 + 1) as usize;
            cluster.commit(&grant(1));
            cluster.commit(&put("k", "v", 1));
            // Each member's digest history starts at a different log entry.
            for node_index in 0..=voters {
                commit_random_requests(&mut cluster);
                cluster.members[node_index].apply_entries(usize::MAX);
                cluster.members[node_index].restart(match fault {
                    DivergenceCause::Dormant(damage) if node_index == faulty => damage,
                    _ => StateCorruption::None,
                });
            }
            commit_random_requests(&mut cluster);
            let index = match &fault {
                DivergenceCause::Misapplied(instead) => {
                    cluster.commit_with_divergence(&step, &[faulty], instead)
                }
                DivergenceCause::Dormant(_) => cluster.commit(&step),
            };
            commit_random_requests(&mut cluster);
            cluster.catch_up_and_audit_for(2 * ROUND);
            let expected = [(faulty, index)].into();
            assert_eq!(cluster.outvoted_members(), expected, "{name}, seed {seed}");
            cluster.catch_up_and_audit_for(2 * MAJORITY_WAIT_MAX);
            assert_eq!(cluster.outvoted_members(), expected, "{name}, seed {seed}");
            assert!(
                cluster
                    .members_reporting(&DisputeOutcome::NoMajority)
                    .is_empty(),
                "{name}, seed {seed}"
            );
            let healthy = &cluster.members[(faulty + 1) % voters];
            let repaired =
                cures::repaired_state(&cluster.members[faulty], index, healthy).expect(name);
            assert_eq!(
                repaired.digest(),
                healthy.apply.digest(),
                "{name}, seed {seed}"
            );
        }
    }
}

/// Reproduces the data inconsistency bug of etcd 3.5.0 to 3.5.2.
#[test]
fn entry_skipped_before_restart_is_detected_at_next_request() {
    let mut cluster = ReplicaSet::new(3, 0, 0);
    cluster.commit_with_divergence(&put("k", "v", 0), &[1], &EntryContent::Empty);
    cluster.members[1].apply_entries(usize::MAX);
    cluster.members[1].restart(StateCorruption::None);
    let index = cluster.commit(&grant(1));
    cluster.catch_up_and_audit_for(ROUND);
    assert_eq!(cluster.outvoted_members(), [(1, index)].into());
}

#[test]
fn digest_vote_majority_counts_all_voters_but_no_learners() {
    let mut cluster = ReplicaSet::new(5, 1, 0);
    cluster.members[3].has_digests = false;
    cluster.members[4].has_digests = false;
    let index = commit_divergent_put(&mut cluster, &[0, 1, 5]);
    cluster.catch_up_and_audit_for(MAJORITY_WAIT_MAX);
    assert_eq!(
        cluster.members_reporting(&DisputeOutcome::NeedsHashes),
        [0, 1, 2, 5].into()
    );
    assert!(
        cluster
            .members_reporting(&DisputeOutcome::NoMajority)
            .is_empty()
    );
    cluster.catch_up_and_audit_for(2 * ROUND);
    assert_eq!(
        cluster.members_reporting(&DisputeOutcome::NoMajority),
        [0, 1, 2, 5].into()
    );
    assert!(cluster.outvoted_members().is_empty());

    cluster.members[3].has_digests = true;
    cluster.members[4].has_digests = true;
    cluster.catch_up_and_audit_for(ROUND);
    assert_eq!(
        cluster.outvoted_members(),
        [(0, index), (1, index), (5, index)].into()
    );
}

#[test]
fn digest_mismatch_ends_when_differing_peer_is_removed() {
    let mut cluster = ReplicaSet::new(2, 0, 0);
    commit_divergent_put(&mut cluster, &[1]);
    cluster.catch_up_and_audit_for(ROUND);
    cluster.commit(&EntryContent::membership(MembershipChange::Remove(
        member_id_at(1),
    )));
    assert_no_finding(&mut cluster);
}

#[test]
fn divergence_repaired_by_snapshot_is_not_reported() {
    let mut cluster = ReplicaSet::new(3, 0, 0);
    cluster.members[2].has_digests = false;
    commit_divergent_put(&mut cluster, &[1]);
    cluster.catch_up_and_audit_for(ROUND);
    cluster.commit(&grant(1));
    cluster.members[0].apply_entries(1);
    let snapshot = cluster.members[0].reload_state(
        cluster.members[1].apply.local_identity(),
        StateCorruption::None,
    );
    cluster.members[1]
        .apply
        .input(ApplyInput::InstallSnapshot(Box::new(snapshot)));
    cluster.members[2].has_digests = true;
    let last = cluster.commit(&put("k", "w", 1));
    cluster.catch_up_and_audit_for(2 * MAJORITY_WAIT_MAX);
    assert_eq!(cluster.members[1].findings, []);
    assert_eq!(cluster.members[1].audit.verified_index(), last);
}

#[test]
fn divergence_audit_skips_members_with_unrelated_logs() {
    let mut cluster = ReplicaSet::new(3, 0, 0);
    cluster.members[0].request_id_offset = 1 << 20;
    cluster.commit_with_divergence(&put("k", "v", 0), &[0], &grant(1));
    cluster.catch_up_and_audit_for(ROUND);
    cluster.commit(&EntryContent::Empty);
    assert_no_finding(&mut cluster);
}

#[test]
fn harmless_differences_between_etcd_databases_are_not_divergence() {
    let mut cluster = ReplicaSet::new(3, 0, 0);
    cluster.commit(&grant(1));
    cluster.catch_up_and_audit_for(ROUND);
    cluster.members[0].restart(StateCorruption::Metadata(|state| {
        state.leases[0].ttl += 1;
        state.leases[0].remaining_ttl = 7;
        state.leases.push(Lease {
            id: -2,
            ..state.leases[0]
        });
        state.cluster.version = "3.5.0".parse().ok();
        state
            .cluster
            .membership
            .set_attributes(member_id_at(1), "stale".to_owned(), Vec::new());
    }));
    for step in [
        put("k", "v", 1),
        grant(1),
        revoke(-2),
        revoke(1),
        add_member_entry(8, true),
    ] {
        cluster.commit(&step);
    }
    assert_no_finding(&mut cluster);
}

#[test]
fn divergence_is_detected_after_digest_history_overflows() {
    let mut cluster = ReplicaSet::new(3, 0, 0);
    for _ in 0..DIGEST_HISTORY_ENTRIES_MAX {
        cluster.commit(&EntryContent::Empty);
    }
    let index = commit_divergent_put(&mut cluster, &[2]);
    cluster.members[0].apply_entries(1_000);
    cluster.members[0].restart(StateCorruption::None);
    cluster.catch_up_and_audit_for(ROUND);
    assert_eq!(cluster.outvoted_members(), [(2, index)].into());
    let kept = cluster.members[1]
        .apply
        .digest_history()
        .digest_of_retained_entries(WHOLE_LOG);
    let EntrySpan { first, last } = kept.expect("entries were applied").span;
    assert_eq!(
        (last, last.0 - first.0 + 1),
        (index, DIGEST_HISTORY_ENTRIES_MAX as u64)
    );
}

#[test]
fn digest_values_are_pinned_to_the_scheme_version() {
    let mut cluster = ReplicaSet::new(1, 1, 0);
    let removal = EntryContent::membership(MembershipChange::Remove(member_id_at(1)));
    let keys = [
        put("k", "v", 1),
        put("m", "v", 0),
        put_if("m", "v"),
        delete("m", "n"),
    ];
    let others = [
        EntryContent::Empty,
        revoke(1),
        compact(3),
        removal,
        alarm(),
        put("k", "refused", 0),
    ];
    for step in [grant(1)].iter().chain(&keys).chain(&others) {
        cluster.commit(step);
    }
    cluster.catch_up_and_audit_for(ROUND);
    let digest = cluster.members[0]
        .apply
        .digest_history()
        .digest_of_retained_entries(WHOLE_LOG);
    let sums = digest.expect("entries were applied").sums;
    assert_eq!(
        (DIGEST_SCHEME, sums.log, sums.state),
        (1, 324_478_549, 1_008_139_170),
        "raise DIGEST_SCHEME, or members of the previous release will outvote upgraded ones"
    );
}
