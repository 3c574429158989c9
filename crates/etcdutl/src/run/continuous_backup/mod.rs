//! `backup list`, `verify` and `export`, for the continuous backup of `--kvorum-backup-url`.

mod export;
mod list;
mod open;
mod receipt;

pub(crate) use export::{replay, restore_backup, select_history};
pub(super) use export::{run_export, run_verify};
pub(super) use list::run_list;
pub(crate) use open::{open_and_list, read_identities};
pub use receipt::RestoreReceipt;
