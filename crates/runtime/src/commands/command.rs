//! Commands from connections, peers and disk threads to the core thread.

use bytes::Bytes;
use kvorum_member::apply::RequestError;
use kvorum_member::checkpoint;
use kvorum_member::consensus::RaftStatus;
use kvorum_member::core::{self, Core};
use kvorum_member::lease;
use kvorum_proto::ids::{LeaseId, RequestId};
use kvorum_proto::raftpb;
use kvorum_storage::wal::WalJob;
use tokio::sync::OwnedSemaphorePermit;

use crate::commands::waiters::{LeaseWaiter, PendingProposal, ReadIndexCallback};

/// Largest batch of commands handled inline. Above it, the core thread hands the write to the WAL thread, and
/// workers do not drive the state machines themselves.
pub(crate) const INLINE_COMMANDS_MAX: usize = 8;

/// Largest payload that a worker handles inline. A disk write of this size takes barely longer than a small
/// one.
const INLINE_BYTES_MAX: usize = 96 << 10;

/// A command for the core thread.
pub(crate) enum CoreCommand {
    /// The commands from one turn of a connection, in order.
    Batch(Vec<CoreCommand>),
    /// Propose a request to the Raft log.
    Propose {
        id: RequestId,
        /// The request to propose, encoded as a log entry.
        data: Bytes,
        /// The waiter that receives the proposal's result.
        pending: PendingProposal,
    },
    /// Change the membership.
    ProposeChange {
        id: RequestId,
        /// The Raft configuration change, which carries the same request `id`.
        change: Box<raftpb::ConfChange>,
        /// The waiter that receives the result of the membership change.
        pending: PendingProposal,
    },
    /// A Raft message from a peer.
    Message {
        message: Box<raftpb::Message>,
        /// The message's share of the peer's inbound byte limit, released once the state machines have the
        /// message.
        permit: Option<OwnedSemaphorePermit>,
    },
    /// A peer or disk event for the state machines.
    Input(core::CoreInput),
    /// A peer reports that this member was removed.
    Removed,
    /// Confirm a linearizable read.
    Read(ReadIndexCallback),
    /// Renew a lease or query its remaining TTL.
    Lease {
        id: LeaseId,
        make_input: LeaseInputFn,
        waiter: LeaseWaiter,
    },
    /// Run a callback with read access to the state machines.
    Inspect(InspectFn),
    /// Shrink the reported database size to the size in use, then run the callback.
    Defragment(Box<dyn FnOnce() + Send>),
    /// A WAL job has finished.
    WalJobDone(WalJob),
    /// A checkpoint job has finished.
    CheckpointJobDone(Box<checkpoint::StateJobDone>),
    /// The disk has failed; the process must stop.
    DiskFailed(String),
    /// Wake the core thread so that it recomputes its next deadline.
    Wake,
    /// Stop the core thread.
    Stop,
}

// Each proposal is moved several times as a command, and larger values are moved by a call to `memcpy`.
const _: () = assert!(size_of::<CoreCommand>() <= 128);

/// A callback that reads the state machines between two steps.
pub(crate) type InspectFn = Box<dyn FnOnce(&Core, RaftStatus) + Send>;

/// Builds the state machine input for a lease request.
pub(crate) type LeaseInputFn = fn(lease::LeaseRequestToken, LeaseId) -> core::CoreInput;

impl CoreCommand {
    /// Fails the command's waiters because the member is stopping.
    pub(crate) fn reject_as_stopped(self) {
        match self {
            Self::Batch(commands) => commands.into_iter().for_each(Self::reject_as_stopped),
            Self::Propose { pending, .. } | Self::ProposeChange { pending, .. } => {
                pending.waiter.send_error(RequestError::Stopped);
            }
            Self::Read(waiter) => waiter(Err(RequestError::Stopped)),
            Self::Lease { waiter, .. } => waiter.deliver_result(Err(RequestError::Stopped)),
            Self::Inspect(_)
            | Self::Message { .. }
            | Self::Input(_)
            | Self::Removed
            | Self::Defragment(_)
            | Self::WalJobDone(_)
            | Self::CheckpointJobDone(_)
            | Self::DiskFailed(_)
            | Self::Wake
            | Self::Stop => {}
        }
    }

    /// Whether the sender may execute this command without the core thread. True for small batches of common
    /// client requests, and for the Raft messages and WAL writes that they cause.
    pub(crate) fn can_run_inline(&self) -> bool {
        match self {
            Self::Batch(commands) => {
                commands.len() <= INLINE_COMMANDS_MAX
                    && commands.iter().all(Self::can_run_inline)
                    && commands.iter().map(Self::proposal_bytes).sum::<usize>() <= INLINE_BYTES_MAX
            }
            Self::Propose { data, .. } => data.len() <= INLINE_BYTES_MAX,
            Self::Message { message, .. } => {
                let bytes = message.entries.iter().map(|entry| entry.data().len());
                message.entries.len() <= INLINE_COMMANDS_MAX
                    && bytes.sum::<usize>() <= INLINE_BYTES_MAX
            }
            Self::WalJobDone(job) => job.is_small_write(),
            Self::Read(_) | Self::Lease { .. } => true,
            _ => false,
        }
    }

    /// Approximate number of bytes that this command appends to the Raft log.
    fn proposal_bytes(&self) -> usize {
        match self {
            Self::Batch(commands) => commands.iter().map(Self::proposal_bytes).sum(),
            Self::Propose { data, .. } => data.len(),
            _ => 0,
        }
    }
}
