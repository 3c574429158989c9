//! One member whose disk, apply loop and network the test controls.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kvorum_proto::ids::{LogIndex, MemberId, RequestId};
use kvorum_proto::{raftpb, walpb};
use kvorum_storage::wal::WalAppend;
use prost::Message as _;

use super::super::{
    Consensus, ConsensusInput, ConsensusOutput, InitialMember, Proposal, RaftConfig,
};

/// The member IDs of the test cluster that is restored from a snapshot.
pub(super) const FOUNDERS: [u64; 3] = [1, 2, 3];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PausableComponent {
    /// Pauses consensus: inputs are accepted, but `poll` is not called.
    Poll,
    /// Pauses apply: committed entries are not applied.
    Apply,
    /// Pauses the disk: no writes become durable while the cluster runs until idle.
    Disk,
    /// Messages from and to the member are lost.
    Network,
}

/// A member whose writes become durable only on [`TestMember::sync`].
pub(super) struct TestMember {
    pub(super) consensus: Consensus,
    config: RaftConfig,
    paused: BTreeSet<PausableComponent>,
    /// WAL appends that are not durable yet.
    unsynced: Vec<WalAppend>,
    durable: BTreeMap<u64, raftpb::Entry>,
    durable_state: raftpb::HardState,
    /// Committed entries that wait while apply is paused.
    unapplied: Vec<Vec<raftpb::Entry>>,
    pub(super) applied: Vec<raftpb::Entry>,
    /// Outgoing Raft messages that have not been delivered yet.
    pub(super) sent: Vec<raftpb::Message>,
    /// All consensus outputs, in order.
    pub(super) outputs: Vec<ConsensusOutput>,
}

pub(super) fn config(member: u64) -> RaftConfig {
    RaftConfig::new(MemberId(member), 42, 7)
}

impl TestMember {
    pub(super) fn new(config: RaftConfig, consensus: Consensus) -> Self {
        let mut member = TestMember {
            consensus,
            config,
            paused: BTreeSet::new(),
            unsynced: Vec::new(),
            durable: BTreeMap::new(),
            durable_state: raftpb::HardState::default(),
            unapplied: Vec::new(),
            applied: Vec::new(),
            sent: Vec::new(),
            outputs: Vec::new(),
        };
        member.poll_until_idle();
        member
    }

    /// Bootstraps a member of a new cluster.
    pub(super) fn bootstrap(config: RaftConfig, members: &[u64]) -> Self {
        let initial = |&id| InitialMember {
            id: MemberId(id),
            context: Bytes::from_static(b"{}"),
        };
        let initial: Vec<_> = members.iter().map(initial).collect();
        let consensus =
            Consensus::bootstrap(config.clone(), &initial).expect("the configuration is valid");
        Self::new(config, consensus)
    }

    /// A member as `snapshot restore` creates it, with a log that starts after the founding entries.
    pub(super) fn restored_from_snapshot(config: RaftConfig) -> Self {
        let snapshot = walpb::Snapshot {
            index: Some(3),
            term: Some(1),
            conf_state: Some(raftpb::ConfState {
                voters: FOUNDERS.to_vec(),
                ..Default::default()
            }),
        };
        let hard_state = raftpb::HardState {
            term: Some(1),
            vote: Some(1),
            commit: Some(3),
        };
        let consensus = Consensus::restore(config.clone(), &snapshot, hard_state, Vec::new());
        let mut consensus = consensus.expect("the log of a restored member");
        consensus.mark_restored_from_snapshot();
        Self::new(config, consensus)
    }

    /// Simulates a crash, which loses unsynced writes.
    pub(super) fn restart(&mut self) {
        let entries = self.durable.values().cloned().collect();
        let consensus = Consensus::restore(
            self.config.clone(),
            &walpb::Snapshot::default(),
            self.durable_state,
            entries,
        );
        self.consensus = consensus.expect("the log is intact");
        self.unsynced.clear();
        self.unapplied.clear();
        self.applied.clear();
        self.sent.clear();
        self.outputs.clear();
        self.poll_until_idle();
    }

    /// Restarts with an old copy of the disk, which ends at `last`.
    pub(super) fn restart_with_truncated_log(&mut self, last: u64) {
        self.durable.split_off(&(last + 1));
        let commit = self.durable_state.commit().min(last);
        self.durable_state.commit = Some(commit);
        self.restart();
    }

    pub(super) fn pause(&mut self, part: PausableComponent) {
        self.paused.insert(part);
    }

    pub(super) fn resume(&mut self, part: PausableComponent) {
        self.paused.remove(&part);
        if part == PausableComponent::Apply {
            let batches = std::mem::take(&mut self.unapplied);
            batches.into_iter().for_each(|batch| self.apply(batch));
        }
        self.poll_until_idle();
    }

    pub(super) fn is_paused(&self, part: PausableComponent) -> bool {
        self.paused.contains(&part)
    }

    pub(super) fn input(&mut self, input: ConsensusInput) {
        self.consensus.input(input);
        self.poll_until_idle();
    }

    pub(super) fn propose(&mut self, id: u64, data: &'static [u8]) {
        self.input(ConsensusInput::Propose(vec![Proposal {
            id: RequestId(id),
            data: Bytes::from_static(data),
        }]));
    }

    fn poll_until_idle(&mut self) {
        while !self.is_paused(PausableComponent::Poll) {
            self.consensus.poll();
            self.consensus.check_invariants();
            let Some(output) = self.consensus.take_output() else {
                return;
            };
            self.outputs.push(output.clone());
            match output {
                ConsensusOutput::Append(append) => self.unsynced.push(append),
                ConsensusOutput::Send(message) => self.sent.push(*message),
                ConsensusOutput::Commit(entries) if self.is_paused(PausableComponent::Apply) => {
                    self.unapplied.push(entries);
                }
                ConsensusOutput::Commit(entries) => self.apply(entries),
                _ => {}
            }
        }
    }

    fn apply(&mut self, entries: Vec<raftpb::Entry>) {
        for entry in entries {
            let index = LogIndex(entry.index());
            if let Some(last) = self.applied.last() {
                assert_eq!(entry.index(), last.index() + 1, "no entry is left out");
            }
            if entry.r#type() == raftpb::EntryType::EntryConfChange {
                let change = raftpb::ConfChange::decode(entry.data()).expect("checked before");
                self.consensus
                    .input(ConsensusInput::ConfChanged { index, change });
            }
            self.applied.push(entry);
        }
        let last = self.applied.last().expect("batches are never empty");
        self.consensus
            .input(ConsensusInput::Applied(LogIndex(last.index())));
    }

    /// Makes all WAL appends so far durable.
    pub(super) fn sync(&mut self) {
        let Some(last) = self.unsynced.last().map(|append| append.ticket) else {
            return;
        };
        for append in self.unsynced.drain(..) {
            for entry in append.entries {
                self.durable.split_off(&entry.index());
                self.durable.insert(entry.index(), entry);
            }
            self.durable_state = append.hard_state.unwrap_or(self.durable_state);
        }
        self.input(ConsensusInput::Persisted(last));
    }

    /// Syncs the WAL until consensus appends nothing more.
    pub(super) fn sync_until_idle(&mut self) {
        while !self.unsynced.is_empty() {
            self.sync();
        }
    }
}
