//! `backup list`, `verify` and `export`, for the continuous backup of `--kvorum-backup-url`.

mod export;
mod list;
mod open;
mod receipt;

pub(crate) use export::restore_backup;
pub(super) use export::{run_export, run_verify};
pub(super) use list::run_list;
pub use receipt::RestoreReceipt;
