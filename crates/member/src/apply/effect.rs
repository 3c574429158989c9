//! What follows from applying entries, for the other machines and for who waits.

use kvorum_mvcc::{EventBatch, HashKv};
use kvorum_proto::ids::{LogIndex, RequestId};
use kvorum_proto::raftpb;

use super::Response;
use crate::auth::TokenChange;
use crate::cluster::Version;
use crate::consensus::ReadToken;
use crate::lease;
use crate::read_view::ReadView;
use crate::request_error::RequestError;

/// One consequence. They come in the order in which they must be carried out: a view before the
/// events and replies that rest on it, [`Effect::Applied`] after all of its entries.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Simple tokens have changed. Precedes the view of its entry, so a token is never checked against a newer view
    /// than the table of tokens has seen.
    Tokens(TokenChange),
    /// Readers see this state from now on.
    Published(ReadView),
    /// The changes of one revision, for watchers.
    Events(EventBatch),
    /// The result of a request that was proposed here.
    Reply {
        /// The request.
        id: RequestId,
        /// What became of it.
        result: Result<Response, RequestError>,
    },
    /// A request that was proposed here is carried out, and its reply comes when what follows from it
    /// is done: nobody has to give it up.
    Accepted {
        /// The request.
        id: RequestId,
    },
    /// These reads may run on the last published view.
    ReadReady(Vec<ReadToken>),
    /// A lease was granted, revoked or written down; for the deadlines.
    Lease(lease::Input),
    /// A membership change was carried out (node 0: refused); consensus must hear of it before
    /// the [`Effect::Applied`] that covers it.
    ConfChanged {
        /// The index of its entry.
        index: LogIndex,
        /// The change.
        change: raftpb::ConfChange,
    },
    /// The last published roster differs from the one before.
    RosterChanged,
    /// The last published alarms differ from those before.
    AlarmsChanged,
    /// The cluster decided on a version.
    ClusterVersionChanged {
        /// The previous version, if there was one.
        from: Option<Version>,
        /// The new version.
        to: Version,
    },
    /// History up to a revision is out of reach. Its removal goes on as
    /// [`super::Input::CompactStep`] is given.
    CompactionScheduled {
        /// The compacted revision.
        revision: i64,
    },
    /// The removal of compacted history is done.
    CompactionFinished {
        /// The compacted revision.
        revision: i64,
        /// How many records were removed.
        records: u64,
        /// The hash of what was kept, at that revision.
        hash: HashKv,
    },
    /// A start would replay the log from here.
    Checkpointed(LogIndex),
    /// Every entry up to this one is applied.
    Applied(LogIndex),
    /// This member is no longer part of the cluster and has to stop for good.
    Removed,
    /// An invariant of the log is broken; the process must stop and say why.
    Stop(String),
}
