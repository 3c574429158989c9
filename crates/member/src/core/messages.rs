//! The inputs and outputs of [`Core`](super::Core).

use kvorum_mvcc::{Freed, watch};
use kvorum_proto::ids::{LeaseId, LogIndex, MemberId, RequestId};
use kvorum_proto::raftpb;
use kvorum_storage::wal::{self, JobId};

use crate::apply::{Apply, Effect, ReadView, RequestError, Response};
use crate::backend::Backend;
use crate::checkpoint;
use crate::consensus::{History, Leadership, PeerRecord, Proposal, ReadToken, SnapshotNumber};
use crate::lease;

/// An input of a member.
#[derive(Debug)]
pub enum Input {
    /// One heartbeat interval has passed.
    Tick,
    /// Proposes requests, in this order.
    Propose(Vec<Proposal>),
    /// Proposes a membership change. Its id is that of the request that waits for it.
    ProposeConfChange(raftpb::ConfChange),
    /// A linearizable read. The highest bit of the token must be 0.
    Read(ReadToken),
    /// An [`Output::Job`] is done. A failed job is never reported: it stops the process.
    JobDone(JobId),
    /// An [`Output::StateJob`] is done.
    StateDone(checkpoint::Done),
    /// A client renews a lease. Answered by [`Output::Lease`].
    KeepAlive {
        /// Identifies the response.
        token: lease::Token,
        /// The lease.
        id: LeaseId,
    },
    /// A client asks for the remaining TTL of a lease. Answered by [`Output::Lease`].
    TimeToLive {
        /// Identifies the response.
        token: lease::Token,
        /// The lease.
        id: LeaseId,
    },
    /// The client has canceled this lease request.
    Forget(lease::Token),
    /// A message from a peer. Snapshots arrive as [`Input::Snapshot`] instead.
    Message(Box<raftpb::Message>),
    /// A snapshot from the leader that is already verified and durable. Results in [`Output::SnapshotDone`].
    Snapshot {
        /// The message that announced the snapshot.
        message: Box<raftpb::Message>,
        /// The state, at the index that the message names.
        state: Box<Apply>,
    },
    /// A message to this peer was dropped, or its connection is down. Once per burst is enough.
    Unreachable(MemberId),
    /// The outcome of an [`Output::SendSnapshot`].
    SnapshotSent {
        /// Identifies the snapshot.
        number: SnapshotNumber,
        /// Whether the peer has confirmed it.
        received: bool,
    },
    /// This peer has closed all its connections. If it is the leader, it has probably died.
    Closed(MemberId),
    /// The peers are connected, or have had enough time to connect: most of the first election timeout counts as
    /// elapsed (`--initial-election-tick-advance`).
    AdvanceElection,
    /// Transfers leadership to this member.
    TransferLeader(MemberId),
    /// Reduces the reported size of the store to the size in use.
    Defragment,
    /// Requests a checkpoint regardless of the policy.
    Checkpoint,
    /// Whether the disk is nearly full. If so, a checkpoint is requested so that old files can be removed.
    DiskShort(bool),
    /// Writes what is still buffered in memory, because the process is about to exit.
    Flush,
    /// What a peer's member list says about this member; see [`Core::await_peers`](super::Core::await_peers).
    PeerRecord(MemberId, PeerRecord),
    /// The result of comparing logs with the peers; see [`Core::await_histories`](super::Core::await_histories).
    History(History),
}

/// An output of a member. The shell carries them out in order.
#[derive(Debug)]
pub enum Output {
    /// Run this job on the disk and report it with [`Input::JobDone`]. If it fails, stop the process.
    Job(wal::Job),
    /// Run this job on the disk and report it with [`Input::StateDone`]. Jobs of one lane run one after the other. Only
    /// the next start depends on them. If one fails, stop the process.
    StateJob(checkpoint::Job),
    /// The new view for readers. Comes before all outputs that depend on it.
    Publish(ReadView),
    /// The result of a request, at most one per request. A request that was lost with its leader never gets one and
    /// times out. See also [`Output::AnswersLost`].
    Reply {
        /// The request.
        id: RequestId,
        /// Its response, or the reason why it has none.
        result: Result<Response, RequestError>,
    },
    /// A request has been applied. Its reply will follow, however long that takes.
    Accepted {
        /// The request.
        id: RequestId,
    },
    /// A snapshot was installed and everything committed by then is applied. Proposals made before the last
    /// [`Input::Snapshot`] that still have no reply are unlikely to get one: they are either in the snapshot
    /// or lost. Later proposals are unaffected.
    AnswersLost,
    /// These reads may run on the last published view.
    ReadReady(Vec<ReadToken>),
    /// A read that cannot be confirmed.
    ReadRefused {
        /// The read.
        token: ReadToken,
        /// The reason.
        error: RequestError,
    },
    /// An input for the watch hub, which belongs to the shell.
    Watch(watch::Input),
    /// The response to a keep-alive or TTL request.
    Lease(lease::Output),
    /// A message for the peer named in it. Messages may be lost or reordered, but a proposal must never be duplicated.
    Send(Box<raftpb::Message>),
    /// A message for the peer named in it, to be followed by the state. Answered by [`Input::SnapshotSent`].
    SendSnapshot {
        /// Identifies the snapshot in the answer.
        number: SnapshotNumber,
        /// The message, with the metadata of the state.
        message: Box<raftpb::Message>,
        /// The state.
        state: Backend,
    },
    /// The outcome of an [`Input::Snapshot`].
    SnapshotDone {
        /// The index of the snapshot.
        index: LogIndex,
        /// True once the log has the snapshot record durably, the state is installed and its files have replaced the old
        /// ones: later starts begin from it, and the next snapshot may be received. False if the snapshot is not wanted;
        /// its files can be removed.
        installed: bool,
    },
    /// The term, the leader or the role has changed.
    Leadership(Leadership),
    /// Memory to free, including the previous view. Drop it off the critical path.
    Free(Freed),
    /// An event for operators or metrics. The published view already contains it.
    Notice(Effect),
    /// The process must stop.
    Stop {
        /// The reason, for the log.
        reason: String,
    },
}
