//! `etcdutl`: offline administration, compatible with etcd 3.7.1. Also converts Kvorum data directories to
//! etcd's format, writes the certificates and settings of a cluster, and installs them on its hosts.
//!
//! It operates on a database file (from `snapshot save`, or `member/snap/db`) or on a stopped member's data
//! directory. Commands, flags, help, output and exit codes match etcd. This is a library because `etcdctl` has
//! some of these commands too, as it did up to etcd 3.5.
//!
//! - `commands`: definitions of all commands and flags.
//! - `run`: one function per command.
//! - `members`: parses the initial cluster for a restore.
//! - `files`: database file access.
//! - `output`: output formats.
//! - `log`: log lines.

mod commands;
mod empty_database;
mod files;
mod log;
mod members;
mod output;
mod owner;
mod run;
mod saved_keys;
mod scratch;
mod settings_file;

use kvorum_cli::{CommandError, completion, line, print_text, process, progress};

pub use commands::{CHAIN, IDENTITY, OTHER_CLUSTER, RESTORE_FLAGS};
pub use empty_database::empty_database;
pub use run::{
    RestoreReceipt, defragment_directory, find_earlier_chain, run_backup,
    run_etcdctl_snapshot_status, run_migrate_v2_keys, run_snapshot_restore,
};
pub use saved_keys::{
    ChangeQuery, ChangeSink, LiveCluster, SavedChange, SavedKeys, SavedMoment, SavedReach,
    list_saved_changes,
};

/// Runs etcdutl with the arguments that follow the program's name.
///
/// # Errors
/// The arguments are invalid, or the command fails.
pub fn parse_and_run(arguments: &[Vec<u8>]) -> Result<(), CommandError> {
    progress::observe(|it| progress::draw_or_log(it, log::progress));
    process::prepare_signals().map_err(|error| CommandError::error(error.to_string()))?;
    if let Some(candidates) = completion::handle_completion_request(&commands::TOOL, arguments) {
        print_text(&candidates);
        return Ok(());
    }
    let resolved = line::resolve_command(&commands::TOOL, arguments)?;
    let line = resolved.parse_args()?;
    let Some(action) = resolved.command.action.filter(|_| !line.bool_flag("help")) else {
        print_text(&resolved.help_text());
        return Ok(());
    };
    run::dispatch_command(action, &line, &resolved)
}
