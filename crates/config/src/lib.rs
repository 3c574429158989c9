//! The configuration of a member: flags, environment, configuration file.
//!
//! ```text
//!  arguments ──► command line ──┬── no file ──► environment ──► derived values ─┐
//!                               └── a file  ──► the file alone ─────────────────┴─► checks ──► Config
//! ```
//!
//! Each flag is defined by one row of the [flag table](flags). Flags override environment variables, which
//! override defaults. A configuration file replaces both flags and variables; see `beside_file` for our own.
//!
//! [`parse`] reads no clock and writes nothing; it returns its log lines to the caller. In the resulting
//! [`Config`]:
//!
//! - the data directory is set;
//! - there are advertised client URLs if there are client listeners;
//! - the heartbeat interval is positive, and the election timeout is at least five times as long.
//!
//! [`check_if_requested`] takes the same steps, but goes on after a problem and returns all of them.
//!
//! Source: v3.7.1 `server/etcdmain/config.go` (`config.parse`), `server/etcdmain/etcd.go`
//! (`startEtcdOrProxyV2`).

mod arguments;
mod beside_file;
mod changed;
mod check;
mod cluster;
mod comments;
mod environment;
mod exit;
mod file;
pub mod flags;
pub mod fuzzing;
mod gates;
mod go_runtime;
mod help;
mod names;
mod problem;
mod quota_file;
mod retired;
mod secrets;
mod settings;
mod size;
mod sources;
mod spelling;
mod startup;
mod suites;
mod unknown_keys;
mod url;
mod validate;
mod value;
pub mod version;
mod yaml;

#[cfg(test)]
mod tests;

use std::ffi::{OsStr, OsString};
use std::net::IpAddr;

pub use check::{CheckedConfig, check_if_requested};
pub use cluster::{BootstrapError, InitialCluster, format_initial_cluster, parse_initial_cluster};
pub use exit::{EarlyExit, STATUS_FAILED, STATUS_OK, STATUS_USAGE};
pub use gates::{FeatureGate, FeatureGates, FeatureStage};
pub use help::help_text;
pub use kvorum_go::GoDuration;
pub use problem::Problem;
pub use quota_file::{QuotaFileError, read_quota_file};
pub use secrets::redact_arguments;
pub use settings::{
    Config, DiscoveryConfig, QUOTA_BYTES_DEFAULT, ServerTlsFlags, TracingConfig, V2ProxyConfig,
};
pub use suites::{supported_cipher_suite_ids, weak_cipher_suites};
pub use url::{Scheme, Url, UrlError};
pub use validate::{InvalidConfig, auto_compaction_retention};

use arguments::CommandLineError;
use kvorum_logging::LogLine;

/// A valid configuration and the lines to log about it.
#[derive(Debug)]
pub struct ParsedConfig {
    /// The member's validated configuration.
    pub config: Config,
    /// Lines about the environment. As in etcd, they go to standard error before logging is set up.
    pub early_lines: Vec<LogLine>,
    /// Lines to log once logging is set up.
    pub notices: Vec<LogLine>,
}

/// Parses the arguments (without the program name) and the environment. Neither needs to be UTF-8.
///
/// # Errors
/// The process must exit: help or the version was requested, or the configuration is invalid.
pub fn parse(
    arguments: &[impl AsRef<OsStr>],
    variables: &[(OsString, OsString)],
) -> Result<ParsedConfig, EarlyExit> {
    let arguments: Vec<&OsStr> = arguments.iter().map(AsRef::as_ref).collect();
    parse_with_default_host(&arguments, variables, startup::local_ip_of_default_route)
}

/// Like [`parse`], on a machine with the given address.
fn parse_with_default_host(
    arguments: &[&OsStr],
    variables: &[(OsString, OsString)],
    host: impl FnOnce() -> Option<IpAddr>,
) -> Result<ParsedConfig, EarlyExit> {
    check_architecture(variables)?;
    let mut config = Config::defaults();
    let command_line = arguments::parse_command_line(arguments, &mut config);
    if let Some(error) = command_line.errors.first() {
        return Err(exit_for_command_line_error(error, arguments));
    }
    if config.version {
        return Err(EarlyExit::success(version::version_text()));
    }
    let mut read = sources::read_variables_or_file(&command_line, variables, &mut config);
    if let Some(variable) = read.conflicts.first() {
        let line = LogLine::fatal(environment::CONFLICT);
        let line = line.display_field("environment-variable", variable);
        read.early_lines.push(line);
        return Err(EarlyExit::fail_with_log(read.early_lines));
    }
    if let Some(error) = read.file_errors.first().filter(|it| it.is_invalid_url) {
        let text = format!("{error}\n");
        return Err(EarlyExit::fail_with_stderr(STATUS_FAILED, text));
    }
    let mut problems = read.problems();
    if problems.is_empty() {
        problems = validate::validate_config(&config, &mut read.notices);
    }
    if let Some(problem) = problems.first() {
        let lines = read.early_lines.into_iter().chain(read.notices).collect();
        let lines = invalid_config_log_lines(lines, arguments, &problem.description);
        return Err(EarlyExit::fail_with_log(lines));
    }
    read.notices.push(arguments_log_line(arguments));
    startup::derive_unset_values(&mut config, &mut read.notices, host);
    Ok(ParsedConfig {
        config,
        early_lines: read.early_lines,
        notices: read.notices,
    })
}

fn exit_for_command_line_error(error: &CommandLineError, arguments: &[&OsStr]) -> EarlyExit {
    match error {
        CommandLineError::HelpRequested => help::help_exit(),
        CommandLineError::Usage(problem) => {
            let text = format!("{}\n{}\n", problem.description, help::USAGE);
            EarlyExit::fail_with_stderr(STATUS_USAGE, text)
        }
        CommandLineError::Positional(problem) => {
            let lines = invalid_config_log_lines(Vec::new(), arguments, &problem.description);
            EarlyExit::fail_with_log(lines)
        }
    }
}

fn arguments_log_line(arguments: &[&OsStr]) -> LogLine {
    let words = std::iter::once(OsStr::new("etcd")).chain(arguments.iter().copied());
    LogLine::info("Running: ").list_field("args", redact_arguments(words))
}

fn invalid_config_log_lines(
    mut lines: Vec<LogLine>,
    arguments: &[&OsStr],
    text: &str,
) -> Vec<LogLine> {
    lines.push(arguments_log_line(arguments));
    lines.push(LogLine::warn("failed to verify flags").field("error", text));
    if text == InvalidConfig::ADVERTISE_MISSING {
        lines.push(LogLine::warn("advertise client URLs are not set").field("error", text));
    }
    lines
}

/// Like etcd, supports four architectures; others require `ETCD_UNSUPPORTED_ARCH`.
///
/// Source: v3.7.1 `server/etcdmain/etcd.go` (`checkSupportArch`).
fn check_architecture(variables: &[(OsString, OsString)]) -> Result<(), EarlyExit> {
    let here = version::go_arch();
    let supported = ["amd64", "arm64", "ppc64le", "s390x"].contains(&here);
    if supported
        || environment::non_empty_variable(variables, "ETCD_UNSUPPORTED_ARCH")
            == Some(OsStr::new(here))
    {
        return Ok(());
    }
    let line = LogLine::new(
        kvorum_logging::LogLevel::Error,
        "Refusing to run etcd on unsupported architecture since ETCD_UNSUPPORTED_ARCH is not set",
    );
    Err(EarlyExit::fail_with_log(vec![line.field("arch", here)]))
}
