//! `backup list`, `verify` and `export`, for the continuous backup of `--kvorum-backup-url`.
//!
//! An export is an ordinary snapshot. There is deliberately no second way to restore: all members of the new cluster
//! must start from the same file.

mod export;
mod list;
mod open;
mod snapshot_file;

pub(super) use export::{run_export, run_verify};
pub(super) use list::run_list;
