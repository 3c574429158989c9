//! The commands that compare the present with an earlier state.

mod diff;
mod past;
mod selection;
mod undo;

pub(crate) use diff::as_diff_error;
pub(super) use diff::diff;
pub(super) use past::{Moment, Past};
pub(super) use undo::undo;
