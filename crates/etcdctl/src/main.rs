//! `etcdctl`: Kvorum's command line client, compatible with etcd 3.7.1.
//!
//! Commands, flags, help, output, error messages and exit codes match etcd byte for byte. The offline commands
//! of etcdctl 3.4 and 3.5 work too, through `kvorum-etcdutl`; help omits them. `diff`, `undo` and `--if-lock` are
//! our own.
//!
//! - [`commands`]: definitions of all commands and flags.
//! - [`settings`]: environment variables, global flags and client setup.
//! - [`run`]: one function per command.
//! - [`output`]: response formatting, one file per format.
//!
//! Parsing and help are in `kvorum-cli`.

mod commands;
mod failure;
mod flags;
mod keyboard;
mod output;
mod password;
mod run;
mod settings;
mod signals;
mod stdin;
mod v2;

use std::process::ExitCode;

use kvorum_cli::failure::{log_json, report_outcome};
use kvorum_cli::{CommandError, completion, input, line, print_text, process, progress};

fn main() -> ExitCode {
    progress::observe(|it| {
        progress::draw_or_log(it, |step, done| log_json("info", step, &[("done", done)]));
    });
    report_outcome(parse_and_run(&input::process_arguments()))
}

fn parse_and_run(arguments: &[Vec<u8>]) -> Result<(), CommandError> {
    process::prepare_signals().map_err(|error| CommandError::error(error.to_string()))?;
    if let Some(candidates) = completion::handle_completion_request(&commands::TOOL, arguments) {
        print_text(&candidates);
        return Ok(());
    }
    if v2::is_v2_mode(arguments) {
        return v2::run_v2_command(arguments);
    }
    let mut resolved = line::resolve_command(&commands::TOOL, arguments)?;
    if resolved.command.name() == "history" {
        resolved = line::resolve_command(&commands::TOOL, &run::with_author_flag(arguments))?;
    }
    let line = resolved
        .parse_args()
        .map_err(|error| match resolved.path[1..] {
            [command] if command.name() == "diff" => run::as_diff_error(error),
            [command] if matches!(command.name(), "doctor" | "status") => {
                run::as_doctor_error(error)
            }
            _ => error,
        })?;
    let Some(action) = resolved.command.action.filter(|_| !line.bool_flag("help")) else {
        print_text(&resolved.help_text());
        return Ok(());
    };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build();
    let runtime = runtime.map_err(|error| CommandError::error(error.to_string()))?;
    let result = runtime.block_on(action(line));
    // Don't wait for a thread that may be blocked reading stdin.
    runtime.shutdown_background();
    result
}
