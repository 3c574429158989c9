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

use kvorum_cli::{Failure, completion, input, line, print_text, process};

fn main() -> ExitCode {
    match start(&input::arguments()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            failure.report();
            ExitCode::from(failure.code)
        }
    }
}

fn start(arguments: &[Vec<u8>]) -> Result<(), Failure> {
    process::report_file_size_limit().map_err(|error| Failure::error(error.to_string()))?;
    if let Some(candidates) = completion::answer(&commands::TOOL, arguments) {
        print_text(&candidates);
        return Ok(());
    }
    let resolved = line::find(&commands::TOOL, arguments)?;
    let line = resolved.parse()?;
    let Some(action) = resolved.command.action.filter(|_| !line.flag("help")) else {
        print_text(&resolved.help());
        return Ok(());
    };
    run::run(action, &line, &resolved)
}
