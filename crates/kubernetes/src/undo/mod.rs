//! Decides how a deleted namespace or definition comes back, with the UIDs that its objects had.
//!
//! The Namespace or CustomResourceDefinition is the [`Target`]. An undo takes three steps:
//!
//! 1. A [`DeletionSearch`] finds the last revision before the target's deletion began.
//! 2. A [`Census`] of the cluster at that revision gives the [`Loss`]: the target, its contents, and all that they own.
//! 3. [`Loss::plan`] compares that with the [`Present`], and [`Loss::phases`] gives the order of the writes.
//!
//! The controllers keep running meanwhile, so the caller plans again before each phase.

mod addresses;
mod allocation;
mod census;
mod facts;
mod order;
mod plan;
mod present;
mod readability;
mod target;
#[cfg(test)]
mod tests;

pub use addresses::{AddressBook, Bitmap, WrittenServices};
pub use census::{Census, Loss};
pub use facts::is_terminating;
pub use plan::{Caveat, Conflict, Plan};
pub use present::Present;
pub use readability::{KindStorage, Readability, Unreadable};
pub use target::{DeletionSearch, Found, Target};
