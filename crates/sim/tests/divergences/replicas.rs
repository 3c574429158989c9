//! Members that apply one log and audit each other, without consensus or disks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvorum_member::apply::{Apply, ApplyEffect, ApplyInput, LocalIdentity};
use kvorum_member::backend::import::BackendMetadata;
use kvorum_member::cluster::{ClusterMember, Membership, MembershipChange};
use kvorum_member::divergence::{DigestResponse, DisputeOutcome, DivergenceAudit};
use kvorum_mvcc::Store;
use kvorum_proto::etcdserverpb::InternalRaftRequest;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::ids::{LogIndex, MemberId, Moment, RequestId};
use kvorum_proto::leasepb::Lease;
use kvorum_proto::mvccpb::KeyValue;
use kvorum_proto::raftpb::{Entry, EntryType};
use kvorum_sim::random::SimRng;
use prost::Message as _;

/// Virtual time between two rounds of digest comparison.
pub(crate) const ROUND: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(crate) enum EntryContent {
    Empty,
    Request(Box<Payload>),
    Membership(Box<MembershipChange>),
}

impl EntryContent {
    pub(crate) fn request(payload: Payload) -> Self {
        Self::Request(Box::new(payload))
    }

    pub(crate) fn membership(change: MembershipChange) -> Self {
        Self::Membership(Box::new(change))
    }
}

/// Corruption injected into a member's state while it is loaded.
#[derive(Clone, Copy)]
pub(crate) enum StateCorruption {
    None,
    /// Corrupts every stored put of the key `k` with this function.
    Key(fn(&mut KeyValue)),
    Metadata(fn(&mut BackendMetadata)),
}

pub(crate) struct Replica {
    pub(crate) apply: Apply,
    pub(crate) audit: DivergenceAudit,
    /// This member's copy of the log. An apply bug is simulated by an entry with other content under the same
    /// request ID.
    pub(crate) log: Vec<EntryContent>,
    /// Added to request IDs. Members that differ here have unrelated logs.
    pub(crate) request_id_offset: u64,
    /// Whether the member answers digest requests; false for an etcd member and for one that is down.
    pub(crate) has_digests: bool,
    pub(crate) findings: Vec<(DisputeOutcome, LogIndex)>,
}

pub(crate) fn member_id_at(node_index: usize) -> MemberId {
    MemberId(node_index as u64 + 1)
}

pub(crate) fn add_member_entry(node_index: usize, is_learner: bool) -> EntryContent {
    let urls = vec![format!("http://member-{node_index}")];
    EntryContent::membership(MembershipChange::Add(ClusterMember::new(
        member_id_at(node_index),
        urls,
        is_learner,
    )))
}

impl Replica {
    /// Applies up to `count` more entries of the member's log as one batch.
    pub(crate) fn apply_entries(&mut self, count: usize) {
        let applied = self.apply.applied_index().0;
        let steps = (applied + 1..).zip(&self.log[applied as usize..]);
        let entries = steps
            .take(count)
            .map(|(index, step)| self.build_entry(index, step));
        let entries = entries.collect();
        self.apply.input(ApplyInput::Committed(entries));
        self.apply.input(ApplyInput::CompactStep { records_max: 3 });
        while let Some(effect) = self.apply.take_effect() {
            assert!(!matches!(effect, ApplyEffect::Stop(_)), "{effect:?}");
        }
    }

    pub(crate) fn build_entry(&self, index: u64, step: &EntryContent) -> Entry {
        // Members take turns in proposing, and only the proposer computes the reply.
        let id = ((1 + index % 3) << 48) + self.request_id_offset + index;
        let (kind, data) = match step {
            EntryContent::Empty => (EntryType::EntryNormal, Vec::new()),
            EntryContent::Request(payload) => {
                let (header, payload) = (None, Some(Payload::clone(payload)));
                let request = InternalRaftRequest {
                    header,
                    id,
                    payload,
                };
                (EntryType::EntryNormal, request.encode_to_vec())
            }
            EntryContent::Membership(change) => {
                let change = change.to_wire(id, &Membership::new());
                (EntryType::EntryConfChange, change.encode_to_vec())
            }
        };
        Entry {
            r#type: Some(kind as i32),
            term: Some(2),
            index: Some(index),
            data: Some(data.into()),
        }
    }

    /// Returns the member's state as if reloaded from a database file, with `damage` applied.
    pub(crate) fn reload_state(&self, local: LocalIdentity, damage: StateCorruption) -> Apply {
        let view = self.apply.read_view();
        let leases = self.apply.grants().iter().map(|(id, grant)| Lease {
            id: id.0,
            ttl: grant.ttl_seconds,
            remaining_ttl: grant.remaining_seconds,
        });
        let mut imported = BackendMetadata {
            applied: view.applied,
            term: view.term,
            leases: leases.collect(),
            cluster: (*view.cluster).clone(),
            ..BackendMetadata::default()
        };
        if let StateCorruption::Metadata(change) = damage {
            change(&mut imported);
        }
        let mut store = Store::new();
        for record in view.keys.records() {
            let record = record.expect("in-memory records are readable");
            let mut pair = record.to_key_value();
            if let (StateCorruption::Key(change), b"k") = (damage, record.key()) {
                change(&mut pair);
            }
            let at = record.mod_revision();
            let taken = store.import_record(at, record.is_tombstone(), &pair);
            taken.expect("a valid record");
        }
        if store.compact(view.keys.compact_revision()).is_ok() {
            while store.compact_step(100).expect("undamaged").pending {}
        }
        Apply::restore(local, imported, store, Vec::new())
    }

    pub(crate) fn restart(&mut self, damage: StateCorruption) {
        self.apply = self.reload_state(self.apply.local_identity(), damage);
        self.audit = DivergenceAudit::new(self.apply.local_identity().member);
    }

    fn outvoted_at(&self) -> Option<LogIndex> {
        let found = self
            .findings
            .iter()
            .find(|it| it.0 == DisputeOutcome::Outvoted);
        found.map(|(_, index)| *index)
    }
}

pub(crate) struct ReplicaSet {
    pub(crate) members: Vec<Replica>,
    pub(crate) random: SimRng,
    now: Moment,
}

impl ReplicaSet {
    pub(crate) fn new(voters: usize, learners: usize, seed: u64) -> Self {
        let places = 0..voters + learners;
        let log: Vec<_> = places
            .clone()
            .map(|it| add_member_entry(it, it >= voters))
            .collect();
        let replica = |member: MemberId| Replica {
            apply: Apply::new(LocalIdentity {
                member,
                first_request: RequestId(member.0 << 48),
            }),
            audit: DivergenceAudit::new(member),
            log: log.clone(),
            request_id_offset: 0,
            has_digests: true,
            findings: Vec::new(),
        };
        Self {
            members: places.map(member_id_at).map(replica).collect(),
            random: SimRng::new(seed),
            now: Moment::default(),
        }
    }

    pub(crate) fn commit(&mut self, step: &EntryContent) -> LogIndex {
        self.commit_with_divergence(step, &[], step)
    }

    /// Commits `step`, which the members in `faulty` apply as `instead`.
    pub(crate) fn commit_with_divergence(
        &mut self,
        step: &EntryContent,
        faulty: &[usize],
        instead: &EntryContent,
    ) -> LogIndex {
        for (node_index, member) in self.members.iter_mut().enumerate() {
            let step = if faulty.contains(&node_index) {
                instead
            } else {
                step
            };
            member.log.push(step.clone());
        }
        LogIndex(self.members[0].log.len() as u64)
    }

    /// Lets each member apply a random part of its backlog, and runs a round in which some responses are lost.
    pub(crate) fn run_lossy_audit_round(&mut self) {
        for member in &mut self.members {
            member.apply_entries(self.random.below(60) as usize);
        }
        self.run_audit_round(10);
    }

    /// Lets all members catch up, and runs audit rounds without message loss.
    pub(crate) fn catch_up_and_audit_for(&mut self, time: Duration) {
        for member in &mut self.members {
            member.apply_entries(usize::MAX);
        }
        let end = self.now + time;
        while self.now < end {
            self.run_audit_round(0);
        }
    }

    fn run_audit_round(&mut self, loss_percent: u64) {
        self.now = self.now + ROUND;
        for node_index in 0..self.members.len() {
            let member = &self.members[node_index];
            if member.has_digests && member.outvoted_at().is_none() {
                self.audit_peers(node_index, loss_percent);
            }
        }
    }

    fn audit_peers(&mut self, node_index: usize, loss_percent: u64) {
        let Replica { apply, audit, .. } = &mut self.members[node_index];
        let mut requests = audit.begin_round(apply.digest_history(), &apply.cluster().membership);
        while let Some((peer, span)) = requests.pop() {
            let other = self.members.get(peer.0 as usize - 1);
            let answer = match other.filter(|other| other.has_digests) {
                Some(other) if other.outvoted_at().is_some() => Some(DigestResponse::Diverged),
                Some(other) => other
                    .apply
                    .digest_history()
                    .digest_of_retained_entries(span)
                    .map(DigestResponse::Digest),
                None => None,
            };
            if let Some(answer) = answer.filter(|_| !self.random.chance(loss_percent, 100)) {
                let Replica { apply, audit, .. } = &mut self.members[node_index];
                let next = audit.on_response(apply.digest_history(), peer, answer);
                requests.extend(next.map(|span| (peer, span)));
            }
        }
        let Replica {
            apply,
            audit,
            findings,
            ..
        } = &mut self.members[node_index];
        let found = audit.end_round(
            apply.digest_history(),
            &apply.cluster().membership,
            self.now,
        );
        findings.extend(found.map(|(finding, dispute)| (finding, dispute.index)));
    }

    /// The members whose digest the majority contradicted, each with the log index.
    pub(crate) fn outvoted_members(&self) -> BTreeMap<usize, LogIndex> {
        let members = self.members.iter().enumerate();
        members
            .filter_map(|(node_index, it)| Some((node_index, it.outvoted_at()?)))
            .collect()
    }

    /// The members that have reported this outcome of a digest mismatch.
    pub(crate) fn members_reporting(&self, finding: &DisputeOutcome) -> BTreeSet<usize> {
        let reports = |node_index: &usize| {
            self.members[*node_index]
                .findings
                .iter()
                .any(|it| it.0 == *finding)
        };
        (0..self.members.len()).filter(reports).collect()
    }
}
