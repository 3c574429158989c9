//! v2 mode, with the output and exit codes of etcdctl 3.4.

mod api;
mod commands;
mod keys;
mod members;
mod users;

use kvorum_cli::{CommandError, ToolSpec, input, line, print_text};

use api::V2HttpClient;
use commands::TOOL;

/// Whether `ETCDCTL_API` is 2, or is unset and only v2 mode understands the arguments.
pub(crate) fn is_v2_mode(arguments: &[Vec<u8>]) -> bool {
    match &input::env_var("ETCDCTL_API")[..] {
        [] => {
            !accepts_arguments(&crate::commands::TOOL, arguments)
                && accepts_arguments(&TOOL, arguments)
                && has_full_command_name(arguments)
        }
        version => version == b"2",
    }
}

fn accepts_arguments<A>(tool: &'static ToolSpec<A>, arguments: &[Vec<u8>]) -> bool {
    line::resolve_command(tool, arguments).is_ok_and(|found| found.parse_args().is_ok())
}

/// An ambiguous abbreviation of a v3 command must not select v2 mode.
fn has_full_command_name(arguments: &[Vec<u8>]) -> bool {
    line::resolve_command(&TOOL, arguments).is_ok_and(|found| {
        arguments
            .iter()
            .any(|word| word == found.command.name.as_bytes())
    })
}

pub(crate) fn run_v2_command(arguments: &[Vec<u8>]) -> Result<(), CommandError> {
    let found = line::resolve_command(&TOOL, arguments)?;
    let line = found.parse_args()?;
    if found.command.action.is_none() || line.bool_flag("help") {
        print_text(&found.help_text());
        return Ok(());
    }
    let runtime = tokio::runtime::Runtime::new().map_err(api::plain_error)?;
    runtime.block_on(async {
        let (api, verb) = (V2HttpClient::connect(&line).await?, found.command.name);
        match found.path[1].name {
            "cluster-health" => members::run_cluster_health(&api, &line).await,
            "member" => members::run_member_command(&api, verb, &line).await,
            "auth" => users::set_auth_enabled(&api, verb == "enable").await,
            kind @ ("user" | "role") => {
                users::run_user_or_role_command(&api, kind, verb, &line).await
            }
            _ => keys::run_key_command(&api, verb, &line).await,
        }
    })
}
