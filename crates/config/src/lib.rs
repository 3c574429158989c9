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

pub use cluster::resolve;
pub use cluster::{BootstrapError, InitialCluster, parse_initial_cluster, print_initial_cluster};
pub use duration::Span;
pub use exit::{Exit, STATUS_FAILED, STATUS_OK, STATUS_USAGE};
pub use gates::{FeatureGates, Gate, GateError, Stage};
pub use help::text as help_text;
pub use settings::{Config, Discovery, QUOTA_BYTES_DEFAULT, Tls, Tracing};
pub use suites::{cipher_suites, weak_cipher_suites};
pub use url::{Scheme, Url, UrlError};
pub use validate::{Invalid, auto_compaction_retention};

use kvorum_logging::Line;

/// A valid configuration and the lines to log about it.
#[derive(Debug)]
pub struct Parsed {
    /// The configuration.
    pub config: Config,
    /// Lines about the environment. As in etcd, they go to standard error before logging is set up.
    pub early: Vec<Line>,
    /// Lines to log once logging is set up.
    pub notices: Vec<Line>,
}

/// Parses the arguments (without the program name) and the environment. Neither needs to be UTF-8.
///
/// # Errors
/// The process must exit: help or the version was requested, or the configuration is invalid.
pub fn parse(
    arguments: &[impl AsRef<OsStr>],
    variables: &[(OsString, OsString)],
) -> Result<Parsed, Exit> {
    let arguments: Vec<&OsStr> = arguments.iter().map(AsRef::as_ref).collect();
    parse_on(&arguments, variables, startup::default_host())
}

/// Like [`parse`], on a machine with the given address.
fn parse_on(
    arguments: &[&OsStr],
    variables: &[(OsString, OsString)],
    host: Option<IpAddr>,
) -> Result<Parsed, Exit> {
    check_architecture(variables)?;
    let mut config = Config::defaults();
    let set = read_arguments(arguments, &mut config)?;
    if config.config_file.is_empty()
        && let Some(path) = environment::lookup(variables, "ETCD_CONFIG_FILE")
    {
        config.config_file = path.to_owned();
    }
    let sources = if config.config_file.is_empty() {
        read_environment(variables, set, &mut config)
    } else {
        read_file(&mut config)
    }?;
    finish(config, sources, arguments, host)
}

/// The outcome of reading the flags and environment, or the configuration file.
#[derive(Default)]
struct Sources {
    /// Names of the flags that were set.
    set: BTreeSet<&'static str>,
    early: Vec<Line>,
    notices: Vec<Line>,
    /// If set, validation is skipped.
    fault: Option<String>,
}

fn read_arguments(
    arguments: &[&OsStr],
    config: &mut Config,
) -> Result<BTreeSet<&'static str>, Exit> {
    let read = arguments::read(arguments, config).map_err(|error| match error {
        // Go prints the usage on standard error before the help on standard output.
        arguments::Fault::Help => Exit {
            stderr: format!("{}\n", help::USAGE),
            ..Exit::print(format!("{}\n", help::text()))
        },
        arguments::Fault::Usage(text) => Exit::usage(&text, help::USAGE),
    })?;
    if let Some(word) = read.positional {
        return Err(Exit::logged(failed_lines(
            Vec::new(),
            arguments,
            &format!("{word:?} is not a valid flag"),
        )));
    }
    if config.version {
        return Err(Exit::print(version::text()));
    }
    Ok(read.set)
}

fn read_environment(
    variables: &[(OsString, OsString)],
    mut set: BTreeSet<&'static str>,
    config: &mut Config,
) -> Result<Sources, Exit> {
    let mut read = environment::read(variables, &set, config);
    if read.conflict {
        return Err(Exit::logged(read.lines));
    }
    set.append(&mut read.set);
    let mut sources = Sources {
        set,
        early: read.lines,
        notices: Vec::new(),
        fault: read.fault,
    };
    if sources.fault.is_none() {
        startup::raise_raft_timeouts(config, &mut sources.early);
        let is_set = |name| sources.set.contains(name);
        if is_set("listen-client-urls") && !is_set("advertise-client-urls") {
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

fn read_file(config: &mut Config) -> Result<Sources, Exit> {
    let path = std::mem::take(&mut config.config_file);
    // Discard all command-line flags.
    *config = Config::defaults();
    config.config_file.clone_from(&path);
    let mut sources = Sources::default();
    match file::read(&path, config) {
        Ok(read) => {
            sources.set = read.set;
            sources.notices = read.lines;
        }
        Err(error @ file::FileError::Url { .. }) => return Err(Exit::fail(format!("{error}\n"))),
        Err(error) => {
            sources.fault = Some(error.to_string());
            return Ok(sources);
        }
    }
    let line = Line::info(
        "loaded server configuration, other configuration command line flags and environment \
         variables will be ignored if provided",
    );
    sources.notices.insert(0, line.text("path", path.display()));
    startup::raise_raft_timeouts(config, &mut sources.notices);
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

fn finish(
    mut config: Config,
    sources: Sources,
    arguments: &[&OsStr],
    host: Option<IpAddr>,
) -> Result<Parsed, Exit> {
    let Sources {
        set,
        early,
        mut notices,
        fault: error,
    } = sources;
    let checked = match error {
        Some(text) => Err(Invalid(text)),
        None => {
            startup::fill_zeros(&mut config);
            validate::check(&config, &mut notices)
        }
    };
    notices.extend(startup::notices(&config, &set));
    if let Err(Invalid(text)) = checked {
        let lines = early.into_iter().chain(notices).collect();
        return Err(Exit::logged(failed_lines(lines, arguments, &text)));
    }
    notices.push(running_line(arguments));
    startup::derive(&mut config, &mut notices, host);
    Ok(Parsed {
        config,
        early,
        notices,
    })
}

fn running_line(arguments: &[&OsStr]) -> Line {
    let words = std::iter::once(OsStr::new("etcd")).chain(arguments.iter().copied());
    Line::info("Running: ").texts("args", secrets::redact_arguments(words))
}

fn failed_lines(mut lines: Vec<Line>, arguments: &[&OsStr], text: &str) -> Vec<Line> {
    lines.push(running_line(arguments));
    lines.push(Line::warn("failed to verify flags").field("error", text));
    if text == Invalid::ADVERTISE_MISSING {
        lines.push(Line::warn("advertise client URLs are not set").field("error", text));
    }
    lines
}

/// Like etcd, supports four architectures; others require `ETCD_UNSUPPORTED_ARCH`.
///
/// Source: v3.7.1 `server/etcdmain/etcd.go` (`checkSupportArch`).
fn check_architecture(variables: &[(OsString, OsString)]) -> Result<(), Exit> {
    let here = version::go_arch();
    let supported = ["amd64", "arm64", "ppc64le", "s390x"].contains(&here);
    if supported
        || environment::lookup(variables, "ETCD_UNSUPPORTED_ARCH") == Some(OsStr::new(here))
    {
        return Ok(());
    }
    let line = Line::new(
        kvorum_logging::Level::Error,
        "Refusing to run etcd on unsupported architecture since ETCD_UNSUPPORTED_ARCH is not set",
    );
    Err(Exit::logged(vec![line.field("arch", here)]))
}
