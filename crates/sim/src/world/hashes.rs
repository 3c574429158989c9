//! Runs the default comparison of hashes on each member, through its crashes, snapshots and compactions.
//!
//! Every member's keys are right here, so that all other checkers apply. Some processes only pretend to have other keys, by
//! flipping a bit of each hash; `tests/divergences` has real wrong values. A member that is outvoted stays in service. So
//! this uses no randomness, and does not change a run.

use std::collections::BTreeMap;

use kvorum_member::divergence::{
    HashAudit, HashFacts, HashRound, HashSource, HashVerdict, PeerHash, judge_own_hash,
    voters_in_turn,
};
use kvorum_mvcc::HashKv;
use kvorum_proto::ids::{MemberId, Moment};

use super::Simulation;
use super::node::NodeIndex;
use super::process::MemberProcess;

/// The audit's clock runs this much faster, so that a process lives to compare its compactions.
const CLOCK_RATE: u32 = 100;
/// One of this many processes pretends to have other keys, and all of those have the same.
const WRONG_ONE_IN: u64 = 4;

/// The audit of each member, with the boot number of the process that runs it.
pub(super) type HashAudits = BTreeMap<MemberId, (u64, HashAudit)>;

fn is_wrong(process: &MemberProcess) -> bool {
    process.boot.is_multiple_of(WRONG_ONE_IN)
}

fn reported_hash(process: &MemberProcess, revision: i64) -> Option<HashKv> {
    let mut hash = process.view.keys.hash_kv(revision).ok()?;
    hash.hash ^= u32::from(is_wrong(process));
    Some(hash)
}

impl Simulation {
    pub(super) fn compare_own_hash(&mut self, node_index: NodeIndex) {
        let node = &self.nodes[node_index];
        let Some(process) = &node.process else {
            return;
        };
        let mut voters = voters_in_turn(&process.view.cluster.membership, node.id);
        voters.retain(|id| {
            let peer = self.running_member(*id);
            peer.is_some_and(|peer| self.is_connected(node_index, peer))
        });
        let digests = process.core.applied_state().digest_history();
        let facts = HashFacts {
            loaded_at: digests.applied_index_at_load(),
            compaction: process.view.keys.compaction_hashes().pop(),
            voters,
        };
        let now = Moment(self.now.0 * CLOCK_RATE);
        let saved = self.hash_audits.remove(&node.id);
        let mut audit =
            (saved.filter(|it| it.0 == process.boot)).map_or_else(HashAudit::default, |it| it.1);
        let (id, boot) = (node.id, process.boot);
        if let Some(round) = audit.poll(now, facts.clone()) {
            let verdict = self.judge_by_voters(node_index, &round, &facts.voters);
            let verdict = verdict.unwrap_or(HashVerdict::Unknown);
            if audit.finish(now, facts.loaded_at, &round, &verdict) {
                self.count_event("members outvoted by hash");
                audit = HashAudit::default();
            }
        }
        self.hash_audits.insert(id, (boot, audit));
    }

    /// Makes one comparison, and checks its verdict against what the processes pretend.
    fn judge_by_voters(
        &mut self,
        node_index: NodeIndex,
        round: &HashRound,
        voters: &[MemberId],
    ) -> Option<HashVerdict> {
        let process_of = |id| self.nodes[self.running_member(id)?].process.as_ref();
        let (local, own) = (
            self.nodes[node_index].id,
            self.nodes[node_index].process.as_ref()?,
        );
        let source = |&id| HashSource {
            id,
            runs_kvorum: true,
            is_leader: false,
        };
        let asked = round.choose_voters(&Vec::from_iter(voters.iter().map(source)));
        let keys = &own.view.keys;
        let revision = round.revision_to_hash(keys);
        let answer = |&id| {
            // The peer port refuses a caller with another history.
            let peer = process_of(id).filter(|it| it.core.history() == own.core.history())?;
            let (hash, current_revision) = (
                reported_hash(peer, revision)?,
                peer.view.keys.current_revision(),
            );
            Some((
                id,
                PeerHash {
                    hash,
                    current_revision,
                },
            ))
        };
        let answers = BTreeMap::from_iter(asked.iter().filter_map(answer));
        if answers.is_empty() {
            return None;
        }
        // After its read index, the member has applied at least as much as each peer that has answered.
        let processes = answers.keys().filter_map(|id| process_of(*id)).chain([own]);
        let newest = &processes.max_by_key(|it| it.view.applied)?.view;
        let membership = &newest.cluster.membership;
        let ours = (reported_hash(own, revision)?, keys);
        let verdict = judge_own_hash(local, ours, (&newest.keys, membership), &answers);

        let differs =
            |id: &MemberId| process_of(*id).is_some_and(|it| is_wrong(it) != is_wrong(own));
        let opponents = membership.voters().filter(|it| differs(&it.id())).count();
        let is_clear = opponents >= 2 && opponents > membership.voters().count() / 2;
        let details = format!(
            "member {node_index} has found {verdict:?} with {ours:?} and {answers:?}",
            ours = ours.0
        );
        if !verdict.differing_peers().iter().all(differs) {
            self.report_violation(
                "members with the same keys must not differ by hash",
                details,
            );
        } else if matches!(verdict, HashVerdict::Outvoted(_)) && !is_clear {
            self.report_violation("only a clear majority may outvote a member's hash", details);
        }
        self.count_event(match verdict {
            HashVerdict::Unknown => "hashes not comparable",
            _ => "hashes compared",
        });
        Some(verdict)
    }
}
