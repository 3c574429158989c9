//! etcdctl's mode for the v2 API, with the output and exit codes of etcdctl 3.4.

mod api;
mod arguments;
mod commands;
mod help;
mod keys;
mod members;
mod settings;
mod text;
mod users;

use kvorum_cli::process::{self, SIGINT};
use kvorum_cli::{CommandError, ParsedArgs, line, print_text};

use crate::commands::TOOL as V3_TOOL;
use crate::run::VERSION;
use api::V2HttpClient;
use arguments::{UsageError, V2CommandLine};
use text::plain_error;

const UNKNOWN_COMMAND: u8 = 3;

/// Whether `ETCDCTL_API` is 2, or is unset and the arguments have a command or flag that only v2 has.
pub(crate) fn is_v2_mode(arguments: &[Vec<u8>]) -> bool {
    match &crate::settings::setting_from_variable("ETCDCTL_API")[..] {
        [] => {
            !is_valid_v3_command(arguments)
                && has_v2_only_command_or_flag(&V2CommandLine::parse(arguments))
        }
        version => version == b"2",
    }
}

fn is_valid_v3_command(arguments: &[Vec<u8>]) -> bool {
    line::resolve_command(&V3_TOOL, arguments)
        .is_ok_and(|found| found.command.action.is_some() && found.parse_args().is_ok())
}

/// Whether the command or one of its flags exists only in v2. A typo in a v3 command must not select v2 mode,
/// which has a separate keyspace.
fn has_v2_only_command_or_flag(invocation: &V2CommandLine) -> bool {
    if invocation.command().action.is_none() {
        return false;
    }
    let names: Vec<Vec<u8>> = invocation.path[1..]
        .iter()
        .map(|command| command.name().into())
        .collect();
    let v3_command = line::resolve_command(&V3_TOOL, &names)
        .ok()
        .filter(|found| found.command.action.is_some());
    let Some(v3_line) = v3_command.and_then(|found| found.parse_args().ok()) else {
        return true;
    };
    let is_v2_only =
        |name| name != "version" && v3_line.known_flags().iter().all(|flag| flag.name != name);
    invocation.error.is_none()
        && !invocation.has_flag_like_argument()
        && invocation
            .flags
            .iter()
            .any(|(flag, _)| is_v2_only(flag.name))
}

pub(crate) fn run_v2_command(arguments: &[Vec<u8>]) -> Result<(), CommandError> {
    let invocation = V2CommandLine::parse(arguments);
    let (path, is_group) = (&invocation.path, invocation.command().action.is_none());
    let line = match &invocation.error {
        None => invocation.to_parsed_args().map_err(plain_error)?,
        Some(UsageError::UnknownCommand(name)) => {
            return Err(CommandError::verbatim(
                UNKNOWN_COMMAND,
                format!("No help topic for '{name}'"),
            ));
        }
        Some(UsageError::InvalidFlag(message)) => {
            let separator = if is_group { '.' } else { ':' };
            print_text(&format!(
                "Incorrect Usage{separator} {message}\n\n{}",
                help::render_help(path)
            ));
            return Err(plain_error(message));
        }
    };
    if line.bool_flag("version") {
        print_text(&format!("etcdctl version: {VERSION}\nAPI version: 2\n"));
        return Ok(());
    }
    if is_group || line.bool_flag("help") {
        print_text(&help::render_help(path));
        return Ok(());
    }
    let runtime = tokio::runtime::Runtime::new().map_err(plain_error)?;
    let result = runtime.block_on(dispatch_command(
        path[1].name(),
        invocation.command().name(),
        &line,
    ));
    // Don't wait for a thread that may be blocked in a name lookup.
    runtime.shutdown_background();
    result
}

/// Runs a v2 command. `verb` is the subcommand, or `command` itself if it has none.
async fn dispatch_command(
    command: &str,
    verb: &str,
    line: &ParsedArgs,
) -> Result<(), CommandError> {
    let is_endless = matches!(command, "watch" | "exec-watch") || line.is_flag_set("forever");
    let succeed_on_interrupt = |signal: process::StopSignal| match signal.number {
        SIGINT => std::process::exit(0),
        _ => false,
    };
    let _interception = is_endless.then(|| process::intercept(succeed_on_interrupt));
    match command {
        "backup" => kvorum_etcdutl::run_backup(line).map_err(plain_error),
        "cluster-health" => members::run_cluster_health(line).await,
        "member" => members::run_member_command(verb, line).await,
        "auth" => users::set_auth_enabled(verb == "enable", line).await,
        "user" | "role" => users::run_user_or_role_command(command, verb, line).await,
        _ => keys::run_key_command(&V2HttpClient::connect(line).await?, verb, line).await,
    }
}
