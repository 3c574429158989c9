//! Commands from connections, peers and disk threads to the core thread.

use bytes::Bytes;
use kvorum_member::apply::RequestError;
use kvorum_member::checkpoint;
use kvorum_member::consensus::Status;
use kvorum_member::core::{self, Core};
use kvorum_member::lease;
use kvorum_proto::ids::{LeaseId, RequestId};
use kvorum_proto::raftpb;
use kvorum_storage::wal::Job;
use tokio::sync::OwnedSemaphorePermit;

use crate::waiters::{LeaseWaiter, Proposed, ReadWaiter};

/// With more commands than these in a turn, the thread leaves writing to another one and goes on; and no worker takes
/// the thread's place.
pub(super) const INLINE_COMMANDS_MAX: usize = 8;

/// No worker carries out more bytes of requests itself: they are one write that takes the disk hardly longer than a small
/// one.
const INLINE_BYTES_MAX: usize = 96 << 10;

/// A command for the core thread.
pub(super) enum Command {
    /// What came in one turn of a connection, in its order.
    Many(Vec<Command>),
    /// Carry out a request.
    Propose {
        /// Its id.
        id: RequestId,
        /// The encoded request.
        data: Bytes,
        /// Who waits for its result.
        proposed: Proposed,
    },
    /// Change the membership.
    ProposeChange {
        /// The id of the request that waits.
        id: RequestId,
        /// The change, with that id in it.
        change: raftpb::ConfChange,
        /// Who waits for its result.
        proposed: Proposed,
    },
    /// A message of a peer.
    Message {
        /// The message.
        message: Box<raftpb::Message>,
        /// Given back when the machines have the message.
        room: Option<OwnedSemaphorePermit>,
    },
    /// News for the machines: about peers or the disk.
    Input(core::Input),
    /// A peer says that this member was removed.
    Removed,
    /// Confirm a linearizable read.
    Read(ReadWaiter),
    /// Ask the lease deadlines.
    Lease {
        /// The lease.
        id: LeaseId,
        /// Makes the question.
        ask: LeaseQuestion,
        /// Gets the answer.
        then: LeaseWaiter,
    },
    /// Look at the machines.
    Inspect(InspectFn),
    /// Return freed space.
    Defragment(Box<dyn FnOnce() + Send>),
    /// The disk has done a job.
    JobDone(Job),
    /// The disk has done a job of the state.
    StateDone(checkpoint::Done),
    /// The disk has failed; the process must stop.
    Failed(String),
    /// Look at the clock again.
    Wake,
    /// End the thread.
    Stop,
}

/// Looks at the machines between two of their steps.
pub(super) type InspectFn = Box<dyn FnOnce(&Core, Status) + Send>;

/// Makes a question about a lease.
pub(crate) type LeaseQuestion = fn(lease::Token, LeaseId) -> core::Input;

impl Command {
    /// Answers whoever waits: the member is stopping.
    pub(super) fn refuse(self) {
        match self {
            Self::Many(commands) => commands.into_iter().for_each(Self::refuse),
            Self::Propose { proposed, .. } | Self::ProposeChange { proposed, .. } => {
                proposed.waiter.refuse(RequestError::Stopped);
            }
            Self::Read(then) => then(Err(RequestError::Stopped)),
            Self::Lease { then, .. } => then.take(Err(RequestError::Stopped)),
            Self::Inspect(_)
            | Self::Message { .. }
            | Self::Input(_)
            | Self::Removed
            | Self::Defragment(_)
            | Self::JobDone(_)
            | Self::StateDone(_)
            | Self::Failed(_)
            | Self::Wake
            | Self::Stop => {}
        }
    }

    /// Whether a worker may carry it out: it is what clients ask all the time, and not much of it.
    pub(super) fn is_short(&self) -> bool {
        match self {
            Self::Many(commands) => {
                commands.len() <= INLINE_COMMANDS_MAX
                    && commands.iter().all(Self::is_short)
                    && commands.iter().map(Self::bytes).sum::<usize>() <= INLINE_BYTES_MAX
            }
            Self::Propose { data, .. } => data.len() <= INLINE_BYTES_MAX,
            Self::Read(_) | Self::Lease { .. } => true,
            _ => false,
        }
    }

    /// What it adds to the log, about.
    fn bytes(&self) -> usize {
        match self {
            Self::Many(commands) => commands.iter().map(Self::bytes).sum(),
            Self::Propose { data, .. } => data.len(),
            _ => 0,
        }
    }
}
