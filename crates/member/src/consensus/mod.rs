//! Raft consensus: orders and commits log entries.
//!
//! [`Consensus`] wraps raft-rs, which is not visible outside this module. Like the other state machines it
//! has no clock, threads or randomness. Time arrives as ticks, and the random election timeouts of raft-rs
//! are overridden with a function of seed, member and term.
//!
//! # Ordering
//!
//! New entries are emitted as [`ConsensusOutput::Append`] with increasing [`AppendTicket`]s. On [`ConsensusInput::Persisted`] the
//! local copy counts towards the quorum, and votes and acknowledgements are sent. Committed entries
//! are emitted as [`ConsensusOutput::Commit`], also before they are durable here; see `driver::delivery`. Apply reports its progress with
//! [`ConsensusInput::Applied`].
//!
//! ```text
//! Propose ─► Append(ticket) ─► Persisted(ticket) on a quorum ─► Commit(entries) ─► Applied(index)
//! Read    ─► one ReadIndex round for all pending reads ─► ReadReady(tokens, index)
//! Snapshot ─► AppendSnapshot(ticket) ─► Persisted(ticket) ─► Install(index) ─► Applied(index)
//! ```
//!
//! A leader sends its messages in parallel with its own disk write. A follower waits for the disk, except for
//! forwarded requests, heartbeat responses and pre-votes. A membership change is delivered only once its commit index
//! is durable too; see `driver::committed_changes`.
//!
//! # Queued requests
//!
//! raft-rs silently drops proposals when there is no leader or during a leadership transfer, and read index
//! requests before the leader's first commit in its term. We queue both instead, and reject them when the
//! queue is full or the request times out. The leader's own proposals ([`ConsensusInput::ProposeAsLeader`]) are valid only in
//! its current term.
//!
//! # Leader failure
//!
//! When the leader's connections close ([`ConsensusInput::PeerDisconnected`]), the others start pre-votes one at a time without
//! waiting for the election timeout; see `fast_election`. A leader that loses its quorum steps down, and one
//! whose disk hangs (`disk_health`), whose link is saturated (`link_health`), that is full (`shortage`) or that is about to be removed hands over. `leader_priority` moves the leadership to a preferred member.
//! `submitted` reports the proposals that were lost with a leader.
//!
//! # Invariants
//!
//! * applied ≤ delivered ≤ committed ≤ last index
//! * persisted ≤ last index; trimmed ≤ applied and trimmed ≤ persisted, except while a snapshot is installed
//! * tickets increase by one; a message that depends on a ticket is sent only once that is durable
//! * every message that is sent meets the rules that `convert` has for received ones
//! * a read context is never reused, even across restarts (it contains the boot nonce)

mod append_merging;
mod archive;
mod bootstrap;
mod commit_queue;
mod convert;
mod disk_health;
mod driver;
mod fast_election;
mod first_start;
pub mod fuzzing;
mod leader_priority;
mod link_health;
mod link_probe;
mod log_comparison;
mod memory;
mod notice;
mod old_copy;
mod pending_appends;
mod raft_logger;
mod reads;
mod refusals;
mod replicas;
mod retention;
mod round_pacing;
mod shortage;
mod submitted;
#[cfg(test)]
mod tests;
mod wal_feed;

use bytes::Bytes;
use kvorum_proto::ids::{LogIndex, MemberId, RequestId, Term};
use kvorum_proto::{raftpb, walpb};
use kvorum_storage::wal::{AppendTicket, WalAppend, WalBatch, WalRead};

use crate::history::{HistoryRecord, HistoryStamp};

pub use crate::condition::{PeerProgress, Resource};
pub use bootstrap::{InitialMember, RaftRestoreError, initial_entries};
pub use convert::ConvertError;
pub(crate) use convert::check_snapshot_message;
pub use driver::Consensus;
pub(crate) use first_start::FOUNDING_TERM;
pub use first_start::StartStatusAtPeer;
pub use leader_priority::LEADER_PRIORITY_DEFAULT;
pub use link_probe::is_link_probe;
pub use log_comparison::HistoryCheck;
pub use reads::FollowerTerm;
pub use round_pacing::RoundPacer;
pub use shortage::{Shortage, ShortageNotice, Stance, StoreFootprint};

/// Proposals are rejected while more than this many committed entries wait for apply.
/// Source: etcd 3.7.1 `server/etcdserver/v3_server.go`, `maxGapBetweenApplyAndCommitIndex`, which also counts
/// only entries passed to apply (`server.go`, `updateCommittedIndex`).
pub const PENDING_APPLY_ENTRIES_MAX: u64 = 5_000;

/// The apply backlog, in entries, above which proposals forwarded by a follower are refused. The
/// follower has already enforced its own limit; etcd has none here.
pub const FORWARDED_PENDING_APPLY_ENTRIES_MAX: u64 = 50_000;

/// The default limit on the entry bytes in one Raft message.
/// Source: etcd 3.7.1 `server/etcdserver/raft.go`, `maxSizePerMsg`.
pub const MESSAGE_BYTES_MAX: u64 = 1024 * 1024;

/// Maximum number of in-flight append messages per follower. One whose disk stalls acknowledges none, and serves its
/// clients only for as long as appends keep coming. etcd's 512 would last a tenth of a second under load.
pub const MESSAGES_IN_FLIGHT_MAX: usize = 4096;

/// The default limit on the bytes in those messages. With a round trip of 100 ms, it allows 330 MB/s.
pub const IN_FLIGHT_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// The default limit on the bytes between proposal and apply. Committed entries count too, or
/// overload would build a backlog in which every request times out.
pub const UNAPPLIED_BYTES_MAX: u64 = 512 * 1024 * 1024;

/// Maximum number of proposals queued while there is no leader.
pub const HELD_PROPOSALS_MAX: usize = 10_000;

/// Maximum bytes of proposals queued while there is no leader.
pub const HELD_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Maximum bytes of entries delivered to apply but not yet applied.
pub const APPLY_CREDIT_BYTES: u64 = 32 * 1024 * 1024;

/// The default number of applied entries that stay in memory even if no follower lacks them.
/// Source: etcd 3.7.1 `server/etcdserver/server.go`, `DefaultSnapshotCatchUpEntries`.
pub const CATCH_UP_ENTRIES: u64 = 5_000;

/// The default limit on applied entries kept in memory for slow followers; a follower further behind is served from the
/// WAL. etcd limits only their number, which can mean gigabytes with large values.
pub const CATCH_UP_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// The limit on applied entries kept in memory in a single-member cluster, where only a new member needs
/// them.
pub const CATCH_UP_BYTES_ALONE: u64 = 8 * 1024 * 1024;

/// Maximum number of reads waiting for a read index.
pub const READS_WAITING_MAX: usize = 262_144;

/// Says whom a read of the WAL is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogReadTicket {
    follower: MemberId,
    term: Term,
    first: LogIndex,
}

/// The outcome of a read of the WAL.
#[derive(Clone, Debug, PartialEq)]
pub struct LogReadResult {
    /// That of the request.
    pub ticket: LogReadTicket,
    /// The entries, or the reason why there are none. A failure does not stop the member.
    pub batch: Result<WalBatch, String>,
}

/// A member's Raft configuration.
#[derive(Clone, Debug)]
pub struct RaftConfig {
    /// The local member's ID; never 0.
    pub member: MemberId,
    /// Seeds the election timeouts, together with member ID and term.
    pub seed: u64,
    /// A nonce unique to each start of this member. Part of every read index request.
    pub boot_nonce: u64,
    /// Ticks between heartbeats of a leader; at least 1.
    pub heartbeat_ticks: usize,
    /// Ticks without a leader before a member campaigns (up to twice as many); above
    /// `heartbeat_ticks`.
    pub election_ticks: usize,
    /// Ask for votes without raising the term first (`--pre-vote`).
    pub pre_vote: bool,
    /// Number of applied entries between trims of the in-memory log (`--snapshot-count`).
    pub snapshot_count: u64,
    /// How many applied entries stay in memory for slow followers.
    pub catch_up_entries: u64,
    /// The size limit for applied entries kept for slow followers; see [`CATCH_UP_BYTES_MAX`] and
    /// [`CATCH_UP_BYTES_ALONE`].
    pub catch_up_bytes_max: u64,
    /// Whether a leader keeps more than `catch_up_entries` for a follower that does not respond.
    pub keeps_log_for_absent: bool,
    /// Proposals are rejected beyond this many bytes between proposal and apply.
    pub unapplied_bytes_max: u64,
    /// How long a WAL write may take before a leader hands over (`--kvorum-disk-timeout`); 0 for no limit.
    pub disk_timeout_ticks: u64,
    /// Maximum bytes of entries delivered to apply but not yet applied.
    pub apply_credit_bytes: u64,
    /// Maximum entry bytes per Raft message. A single entry may exceed it.
    pub message_bytes_max: u64,
    /// No further message goes to a follower while this many bytes are unacknowledged, and apply runs ahead of this
    /// member's own disk by no more.
    pub in_flight_bytes_max: u64,
    /// How long a proposal or read stays queued without a leader.
    pub request_timeout_ticks: u64,
    /// Acknowledged writes may be lost on power failure (`--unsafe-no-fsync`).
    pub unsafe_disk: bool,
    /// As a learner, this member is a read replica (`--kvorum-serve-as-learner`).
    pub serves_as_learner: bool,
    /// Found a cluster only while all founders are present and empty (`--kvorum-require-all-founders`).
    pub requires_all_founders: bool,
    /// The healthy voter with the highest priority leads; 0 only if no other can (`--kvorum-leader-priority`).
    pub leader_priority: u64,
}

impl RaftConfig {
    /// etcd's defaults for the member, with ticks of 100 ms.
    pub fn new(member: MemberId, seed: u64, boot_nonce: u64) -> Self {
        RaftConfig {
            member,
            seed,
            boot_nonce,
            heartbeat_ticks: 1,
            election_ticks: 10,
            pre_vote: true,
            snapshot_count: 10_000,
            catch_up_entries: CATCH_UP_ENTRIES,
            catch_up_bytes_max: CATCH_UP_BYTES_MAX,
            keeps_log_for_absent: true,
            unapplied_bytes_max: UNAPPLIED_BYTES_MAX,
            disk_timeout_ticks: 5,
            apply_credit_bytes: APPLY_CREDIT_BYTES,
            message_bytes_max: MESSAGE_BYTES_MAX,
            in_flight_bytes_max: IN_FLIGHT_BYTES_MAX,
            request_timeout_ticks: 70,
            unsafe_disk: false,
            serves_as_learner: false,
            requires_all_founders: false,
            leader_priority: LEADER_PRIORITY_DEFAULT,
        }
    }
}

/// A request to be appended to the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// The request ID; 0 if no client is waiting.
    pub id: RequestId,
    /// An encoded `InternalRaftRequest`.
    pub data: Bytes,
}

/// Identifies a pending read. Chosen by the caller, and unique among pending reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadToken(pub u64);

/// An input to [`Consensus`].
#[derive(Clone, Debug, PartialEq)]
pub enum ConsensusInput {
    /// The outcome of a [`ConsensusOutput::ReadLog`].
    LogRead(Box<LogReadResult>),
    /// One heartbeat interval has passed.
    Tick,
    /// Proposes requests, in this order.
    Propose(Vec<Proposal>),
    /// An internal proposal of the leader. It is appended in the current term or dropped, never forwarded: it
    /// may be wrong under another leader.
    ProposeAsLeader(Bytes),
    /// Proposes a membership change. Its ID is the request ID.
    ProposeConfChange(raftpb::ConfChange),
    /// Requests a read index.
    Read(ReadToken),
    /// All WAL appends up to this ticket are durable.
    Persisted(AppendTicket),
    /// All log entries up to this index are applied.
    Applied(LogIndex),
    /// A checkpoint is durable. [`ConsensusOutput::AppendSnapshot`] records it in the WAL, after all entries that it
    /// covers.
    Checkpointed(walpb::Snapshot),
    /// A membership change was applied, or rejected if the node ID is 0. Precedes the `Applied` that covers
    /// it.
    ConfChanged {
        /// The log index of the configuration change.
        index: LogIndex,
        /// The Raft configuration change.
        change: raftpb::ConfChange,
    },
    /// A peer's message, other than a snapshot.
    Message(Box<raftpb::Message>),
    /// The message of a completely received snapshot. Results in [`ConsensusOutput::Install`] or
    /// [`ConsensusOutput::SnapshotRefused`].
    Snapshot(Box<raftpb::Message>),
    /// A message to this peer was dropped, or its connection is down.
    Unreachable(MemberId),
    /// The `MsgProp` with this context was never sent, because the queue to the leader was full.
    NotForwarded(Bytes),
    /// The outcome of a [`ConsensusOutput::SendSnapshot`].
    SnapshotSent {
        /// Identifies the snapshot.
        number: SnapshotNumber,
        /// Whether the peer received the whole snapshot.
        received: bool,
    },
    /// This peer has closed all its connections. If it is the leader, it has probably died and a fast
    /// election starts.
    PeerDisconnected(MemberId),
    /// A peer with this history says that this member was removed. Results in [`ConsensusOutput::Removed`], unless
    /// the histories are unrelated.
    Removed(MemberId, HistoryStamp),
    /// The peers are connected, or have had enough time to connect. If no leader is known, most of the first
    /// election timeout counts as elapsed (`--initial-election-tick-advance`).
    /// Source: etcd 3.7.1 `server/etcdserver/server.go`, `adjustTicks`.
    AdvanceElection,
    /// Asks for an entry that changes nothing.
    AdvanceLog,
    /// Transfers leadership to the given member.
    TransferLeader(MemberId),
    /// Starts an election now, without waiting for the election timeout.
    Campaign,
    /// Whether this peer lists the local member as started; see [`Consensus::require_peer_records`].
    PeerRecord(MemberId, StartStatusAtPeer),
    /// A resource of this member is short, or has room again. Repeat it when the measurement changes.
    Shortage(Resource, Option<Shortage>),
    /// The member has refused a snapshot, because it lacks this resource.
    NoRoomForSnapshot(Resource),
    /// A peer is short.
    PeerShortage(MemberId, ShortageNotice),
    /// The result of comparing logs with a peer; see [`Consensus::require_history_check`].
    History(HistoryCheck),
}

/// Ways in which the data directory can differ from what the cluster expects. The member may have lost votes
/// and acknowledged entries, so it must not vote again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DataDirMismatch {
    /// A peer lists this member as started, but its log has only the founding entries.
    #[error(
        "this member has already been bootstrapped: its data directory was lost, or restored from a snapshot while the cluster runs"
    )]
    Lost,
    /// The log lacks entries that this member has acknowledged to the leader.
    #[error(
        "this data directory is an old copy or has lost writes: this member has acknowledged \
         entries up to {acknowledged} but its log ends at {last}"
    )]
    Outdated {
        /// This member has acknowledged log entries up to at least this index.
        acknowledged: u64,
        /// The last index in this member's log.
        last: u64,
        /// Whether the leader is known to have this member's history. If not, this may be the only good copy.
        is_same_history: bool,
    },
    /// The state was restored from a snapshot, and the cluster was not.
    #[error(
        "this data directory was restored from a snapshot, and the running cluster was not: their data differs"
    )]
    Restored,
    /// The leader's log contradicts a locally committed entry.
    #[error(
        "this data directory and the cluster have different histories from entry {index} on, \
         perhaps because other members were restored from a snapshot"
    )]
    OtherHistory {
        /// The first log index known to differ from the leader's log.
        index: u64,
    },
    /// A working cluster with another history claims this member's ID.
    #[error(
        "this data directory and the cluster have different histories ({own} here, {theirs} there), because \
         one of them was founded again, restored or recovered"
    )]
    OtherCluster {
        /// This member's history.
        own: HistoryStamp,
        /// That of the cluster.
        theirs: HistoryStamp,
    },
    /// Another process runs as this member.
    #[error(
        "this data directory is a copy: the member that it belongs to is running at its own peer URL; empty \
         the directory, and add this host as a new member"
    )]
    Cloned,
}

/// The WAL record for a checkpoint or a received snapshot.
#[derive(Clone, Debug, PartialEq)]
pub struct SnapshotRecord {
    /// Identifies the WAL write in [`ConsensusInput::Persisted`].
    pub ticket: AppendTicket,
    /// The WAL snapshot record, which supersedes all earlier entries.
    pub snapshot: walpb::Snapshot,
    /// A hard state whose commit index covers the snapshot record.
    pub hard_state: raftpb::HardState,
    /// Whether the snapshot came from the leader. If so, later entries are discarded too.
    pub received: bool,
}

/// An output of [`Consensus`].
#[derive(Clone, Debug, PartialEq)]
pub enum ConsensusOutput {
    /// Read these entries, and report them with [`ConsensusInput::LogRead`].
    ReadLog(Box<(LogReadTicket, WalRead)>),
    /// Append this to the WAL and report it with [`ConsensusInput::Persisted`].
    Append(WalAppend),
    /// Append the WAL record for a checkpoint or received snapshot. Shares its ticket sequence with
    /// [`ConsensusOutput::Append`].
    AppendSnapshot(SnapshotRecord),
    /// Committed entries to apply in order. Never empty.
    Commit(Vec<raftpb::Entry>),
    /// The WAL record of the snapshot at this index is durable: install the snapshot. Later commits continue
    /// from it.
    Install(LogIndex),
    /// The received snapshot at this index is not needed.
    SnapshotRefused(LogIndex),
    /// These linearizable reads may run once log entry `index` is applied.
    ReadReady {
        /// The tokens of the confirmed reads, in arrival order.
        tokens: Vec<ReadToken>,
        /// The read index that Raft confirmed for these reads.
        index: LogIndex,
    },
    /// A proposal was rejected: it did not enter the Raft log and never will.
    Refused {
        /// The ID of the rejected proposal.
        id: RequestId,
        /// Why the proposal was rejected.
        reason: RejectReason,
    },
    /// This proposal was probably lost with a former leader, but may still be committed.
    Abandoned(RequestId),
    /// A linearizable read failed to get a read index.
    ReadRefused {
        /// The token of the refused read.
        token: ReadToken,
        /// Why the read was refused.
        reason: RejectReason,
    },
    /// Send this Raft message to its recipient.
    Send(Box<raftpb::Message>),
    /// Send this message with a snapshot, because the peer needs trimmed entries. Replication to the peer
    /// pauses until [`ConsensusInput::SnapshotSent`].
    SendSnapshot(SnapshotNumber, Box<raftpb::Message>),
    /// The member has learned something about its history, which must be saved.
    SaveHistory(HistoryRecord),
    /// The member has learned of a start, its own or a peer's, and should remember that.
    SaveStartMarks(crate::history::StartMarks),
    /// A peer with another history was ignored. Repeated every few seconds for as long as that lasts.
    OtherHistory,
    /// Send this notice to all peers. It may be lost.
    Shortage(ShortageNotice),
    /// Term, leader or role changed.
    Leadership(Leadership),
    /// This member has left Raft because it was removed. No more outputs follow. Omitted if a [`ConsensusOutput::Commit`]
    /// that ends with the removal comes instead.
    Removed,
    /// An invariant broke; the process must stop.
    Stop(String),
    /// The process must stop and the member must be replaced. No more outputs follow.
    WrongDisk(DataDirMismatch),
}

/// Counts the snapshots that a member has sent since its start, from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotNumber(pub u64);

/// Reasons a proposal or read is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejectReason {
    /// The member is overloaded.
    TooManyRequests,
    /// The member has stepped aside.
    SteppedAside,
    /// The request timed out waiting for a leader.
    NoLeader,
    /// This member is not in the cluster any more.
    Removed,
    /// The membership change is invalid.
    Malformed,
}

/// A member's Raft role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RaftRole {
    /// Follows a leader, or waits for one.
    #[default]
    Follower,
    /// Requests pre-votes.
    PreCandidate,
    /// Requests votes.
    Candidate,
    /// The Raft leader, which replicates its log to the peers.
    Leader,
}

/// This member's view of the current term and leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The current term.
    pub term: Term,
    /// The leader of the current term; 0 while unknown.
    pub leader: MemberId,
    /// This member's role.
    pub role: RaftRole,
    /// This member is the leader and has applied an entry of its own term, so all entries of earlier leaders
    /// are resolved.
    pub settled: bool,
    /// This member is a `settled` leader and the only voter. Every acknowledged write is applied here, so
    /// linearizable reads can use the published view without a read index.
    ///
    /// Cleared when a change that adds a voter is applied, before any message is sent to that voter. Reads
    /// that started earlier remain valid: they are concurrent with anything the larger cluster commits.
    /// Likewise cleared before a read replica is confirmed, for the rest of the term, and while a membership change
    /// that may promote a learner is in the log but not yet applied.
    pub alone: bool,
}

/// Raft's state, for status responses and metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftStatus {
    /// The term, leader and role.
    pub leadership: Leadership,
    /// The last index that was dropped from memory. A follower that lacks it needs a snapshot.
    pub trimmed: LogIndex,
    /// The last index in the log.
    pub last: LogIndex,
    /// The last log index that is durable on the local disk.
    pub persisted: LogIndex,
    /// The last index known to be committed.
    pub committed: LogIndex,
    /// The last index applied.
    pub applied: LogIndex,
    /// Number of queued or uncommitted proposals.
    pub proposals_pending: u64,
}
