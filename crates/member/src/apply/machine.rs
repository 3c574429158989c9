//! The apply state machine, which turns committed entries into effects.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use kvorum_mvcc::{DbSize, PREFETCH_KEYS_MAX, SegmentCounts, StoreCounters};
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::{InternalRaftRequest, Request};
use kvorum_proto::ids::{LeaseId, LogIndex, MemberId, RequestId, Term};
use kvorum_proto::raftpb::{self, EntryType};
use kvorum_storage::checkpoint::ListedSegment;
use prost::Message as _;

use super::compaction::{self, PendingCompactions};
use super::entry_digest::EntrySubject;
use super::journal::{Journal, JournalEntry};
use super::learner_limit::LearnerLimit;
use super::no_response::NoResponse;
use super::prefetch::prefetch_keys;
use super::recorder::EntryRecorder;
use super::reply_budget::ReplyBudget;
use super::request_cost::apply_cost;
use super::response::RangeResult;
use super::sliced_write::SlicedWrite;
use super::state::ReplicatedState;
use super::{
    ApplyEffect, ApplyResponse, ClusterState, ReadView, RequestError, StateDigest, alarm, auth,
    cluster, delete_range, lease, put, txn, v2,
};
use crate::auth::{Principal, TokenChange};
use crate::consensus::ReadToken;
use crate::divergence::DigestHistory;
use crate::lease::LeaseTable;
use crate::spare::{ReusableTxn, ReusableVec};
use crate::stop::FatalError;

/// An input to [`Apply`].
#[derive(Debug)]
pub enum ApplyInput {
    /// Committed entries, contiguous with the last applied one.
    Committed(Vec<raftpb::Entry>),
    /// Continues with the committed entries; see [`Apply::has_next_slice`].
    NextSlice,
    /// These linearizable reads may run once log entry `index` is applied.
    ReadAt {
        /// The tokens of the waiting reads.
        tokens: Vec<ReadToken>,
        /// The read index that Raft confirmed for these reads.
        index: LogIndex,
    },
    /// Replaces the state with a newer snapshot from the leader. Pending reads are kept; proposals covered by
    /// the snapshot get no reply.
    InstallSnapshot(Box<Apply>),
    /// Removes a bounded number of compacted records.
    CompactStep {
        /// Maximum number of records that the compaction step visits; 0 counts as 1.
        records_max: usize,
    },
    /// Shrinks the reported database size to the size in use. Does not affect replicated state.
    Defragment,
}

/// Identifies this member and its proposals. Influences only local outputs, never the replicated state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalIdentity {
    /// The local member's ID.
    pub member: MemberId,
    /// The first request ID since startup. IDs count up from it; the top [`MEMBER_BITS`] bits identify the
    /// member.
    pub first_request: RequestId,
}

/// Number of high bits of a request ID that identify the member.
pub const MEMBER_BITS: u32 = 16;

const UNKNOWN_REQUEST: &str = "the request type is unknown to this release";

/// The first byte of a transaction's entry: the tag of the length-delimited field 6 of `InternalRaftRequest`.
const TXN_TAG: u8 = 6 << 3 | 2;

impl LocalIdentity {
    /// Whether this process proposed the request, so that a client may be waiting for it.
    pub fn is_own_proposal(&self, id: RequestId) -> bool {
        let member = |id: RequestId| id.0 >> (u64::BITS - MEMBER_BITS);
        // A lower ID of this member was proposed before its restart, and that client is gone.
        member(id) == member(self.first_request) && id >= self.first_request
    }
}

/// What remains to be known about a log entry once its request is decoded.
#[derive(Clone, Copy, Debug)]
struct EntryInfo {
    id: RequestId,
    term: Term,
    subject: EntrySubject,
}

/// An entry that is being applied in slices.
#[derive(Debug)]
struct SlicedEntry {
    info: EntryInfo,
    write: SlicedWrite,
    view_before: ReadView,
}

/// Applies committed entries to the replicated state.
#[derive(Debug)]
pub struct Apply {
    pub(super) local: LocalIdentity,
    pub(super) state: ReplicatedState,
    /// The segment files that the replicated state was restored from.
    pub(super) files: Vec<ListedSegment>,
    /// The entries of the current batch that have not been started.
    batch: std::vec::IntoIter<raftpb::Entry>,
    sliced: Option<Box<SlicedEntry>>,
    recorder: EntryRecorder,
    slice_cost_max: usize,
    slice_cost_spent: usize,
    slices_end_at_sealed_runs: bool,
    /// Linearizable reads whose read index is not applied yet.
    reads: BTreeMap<LogIndex, Vec<ReadToken>>,
    pub(super) compactions: PendingCompactions,
    pub(crate) journal: Journal,
    pub(crate) learner_limit: LearnerLimit,
    /// Set after a log entry or snapshot could not be applied; further inputs are ignored.
    stopped: bool,
    pub(super) effects: VecDeque<ApplyEffect>,
    /// Buffers reused across batches of log entries, to avoid allocations.
    spare_effects: ReusableVec<ApplyEffect>,
    spare_txn: ReusableTxn,
}

impl Apply {
    /// Creates a state machine with no entries applied.
    pub fn new(local: LocalIdentity) -> Self {
        Self {
            local,
            state: ReplicatedState::default(),
            files: Vec::new(),
            batch: Vec::new().into_iter(),
            sliced: None,
            recorder: EntryRecorder::default(),
            slice_cost_max: usize::MAX,
            slice_cost_spent: 0,
            slices_end_at_sealed_runs: false,
            reads: BTreeMap::new(),
            compactions: PendingCompactions::default(),
            journal: Journal::default(),
            learner_limit: LearnerLimit::default(),
            stopped: false,
            effects: VecDeque::new(),
            spare_effects: ReusableVec::default(),
            spare_txn: ReusableTxn::default(),
        }
    }

    /// Ends each slice after about this many keys visited or KiB read (at least one). Affects only timing, not the
    /// result. By default a batch is applied whole.
    pub fn set_slice_cost(&mut self, cost_max: usize) {
        self.slice_cost_max = cost_max.max(1);
    }

    /// Also ends a slice with the entry that seals a run, so that the caller can write it before the next one fills. The
    /// size of the entries is no measure for that: a put may copy a value that it does not carry.
    pub(crate) fn set_slices_end_at_sealed_runs(&mut self, is_enabled: bool) {
        self.slices_end_at_sealed_runs = is_enabled;
    }

    /// Whether the last batch is unfinished. [`ApplyInput::NextSlice`] must then come before further entries or a
    /// snapshot.
    pub fn has_next_slice(&self) -> bool {
        !self.stopped && (self.is_mid_entry() || self.batch.len() > 0)
    }

    /// Turns on [`ApplyEffect::Entries`].
    pub fn record_applied_entries(&mut self) {
        self.recorder.is_enabled = true;
    }

    /// Whether an entry is partly applied. Only [`ApplyInput::NextSlice`] may change the store then.
    pub fn is_mid_entry(&self) -> bool {
        self.sliced.is_some()
    }

    /// Feeds one input to the apply state machine.
    pub fn input(&mut self, input: ApplyInput) {
        if self.stopped {
            return;
        }
        let is_in_order = match input {
            ApplyInput::NextSlice | ApplyInput::ReadAt { .. } => true,
            ApplyInput::Committed(_) | ApplyInput::InstallSnapshot(_) => !self.has_next_slice(),
            ApplyInput::CompactStep { .. } | ApplyInput::Defragment => !self.is_mid_entry(),
        };
        assert!(
            is_in_order,
            "an input must not overtake the remaining slices"
        );
        match input {
            ApplyInput::Committed(entries) => {
                self.batch = entries.into_iter();
                self.apply_slice();
            }
            ApplyInput::NextSlice => self.apply_slice(),
            ApplyInput::ReadAt { tokens, index } => {
                if index <= self.state.applied {
                    self.effects.push_back(ApplyEffect::ReadReady(tokens));
                } else {
                    self.reads.entry(index).or_default().extend(tokens);
                }
            }
            ApplyInput::InstallSnapshot(state) => self.install_snapshot(*state),
            ApplyInput::CompactStep { records_max } => {
                match self.compactions.compact_step(&mut self.state, records_max) {
                    Ok(effects) => self.effects.extend(effects),
                    Err(damage) => self.stop_with_fatal_error(damage),
                }
            }
            ApplyInput::Defragment => {
                self.state.store.defragment();
                self.effects
                    .push_back(ApplyEffect::Published(self.state.read_view().into()));
            }
        }
    }

    /// Takes the next effect of the apply state machine, if any.
    pub fn take_effect(&mut self) -> Option<ApplyEffect> {
        self.effects.pop_front()
    }

    /// The state for readers, as of the last entry applied.
    pub fn read_view(&self) -> ReadView {
        match &self.sliced {
            Some(entry) => entry.view_before.clone(),
            None => self.state.read_view(),
        }
    }

    /// The replicated state other than keys and leases.
    pub fn cluster(&self) -> &ClusterState {
        self.state.cluster()
    }

    /// The leases as of the last entry applied. As in etcd, their attached keys follow a partly applied entry.
    pub fn grants(&self) -> &LeaseTable {
        &self.state.grants
    }

    /// The index of the last applied log entry; 0 before the first.
    pub fn applied_index(&self) -> LogIndex {
        self.state.applied
    }

    /// What the entries did that were applied since [`Core::clear_journal`](crate::core::Core::clear_journal).
    pub fn journal(&self) -> &[JournalEntry] {
        self.journal.finished()
    }

    /// The database size in bytes: total and in use.
    pub fn store_sizes(&self) -> DbSize {
        self.state.store.view().sizes()
    }

    /// The store's operation counters.
    pub fn store_counters(&self) -> StoreCounters {
        self.state.store.counters()
    }

    /// Statistics about the store's segments.
    pub fn segment_counts(&self) -> SegmentCounts {
        self.state.store.segment_counts()
    }

    /// Whether [`ApplyInput::CompactStep`] can remove compacted history now.
    pub fn compaction_pending(&self) -> bool {
        self.compactions.pending && !self.is_mid_entry()
    }

    /// The digests of the most recently applied entries.
    pub fn digest_history(&self) -> &DigestHistory {
        &self.state.digest_history
    }

    /// Hashes the replicated state in a full scan. For tests and the simulator.
    pub fn digest(&self) -> StateDigest {
        assert!(
            !self.is_mid_entry(),
            "a partly applied entry has no state digest"
        );
        self.state.digest()
    }

    /// Panics if an invariant is violated. Does a full scan; for tests and the simulator.
    pub fn check_invariants(&self) {
        self.state.check_invariants();
        let next = self.reads.keys().next();
        assert!(
            next.is_none_or(|index| *index > self.state.applied),
            "a read is still queued although its read index is already applied"
        );
    }

    fn install_snapshot(&mut self, new: Self) {
        // The snapshot has come from a peer, so this is an error and not an assertion.
        if new.state.applied <= self.state.applied {
            let (new, old) = (new.state.applied.0, self.state.applied.0);
            self.stop_with_fatal_error(format!(
                "cannot install the snapshot: its index {new} is not above applied index {old}"
            ));
            return;
        }
        // Log entries that the snapshot skips may have changed a password.
        if new.cluster().auth.status() != self.cluster().auth.status() {
            self.effects
                .push_back(ApplyEffect::Tokens(TokenChange::RevokeAll));
        }
        let counts = self.state.store.counters();
        // The counters feed metrics, which must not fall when the state is replaced.
        self.state = new.state;
        self.state.store.inherit_counters(counts);
        let compactions = std::mem::replace(&mut self.compactions, new.compactions);
        self.files = new.files;
        let leases = self.state.grants.to_restore_input();
        let revision = self.state.store.view().compact_revision();
        self.effects.extend([
            ApplyEffect::Published(self.state.read_view().into()),
            ApplyEffect::Lease(leases),
            ApplyEffect::MembershipChanged,
            ApplyEffect::AlarmsChanged,
            ApplyEffect::CompactionScheduled { revision },
        ]);
        // The snapshot has replaced the records that these compactions were waiting to remove.
        self.effects.extend(compactions.into_replies());
        self.release_reads_up_to_applied_index();
        self.effects
            .push_back(ApplyEffect::Applied(self.state.applied));
    }

    fn stop_with_fatal_error(&mut self, error: impl Into<FatalError>) {
        self.stopped = true;
        self.effects.push_back(ApplyEffect::Stop(error.into()));
    }

    fn apply_slice(&mut self) {
        let mut effects = self.spare_effects.take();
        let outcome = if let Some(mut entry) = self.sliced.take() {
            let cost_max = self.slice_cost_max;
            let Some(result) = entry
                .write
                .run_slice(&mut self.state, cost_max, &mut effects)
            else {
                self.sliced = Some(entry);
                // The entry is unfinished, so nothing is published: readers keep the view from before it.
                return self.spare_effects.put_back(effects);
            };
            // The slice ends with the entry, so that a series of large entries cannot starve checkpoints.
            self.finish_sliced_entry(&entry, result, &mut effects)
        } else {
            self.apply_whole_entries(&mut effects)
        };
        self.recorder.finish_entry(&self.state);
        if let Some(entries) = self.recorder.take_entries() {
            self.effects.push_back(ApplyEffect::Entries(entries));
        }
        // The view goes first, so that a client that has its reply or event can read what it has written.
        self.effects
            .push_back(ApplyEffect::Published(self.state.read_view().into()));
        self.effects.extend(effects.drain(..));
        self.spare_effects.put_back(effects);
        self.release_reads_up_to_applied_index();
        self.effects
            .push_back(ApplyEffect::Applied(self.state.applied));
        // The entries before the failed one were applied, so their effects are released before the member stops.
        if let Err((index, FatalError { cause, reason })) = outcome {
            let reason = format!("cannot apply log entry {index}: {reason}");
            self.stop_with_fatal_error(FatalError { cause, reason });
        }
    }

    /// Applies entries until the slice is spent or one needs slices of its own. That one has written nothing yet.
    /// An error has the index of its entry.
    fn apply_whole_entries(
        &mut self,
        effects: &mut Vec<ApplyEffect>,
    ) -> Result<(), (u64, FatalError)> {
        self.slice_cost_spent = 0;
        let mut paths = [None; PREFETCH_KEYS_MAX];
        for position in (0..PREFETCH_KEYS_MAX).cycle() {
            if position == 0 {
                paths = prefetch_keys(&self.state.store, self.batch.as_slice());
            }
            let Some(mut entry) = self.batch.next() else {
                break;
            };
            self.state.store.expect_key_at(paths[position]);
            let index = entry.index();
            self.empty_if_etcd_refuses(&mut entry, effects);
            self.recorder.begin_entry(&entry);
            self.apply_entry(entry, effects)
                .map_err(|reason| (index, reason))?;
            self.recorder.finish_entry(&self.state);
            if self.slice_cost_spent >= self.slice_cost_max
                || (self.slices_end_at_sealed_runs && self.state.store.has_jobs())
            {
                break;
            }
        }
        self.state.store.expect_key_at(None);
        Ok(())
    }

    fn finish_sliced_entry(
        &mut self,
        entry: &SlicedEntry,
        result: Result<ApplyResponse, RequestError>,
        effects: &mut Vec<ApplyEffect>,
    ) -> Result<(), (u64, FatalError)> {
        let (EntryInfo { id, term, subject }, index) = (entry.info, self.state.applied.0 + 1);
        self.emit_reply_if_own_proposal(id, result.map_err(NoResponse::from), effects)
            .map_err(|reason| (index, reason))?;
        self.journal.finish(id, effects);
        (self.state.applied, self.state.term) = (LogIndex(index), term);
        self.state
            .record_digest(id, subject, &[], &entry.write.checksums);
        Ok(())
    }

    /// Releases linearizable reads whose read index is applied. Their view must already be published.
    fn release_reads_up_to_applied_index(&mut self) {
        while let Some(first) = self.reads.first_entry() {
            if *first.key() > self.state.applied {
                break;
            }
            self.effects
                .push_back(ApplyEffect::ReadReady(first.remove()));
        }
    }

    fn apply_entry(
        &mut self,
        entry: raftpb::Entry,
        effects: &mut Vec<ApplyEffect>,
    ) -> Result<(), FatalError> {
        let (index, expected) = (entry.index(), self.state.applied.0 + 1);
        if index != expected {
            return Err(
                format!("committed entry is out of sequence, expected index {expected}").into(),
            );
        }
        self.journal.begin(LogIndex(index));
        let is_v2_write = self.state.cluster().legacy_v2.is_some()
            && v2::apply_to_legacy_store(&mut self.state, &entry);
        let kind = entry.r#type.unwrap_or_default();
        let (term, data) = (Term(entry.term()), entry.data.unwrap_or_default());
        let (mut subject, first_effect) = (EntrySubject::Empty, effects.len());
        let (id, result) = match EntryType::try_from(kind) {
            // A leader begins its term with an empty entry.
            Ok(EntryType::EntryNormal) if data.is_empty() || is_v2_write => (RequestId(0), None),
            Ok(EntryType::EntryNormal) => {
                let request = decode_request(data, &mut self.spare_txn)?;
                subject = EntrySubject::from_request(request.payload.as_ref(), &self.state);
                let in_header = || request.header.as_ref().map_or(0, |header| header.id);
                // An entry has two places for the ID, and the one in the header counts only if the other is empty.
                let id = RequestId(if request.id == 0 {
                    in_header()
                } else {
                    request.id
                });
                let principal = Principal::from_header(request.header.as_ref());
                let info = EntryInfo { id, term, subject };
                self.journal.note_request(request.payload.as_ref());
                let result = self.apply_request(info, principal, request.payload, effects);
                self.journal.note_user(request.header);
                if self.is_mid_entry() {
                    // The entry goes on in slices, and `finish_sliced_entry` does the rest.
                    return Ok(());
                }
                (id, Some(result))
            }
            Ok(EntryType::EntryConfChange) => {
                let change = raftpb::ConfChange::decode(data)
                    .map_err(|error| format!("cannot decode configuration change: {error}"))?;
                let id = RequestId(change.id());
                subject = EntrySubject::Member(MemberId(change.node_id()));
                self.journal.note_membership_change(&change);
                let local_id = self.local.member;
                (
                    id,
                    Some(cluster::apply_conf_change(
                        &mut self.state,
                        change,
                        local_id,
                        effects,
                    )),
                )
            }
            Ok(EntryType::EntryConfChangeV2) | Err(_) => {
                return Err(format!(
                    "raft entry type {kind} is not supported; only EntryNormal and \
                     EntryConfChange can be applied"
                )
                .into());
            }
        };
        if let Some(result) = result {
            self.emit_reply_if_own_proposal(id, result, effects)?;
        }
        self.journal.finish(id, &effects[first_effect..]);
        self.state.applied = LogIndex(index);
        self.state.term = term;
        self.state
            .record_digest(id, subject, &effects[first_effect..], &[]);
        Ok(())
    }

    fn emit_reply_if_own_proposal(
        &mut self,
        id: RequestId,
        result: Result<ApplyResponse, NoResponse>,
        effects: &mut Vec<ApplyEffect>,
    ) -> Result<(), FatalError> {
        let result = match result {
            Ok(response) => Ok(response),
            Err(NoResponse::Rejected(error)) => {
                self.journal.note_error(error);
                Err(error)
            }
            Err(NoResponse::Fatal(reason)) => return Err(reason),
            // The reply follows later: after the last slice, or when a physical compaction has ended.
            Err(NoResponse::Deferred) => return Ok(()),
        };
        // Every member applies the entry, but only the one that proposed it has a client.
        if self.local.is_own_proposal(id) {
            effects.push(ApplyEffect::Reply { id, result });
        }
        Ok(())
    }

    fn apply_request(
        &mut self,
        info: EntryInfo,
        principal: Principal<'_>,
        payload: Option<Payload>,
        effects: &mut Vec<ApplyEffect>,
    ) -> Result<ApplyResponse, NoResponse> {
        let payload = payload.ok_or_else(|| NoResponse::fatal(&UNKNOWN_REQUEST))?;
        alarm::check_alarms(&self.state.cluster().alarms, &payload)?;
        let access = self.state.cluster().auth.permission_checker(principal);
        // Permissions are checked at this point of the log, because they may have changed since the request was
        // proposed.
        access.check_request(&payload, Some(&self.state.grants))?;
        let (id, needs_reply) = (info.id, self.local.is_own_proposal(info.id));
        let mut reply = ReplyBudget::new(needs_reply, self.slice_cost_max);
        let cost = apply_cost(&self.state, &payload, self.slice_cost_max);
        self.slice_cost_spent += cost;
        if cost > self.slice_cost_max && SlicedWrite::supports(&payload) {
            self.sliced = Some(Box::new(SlicedEntry {
                info,
                write: SlicedWrite::new(payload, reply),
                view_before: self.state.read_view(),
            }));
            return Err(NoResponse::Deferred);
        }
        let state = &mut self.state;
        match payload {
            Payload::Range(request) => {
                let range = state.store.view().range(&request);
                Ok(ApplyResponse::Range(RangeResult {
                    revision: state.store.current_revision(),
                    reply: range.map_err(RequestError::from)?,
                }))
            }
            Payload::Put(request) => {
                let (put, events) =
                    state.with_write_txn(|writer| put::check_and_apply_put(writer, &request));
                assert!(
                    put.is_ok() || events.is_none(),
                    "a rejected put must not write"
                );
                effects.extend(events.map(ApplyEffect::Events));
                Ok(ApplyResponse::Put(put?))
            }
            Payload::DeleteRange(request) => {
                let (delete, events) = state.with_write_txn(|writer| {
                    delete_range::apply_delete_range(writer, &request, &mut reply)
                });
                self.slice_cost_spent += reply.spent;
                assert!(
                    delete.is_ok() || events.is_none(),
                    "a rejected delete must not write"
                );
                effects.extend(events.map(ApplyEffect::Events));
                Ok(ApplyResponse::DeleteRange(delete?))
            }
            Payload::Txn(request) => {
                let (txn, events) =
                    state.with_write_txn(|writer| txn::apply_txn(writer, &request, &mut reply));
                self.slice_cost_spent += reply.spent;
                self.spare_txn.put_back(request);
                effects.extend(events.map(ApplyEffect::Events));
                Ok(ApplyResponse::Txn(txn?))
            }
            Payload::Compaction(request) => {
                let response = compaction::apply_compaction(state, &request, effects)?;
                self.compactions.pending = true;
                // The client of a physical compaction waits until the records are gone, and its request must not time
                // out meanwhile.
                if request.physical && needs_reply {
                    self.compactions
                        .defer_response(request.revision, id, response);
                    effects.push(ApplyEffect::ReplyDeferred { id });
                    return Err(NoResponse::Deferred);
                }
                Ok(response)
            }
            Payload::LeaseGrant(request) => lease::grant(state, &request, effects),
            Payload::LeaseRevoke(request) => {
                Ok(lease::revoke(state, LeaseId(request.id), effects)?)
            }
            Payload::LeaseCheckpoint(request) => {
                lease::checkpoint_remaining_ttls(state, &request, effects)
            }
            Payload::Alarm(request) => Ok(alarm::apply_alarm(state, &request, effects)),
            Payload::AuthStatus(_) => Ok(ApplyResponse::AuthStatus {
                revision: state.store.current_revision(),
                status: state.cluster().auth.status(),
            }),
            Payload::ClusterMemberAttrSet(request) => {
                cluster::set_member_attributes(state, request, effects)
            }
            Payload::ClusterVersionSet(request) => {
                cluster::set_cluster_version(state, &request, effects)
            }
            Payload::DowngradeInfoSet(request) => Ok(cluster::set_downgrade(state, request)),
            Payload::DowngradeVersionTest(_) => Ok(cluster::empty_response(state)),
            Payload::V2(request) => v2::apply_v2_request(state, request, effects),
            payload => auth::apply_auth_request(state, payload, &mut self.effects),
        }
    }
}

/// etcd 3.5 and older log v2 requests without the `InternalRaftRequest` envelope. Those never decode as an
/// envelope, because a method name is not a valid message.
fn decode_request(data: Bytes, spare: &mut ReusableTxn) -> Result<InternalRaftRequest, String> {
    let mut request = InternalRaftRequest::default();
    if data.first() == Some(&TXN_TAG) {
        // `merge` appends to this empty transaction, reusing its allocations.
        request.payload = Some(Payload::Txn(spare.take()));
    }
    let Err(error) = request.merge(data.clone()) else {
        return Ok(request);
    };
    let request = Request::decode(data)
        .ok()
        .filter(|request| !request.method.is_empty());
    match request {
        Some(request) => Ok(InternalRaftRequest {
            header: None,
            id: request.id,
            payload: Some(Payload::V2(request)),
        }),
        None => Err(format!("cannot decode request in log entry: {error}")),
    }
}
