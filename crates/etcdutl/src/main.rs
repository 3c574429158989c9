//! `etcdutl`: offline administration, compatible with etcd 3.7.1. Also converts Kvorum data directories to
//! etcd's format.
//!
//! It operates on a database file (from `snapshot save`, or `member/snap/db`) or on a stopped member's data
//! directory. Commands, flags, help, output and exit codes match etcd.
//!
//! - [`commands`]: definitions of all commands and flags.
//! - [`run`]: one function per command.
//! - [`members`]: parses the initial cluster for a restore.
//! - [`files`]: database file access.
//! - [`output`]: output formats.
//! - [`log`]: progress logging.

mod commands;
mod files;
mod log;
mod members;
mod output;
mod run;

use std::process::ExitCode;

use kvorum_cli::{CommandError, completion, input, line, print_text, process};

fn main() -> ExitCode {
    match parse_and_run(&input::process_arguments()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            failure.print_to_stderr();
            ExitCode::from(failure.code)
        }
    }
}

fn parse_and_run(arguments: &[Vec<u8>]) -> Result<(), CommandError> {
    process::ignore_sigxfsz().map_err(|error| CommandError::error(error.to_string()))?;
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
