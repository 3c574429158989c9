//! v2 mode, with the output and exit codes of etcdctl 3.4.

mod api;
mod commands;
mod keys;
mod members;
mod users;

use kvorum_cli::{Failure, Tool, input, line, print_text};

use api::Api;
use commands::TOOL;

/// Whether `ETCDCTL_API` is 2, or is unset and only v2 mode understands the arguments.
pub(crate) fn is_selected(arguments: &[Vec<u8>]) -> bool {
    match &input::variable("ETCDCTL_API")[..] {
        [] => {
            !accepts(&crate::commands::TOOL, arguments)
                && accepts(&TOOL, arguments)
                && is_spelled_out(arguments)
        }
        version => version == b"2",
    }
}

fn accepts<A>(tool: &'static Tool<A>, arguments: &[Vec<u8>]) -> bool {
    line::find(tool, arguments).is_ok_and(|found| found.parse().is_ok())
}

/// An ambiguous abbreviation of a v3 command must not select v2 mode.
fn is_spelled_out(arguments: &[Vec<u8>]) -> bool {
    line::find(&TOOL, arguments).is_ok_and(|found| {
        arguments
            .iter()
            .any(|word| word == found.command.name.as_bytes())
    })
}

pub(crate) fn run(arguments: &[Vec<u8>]) -> Result<(), Failure> {
    let found = line::find(&TOOL, arguments)?;
    let line = found.parse()?;
    if found.command.action.is_none() || line.flag("help") {
        print_text(&found.help());
        return Ok(());
    }
    let runtime = tokio::runtime::Runtime::new().map_err(api::failure)?;
    runtime.block_on(async {
        let (api, verb) = (Api::connect(&line).await?, found.command.name);
        match found.path[1].name {
            "cluster-health" => members::health(&api, &line).await,
            "member" => members::run(&api, verb, &line).await,
            "auth" => users::switch(&api, verb == "enable").await,
            kind @ ("user" | "role") => users::run(&api, kind, verb, &line).await,
            _ => keys::run(&api, verb, &line).await,
        }
    })
}
