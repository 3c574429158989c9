//! Runs `etcd gateway` and `etcd grpc-proxy`.

use std::ffi::OsString;
use std::process::ExitCode;

use kvorum_cli::{Failure, Line, line, print_text};
use kvorum_proxy::commands::{Mode, TOOL};

use crate::signals::Signals;
use crate::{limits, service};

/// Returns `None` if the arguments name no proxy.
pub(crate) fn run(arguments: &[OsString]) -> Option<ExitCode> {
    let first = arguments.first()?;
    TOOL.root
        .children
        .iter()
        .find(|command| first == command.name)?;
    let Err(failure) = execute(arguments) else {
        return Some(ExitCode::SUCCESS);
    };
    failure.report();
    Some(failure.code.into())
}

fn execute(arguments: &[OsString]) -> Result<(), Failure> {
    let words: Vec<_> = arguments
        .iter()
        .map(|word| word.as_encoded_bytes().to_vec())
        .collect();
    let found = line::find(&TOOL, &words)?;
    let line = found.parse()?;
    let Some(mode) = found.command.action.filter(|_| !line.flag("help")) else {
        print_text(&found.help());
        return Ok(());
    };
    serve(mode, &line).map_err(|error| Failure::error(format!("{error:#}")))
}

fn serve(mode: Mode, line: &Line) -> anyhow::Result<()> {
    kvorum_logging::init(&kvorum_config::Config::defaults().log)?;
    let _ = limits::raise_open_files();
    tokio::runtime::Runtime::new()?.block_on(async {
        let mut signals = Signals::take_over()?;
        let server = match mode {
            Mode::Gateway => kvorum_proxy::gateway::start(line).await.map(|()| None)?,
            Mode::Grpc => Some(kvorum_proxy::grpc::start(line, kvorum_api::v3::METHODS).await?),
        };
        service::notify_ready();
        let signal = signals.next().await;
        if let Some(server) = server {
            server.shutdown().await;
        }
        signal.end_process()
    })
}
