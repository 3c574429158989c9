//! Formats and decisions of continuous backup. All I/O is left to the caller.
//!
//! Each member with a backup URL writes its own **chain**: a **base** (a snapshot), then every entry that it applies,
//! and another base now and then. There is no election or hand-over, so a follower can do it among official members.
//!
//! A cluster ID does not identify a history: `--force-new-cluster` keeps it, and a fresh start with the same flags
//! derives it again. So objects of different chains are never combined.
//!
//! The [`Shipper`] decides what to upload, a [`Sweep`] what to delete, and [`restore()`] what to read. The first two
//! need only object names, and so no private key. `docs/formats/backup.md` describes names and contents.

mod catalog;
mod forks;
pub mod format;
mod name;
mod plan;
mod queue;
mod restore;
mod retention;
mod shipper;
mod source;
#[cfg(test)]
mod tests;

pub use catalog::{Catalog, Chain, Span};
pub use forks::find_fork;
pub use name::{ChainId, LogRange, Object, ObjectName, Position, WallTime};
pub use plan::{Target, Unreachable};
pub use restore::{RestoreError, Restored, error_with_causes, restore};
pub use retention::{Expired, Sweep};
pub use shipper::{Action, BackupStatus, Bookmark, Now, Outcome, Policy, Shipper};
pub use source::ObjectSource;
