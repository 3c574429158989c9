//! The default comparison of hashes finds a wrong value that no entry depends on, and blames only its owner.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvorum_member::divergence::{
    HashAudit, HashFacts, HashSource, HashVerdict, PeerHash, judge_own_hash, voters_in_turn,
};
use kvorum_proto::ids::{LogIndex, MemberId, Moment};

use crate::faults::{compact, put};
use crate::replicas::{ReplicaSet, StateCorruption, member_id_at};

const WRONG: StateCorruption = StateCorruption::Key(|pair| pair.value = "x".into());
const OTHER_WRONG: StateCorruption = StateCorruption::Key(|pair| pair.value = "y".into());
const MINUTE: u64 = 60;

/// Members that each run a [`HashAudit`].
struct Auditors {
    cluster: ReplicaSet,
    audits: BTreeMap<usize, HashAudit>,
    down: BTreeSet<usize>,
    etcd: BTreeSet<usize>,
    outvoted: BTreeSet<usize>,
    /// How often each member was asked to read all its keys.
    full_reads: BTreeMap<usize, u32>,
    now: Moment,
}

impl Auditors {
    fn new(voters: usize, learners: usize, wrong: &[(usize, StateCorruption)]) -> Self {
        let mut cluster = ReplicaSet::new(voters, learners, 0);
        cluster.commit(&put("k", "v", 0));
        cluster.catch_up_and_audit_for(Duration::ZERO);
        for &(member, damage) in wrong {
            cluster.members[member].restart(damage);
        }
        Self {
            cluster,
            audits: BTreeMap::new(),
            down: BTreeSet::new(),
            etcd: BTreeSet::new(),
            outvoted: BTreeSet::new(),
            full_reads: BTreeMap::new(),
            now: Moment::default(),
        }
    }

    /// Returns the members that have left the service by then.
    fn run_for(&mut self, seconds: u64) -> Vec<usize> {
        for _ in 0..seconds {
            self.now = self.now + Duration::from_secs(1);
            for member in 0..self.cluster.members.len() {
                if ![&self.down, &self.etcd, &self.outvoted]
                    .iter()
                    .any(|it| it.contains(&member))
                {
                    self.poll(member);
                }
            }
        }
        Vec::from_iter(self.outvoted.clone())
    }

    fn poll(&mut self, member: usize) -> Option<()> {
        let place = |id: MemberId| id.0 as usize - 1;
        let view = self.cluster.members[member].apply.read_view();
        let (local, membership, keys) =
            (member_id_at(member), &view.cluster.membership, &view.keys);
        let mut voters = voters_in_turn(membership, local);
        voters
            .retain(|id| !self.down.contains(&place(*id)) && !self.outvoted.contains(&place(*id)));
        let sources = Vec::from_iter(voters.iter().map(|&id| HashSource {
            id,
            runs_kvorum: !self.etcd.contains(&place(id)),
            is_leader: place(id) == 1,
        }));
        let facts = HashFacts {
            loaded_at: LogIndex(0),
            compaction: keys.compaction_hashes().pop(),
            voters,
        };
        let audit = self.audits.entry(member).or_default();
        let round = audit.poll(self.now, facts)?;
        let revision = round.revision_to_hash(keys);
        let answer = |id| {
            *self.full_reads.entry(place(id)).or_default() += u32::from(round.compaction.is_none());
            let keys = self.cluster.members[place(id)].apply.read_view().keys;
            let (hash, current_revision) = (keys.hash_kv(revision).ok()?, keys.current_revision());
            Some((
                id,
                PeerHash {
                    hash,
                    current_revision,
                },
            ))
        };
        let answers = round
            .choose_voters(&sources)
            .into_iter()
            .filter_map(answer)
            .collect();
        let ours = keys.hash_kv(revision).expect("the member's own revision");
        let verdict = judge_own_hash(local, (ours, keys), (keys, membership), &answers);
        if audit.finish(self.now, LogIndex(0), &round, &verdict) {
            self.outvoted.insert(member);
        }
        Some(())
    }

    fn compact(&mut self) {
        self.cluster.commit(&put("other", "v", 0));
        self.cluster.commit(&compact(3));
        for member in &mut self.cluster.members {
            // Each batch also makes one step of the compaction.
            (0..10).for_each(|_| member.apply_entries(usize::MAX));
            assert_eq!(member.apply.read_view().keys.compaction_hashes().len(), 1);
        }
    }
}

#[test]
fn only_a_clear_majority_takes_a_member_with_another_hash_out_of_service() {
    for (voters, learners, wrong, down, outvoted) in [
        (3, 0, &[][..], &[][..], &[][..]),
        (3, 0, &[(2, WRONG)], &[], &[2]),
        (3, 1, &[(3, WRONG)], &[], &[3]),
        (5, 0, &[(0, WRONG), (2, WRONG)], &[], &[0, 2]),
        (5, 0, &[(0, WRONG)], &[4], &[0]),
        (2, 0, &[(0, WRONG)], &[], &[]),
        (1, 1, &[(0, WRONG)], &[], &[]),
        (3, 0, &[(0, WRONG)], &[1], &[]),
        (3, 2, &[(0, WRONG)], &[1], &[]),
        (3, 0, &[(0, WRONG), (1, OTHER_WRONG)], &[], &[]),
        (5, 0, &[(0, WRONG)], &[3, 4], &[]),
    ] {
        let mut auditors = Auditors::new(voters, learners, wrong);
        auditors.down.extend(down);
        assert_eq!(
            auditors.run_for(MINUTE),
            outvoted,
            "{voters} voters, {learners} learners, {down:?} down"
        );
    }
}

#[test]
fn dispute_is_repeated_ever_more_slowly_until_a_voter_returns() {
    let mut auditors = Auditors::new(3, 0, &[(0, WRONG)]);
    auditors.down.insert(2);
    assert!(auditors.run_for(40 * MINUTE).is_empty());
    assert!(auditors.full_reads[&1] < 15, "{:?}", auditors.full_reads);
    auditors.down.clear();
    assert_eq!(auditors.run_for(10), [0]);
}

#[test]
fn compaction_finds_a_value_that_has_gone_wrong_since_the_start() {
    let mut auditors = Auditors::new(3, 0, &[]);
    auditors.run_for(MINUTE);
    auditors.cluster.members[1].restart(WRONG);
    assert!(auditors.run_for(10 * MINUTE).is_empty());
    auditors.compact();
    assert_eq!(auditors.run_for(2 * MINUTE), [1]);
}

#[test]
fn healthy_members_read_all_keys_once_a_day_and_spare_etcd() {
    let mut auditors = Auditors::new(3, 0, &[]);
    auditors.etcd.insert(1);
    auditors.run_for(MINUTE);
    auditors.compact();
    auditors.run_for(25 * 60 * MINUTE);
    assert_eq!(auditors.full_reads, [(0, 2), (2, 2)].into());

    // The only Kvorum member asks the follower, once.
    let mut auditors = Auditors::new(3, 0, &[]);
    auditors.etcd.extend([1, 2]);
    auditors.run_for(25 * 60 * MINUTE);
    assert_eq!(auditors.full_reads, [(2, 1)].into());
}

#[test]
fn member_leaves_after_two_verdicts_about_the_same_state() {
    let facts = |loaded_at| HashFacts {
        loaded_at: LogIndex(loaded_at),
        compaction: None,
        voters: vec![MemberId(2), MemberId(3)],
    };
    let outvoted = HashVerdict::Outvoted(facts(0).voters);
    // Each step has the verdict, and the state that the member has when that arrives.
    for (steps, leaves) in [
        (&[(&outvoted, 0)][..], false),
        (&[(&outvoted, 0), (&outvoted, 0)], true),
        (
            &[(&outvoted, 0), (&HashVerdict::Equal, 0), (&outvoted, 0)],
            false,
        ),
        (&[(&outvoted, 0), (&outvoted, 9)], false),
    ] {
        let (mut audit, mut now, mut has_left) = (HashAudit::default(), Moment::default(), false);
        assert!(audit.poll(now, facts(0)).is_none());
        for &(verdict, loaded_at) in steps {
            now = now + Duration::from_hours(24);
            let round = audit.poll(now, facts(0)).expect("a round is due");
            has_left = audit.finish(now, LogIndex(loaded_at), &round, verdict);
        }
        assert_eq!(has_left, leaves, "{steps:?}");
    }
}

#[test]
fn hash_in_steps_equals_the_hash_at_once() {
    let mut auditors = Auditors::new(1, 0, &[]);
    auditors.compact();
    for key in ["a", "b", "k"] {
        auditors.cluster.commit(&put(key, "w", 0));
    }
    auditors.cluster.catch_up_and_audit_for(Duration::ZERO);
    let keys = auditors.cluster.members[0].apply.read_view().keys;
    let mut scan = keys.scan_hash_kv(0).expect("the current revision");
    let steps = Vec::from_iter((0..5).map(|_| scan.step(0).expect("records in memory")));
    assert_eq!(steps, [None, None, None, None, keys.hash_kv(0).ok()]);
}
