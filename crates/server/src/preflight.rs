//! `etcd --kvorum-check`: says what the next start will do, or everything that would keep it from starting, with remedies.
//!
//! It runs beside the member that is about to be restarted or replaced, so it takes no lock, listens on no port and changes
//! no file. That rules out setting up the log.

mod report;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use kvorum_auth::Authenticator;
use kvorum_config::{
    self as config, CheckedConfig, Config, EarlyExit, Problem, STATUS_FAILED, Url,
};
use kvorum_embed::binary::{
    BackupSettings, certificate_problems, client_connections_max, preview_start,
};
use kvorum_logging::{LogLine, format_error_chain};
use kvorum_metrics::Metrics;
use kvorum_runtime::bootstrap;
use kvorum_traces::Tracer;
use rustix::fs::{Access, access};

use crate::{environment_file, packaged};
use report::Report;

/// Where `--log-outputs=systemd/journal` sends its lines.
const JOURNAL_SOCKET: &str = "/run/systemd/journal/socket";

/// If one of these is invalid, its default says nothing about the peers.
const FOUNDER_FLAGS: [&str; 3] = ["name", "initial-cluster", "initial-advertise-peer-urls"];

/// Runs the check and returns the exit code, or returns `None` if no check was requested.
pub(crate) fn check_if_requested(
    arguments: &[OsString],
    variables: &[(OsString, OsString)],
) -> Option<ExitCode> {
    let exit = match config::check_if_requested(arguments, variables)? {
        Ok(checked) => {
            let report = check_member(checked);
            let mut exit = EarlyExit::success(report.to_string());
            if report.has_problems() {
                exit.status = STATUS_FAILED;
            }
            exit
        }
        Err(help_or_version) => help_or_version,
    };
    Some(ExitCode::from(exit.write_output()))
}

fn check_member(checked: CheckedConfig) -> Report {
    let mut report = Report::default();
    report.warnings.extend(checked.warnings);
    if let Some(config) = &checked.config {
        report
            .warnings
            .extend(bootstrap::proxied_peers_warning(config));
    }
    let (mistakes, unused) = environment_file::find_ineffective(&packaged::adopted_lines());
    let no_effect = |line| LogLine::warn("a line has no effect").field("reason", line);
    report.warnings.extend(unused.into_iter().map(no_effect));
    let mistakes = mistakes
        .into_iter()
        .map(|it| Problem::new(it, "write each setting as NAME=VALUE, on a line of its own"));
    report.add("settings", Some(mistakes.collect()));
    report.add("settings", Some(checked.problems));
    let Some(config) = checked.config else {
        report.add("certificates", None);
        report.add("data", None);
        return report;
    };
    let invalid = &checked.invalid_flags;
    let is_member = !kvorum_proxy::v2::should_run_as_v2_proxy(&config);
    let mut problems = shared_address_problems(&config, invalid);
    problems.extend(log_output_problems(&config));
    if is_member {
        problems.extend(auth_token_problem(&config));
        problems.extend(audit_log_problem(&config));
        problems.extend(quota_file_problem(&config));
        problems.extend(tracing_problem(&config));
        problems.extend(backup_problem(&config, &mut report.warnings));
        problems.extend(v2_emulation_problem(&config));
        problems.extend(open_file_limit_problem());
    }
    report.add("settings", Some(problems));
    let certificates = certificate_problems(&config).into_iter();
    let certificates = certificates.map(|(problem, remedy)| Problem::new(problem, remedy));
    report.add("certificates", Some(certificates.collect()));
    // After an invalid path, the configuration has the default directory, which is not the member's.
    let has_member_directory =
        is_member && !invalid.contains("data-dir") && !invalid.contains("wal-dir");
    let asks_peers = !FOUNDER_FLAGS.iter().any(|flag| invalid.contains(flag));
    match has_member_directory.then(|| preview_start(&config, asks_peers)) {
        None => report.add("data", None),
        Some(preview) => {
            report.warnings.extend(preview.warnings);
            report.add("settings", Some(preview.setting_problems));
            report.add("data", Some(preview.data_problems));
            report.steps = preview.steps;
        }
    }
    report
}

/// Finds addresses that two flags would bind. Whether another process has one is unknown without binding it.
fn shared_address_problems(config: &Config, invalid: &BTreeSet<&str>) -> Vec<Problem> {
    let listeners: Vec<(&str, &Url)> = config
        .listen_urls_by_flag()
        .into_iter()
        .filter(|(flag, _)| !invalid.contains(flag) && !config.socket_reuse_port)
        .flat_map(|(flag, urls)| urls.iter().map(move |url| (flag, url)))
        .filter(|(_, url)| !url.is_unix() && url.port() != "0")
        .collect();
    let mut problems = Vec::new();
    for (at, &(flag, url)) in listeners.iter().enumerate() {
        let clashes = |&&(other_flag, other): &&(&str, &Url)| {
            // Validation reports this pair with etcd's text.
            let is_reported =
                (other_flag, flag) == ("listen-client-urls", "listen-client-http-urls");
            other_flag != flag && other.address() == url.address() && !is_reported
        };
        if let Some((other_flag, _)) = listeners[..at].iter().find(clashes) {
            problems.push(Problem::new(
                format!(
                    "--{other_flag} and --{flag} both listen on {}",
                    url.address()
                ),
                "give one of them another port",
            ));
        }
    }
    problems
}

fn log_output_problems(config: &Config) -> Vec<Problem> {
    let outputs = &config.log.outputs;
    if outputs.iter().any(|name| name == "/dev/null") {
        return Vec::new();
    }
    let problem = |name: &OsString| {
        let error = match name.to_str() {
            Some("default" | "stderr" | "stdout") => return None,
            Some("systemd/journal") => check_writable(Path::new(JOURNAL_SOCKET)).err()?,
            _ => check_log_file(Path::new(name), config.log.rotation).err()?,
        };
        Some(Problem::new(
            format!("cannot write the log to {}: {error}", name.display()),
            "check that its volume is mounted and that the member's user may write there, or set --log-outputs=stderr",
        ))
    };
    outputs.iter().filter_map(problem).collect()
}

fn quota_file_problem(config: &Config) -> Option<Problem> {
    if config.kvorum_quota_file.is_empty() {
        return None;
    }
    let error = kvorum_config::read_quota_file(Path::new(&config.kvorum_quota_file)).err()?;
    Some(Problem::new(
        error.to_string(),
        "correct the file, or leave out the flag",
    ))
}

fn audit_log_problem(config: &Config) -> Option<Problem> {
    if config.kvorum_audit_log.is_empty() {
        return None;
    }
    if let Err(error) = kvorum_logging::check_rotation(&config.log.rotation_json) {
        return Some(Problem::new(
            format!("cannot rotate the audit log: {error}"),
            "write --log-rotation-config-json like its default in etcd --help",
        ));
    }
    let path = Path::new(&config.kvorum_audit_log);
    let error = check_log_file(path, true).err()?;
    Some(Problem::new(
        format!("cannot write the audit log to {}: {error}", path.display()),
        "set --kvorum-audit-log to a file that the member's user may write",
    ))
}

/// Checks that a log file could be opened or created. With rotation, its directories are created too.
fn check_log_file(path: &Path, creates_directories: bool) -> io::Result<()> {
    if path.is_dir() {
        return Err(io::ErrorKind::IsADirectory.into());
    }
    let levels = if creates_directories { usize::MAX } else { 2 };
    for candidate in path.ancestors().take(levels) {
        // The last ancestor of a relative path is empty, and means the working directory.
        match check_writable(&Path::new(".").join(candidate)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => return result,
        }
    }
    Err(io::Error::new(
        io::ErrorKind::NotFound,
        "its directory does not exist",
    ))
}

fn check_writable(path: &Path) -> io::Result<()> {
    Ok(access(path, Access::WRITE_OK)?)
}

fn auth_token_problem(config: &Config) -> Option<Problem> {
    let error = Authenticator::open(config, Arc::new(Metrics::new(false))).err()?;
    Some(Problem::new(
        format!("--auth-token: {}", format_error_chain(&error)),
        "set it to simple, or to jwt,sign-method=METHOD,priv-key=FILE,pub-key=FILE with keys that the member's user can read",
    ))
}

fn backup_problem(config: &Config, warnings: &mut Vec<LogLine>) -> Option<Problem> {
    let settings = match BackupSettings::from_config(config) {
        Ok(settings) => settings?,
        Err(error) => {
            let remedy = "correct the setting, or remove the --kvorum-backup-* flags";
            return Some(Problem::new(format_error_chain(&*error), remedy));
        }
    };
    let warn = |it: &String| {
        LogLine::warn("a setting of the backup may be wrong").field("problem", it.clone())
    };
    warnings.extend(settings.warnings().iter().map(warn));
    Some(Problem::new(
        format!(
            "--kvorum-backup-url cannot be used: {}",
            settings.check_access().err()?
        ),
        "correct that, or the member runs without a backup",
    ))
}

fn tracing_problem(config: &Config) -> Option<Problem> {
    // Nothing drives this runtime, so the exporter never connects.
    let runtime = tokio::runtime::Builder::new_current_thread().build().ok()?;
    let error = Tracer::start(&config.tracing, runtime.handle()).err()?;
    Some(Problem::new(
        format!(
            "invalid --distributed-tracing-address: {}",
            format_error_chain(&error)
        ),
        "set it to the collector's host and port, such as localhost:4317",
    ))
}

/// The member would start, but its v2 clients would find none of their keys.
fn v2_emulation_problem(config: &Config) -> Option<Problem> {
    let prefix = &config.v2_emulation_prefix;
    (config.enable_v2 && !prefix.is_empty()).then(|| {
        Problem::new(
            format!("the v2 keys that --experimental-enable-v2v3 keeps below {prefix:?} would not be served by the v2 API"),
            "read them through the v2 API before the switch, remove the flag, and write them again afterwards",
        )
    })
}

fn open_file_limit_problem() -> Option<Problem> {
    let error = client_connections_max().err()?;
    Some(Problem::new(
        error.to_string(),
        "raise it with LimitNOFILE= of systemd, or with ulimit -n",
    ))
}
