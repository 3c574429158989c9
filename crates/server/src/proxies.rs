//! Runs `etcd gateway`, `etcd grpc-proxy` and `etcd --proxy`.

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use anyhow::Context as _;
use kvorum_api::v3::METHODS;
use kvorum_cli::{CommandError, ParsedArgs, line, print_text};
use kvorum_config::Config;
use kvorum_embed::binary::{ClientPortTlsConfigs, PeerTlsAndDialer};
use kvorum_proxy::commands::{ProxyMode, TOOL};
use kvorum_proxy::v2::{self, V2ProxySecurity};
use kvorum_runtime::bootstrap::{DiscoveryError, MemberStartError};
use kvorum_transport::TransportServer;

use crate::signals::{StopSignal, StopSignalListener};
use crate::systemd;

/// Runs the `gateway` or `grpc-proxy` subcommand. Returns `None` if the arguments name no proxy.
pub(crate) fn run_proxy_if_requested(arguments: &[OsString]) -> Option<ExitCode> {
    let first = arguments.first()?;
    TOOL.root
        .children
        .iter()
        .find(|command| first == command.name())?;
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
    run_proxy_command(mode, &line).map_err(|error| CommandError::error(format!("{error:#}")))
}

fn run_proxy_command(mode: ProxyMode, args: &ParsedArgs) -> anyhow::Result<()> {
    let mut log = Config::defaults().log;
    if matches!(mode, ProxyMode::Grpc) && args.bool_flag("debug") {
        log.level = "debug".to_owned();
    }
    kvorum_logging::init(&log)?;
    let signal = serve_until_signal(async {
        match mode {
            ProxyMode::Gateway => kvorum_proxy::gateway::start(args).await.map(|()| None),
            ProxyMode::Grpc => kvorum_proxy::grpc::start(args, METHODS).await.map(Some),
        }
    })?;
    signal.reraise_and_exit()
}

pub(crate) fn run_v2_proxy(config: &Config) -> anyhow::Result<StopSignal> {
    // A proxy has no peer listeners, so it needs peer TLS only for outgoing connections.
    let mut dialing = Config {
        listen_peer_urls: Vec::new(),
        ..config.clone()
    };
    let peer_dialer = PeerTlsAndDialer::from_config(&dialing, false)?.dialer;
    // As in etcd, the peer settings also apply to the members' client URLs unless there are client settings.
    let tls = &config.client_tls;
    let files = [&tls.cert_file, &tls.client_cert_file, &tls.trusted_ca_file];
    if tls.auto || files.iter().any(|file| !file.is_empty()) {
        dialing.peer_tls = tls.clone();
    }
    let security = V2ProxySecurity {
        listener: ClientPortTlsConfigs::from_config(config)?.clients,
        client_dialer: PeerTlsAndDialer::from_config(&dialing, true)?.dialer,
        peer_dialer,
    };
    serve_until_signal(async { v2::start(config, security).await.map(Some) })
}

/// Runs a v2 proxy if `--discovery-fallback` covers the member's start `error`, and otherwise returns that error.
pub(crate) fn fall_back_to_v2_proxy(
    config: &Config,
    error: anyhow::Error,
) -> anyhow::Result<StopSignal> {
    let is_full = matches!(
        error.downcast_ref(),
        Some(MemberStartError::Discovery(DiscoveryError::Full))
    );
    if !is_full || !config.falls_back_to_proxy() {
        return Err(error);
    }
    tracing::warn!("discovery cluster is full, falling back to proxy");
    // Remove the empty `member` directory, or the next start would run as a member instead of a proxy.
    let member = config.member_directory();
    remove_empty_directories(&member).with_context(|| {
        format!(
            "cannot remove the member directory {} to fall back to proxy mode",
            member.display()
        )
    })?;
    run_v2_proxy(config)
}

/// Removes a directory and its subdirectories. Fails if any of them contains a file.
fn remove_empty_directories(directory: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_empty_directories(&entry.path())?;
        }
    }
    std::fs::remove_dir(directory)
}

fn serve_until_signal(
    start: impl Future<Output = anyhow::Result<Option<TransportServer>>>,
) -> anyhow::Result<StopSignal> {
    let runtime = tokio::runtime::Runtime::new()?;
    let stopped = runtime.block_on(async {
        let mut signals = StopSignalListener::install_handlers()?;
        let server = tokio::select! {
            started = start => started?,
            signal = signals.wait_for_signal() => return Ok(signal),
        };
        systemd::notify_ready();
        systemd::finish_start();
        let signal = signals.wait_for_signal().await;
        if let Some(server) = server {
            server.shutdown().await;
        }
        Ok(signal)
    });
    runtime.shutdown_background();
    kvorum_logging::flush();
    stopped
}
