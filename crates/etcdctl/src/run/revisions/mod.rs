//! The commands that compare the present with an earlier state.

mod addresses;
mod diff;
mod object_rules;
mod past;
mod readability;
mod selection;
mod undo;
mod undo_objects;

pub(crate) use diff::{as_diff_error, diff};
pub(super) use past::{Moment, Past, explain, moment_from_flag};
pub(crate) use undo::undo;
