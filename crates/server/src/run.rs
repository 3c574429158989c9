//! The process entry point: parses the configuration, sets up logging, runs the member and picks the exit
//! code.

use std::ffi::OsString;
use std::process::ExitCode;
use std::sync::atomic::Ordering;

use crate::huge_pages::DeferredHugePages;
use crate::member::{ExitReason, run_member_and_flush_logs};
use crate::{
    downgrade, limits, packaged, preflight, proxies, recovery_plan, service, signals, systemd,
};
use kvorum_cli::progress;
use kvorum_config::{self as config, STATUS_FAILED};
use kvorum_embed::binary::UnusableSetting;
use kvorum_logging::format_error_chain;
use kvorum_logging::{self as log, LogLine};
use kvorum_runtime::StopReason;
use kvorum_runtime::bootstrap::describe_directory_failure;

/// Runs the server until it stops.
pub(crate) fn run(arguments: &[OsString], mut variables: Vec<(OsString, OsString)>) -> ExitCode {
    // Disable huge pages first, because memory already backed by huge pages keeps them.
    let deferred_huge_pages = DeferredHugePages::disable_for_now();
    log::install_panic_hook();
    progress::observe(|it| {
        progress::log_if_due(it, |step, done| {
            LogLine::info(step).display_field("done", done).write();
            systemd::show_progress(step, done);
        });
    });
    signals::ignore_sigxfsz();
    limits::raise_open_file_limit();
    if let Some(exit) = downgrade::convert_if_requested(arguments) {
        return exit;
    }
    if let Some(code) = proxies::run_proxy_if_requested(arguments) {
        return code;
    }
    // A check or a plan that was stopped must not seem to have passed. Without the handlers, both still work.
    let is_preparing = signals::exit_on_stop_signal_if_init(|signal| 128 + signal);
    if let Some(code) = packaged::adopt_packaged_settings(arguments, &variables) {
        return code;
    }
    // A check or a plan runs in a copy of the unit that takes no notifications, and must not wait.
    if service::is_service() && std::env::var_os("NOTIFY_SOCKET").is_some() {
        systemd::report_start();
        service::wait_for_volumes(&[service::ONE_USE_DIRECTORY]);
    }
    let one_use_variables = service::add_one_use_settings(&mut variables);
    if let Some(code) = preflight::check_if_requested(arguments, &variables) {
        return code;
    }
    let mut parsed = match config::parse(arguments, &variables) {
        Ok(parsed) => parsed,
        Err(exit) => return service::status_for_wrong_setting(exit.write_output()).into(),
    };
    parsed.config.one_use_variables = one_use_variables;
    if parsed.config.plans_recovery() {
        return recovery_plan::print_plan(&parsed.config);
    }
    for line in &parsed.early_lines {
        line.write();
    }
    service::wait_for_volumes(&[&parsed.config.data_dir, &parsed.config.wal_dir]);
    systemd::show_wait("starting");
    if let Err(error) = log::init(&parsed.config.log) {
        LogLine::warn("failed to verify flags")
            .display_field("error", error)
            .write();
        return service::status_for_wrong_setting(STATUS_FAILED).into();
    }
    for line in &parsed.notices {
        line.write();
    }
    if let Ok(is_preparing) = is_preparing {
        is_preparing.store(false, Ordering::SeqCst);
    }
    let outcome = run_member_or_v2_proxy(&parsed.config, deferred_huge_pages);
    report_exit(&parsed.config, outcome)
}

fn report_exit(config: &config::Config, outcome: anyhow::Result<ExitReason>) -> ExitCode {
    let status = match &outcome {
        Err(error) if service::is_wrong_setting(config, error) => {
            service::status_for_wrong_setting(STATUS_FAILED)
        }
        _ => STATUS_FAILED,
    };
    let (message, error) = match outcome {
        // Re-raise the signal, as the parent process expects.
        Ok(ExitReason::Signal(signal)) => signal.reraise_and_exit(),
        Ok(ExitReason::Downgrade(target)) => {
            return downgrade::exec_data_directory_conversion(config, target);
        }
        Ok(ExitReason::Stopped(StopReason::Requested)) => return ExitCode::SUCCESS,
        Ok(ExitReason::Stopped(StopReason::Removed)) => {
            systemd::show_removal();
            return ExitCode::SUCCESS;
        }
        Ok(ExitReason::Stopped(StopReason::Fatal(reason))) => (crate::damage::FATAL_STOP, reason),
        Err(error) => match describe_directory_failure(config, &*error) {
            Some(text) => ("cannot use the data directory", text),
            None if error.is::<UnusableSetting>() => (
                "cannot start with these settings",
                format_error_chain(&*error),
            ),
            // etcd logs this message for every failed start.
            None => ("discovery failed", format_error_chain(&*error)),
        },
    };
    let error = limits::add_file_size_limit_hint(error);
    LogLine::fatal(message).field("error", error).write();
    ExitCode::from(status)
}

fn run_member_or_v2_proxy(
    config: &config::Config,
    deferred_huge_pages: Option<DeferredHugePages>,
) -> anyhow::Result<ExitReason> {
    if kvorum_proxy::v2::should_run_as_v2_proxy(config) {
        return proxies::run_v2_proxy(config).map(ExitReason::Signal);
    }
    if config.v2_proxy.is_enabled() {
        tracing::warn!(
            "ignoring --proxy and starting as a member, because the data directory holds a \
             member's data"
        );
    }
    run_member_and_flush_logs(config, deferred_huge_pages)
        .or_else(|error| proxies::fall_back_to_v2_proxy(config, error).map(ExitReason::Signal))
}
