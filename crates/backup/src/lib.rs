//! Formats and decisions of continuous backup. All I/O is left to the caller.
//!
//! Each member with a backup URL writes its own **chain**: a **base** (a snapshot), then every entry that it applies,
//! and another base now and then. There is no election or hand-over, so a follower can do it among official members.
//!
//! A cluster ID does not identify a history: `--force-new-cluster` keeps it, and a fresh start with the same flags
//! derives it again. So objects of different chains are never combined.
//!
//! The [`Shipper`] decides what to upload and what to delete, and [`restore()`] what to read. The shipper
//! needs only object names, and so no private key. `docs/formats/backup.md` describes names and contents.

mod bookmark;
mod branches;
mod catalog;
mod forks;
pub mod format;
mod marker;
mod name;
mod periods;
mod plan;
mod queue;
mod redaction;
mod restore;
mod retention;
mod selection;
mod shipper;
mod source;
mod stamps;
mod succession;
#[cfg(test)]
mod tests;
mod time_doubts;

pub use bookmark::Bookmark;
pub use branches::split_branches;
pub use catalog::{Catalog, Chain, Span, describe_mismatch};
pub use forks::find_fork;
pub use marker::{Marker, Succession};
pub use name::{ChainId, LogRange, Object, ObjectName, Position, Run, WallTime};
pub use plan::{Target, Unreachable};
pub use restore::{ReplayObserver, RestoreError, Restored, check_time, restore, restore_observed};
pub use retention::{Cleanup, Survey};
pub use selection::select_chains;
pub use shipper::{
    Action, BackupStatus, Obstacle, Outcome, Policy, READ_BYTES_PER_REQUEST, Reading, Shipper,
    StartingMember,
};
pub use source::ObjectSource;
pub use stamps::{Now, Stamp};
pub use succession::{Founders, Predecessors, heirs_of};
pub use time_doubts::{DoubtfulTime, TimeDoubt};
