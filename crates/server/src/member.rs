//! Connects a member to the process: stop signals, systemd and huge pages.

use std::mem::ManuallyDrop;
use std::sync::atomic::Ordering;

use kvorum_config::Config;
use kvorum_embed::binary::{Host, Opened, downgrade_target, wait_until_admitted};
use kvorum_embed::{Server, StopReason};
use kvorum_member::cluster::Version;
use kvorum_runtime::bootstrap::MemberStartError;
use kvorum_runtime::memory::current_limit_bytes;

use crate::huge_pages::DeferredHugePages;
use crate::signals::{StopSignal, StopSignalListener, exit_on_stop_signal_if_init};
use crate::{damage, service, systemd};

pub(crate) enum ExitReason {
    /// A stop signal was received.
    Signal(StopSignal),
    /// A stop signal was received during a downgrade to this version.
    Downgrade(Version),
    /// The member stopped by itself.
    Stopped(StopReason),
}

/// Runs the member until it stops.
///
/// # Errors
/// Startup failed.
pub(crate) fn run_member_and_flush_logs(
    config: &Config,
    deferred_huge_pages: Option<DeferredHugePages>,
) -> anyhow::Result<ExitReason> {
    if let Some(deferred) = deferred_huge_pages {
        let thread = std::thread::Builder::new().name("huge-pages".to_owned());
        let flag = config.kvorum_memory_limit;
        let limit_bytes = move || current_limit_bytes(flag).unwrap_or(u64::MAX);
        thread.spawn(move || deferred.follow_process_size(limit_bytes))?;
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()?;
    let is_starting = exit_on_stop_signal_if_init(|_| 0)?;
    let on_lock = damage::record_damage_before_exit;
    let opened = match Opened::new(config.clone(), Host::Binary { on_lock }) {
        Err(error) if MemberStartError::is_removal(&*error) => {
            tracing::warn!(%error, "server error");
            kvorum_logging::flush();
            return Ok(ExitReason::Stopped(StopReason::Removed));
        }
        opened => opened?,
    };
    systemd::show_wait(match config.kvorum_require_all_founders {
        true => "waiting for a quorum and its log, or in a new cluster for all members",
        false => "waiting for a quorum and its log",
    });
    let exit = runtime.block_on(async {
        // Until here a signal kills the process, which may be waiting for a lock or for discovery.
        let signals = StopSignalListener::install_handlers()?;
        is_starting.store(false, Ordering::SeqCst);
        // The exit of the process must not wait for a merge or a hash.
        let server = ManuallyDrop::new(opened.serve());
        Ok(serve_until_signal(config, &server, signals).await)
    });
    kvorum_logging::flush();
    exit
}

async fn serve_until_signal(
    config: &Config,
    server: &Server,
    mut signals: StopSignalListener,
) -> ExitReason {
    let running = async {
        if server.ready().await.is_ok() {
            systemd::notify_ready();
        }
        if wait_until_admitted(server).await {
            service::remove_one_use_settings(config);
            systemd::finish_start();
        }
        server.stopped().await
    };
    let signal = tokio::select! {
        biased;
        reason = running => return ExitReason::Stopped(reason),
        signal = signals.wait_for_signal() => signal,
    };
    server.stop();
    match server.stopped().await {
        failure @ StopReason::Fatal(_) => ExitReason::Stopped(failure),
        _ => downgrade_target(server).map_or(ExitReason::Signal(signal), ExitReason::Downgrade),
    }
}
