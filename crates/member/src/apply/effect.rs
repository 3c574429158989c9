//! Outputs of the apply state machine.

use std::sync::Arc;

use kvorum_mvcc::{EventBatch, HashKv};
use kvorum_proto::ids::{LogIndex, RequestId};
use kvorum_proto::raftpb;

use super::{AppliedEntry, ApplyResponse};
use crate::auth::TokenChange;
use crate::cluster::Version;
use crate::consensus::ReadToken;
use crate::lease;
use crate::read_view::ReadView;
use crate::request_error::RequestError;
use crate::stop::FatalError;

/// An output of [`super::Apply`]. Effects must be handled in order: a view precedes the events and replies
/// that depend on it, and [`ApplyEffect::Applied`] follows all effects of its entries.
#[derive(Clone, Debug)]
pub enum ApplyEffect {
    /// Simple tokens have changed. Precedes the view of its entry, so a token is never checked against a newer view
    /// than the table of tokens has seen.
    Tokens(TokenChange),
    /// The entries of one slice, also during replay; see [`super::Apply::record_applied_entries`]. Precedes their
    /// view, so a view can be ahead of these entries only after a snapshot.
    Entries(Vec<AppliedEntry>),
    /// Publishes the view that readers see from now on.
    Published(Arc<ReadView>),
    /// The changes of one revision, for watchers.
    Events(EventBatch),
    /// The result of a request that this member proposed.
    Reply {
        /// The ID of the applied request.
        id: RequestId,
        /// The request's response or error.
        result: Result<ApplyResponse, RequestError>,
    },
    /// A local proposal was applied but its reply is deferred, so it must not time out.
    ReplyDeferred {
        /// The request's ID.
        id: RequestId,
    },
    /// These linearizable reads may run on the last published view.
    ReadReady(Vec<ReadToken>),
    /// A lease was granted, revoked or checkpointed. Routed to the lease deadlines.
    Lease(lease::LeaseInput),
    /// A membership change was applied, or rejected if the node ID is 0. Consensus must receive this before
    /// the [`ApplyEffect::Applied`] that covers it.
    ConfChanged {
        /// The log index of the configuration change.
        index: LogIndex,
        /// The Raft configuration change.
        change: raftpb::ConfChange,
    },
    /// The membership changed in the last published view.
    MembershipChanged,
    /// The alarms changed in the last published view.
    AlarmsChanged,
    /// The cluster decided on a version.
    ClusterVersionChanged {
        /// The previous cluster version, if there was one.
        from: Option<Version>,
        /// The new cluster version.
        to: Version,
    },
    /// A compaction took effect. [`super::ApplyInput::CompactStep`] removes its records.
    CompactionScheduled {
        /// The compacted revision.
        revision: i64,
    },
    /// The removal of compacted history is done.
    CompactionFinished {
        /// The compacted revision.
        revision: i64,
        /// The number of records that the compaction removed.
        records: u64,
        /// The hash of the retained records at the compacted revision.
        hash: HashKv,
    },
    /// A checkpoint is durable; a restart replays the log from this index.
    Checkpointed(LogIndex),
    /// All log entries up to this index are applied.
    Applied(LogIndex),
    /// This member was removed from the cluster and must shut down.
    Removed,
    /// A log invariant is violated, or a segment is damaged. The process must exit.
    Stop(FatalError),
}
