//! Restores a whole cluster from one setting on each member (`--kvorum-restore`).
//!
//! The *founders* are the members in `--initial-cluster`. Each checks its snapshot, saves a [`Proposal`], and shows it
//! on its peer port. Once all proposals are for the same state and cluster, they make an [`Agreement`]. Only then does a
//! founder set its old data aside, and only if no other member of that data answers as a founder. Other members wait for the result, and join it. [`Restorer`] decides, and
//! [`RestoreFiles`] carries the decision across crashes.
//!
//! # Why it works only once
//!
//! - A member remembers each restore that it has finished, and ignores settings with that [`RestoreIdentity`] from then on.
//! - A member that has lost its disk learns from its peers that they have finished.
//! - If all have lost theirs, a *receipt* beside the snapshot or in the backup remains.
//!
//! # Why no two states are served
//!
//! A founder adopts only an agreement that has its own proposal, and so its own state. If a founder proposes again while
//! the others agree, two agreements can differ in their revision. Those are different [histories](crate::history).

mod files;
mod record;
mod restorer;
#[cfg(test)]
mod tests;

pub use files::{FormerData, RestoreFiles};
pub use record::{
    Agreement, FinishedRestore, PendingRestore, Proposal, RestoreId, RestoreIdentity,
    RestoreRecord, RestoreReport, RestoreStage, RestoreTerms,
};
pub use restorer::{RestoreAnswers, RestoreSettings, RestoreStep, Restorer, Silence};

/// The advice for an operator whose `--kvorum-restore` has been used or has expired.
pub const AGAIN: &str = "remove the setting, or to restore again, set --kvorum-restore-until to a new time in the near \
                         future, on all members";
