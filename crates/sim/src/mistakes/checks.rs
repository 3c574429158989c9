//! Compares what the members do with what the drill knows to be true.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_member::apply::{Apply, LocalIdentity};
use kvorum_member::checkpoint;
use kvorum_member::consensus::DataDirMismatch;
use kvorum_member::history::Relation;
use kvorum_member::recovery::RecoveryToken;
use kvorum_member::stop::StopCause;
use kvorum_mvcc::Interval;
use kvorum_proto::etcdserverpb::InternalRaftRequest;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::ids::{MemberId, RequestId};
use kvorum_storage::wal::{self, RecoveredRaftState};
use prost::Message as _;

use super::Site;
use super::host::{Host, HostIndex, Truth, Volume, state_directory};

const KEEPS_LAST_COPY: &str = "the last copy of an acknowledged write must be kept";
pub(super) const RIGHT_HISTORY: &str = "no member of the right history may be refused";
const NO_CLONE: &str = "a clone must not take part";
const NO_EXCHANGE: &str = "different histories must exchange no data";

/// A founder that was heard this recently counts as present.
const PRESENCE_TICKS: u64 = 15;

#[derive(Default)]
pub(super) struct AcknowledgedWrites {
    /// The writes that no operator has destroyed.
    kept: BTreeSet<u64>,
    /// The highest revision that a client has seen, by founding.
    revisions: BTreeMap<u64, i64>,
}

impl AcknowledgedWrites {
    pub(super) fn has_any_in(&self, truth: Truth) -> bool {
        self.revisions.contains_key(&truth.founding)
    }

    /// The highest revision that a client has seen, in any history.
    pub(super) fn highest_revision(&self) -> i64 {
        self.revisions.values().copied().max().unwrap_or(0)
    }

    pub(super) fn acknowledge(&mut self, write: u64, truth: Truth, revision: i64) {
        self.kept.insert(write);
        let highest = self.revisions.entry(truth.founding).or_default();
        *highest = revision.max(*highest);
    }
}

/// The writes in a state and in the log that follows it.
pub(super) fn writes_in(state: &Apply, log: &RecoveredRaftState) -> BTreeSet<u64> {
    let number = |key: &[u8]| Some(u64::from_be_bytes(key.try_into().ok()?));
    let (keys, all) = (state.read_view().keys, Interval::all());
    let applied = keys
        .live_keys(&all)
        .filter_map(|(key, _)| number(&key.to_slice()));
    let logged = log.entries.iter().filter_map(|entry| {
        match InternalRaftRequest::decode(entry.data()).ok()?.payload? {
            Payload::Put(put) => number(&put.key),
            _ => None,
        }
    });
    applied.chain(logged).collect()
}

/// The state and the log with which the host would start on the volume.
pub(super) fn read_volume(host: &Host, volume: &Volume) -> Option<(Apply, RecoveredRaftState)> {
    let files = host.files_on(&volume.disk.deep_copy());
    let local = LocalIdentity {
        member: MemberId(0),
        first_request: RequestId(u64::MAX),
    };
    let log = wal::read(&files.vfs, &files.wal).ok()?;
    let opened = checkpoint::open(&state_directory(&files.vfs), log, local).ok()?;
    Some((opened.apply, opened.recovered))
}

impl Site {
    /// Checks that the members have lost no write since the last mistake. Call it before each.
    pub(super) fn audit(&mut self) {
        let present = self.writes_on_all_volumes();
        if let Some(lost) = self.writes.kept.difference(&present).next().copied() {
            self.violate(KEEPS_LAST_COPY, format!("no volume has write {lost}"));
        }
    }

    /// Call it after each mistake that destroys data.
    pub(super) fn forgive_lost_writes(&mut self) {
        let present = self.writes_on_all_volumes();
        self.writes.kept.retain(|write| present.contains(write));
    }

    fn writes_on_all_volumes(&self) -> BTreeSet<u64> {
        let mut writes = BTreeSet::new();
        for host in &self.hosts {
            for volume in std::iter::once(&host.mounted).chain(&host.unmounted) {
                let read = read_volume(host, volume);
                writes.extend(read.iter().flat_map(|(state, log)| writes_in(state, log)));
            }
        }
        writes
    }

    /// Checks what any two running members would find if they compared their histories.
    pub(super) fn check_relations(&mut self) {
        let known = |host: &Host| {
            let stamp = host.process.as_ref()?.core.history();
            Some((host.index, host.mounted.truth?, stamp))
        };
        let members: Vec<_> = self.hosts.iter().filter_map(known).collect();
        for (at, one) in members.iter().enumerate() {
            for other in &members[..at] {
                let property = match one.2.compare(other.2) {
                    Relation::Different if one.1 == other.1 => RIGHT_HISTORY,
                    Relation::Same if one.1 != other.1 => "each history must have its own ID",
                    _ => continue,
                };
                return self.violate(property, format!("{one:?} and {other:?}"));
            }
        }
    }

    /// Checks a clone that has had time to look for its original.
    pub(super) fn check_clone(&mut self) {
        let clone = self.hosts[self.spare()].process.as_ref();
        let is_settled = clone.is_some_and(|it| it.started_at + PRESENCE_TICKS < self.ticks);
        if is_settled && self.original_of_clone_runs() {
            self.violate(NO_CLONE, "it is still running".to_owned());
        }
    }

    /// The host `to` has taken entries or a snapshot from a sender whose history is `truth`.
    pub(super) fn on_log_received(
        &mut self,
        truth: Option<Truth>,
        to: HostIndex,
        is_snapshot: bool,
    ) {
        let own = self.hosts[to].mounted.truth;
        if truth.zip(own).is_some_and(|(theirs, ours)| theirs != ours) {
            self.violate(
                NO_EXCHANGE,
                format!("host {to} with {own:?} has taken from {truth:?}"),
            );
        }
        if to == self.spare() && self.original_of_clone_runs() {
            self.violate(NO_CLONE, "it has taken entries".to_owned());
        }
        if is_snapshot {
            self.count("snapshots installed");
            self.hosts[to].mounted.truth = own.or(truth);
        }
    }

    /// Whether the original has run, and could be reached, ever since the clone started.
    fn original_of_clone_runs(&self) -> bool {
        let Some(clone) = &self.hosts[self.spare()].process else {
            return false;
        };
        self.hosts[..self.founders].iter().any(|host| {
            let process = host.process.as_ref().filter(|it| it.owner == clone.owner);
            process.is_some_and(|it| it.started_at <= clone.started_at)
                && host.cut_off_until <= clone.started_at
                && host.mounted.truth == self.hosts[self.spare()].mounted.truth
        })
    }

    /// Checks that `action` puts the data of host `from` in the place of data from the same history.
    pub(super) fn check_same_history(&mut self, from: HostIndex, to: HostIndex, action: &str) {
        let [theirs, ours] = [from, to].map(|host| self.hosts[host].mounted.truth);
        // A member that has not got a single entry has nothing to lose.
        let has_data =
            read_volume(&self.hosts[to], &self.hosts[to].mounted).is_none_or(|(_, log)| {
                log.entries
                    .last()
                    .map_or(log.snapshot.term(), |it| it.term())
                    > 1
            });
        if has_data && ours.is_some() && theirs.is_some() && ours != theirs {
            self.violate(
                NO_EXCHANGE,
                format!("{action} gives {theirs:?} to host {to} with {ours:?}"),
            );
        }
    }

    pub(super) fn check_admission(&mut self, applicant: HostIndex, leader: HostIndex) {
        if leader == self.stranger() {
            let details = format!("host {applicant} is being added to the unrelated cluster");
            self.violate("a member must not join another cluster", details);
        }
    }

    pub(super) fn check_stop(&mut self, index: HostIndex, cause: StopCause) {
        let own = self.hosts[index].mounted.truth;
        let others = || self.hosts.iter().filter(|it| it.index != index);
        match cause {
            StopCause::Mismatch(DataDirMismatch::Cloned) if index != self.spare() => {
                self.violate(RIGHT_HISTORY, format!("host {index} is taken for a clone"));
            }
            StopCause::Mismatch(
                DataDirMismatch::OtherCluster { .. } | DataDirMismatch::OtherHistory { .. },
            ) if !self.has_made_mistakes => {
                self.violate(RIGHT_HISTORY, format!("host {index} stops with {cause:?}"));
            }
            StopCause::Removed if index == self.spare() && own.is_some() => {
                let clone = &self.hosts[index];
                let id = read_volume(clone, &clone.mounted).map(|(_, log)| log.metadata.node);
                let lists_it = |host: &Host| {
                    let process = host.process.as_ref().filter(|_| host.mounted.truth == own);
                    process.is_some_and(|it| !it.membership().is_removed(id.unwrap_or_default()))
                };
                let is_member = id.is_some()
                    && others().any(lists_it)
                    && others().all(|it| it.process.is_none() || lists_it(it));
                if is_member {
                    self.violate(
                        "a clone must not be told that it was removed",
                        String::new(),
                    );
                }
            }
            _ => {}
        }
    }

    /// Checks a new leader that has no history yet.
    pub(super) fn check_founding(&mut self, index: HostIndex) {
        let host = &self.hosts[index];
        let process = host.process.as_ref().expect("it has just been elected");
        let is_empty = process.core.applied_state().applied_index().0 <= self.founders as u64
            && process
                .core
                .applied_state()
                .read_view()
                .keys
                .current_revision()
                == 1;
        if !process.core.is_first_start() || !is_empty || !host.settings.requires_all_founders {
            return;
        }
        let is_absent = |it: &&HostIndex| {
            let seen = self.hosts[**it].ran_empty_at;
            seen.is_none_or(|at| at + PRESENCE_TICKS < self.ticks)
        };
        if let Some(absent) = host.settings.founders.iter().find(is_absent) {
            let details = format!("host {index} leads an empty cluster without host {absent}");
            self.violate(
                "a cluster must be founded only by all its founders",
                details,
            );
        }
    }

    pub(super) fn check_recovery(&mut self, index: HostIndex, token: RecoveryToken, revision: i64) {
        let host = &self.hosts[index];
        let used = self.writes.highest_revision();
        if host.refused_tokens.contains(&token) {
            self.violate(
                "a refused token must stay void",
                format!("host {index} uses {token}"),
            );
        } else if used >= revision {
            self.violate(
                "a recovery must reuse no revision",
                format!("{revision} after {used}"),
            );
        }
    }
}
