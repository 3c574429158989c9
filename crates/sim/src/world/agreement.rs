//! Checks during the run that members agree on the log, the state and the leader of each term.

use kvorum_member::apply::StateDigest;
use kvorum_member::consensus::{Leadership, RaftRole};
use kvorum_proto::ids::{LogIndex, MemberId, Moment, Term};
use kvorum_proto::raftpb::Entry;
use std::collections::BTreeMap;

use super::Simulation;
use super::node::NodeIndex;
use super::process::MemberProcess;

/// Members' states are compared at log indexes that are multiples of this.
const COMPARED_ONE_IN: u64 = 64;

/// The first entry, digest and leader observed for each index or term. All members must match them.
#[derive(Default)]
pub(super) struct AgreedState {
    /// Applied entries from index 1 on.
    entries: Vec<Entry>,
    digests: BTreeMap<LogIndex, StateDigest>,
    leaders: BTreeMap<Term, MemberId>,
    elected_at: BTreeMap<Term, Moment>,
    /// The newest published revision when the leader of a term was elected.
    published: BTreeMap<Term, i64>,
}

impl AgreedState {
    pub(super) fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Continues with the log that a recovery has kept. The leaders stay on record, since no term may be used twice.
    pub(super) fn replace_log(&mut self, entries: Vec<Entry>) {
        self.entries = entries;
        self.digests.clear();
    }
}

impl Simulation {
    /// Checks that the entries after `from` and up to `to` match those that other members applied.
    pub(super) fn check_applied_entries(
        &mut self,
        node_index: NodeIndex,
        from: LogIndex,
        to: LogIndex,
    ) {
        let Some(process) = &self.nodes[node_index].process else {
            return;
        };
        for index in from.0 + 1..=to.0 {
            // Entries replaced by a snapshot are unavailable.
            let Some(entry) = process.core.entry(LogIndex(index)) else {
                continue;
            };
            let place_in_log = index as usize - 1;
            let details = match self.agreed.entries.get(place_in_log) {
                Some(known) if *known == entry => continue,
                Some(known) => format!(
                    "member {node_index} applied {entry:?}, but other members applied {known:?}"
                ),
                None if place_in_log == self.agreed.entries.len() => {
                    if self.config.has_users {
                        self.users.rights.apply_entry(&entry);
                    }
                    self.agreed.entries.push(entry);
                    continue;
                }
                None => format!(
                    "member {node_index} applied {entry:?} before any member applied the \
                     preceding entry"
                ),
            };
            return self.report_violation("members must apply the same log", details);
        }
        if to.0.is_multiple_of(COMPARED_ONE_IN) {
            self.check_state_digest_agrees(node_index);
        }
    }

    /// Members that applied the same entries are in the same state.
    pub(super) fn check_state_digest_agrees(&mut self, node_index: NodeIndex) {
        let Some(process) = &self.nodes[node_index].process else {
            return;
        };
        let apply = process.core.applied_state();
        if apply.is_mid_entry() {
            return;
        }
        let (index, digest) = (apply.applied_index(), apply.digest());
        let known = *self.agreed.digests.entry(index).or_insert(digest);
        if known != digest {
            let details = format!(
                "state at log index {} on member {node_index} differs from the state first seen \
                 at that index",
                index.0
            );
            return self.report_violation(
                "members must have the same state at each log index",
                details,
            );
        }
        self.count_event("states compared");
    }

    /// Whether a leader has been elected in a later term than this member's.
    pub(super) fn is_deposed(&self, node_index: NodeIndex) -> bool {
        let process = self.nodes[node_index].process.as_ref();
        let term = process.map(|it| it.core.status().leadership.term);
        self.agreed.leaders.keys().next_back().copied() > term
    }

    /// A leader may answer a keep-alive after it was deposed, but not one that was sent after that.
    pub(super) fn check_renewing_leader(&mut self, node_index: NodeIndex, token: u64) {
        let Some(process) = &self.nodes[node_index].process else {
            return;
        };
        let term = process.core.status().leadership.term;
        let later = self.agreed.elected_at.range(Term(term.0 + 1)..);
        if let Some(deposed_at) = later.map(|(_, at)| *at).min()
            && let Some(&operation) = process.pending_by_token.get(&token)
            && deposed_at < self.history.operations[operation].invoked
        {
            let details =
                format!("member {node_index} has answered request {operation} in {term:?}");
            self.report_violation("a deposed leader must not renew a lease", details);
        }
    }

    pub(super) fn record_and_check_new_leader(
        &mut self,
        node_index: NodeIndex,
        leadership: &Leadership,
    ) {
        if leadership.role != RaftRole::Leader {
            return;
        }
        self.isolate_election_winner(node_index, leadership.term);
        self.advance_comeback_on_election(node_index, leadership);
        let id = self.nodes[node_index].id;
        let known = self.agreed.leaders.insert(leadership.term, id);
        match known {
            Some(known) if known != id => {
                let details = format!(
                    "two leaders in {:?}: members {known} and {id}",
                    leadership.term
                );
                self.report_violation("a term must have at most one leader", details);
            }
            Some(_) => {}
            None => {
                let newest = self.history.published.last_key_value();
                let newest = newest.map_or(1, |(revision, _)| *revision);
                self.agreed.published.insert(leadership.term, newest);
                self.agreed.elected_at.insert(leadership.term, self.now);
                self.count_event("leaders elected");
            }
        }
    }

    /// Once a leader has applied the entries of earlier terms, it must have every revision published before
    /// its election.
    pub(super) fn check_leader_completeness(&mut self, node_index: NodeIndex, term: Term) {
        let published = self.agreed.published.get(&term).copied().unwrap_or(1);
        let process = self.nodes[node_index].process.as_ref();
        let current = process.map_or(0, |process| process.view.keys.current_revision());
        if current < published {
            let details = format!(
                "revision {published} was visible to readers, but the new leader (member \
                 {node_index}) is only at revision {current}"
            );
            self.report_violation("revisions visible to readers must not be lost", details);
        }
    }

    /// Compares raft's configuration with the applied membership on each idle member that is not installing a
    /// snapshot.
    pub(super) fn check_membership_matches_raft_on_idle_members(&mut self) {
        // Raft knows all initial members from the start, but the membership has them only once their entries
        // are applied. Until then a member waits for its disk and merely looks idle.
        let founded = LogIndex(self.founders.len() as u64);
        for node_index in 0..self.nodes.len() {
            let node = &self.nodes[node_index];
            let Some(process) = &node.process else {
                continue;
            };
            // A removed member's consensus halts, while apply finishes what it has.
            if process.view.applied < founded || process.is_removed {
                continue;
            }
            let now = node.clock.to_local_time(self.now);
            if process.is_installing_snapshot() || process.core.ready_machines(now).next().is_some()
            {
                continue;
            }
            if let Err(details) = check_membership_matches_raft(process) {
                self.report_violation(
                    "membership must be consistent",
                    format!("inconsistent membership on member {node_index}: {details}"),
                );
            }
        }
    }
}

pub(super) fn check_membership_matches_raft(process: &MemberProcess) -> Result<(), String> {
    let membership = &process.view.cluster.membership;
    let state = process.core.conf_state();
    let voters: Vec<u64> = membership.voters().map(|member| member.id().0).collect();
    let learners = membership.members().filter(|member| member.is_learner);
    let learners: Vec<u64> = learners.map(|member| member.id().0).collect();
    if state.voters == voters && state.learners == learners {
        return Ok(());
    }
    Err(format!(
        "membership has voters {voters:?} and learners {learners:?}, but raft has {state:?}"
    ))
}
