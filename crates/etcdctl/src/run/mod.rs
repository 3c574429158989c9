//! One function per command. Arguments are validated in the same order as in etcd's tool, so both report the
//! same error first.

pub(crate) mod authentication;
pub(crate) mod check;
pub(crate) mod dashboard;
pub(crate) mod doctor;
pub(crate) mod downgrade;
pub(crate) mod endpoint;
mod if_lock;
pub(crate) mod insight;
pub(crate) mod keys;
pub(crate) mod lease;
pub(crate) mod member;
mod member_name;
pub(crate) mod mirror;
mod moments;
pub(crate) mod objects;
mod report;
pub(crate) mod revisions;
pub(crate) mod session;
pub(crate) mod snapshot;
pub(crate) mod statefulset;
pub(crate) mod status;
mod survey;
pub(crate) mod transfer;
pub(crate) mod txn;
pub(crate) mod utility;
pub(crate) mod watch;

use std::ffi::OsString;
use std::io::ErrorKind;
use std::process::{ExitStatus, Stdio};

use tokio::process::{Child, Command};

use crate::output::Printer;
use crate::settings::GlobalSettings;
use kvorum_cli::{CommandError, ParsedArgs, go, input};
use kvorum_client::Client;

pub(crate) use doctor::as_doctor_error;
pub(crate) use insight::with_author_flag;
pub(crate) use revisions::as_diff_error;

/// The etcd version that this tool is compatible with.
pub(crate) const VERSION: &str = "3.7.1";

async fn load_settings(line: &mut ParsedArgs) -> Result<GlobalSettings, CommandError> {
    GlobalSettings::from_flags_and_env(line, false).await
}

/// See [`GlobalSettings::connect_with_response_timeout`].
async fn load_settings_and_connect(
    line: &mut ParsedArgs,
) -> Result<(Printer, Client), CommandError> {
    let settings = load_settings(line).await?;
    let client = settings.connect_with_response_timeout().await?;
    Ok((settings.printer, client))
}

/// See [`GlobalSettings::connect_with_timeout`].
async fn load_settings_and_connect_with_timeout(
    line: &mut ParsedArgs,
) -> Result<(Printer, Client), CommandError> {
    let settings = load_settings(line).await?;
    let client = settings.connect_with_timeout().await?;
    Ok((settings.printer, client))
}

/// Whether `--consistency` selects serializable rather than linearizable reads.
fn is_serializable(line: &ParsedArgs) -> Result<bool, CommandError> {
    let text = line.string_flag("consistency");
    match text.as_str() {
        "s" => Ok(true),
        "l" => Ok(false),
        _ => {
            let quoted = go::quote(text.as_bytes());
            let message = format!("unknown consistency flag {quoted}");
            Err(CommandError::bad_feature(message))
        }
    }
}

/// The command does not inherit stdin, which may be feeding a shell loop around etcdctl.
pub(crate) fn user_command(program: &[u8], arguments: &[Vec<u8>]) -> Command {
    let mut command = Command::new(input::bytes_to_path(program));
    let arguments = arguments.iter().map(|word| input::bytes_to_path(word));
    command.args(arguments).stdin(Stdio::null());
    command
}

/// Starts the command that `lock` or `watch` runs.
fn spawn_user_command(
    words: &[Vec<u8>],
    variables: Vec<(&str, OsString)>,
) -> Result<Child, String> {
    let Some((program, arguments)) = words.split_first() else {
        return Err("no command to execute was given".to_owned());
    };
    let started = user_command(program, arguments).envs(variables).spawn();
    started.map_err(|error| match error.kind() {
        ErrorKind::NotFound if !program.contains(&b'/') => {
            let program = go::quote(program);
            format!("exec: {program}: executable file not found in $PATH")
        }
        _ => {
            let (program, error) = (input::display_bytes(program), go::format_os_error(&error));
            format!("fork/exec {program}: {error}")
        }
    })
}

/// Formats a failed exit status like Go.
fn format_exit_status(status: ExitStatus) -> String {
    match status.code() {
        Some(code) => format!("exit status {code}"),
        None => status.to_string(),
    }
}
