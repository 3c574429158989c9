//! `backup list`, `verify` and `export`, for the continuous backup of `--kvorum-backup-url`.

mod export;
mod founding;
mod list;
mod open;
mod receipt;

pub(crate) use export::{replay, select_history};
pub(super) use export::{run_export, run_verify};
pub use founding::find_earlier_chain;
pub(super) use list::run_list;
pub(crate) use open::{open_and_list, read_identities};
pub use receipt::RestoreReceipt;
