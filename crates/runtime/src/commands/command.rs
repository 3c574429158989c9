//! Commands from connections, peers and disk threads to the core thread.

use bytes::Bytes;
use kvorum_member::apply::RequestError;
use kvorum_member::consensus::{FollowerTerm, RaftStatus};
use kvorum_member::core::{self, Core};
use kvorum_member::lease;
use kvorum_member::stop::FatalError;
use kvorum_proto::ids::{LeaseId, RequestId};
use kvorum_proto::raftpb;
use kvorum_storage::wal::WalJob;
use tokio::sync::OwnedSemaphorePermit;

use crate::commands::waiters::{LeaseWaiter, PendingProposal, ReadIndexCallback};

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
    /// Confirm a linearizable read.
    Read(ReadIndexCallback),
    /// Confirm that a linearizable read would work.
    HealthProbe(ReadIndexCallback),
    /// Renew a lease or query its remaining TTL.
    Lease {
        id: LeaseId,
        request: LeaseRequest,
        waiter: LeaseWaiter,
    },
    /// Run a callback with read access to the state machines.
    Inspect(InspectFn),
    /// Shrink the reported database size to the size in use, then run the callback.
    Defragment(Box<dyn FnOnce() + Send>),
    /// A WAL job has finished.
    WalJobDone(WalJob),
    /// The disk has failed; the process must stop.
    DiskFailed(FatalError),
    /// Wake the core thread so that it recomputes its next deadline.
    Wake,
    /// Stop the core thread.
    Stop,
}

// Each proposal is moved several times as a command, and larger values are moved by a call to `memcpy`.
const _: () = assert!(size_of::<CoreCommand>() <= 128);

/// A callback that reads the state machines between two steps.
pub(crate) type InspectFn = Box<dyn FnOnce(&Core, RaftStatus) + Send>;

/// What is asked of the leader about a lease.
#[derive(Clone, Copy, Debug)]
pub enum LeaseRequest {
    /// Renew it.
    KeepAlive,
    /// Renew it for the client of this follower.
    ForwardedKeepAlive(FollowerTerm),
    /// Tell its remaining TTL.
    TimeToLive,
}

impl LeaseRequest {
    pub(crate) fn into_input(
        self,
        token: lease::LeaseRequestToken,
        id: LeaseId,
    ) -> core::CoreInput {
        match self {
            Self::KeepAlive => core::CoreInput::KeepAlive { token, id },
            Self::ForwardedKeepAlive(follower) => core::CoreInput::ForwardedKeepAlive {
                token,
                id,
                follower,
            },
            Self::TimeToLive => core::CoreInput::TimeToLive { token, id },
        }
    }
}

/// The kind and size of a command, which decide the thread that runs it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Work {
    pub(crate) kind: WorkKind,
    /// Requests or log entries.
    pub(crate) items: usize,
    /// Approximate growth of the Raft log.
    pub(crate) bytes: usize,
}

/// A batch has the greatest kind among its commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WorkKind {
    /// A proposal, read or lease call of a client.
    Request,
    /// A Raft message or a finished small WAL write.
    Replication,
    /// Anything that may take long.
    Slow,
}

impl CoreCommand {
    /// Fails the command's waiters because the member is stopping.
    pub(crate) fn reject_as_stopped(self) {
        match self {
            Self::Batch(commands) => commands.into_iter().for_each(Self::reject_as_stopped),
            Self::Propose { pending, .. } | Self::ProposeChange { pending, .. } => {
                pending.waiter.send_error(RequestError::Stopped);
            }
            Self::Read(waiter) | Self::HealthProbe(waiter) => waiter(Err(RequestError::Stopped)),
            Self::Lease { waiter, .. } => waiter.deliver_result(Err(RequestError::Stopped)),
            // Nothing has to be sent for these. Dropping a callback closes any channel on which its
            // caller waits.
            Self::Inspect(_)
            | Self::Message { .. }
            | Self::Input(_)
            | Self::Defragment(_)
            | Self::WalJobDone(_)
            | Self::DiskFailed(_)
            | Self::Wake
            | Self::Stop => {}
        }
    }

    pub(crate) fn work(&self) -> Work {
        let (kind, items, bytes) = match self {
            Self::Batch(commands) => commands
                .iter()
                .map(Self::work)
                .fold((WorkKind::Request, 0, 0), |(kind, items, bytes), it| {
                    (kind.max(it.kind), items + it.items, bytes + it.bytes)
                }),
            Self::Propose { data, .. } => (WorkKind::Request, 1, data.len()),
            Self::Read(_) | Self::HealthProbe(_) | Self::Lease { .. } => (WorkKind::Request, 1, 0),
            Self::Message { message, .. } => {
                let bytes = message.entries.iter().map(|entry| entry.data().len());
                (WorkKind::Replication, message.entries.len(), bytes.sum())
            }
            Self::WalJobDone(job) if job.is_small_write() => (WorkKind::Replication, 1, 0),
            _ => (WorkKind::Slow, 1, 0),
        };
        Work { kind, items, bytes }
    }
}
