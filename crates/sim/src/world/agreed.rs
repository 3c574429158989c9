//! Checks during the run that members agree on the log, the state and the leader of each term.

use kvorum_member::apply::Digest;
use kvorum_member::consensus::{Leadership, Role};
use kvorum_proto::ids::{LogIndex, MemberId, Term};
use kvorum_proto::raftpb::Entry;
use std::collections::BTreeMap;

use super::World;
use super::node::Place;
use super::process::Process;

/// States are compared at log indexes that are multiples of this.
const COMPARED_ONE_IN: u64 = 64;

/// The first entry, digest and leader observed for each index or term. All members must match them.
#[derive(Default)]
pub(super) struct Agreed {
    /// Applied entries from index 1 on.
    entries: Vec<Entry>,
    digests: BTreeMap<LogIndex, Digest>,
    leaders: BTreeMap<Term, MemberId>,
    /// The newest published revision when the leader of a term was elected.
    published: BTreeMap<Term, i64>,
}

impl World {
    /// Checks that the entries after `from` and up to `to` match those that other members applied.
    pub(super) fn agree(&mut self, node_index: Place, from: LogIndex, to: LogIndex) {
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
                Some(known) => format!("member {node_index} applied {entry:?}, others {known:?}"),
                None if place_in_log == self.agreed.entries.len() => {
                    if self.mix.has_users {
                        self.users.rights.follow(&entry);
                    }
                    self.agreed.entries.push(entry);
                    continue;
                }
                None => format!("member {node_index} applied {entry:?} before its predecessor"),
            };
            return self.violated("members apply the same log", details);
        }
        if to.0.is_multiple_of(COMPARED_ONE_IN) {
            self.compare_states(node_index);
        }
    }

    /// Members that applied the same entries are in the same state.
    pub(super) fn compare_states(&mut self, node_index: Place) {
        let Some(process) = &self.nodes[node_index].process else {
            return;
        };
        let apply = process.core.apply();
        let (index, digest) = (apply.applied(), apply.digest());
        let known = *self.agreed.digests.entry(index).or_insert(digest);
        if known != digest {
            let details = format!("state differs at index {} on member {node_index}", index.0);
            return self.violated("the same state at each index", details);
        }
        self.count("states compared");
    }

    pub(super) fn note_leadership(&mut self, node_index: Place, leadership: &Leadership) {
        if leadership.role != Role::Leader {
            return;
        }
        self.silence_winner(node_index, leadership.term);
        self.note_comeback(node_index, leadership);
        let id = self.nodes[node_index].id;
        let known = self.agreed.leaders.insert(leadership.term, id);
        match known {
            Some(known) if known != id => {
                let details = format!("{:?}: {known} and {id}", leadership.term);
                self.violated("one leader in each term", details);
            }
            Some(_) => {}
            None => {
                let newest = self.history.published.last_key_value();
                let newest = newest.map_or(1, |(revision, _)| *revision);
                self.agreed.published.insert(leadership.term, newest);
                self.count("leaders elected");
            }
        }
    }

    /// Once a leader has applied the entries of earlier terms, it must have every revision published before
    /// its election.
    pub(super) fn settled(&mut self, node_index: Place, term: Term) {
        let published = self.agreed.published.get(&term).copied().unwrap_or(1);
        let process = self.nodes[node_index].process.as_ref();
        let current = process.map_or(0, |process| process.view.keys.current_revision());
        if current < published {
            let details = format!(
                "revision {published} was published, the leader (member {node_index}) has only {current}"
            );
            self.violated("nothing published is lost", details);
        }
    }

    /// Compares raft's configuration with the applied membership on each idle member that is not installing a
    /// snapshot.
    pub(super) fn judge_membership(&mut self) {
        // Raft knows all initial members from the start, but the membership has them only once their entries
        // are applied. Until then a member waits for its disk and merely looks idle.
        let founded = LogIndex(self.founders.len() as u64);
        for node_index in 0..self.nodes.len() {
            let node = &self.nodes[node_index];
            let Some(process) = &node.process else {
                continue;
            };
            if process.view.applied < founded {
                continue;
            }
            let now = node.clock.shows(self.now);
            if process.installs_a_snapshot() || process.core.ready(now).next().is_some() {
                continue;
            }
            if let Err(details) = one_membership(process) {
                self.violated("membership is consistent", format!("member {node_index}: {details}"));
            }
        }
    }
}

pub(super) fn one_membership(process: &Process) -> Result<(), String> {
    let membership = &process.view.cluster.roster;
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
