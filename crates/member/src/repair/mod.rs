//! Replaces a damaged or diverged checkpoint with the state of a peer, at startup.
//!
//! Term, vote and acknowledged entries are all in the WAL, and every peer's applied state is committed. So a member
//! with an intact WAL can take that state without breaking a promise, and without a quorum.
//!
//! 1. A running member that finds a [`Defect`] records it and stops. Damage that keeps the checkpoint from opening
//!    ([`is_repairable`]) needs no record.
//! 2. The next start makes a [`RepairPlan`], and sends its [`StateRequest`] to one peer after another.
//! 3. A peer decides with [`offer_state`], and the member with [`RepairPlan::check_offer`].
//! 4. [`IncomingState`] receives into `state.repair`. Its manifest comes last and marks it as complete.
//! 5. [`install_staged_state`] renames `state` to `state.damaged-N`, logs a snapshot record, and renames `state.repair`
//!    to `state`. Every start runs this step, so a crash only delays it.
//!
//! Defects and past repairs are recorded inside the state directory, so the same rename updates them.

pub mod fuzzing;
mod offer;
mod plan;
mod records;
mod staging;

use kvorum_proto::ids::LogIndex;
use kvorum_storage::checkpoint::CheckpointFileError;

use crate::checkpoint::{OpenError, ReceiveError};
use crate::official::ConversionError;

pub use crate::start_marker::COPY_MARKER;
pub use offer::{StateOffer, StateRefusal, StateRequest, offer_state};
pub(crate) use plan::known_peers;
pub use plan::{RepairPlan, is_repairable};
pub use records::{
    DAMAGE_MARKER, Defect, REPAIRS_PER_DAY_MAX, RepairRecords, UNREPAIRED_MARKER, create_marker,
    record_hash_verdict,
};
pub(crate) use staging::KEPT_STATE;
pub use staging::{IncomingState, STAGED_STATE, install_staged_state};

/// Reasons a checkpoint is not repaired, or not from a certain peer.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// `--kvorum-repair=false`.
    #[error("--kvorum-repair is off")]
    Disabled,
    /// What each peer answered.
    #[error("no peer has sent its state ({0})")]
    NoSender(String),
    /// The old files are never deleted to make space.
    #[error(
        "the disk has no space for a second copy of the data, which needs about {} MB; free that \
         much, or move member/state to another disk",
        .0.div_ceil(1_000_000)
    )]
    NoSpace(u64),
    /// Repairs would hide a failing disk.
    #[error(
        "the member has been repaired {REPAIRS_PER_DAY_MAX} times within a day; replace its disk, or \
         delete member/state/repaired-* to allow another repair"
    )]
    TooOften,
    /// The majority may be wrong.
    #[error(
        "the member has diverged again within a day of its repair; delete member/state/repaired-* to \
         allow another one"
    )]
    DivergedAgain,
    /// The log has only the founding entries.
    #[error("the member has never taken part in its cluster")]
    NeverJoined,
    /// There is nobody to ask.
    #[error("the member has no peers")]
    NoPeers,
    /// The sender may belong to the cluster that this member was forced out of.
    #[error("the peer is not in this member's list of members")]
    UnknownSender,
    /// The sender's log contradicts a committed entry.
    #[error(
        "the peer has a different committed entry at or before log index {0}, so one of the two was \
         restored from a snapshot or forced into a new cluster"
    )]
    OtherHistory(LogIndex),
    /// The WAL does not continue the checkpoint, and may have lost its tail.
    #[error(transparent)]
    Wal(#[from] OpenError),
    /// The state cannot be received.
    #[error(transparent)]
    Receive(#[from] ReceiveError),
    /// A file operation failed.
    #[error(transparent)]
    Disk(#[from] ConversionError),
}

impl From<CheckpointFileError> for RepairError {
    fn from(error: CheckpointFileError) -> Self {
        Self::Disk(error.into())
    }
}
