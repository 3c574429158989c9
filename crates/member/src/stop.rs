//! Why a running member has to stop. The type of the cause decides what its next start does, and never the text.

use std::fmt;

use kvorum_storage::checkpoint::CheckpointFileError;
use kvorum_storage::segment::SegmentDamage;

use crate::consensus::DataDirMismatch;

/// What to do about a damaged checkpoint that has stopped a running member.
const DAMAGE_REMEDY: &str = "check the disk, and start the member again to repair it from a peer; a member without \
     peers has to be restored from a snapshot or backup, and `etcdctl export PREFIX --from DATA-DIR` saves its intact keys";
/// What to do about a checkpoint that no peer has repaired.
pub(crate) const UNREPAIRED_REMEDY: &str = "check the disk, and replace the member, or restore it from a snapshot or backup if it has no peers";

/// The reasons for a stop that the next start may be able to cure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopCause {
    /// The member's data is not what the cluster expects.
    Mismatch(DataDirMismatch),
    /// Its ID was removed.
    Removed,
    /// A segment of its checkpoint is corrupt.
    Damage(SegmentDamage),
}

impl StopCause {
    /// The cause behind a failed operation on the checkpoint's files.
    pub fn of_file_error(error: &CheckpointFileError) -> Option<Self> {
        match error {
            CheckpointFileError::Segment { damage, .. } => Some(Self::Damage(*damage)),
            // Every start finds these by itself, whereas it reads no values.
            CheckpointFileError::Disk { .. }
            | CheckpointFileError::Manifest { .. }
            | CheckpointFileError::SegmentMismatch { .. } => None,
        }
    }

    /// Whether the data directory must never start again. A supervisor keeps restarting the member, which would vote as
    /// soon as the witness is silent: the original of a clone, or the leader that knows what an old copy lacks.
    pub fn proves_copy(self) -> bool {
        match self {
            // Data of another history may be the only good copy.
            Self::Mismatch(DataDirMismatch::Outdated {
                is_same_history, ..
            }) => is_same_history,
            _ => self == Self::Mismatch(DataDirMismatch::Cloned),
        }
    }
}

/// An error that stops the member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FatalError {
    /// `None` for a failed disk or a broken invariant.
    pub cause: Option<StopCause>,
    /// The message for the operator.
    pub reason: String,
}

impl fmt::Display for FatalError {
    /// Adds the remedy, which is the same whichever part of the member has come upon the damage.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.cause {
            Some(StopCause::Damage(_)) => write!(f, "{}; {DAMAGE_REMEDY}", self.reason),
            _ => f.write_str(&self.reason),
        }
    }
}

impl From<String> for FatalError {
    fn from(reason: String) -> Self {
        let cause = None;
        Self { cause, reason }
    }
}

impl From<SegmentDamage> for FatalError {
    fn from(damage: SegmentDamage) -> Self {
        Self {
            cause: Some(StopCause::Damage(damage)),
            reason: damage.to_string(),
        }
    }
}
