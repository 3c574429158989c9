//! The process entry point: parses the configuration, sets up logging, runs the member and picks the exit
//! code.

use std::ffi::OsString;
use std::process::ExitCode;

use crate::start::{End, serve};
use crate::{downgrade, limits, signals};
use kvorum_config::{self as config, STATUS_FAILED};
use kvorum_logging::with_causes;
use kvorum_logging::{self as log, Line};
use kvorum_runtime::StopReason;
use kvorum_runtime::huge_pages::SmallPages;

/// Runs the server until it stops.
#[must_use]
pub fn run(
    arguments: impl Iterator<Item = OsString>,
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> ExitCode {
    // Must come first, because memory already backed by huge pages keeps them.
    let deferred_huge_pages = SmallPages::begin();
    log::take_over_panics();
    signals::survive_file_size_limit();
    let arguments: Vec<OsString> = arguments.collect();
    if let Some(exit) = downgrade::convert_if_asked(&arguments) {
        return exit;
    }
    if let Some(code) = crate::proxies::run(&arguments) {
        return code;
    }
    let variables: Vec<(OsString, OsString)> = variables.collect();
    let parsed = match config::parse(&arguments, &variables) {
        Ok(parsed) => parsed,
        Err(exit) => return ExitCode::from(exit.report()),
    };
    for line in &parsed.early {
        line.write();
    }
    if let Err(error) = log::init(&parsed.config.log) {
        Line::warn("failed to verify flags")
            .text("error", error)
            .write();
        return ExitCode::from(STATUS_FAILED);
    }
    for line in &parsed.notices {
        line.write();
    }
    let (message, error) = match serve(&parsed.config, deferred_huge_pages) {
        // Re-raise the signal, as the parent process expects.
        Ok(End::Signal(signal)) => signal.end_process(),
        Ok(End::Downgrade(target)) => return downgrade::exec_conversion(&parsed.config, target),
        Ok(End::Stopped(StopReason::Asked | StopReason::Removed)) => return ExitCode::SUCCESS,
        Ok(End::Stopped(StopReason::Broken(reason))) => ("the member stopped after a fatal error", reason),
        // etcd logs this message for every failed start.
        Err(error) => ("discovery failed", with_causes(&*error)),
    };
    let error = limits::explain(error);
    Line::fatal(message).field("error", error).write();
    ExitCode::from(STATUS_FAILED)
}
