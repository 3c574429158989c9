//! Tells apart clusters that have the same member and cluster IDs.
//!
//! Those IDs follow from the flags, so an empty cluster, a restored one and the real one can share them. A *history* is
//! one line of committed entries. Each founding, restore, recovery and forced new cluster starts one, with its own
//! [`HistoryId`]. A member shows what it knows in a [`HistoryStamp`], and [`HistoryStamp::compare`] is the one rule by
//! which any two are compared. `docs/design/history.md` has the reasons.
//!
//! [`HistoryFiles`] keeps the ID on disk. Consensus finds it, spreads it and screens messages by it
//! (`consensus::driver::history`).

mod ancestry;
mod files;
mod id;
mod start_marks;
#[cfg(test)]
mod tests;

pub(crate) use ancestry::cannot_descend_from;
pub(crate) use files::FILE_NAME;
pub use files::{HistoryError, HistoryFiles, HistoryRecord, SavedHistory};
pub use id::{HistoryId, HistoryStamp, Relation};
pub use start_marks::StartMarks;
