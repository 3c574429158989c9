//! The inputs and outputs of [`Core`](super::Core).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvorum_mvcc::{ReplacedRuns, watch};
use kvorum_proto::ids::{LeaseId, LogIndex, MemberId, RequestId};
use kvorum_proto::raftpb;
use kvorum_storage::wal::{self, JobId};

use crate::apply::{Apply, ApplyEffect, ApplyResponse, ReadView, RequestError};
use crate::backend::BackendExport;
use crate::checkpoint;
use crate::condition::Data;
use crate::consensus::{
    HistoryCheck, Leadership, LogReadResult, LogReadTicket, Proposal, ReadToken, Resource,
    Shortage, ShortageNotice, SnapshotNumber, StartStatusAtPeer,
};
use crate::history::HistoryStamp;
use crate::lease;
use crate::stop::FatalError;

/// An input to a member's state machines.
#[derive(Debug)]
pub enum CoreInput {
    /// One heartbeat interval has passed.
    Tick,
    /// Proposes requests, in this order.
    Propose(Vec<Proposal>),
    /// Proposes a membership change. Its id is that of the request that waits for it.
    ProposeConfChange(raftpb::ConfChange),
    /// A linearizable read. The highest bit of the token must be 0.
    Read(ReadToken),
    /// A WAL job ([`CoreOutput::Job`]) is done. A failed job is never reported: it stops the process.
    JobDone(JobId),
    /// The outcome of a [`CoreOutput::ReadLog`].
    LogRead(Box<LogReadResult>),
    /// A [`CoreOutput::StateJob`] is done.
    StateDone(Box<checkpoint::StateJobDone>),
    /// A client renews a lease. Answered by [`CoreOutput::Lease`].
    KeepAlive {
        /// Matches the keep-alive response to this request.
        token: lease::LeaseRequestToken,
        /// The lease to renew.
        id: LeaseId,
    },
    /// A follower's client renews a lease. Answered by [`CoreOutput::Lease`].
    ForwardedKeepAlive {
        /// Matches the keep-alive response to this request.
        token: lease::LeaseRequestToken,
        /// The lease to renew.
        id: LeaseId,
        /// May spare the leader its round to a quorum.
        follower: crate::consensus::FollowerTerm,
    },
    /// A client asks for the remaining TTL of a lease. Answered by [`CoreOutput::Lease`].
    TimeToLive {
        /// Matches the TTL response to this request.
        token: lease::LeaseRequestToken,
        /// The lease ID.
        id: LeaseId,
    },
    /// A message from a peer. Snapshots arrive as [`CoreInput::Snapshot`] instead.
    Message(Box<raftpb::Message>),
    /// A snapshot from the leader that is already verified and durable. Results in [`CoreOutput::SnapshotDone`].
    Snapshot {
        /// The message that announced the snapshot.
        message: Box<raftpb::Message>,
        /// The snapshot's replicated state, at the index in the Raft message.
        state: Box<Apply>,
    },
    /// A message to this peer was dropped, or its connection is down. Once per burst is enough.
    Unreachable(MemberId),
    /// The `MsgProp` with this context was never sent, because the queue to the leader was full.
    NotForwarded(Bytes),
    /// The shell took no inputs for this long, because it was waiting for the disk.
    Blocked(Duration),
    /// The outcome of a [`CoreOutput::SendSnapshot`].
    SnapshotSent {
        /// Identifies the snapshot.
        number: SnapshotNumber,
        /// Whether the peer confirmed receipt of the snapshot.
        received: bool,
    },
    /// This peer has closed all its connections. If it is the leader, it has probably died.
    PeerDisconnected(MemberId),
    /// A peer with this history says that this member was removed. Unless the histories are unrelated, it leaves Raft
    /// at once, and [`CoreOutput::Removed`] follows.
    Removed(MemberId, HistoryStamp),
    /// The peers are connected, or have had enough time to connect: most of the first election timeout counts as
    /// elapsed (`--initial-election-tick-advance`).
    AdvanceElection,
    /// Transfers leadership to the given member.
    TransferLeader(MemberId),
    /// Reduces the reported size of the store to the size in use.
    Defragment,
    /// Requests a checkpoint regardless of the policy, and the new entry that it needs.
    Checkpoint,
    /// While the disk is nearly full, the live bytes that a merge may copy. Requests a checkpoint, so that old files can go.
    LowDiskSpace(Option<u64>),
    /// A resource of this member is short, or has room again. Repeat it when the measurement changes.
    Shortage(Resource, Option<Shortage>),
    /// The member has refused a snapshot, because it lacks this resource.
    NoRoomForSnapshot(Resource),
    /// A peer is short.
    PeerShortage(MemberId, ShortageNotice),
    /// Flushes buffered WAL data, because the process is about to exit.
    Flush,
    /// What the comparisons with the peers have shown about this member's data.
    Compared(Data),
    /// Whether the member has added itself to the cluster, and may still wait for its vote.
    Joining(bool),
    /// What a peer's member list says about this member; see [`Core::require_peer_records`](super::Core::require_peer_records).
    PeerRecord(MemberId, StartStatusAtPeer),
    /// The result of comparing logs with the peers; see [`Core::require_history_check`](super::Core::require_history_check).
    History(HistoryCheck),
}

/// An action requested by a member's state machines. The shell carries them out in order.
#[derive(Debug)]
pub enum CoreOutput {
    /// Run this WAL job and report it with [`CoreInput::JobDone`]. If it fails, stop the process.
    Job(wal::WalJob),
    /// Read these entries for a follower, and report the outcome with [`CoreInput::LogRead`].
    ReadLog(Box<(LogReadTicket, wal::WalRead)>),
    /// Run this segment or manifest job and report it with [`CoreInput::StateDone`]. Jobs of one lane run
    /// sequentially. Only the next start depends on them. If one fails, stop the process.
    StateJob(Box<checkpoint::StateJob>),
    /// The new view for readers. Comes before all outputs that depend on it.
    Publish(Arc<ReadView>),
    /// The result of a request, at most one per request. A lost request never gets one; see
    /// [`CoreOutput::Abandoned`] and [`CoreOutput::RepliesLost`].
    Reply {
        /// The request's ID.
        id: RequestId,
        /// The request's response or error.
        result: Result<ApplyResponse, RequestError>,
    },
    /// This request was probably lost with a former leader. Its outcome is unknown, and a reply may still follow.
    Abandoned(RequestId),
    /// A request has been applied. Its reply will follow, however long that takes.
    Accepted {
        /// The request's ID.
        id: RequestId,
    },
    /// A snapshot was installed and everything committed by then is applied. Proposals made before the last
    /// [`CoreInput::Snapshot`] that still have no reply are unlikely to get one: they are either in the snapshot
    /// or lost. Later proposals are unaffected.
    RepliesLost,
    /// These linearizable reads may run on the last published view.
    ReadReady(Vec<ReadToken>),
    /// A linearizable read failed to get a read index.
    ReadRefused {
        /// The token of the refused read.
        token: ReadToken,
        /// Why the read was refused.
        error: RequestError,
    },
    /// An input for the watch hub, which belongs to the shell.
    Watch(Box<watch::WatchHubInput>),
    /// The response to a keep-alive or TTL request.
    Lease(lease::LeaseOutput),
    /// A message for the peer named in it. Messages may be lost or reordered, but a proposal must never be duplicated.
    Send(Box<raftpb::Message>),
    /// Send a snapshot to the peer named in the Raft message, and report it with [`CoreInput::SnapshotSent`].
    SendSnapshot {
        /// Identifies the snapshot in [`CoreInput::SnapshotSent`].
        number: SnapshotNumber,
        /// The Raft message with the snapshot's metadata.
        message: Box<raftpb::Message>,
        /// The replicated state to send.
        state: Box<BackendExport>,
    },
    /// The outcome of a [`CoreInput::Snapshot`].
    SnapshotDone {
        /// The index of the snapshot.
        index: LogIndex,
        /// True once the log has the snapshot record durably, the state is installed and its files have replaced the old
        /// ones: later starts begin from it, and the next snapshot may be received. False if the snapshot is not wanted;
        /// its files can be removed.
        installed: bool,
    },
    /// The member's history is now this. A [`CoreOutput::StateJob`] saves it.
    History(HistoryStamp),
    /// A peer with another history was ignored. Repeated every few seconds for as long as that lasts.
    OtherHistory,
    /// This leader has begun to hand over to a member with a higher priority.
    PriorityMove,
    /// Send this notice to all peers. It may be lost.
    Shortage(ShortageNotice),
    /// The term, the leader or the role has changed.
    Leadership(Leadership),
    /// In-memory key history that the store has replaced, including the previous view. Drop it off the
    /// critical path.
    Free(ReplacedRuns),
    /// An event for operators or metrics. The published view already contains it.
    Notice(ApplyEffect),
    /// This member was removed from the cluster. It must refuse clients from now on, and stop once its last messages
    /// are sent.
    Removed,
    /// The process must stop.
    Stop(FatalError),
}

// Each reply is moved through several queues as an output, and larger values are moved by a call to `memcpy`.
const _: () = assert!(size_of::<CoreOutput>() <= 128);
