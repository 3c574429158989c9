//! The configuration of a member: flags, environment, configuration file.
//!
//! ```text
//!  arguments ──► command line ──┬── no file ──► environment ──► derived values ─┐
//!                               └── a file  ──► the file alone ─────────────────┴─► checks ──► Config
//! ```
//!
//! Each flag is defined by one row of the [flag table](flags). Flags override environment variables, which
//! override defaults. A configuration file replaces both flags and variables.
//!
//! [`parse`] reads no clock and writes nothing; it returns its log lines to the caller. In the resulting
//! [`Config`]:
//!
//! - the data directory is set;
//! - there are advertised client URLs if there are client listeners;
//! - the heartbeat interval is positive, and the election timeout is at least five times as long.
//!
//! Source: v3.7.1 `server/etcdmain/config.go` (`config.parse`), `server/etcdmain/etcd.go`
//! (`startEtcdOrProxyV2`).

mod arguments;
mod changed;
mod cluster;
mod duration;
mod environment;
mod exit;
mod file;
pub mod flags;
mod gates;
mod go_runtime;
mod help;
mod literal;
mod retired;
mod secrets;
mod settings;
mod spelling;
mod startup;
mod suites;
mod url;
mod validate;
mod value;
pub mod version;
mod yaml;

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::net::IpAddr;

pub use cluster::resolve_url_hosts;
pub use cluster::{BootstrapError, InitialCluster, format_initial_cluster, parse_initial_cluster};
pub use duration::GoDuration;
pub use exit::{EarlyExit, STATUS_FAILED, STATUS_OK, STATUS_USAGE};
pub use gates::{FeatureGate, FeatureGates, FeatureStage, GateError};
pub use help::help_text;
pub use settings::{
    Config, DiscoveryConfig, QUOTA_BYTES_DEFAULT, ServerTlsFlags, TracingConfig, V2ProxyConfig,
};
pub use suites::{supported_cipher_suite_ids, weak_cipher_suites};
pub use url::{Scheme, Url, UrlError};
pub use validate::{InvalidConfig, auto_compaction_retention};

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
    parse_with_default_host(&arguments, variables, startup::local_ip_of_default_route())
}

/// Like [`parse`], on a machine with the given address.
fn parse_with_default_host(
    arguments: &[&OsStr],
    variables: &[(OsString, OsString)],
    host: Option<IpAddr>,
) -> Result<ParsedConfig, EarlyExit> {
    check_architecture(variables)?;
    let mut config = Config::defaults();
    let set = read_arguments(arguments, &mut config)?;
    if config.config_file.is_empty()
        && let Some(path) = environment::non_empty_variable(variables, "ETCD_CONFIG_FILE")
    {
        config.config_file = path.to_owned();
    }
    let mut sources = if config.config_file.is_empty() {
        read_environment(variables, set, &mut config)
    } else {
        replace_config_from_file(&mut config)
    }?;
    config.worker_threads_max =
        go_runtime::read_gomaxprocs_and_warn_about_gc_variables(variables, &mut sources.notices);
    validate_and_derive(config, sources, arguments, host)
}

/// The outcome of reading the flags and environment, or the configuration file.
#[derive(Default)]
struct SettingsReadOutcome {
    /// Names of the flags that were set.
    set: BTreeSet<&'static str>,
    early_lines: Vec<LogLine>,
    notices: Vec<LogLine>,
    /// An error from reading the settings. If set, validation is skipped.
    error: Option<String>,
}

fn read_arguments(
    arguments: &[&OsStr],
    config: &mut Config,
) -> Result<BTreeSet<&'static str>, EarlyExit> {
    let read = arguments::parse_command_line(arguments, config).map_err(|error| match error {
        // Go prints the usage on standard error before the help on standard output.
        arguments::CommandLineError::HelpRequested => EarlyExit {
            stderr: format!("{}\n", help::USAGE),
            ..EarlyExit::success(format!("{}\n", help_text()))
        },
        arguments::CommandLineError::Usage(text) => EarlyExit::usage_error(&text, help::USAGE),
    })?;
    if let Some(word) = read.positional {
        return Err(EarlyExit::fail_with_log(invalid_config_log_lines(
            Vec::new(),
            arguments,
            &format!("{word:?} is not a valid flag"),
        )));
    }
    if config.version {
        return Err(EarlyExit::success(version::version_text()));
    }
    Ok(read.set)
}

fn read_environment(
    variables: &[(OsString, OsString)],
    mut set: BTreeSet<&'static str>,
    config: &mut Config,
) -> Result<SettingsReadOutcome, EarlyExit> {
    let mut read = environment::set_flags_from_environment(variables, &set, config);
    if read.conflict {
        return Err(EarlyExit::fail_with_log(read.lines));
    }
    set.append(&mut read.set);
    let mut sources = SettingsReadOutcome {
        set,
        early_lines: read.lines,
        notices: Vec::new(),
        error: read.error,
    };
    if sources.error.is_none() {
        startup::raise_raft_timeouts_to_minimum(config, &mut sources.early_lines);
        let is_set = |name| sources.set.contains(name);
        let may_be_proxy = config.v2_proxy.is_enabled() || config.falls_back_to_proxy();
        if is_set("listen-client-urls") && !is_set("advertise-client-urls") && !may_be_proxy {
            config.advertise_client_urls.clear();
        }
        let discovery = &config.discovery;
        let discovers = !discovery.srv.is_empty()
            || !discovery.srv_name.is_empty()
            || !discovery.endpoints.is_empty()
            || !discovery.url.is_empty();
        if discovers && !is_set("initial-cluster") {
            config.initial_cluster.clear();
        }
    }
    Ok(sources)
}

fn replace_config_from_file(config: &mut Config) -> Result<SettingsReadOutcome, EarlyExit> {
    let path = std::mem::take(&mut config.config_file);
    // A configuration file replaces all command-line flags, so start again from the defaults.
    *config = Config::defaults();
    config.config_file.clone_from(&path);
    let mut sources = SettingsReadOutcome::default();
    match file::apply_config_file(&path, config) {
        Ok(read) => {
            sources.set = read.set;
            sources.notices = read.lines;
        }
        Err(error @ file::ConfigFileError::Url { .. }) => {
            return Err(EarlyExit::fail_with_stderr(format!("{error}\n")));
        }
        Err(error) => {
            sources.error = Some(error.to_string());
            return Ok(sources);
        }
    }
    let line = LogLine::info(
        "loaded server configuration, other configuration command line flags and environment \
         variables will be ignored if provided",
    );
    sources
        .notices
        .insert(0, line.display_field("path", path.display()));
    startup::raise_raft_timeouts_to_minimum(config, &mut sources.notices);
    let defaults = Config::defaults();
    let discovers = !config.discovery.srv.is_empty()
        || !config.discovery.endpoints.is_empty()
        || !config.discovery.url.is_empty();
    if discovers && config.initial_cluster == defaults.initial_cluster {
        config.initial_cluster.clear();
    }
    if config.initial_cluster_state.is_empty() {
        config.initial_cluster_state = defaults.initial_cluster_state;
    }
    Ok(sources)
}

fn validate_and_derive(
    mut config: Config,
    sources: SettingsReadOutcome,
    arguments: &[&OsStr],
    host: Option<IpAddr>,
) -> Result<ParsedConfig, EarlyExit> {
    let SettingsReadOutcome {
        set,
        early_lines: early,
        mut notices,
        error,
    } = sources;
    let checked = match error {
        Some(text) => Err(InvalidConfig(text)),
        None => {
            startup::replace_zeros_with_defaults(&mut config);
            validate::validate_config(&config, &mut notices)
        }
    };
    notices.extend(startup::deprecated_and_ignored_flag_warnings(&config, &set));
    if let Err(InvalidConfig(text)) = checked {
        let lines = early.into_iter().chain(notices).collect();
        return Err(EarlyExit::fail_with_log(invalid_config_log_lines(
            lines, arguments, &text,
        )));
    }
    notices.push(arguments_log_line(arguments));
    startup::derive_unset_values(&mut config, &mut notices, host);
    Ok(ParsedConfig {
        config,
        early_lines: early,
        notices,
    })
}

fn arguments_log_line(arguments: &[&OsStr]) -> LogLine {
    let words = std::iter::once(OsStr::new("etcd")).chain(arguments.iter().copied());
    LogLine::info("Running: ").list_field("args", secrets::redact_arguments(words))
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
