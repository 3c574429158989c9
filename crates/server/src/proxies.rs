//! Runs `etcd gateway` and `etcd grpc-proxy`.

use std::ffi::OsString;
use std::process::ExitCode;

use kvorum_cli::{CommandError, ParsedArgs, line, print_text};
use kvorum_proxy::commands::{ProxyMode, TOOL};

use crate::signals::StopSignalListener;
use crate::{limits, systemd};

/// Returns `None` if the arguments name no proxy.
pub(crate) fn run_proxy_if_requested(arguments: &[OsString]) -> Option<ExitCode> {
    let first = arguments.first()?;
    TOOL.root
        .children
        .iter()
        .find(|command| first == command.name)?;
    let Err(failure) = parse_and_run_proxy_command(arguments) else {
        return Some(ExitCode::SUCCESS);
    };
    failure.print_to_stderr();
    Some(failure.code.into())
}

fn parse_and_run_proxy_command(arguments: &[OsString]) -> Result<(), CommandError> {
    let words: Vec<_> = arguments
        .iter()
        .map(|word| word.as_encoded_bytes().to_vec())
        .collect();
    let found = line::resolve_command(&TOOL, &words)?;
    let line = found.parse_args()?;
    let Some(mode) = found.command.action.filter(|_| !line.bool_flag("help")) else {
        print_text(&found.help_text());
        return Ok(());
    };
    run_proxy_until_signal(mode, &line).map_err(|error| CommandError::error(format!("{error:#}")))
}

fn run_proxy_until_signal(mode: ProxyMode, line: &ParsedArgs) -> anyhow::Result<()> {
    kvorum_logging::init(&kvorum_config::Config::defaults().log)?;
    let _ = limits::raise_open_file_limit();
    tokio::runtime::Runtime::new()?.block_on(async {
        let mut signals = StopSignalListener::install_handlers()?;
        let server = match mode {
            ProxyMode::Gateway => kvorum_proxy::gateway::start(line).await.map(|()| None)?,
            ProxyMode::Grpc => {
                Some(kvorum_proxy::grpc::start(line, kvorum_api::v3::METHODS).await?)
            }
        };
        systemd::notify_ready();
        let signal = signals.wait_for_signal().await;
        if let Some(server) = server {
            server.shutdown().await;
        }
        signal.reraise_and_exit()
    })
}
