//! `etcdctl`: Kvorum's command line client, compatible with etcd 3.7.1.
//!
//! Commands, flags, help, output, error messages and exit codes match etcd byte for byte.
//!
//! - [`commands`]: definitions of all commands and flags.
//! - [`settings`]: environment variables, global flags and client setup.
//! - [`run`]: one function per command.
//! - [`output`]: response formatting, one file per format.
//!
//! Parsing and help are in `kvorum-cli`.

mod commands;
mod failure;
mod output;
mod password;
mod run;
mod settings;
mod v2;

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
    if v2::is_selected(arguments) {
        return v2::run(arguments);
    }
    let resolved = line::find(&commands::TOOL, arguments)?;
    let line = resolved.parse()?;
    let Some(action) = resolved.command.action.filter(|_| !line.flag("help")) else {
        print_text(&resolved.help());
        return Ok(());
    };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build();
    let runtime = runtime.map_err(|error| Failure::error(error.to_string()))?;
    let result = runtime.block_on(run::run(action, line));
    // Don't wait for a thread that may be blocked reading stdin.
    runtime.shutdown_background();
    result
}
