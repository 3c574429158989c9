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
use kvorum_cli::environment_file;
use kvorum_config::{self as config, CheckedConfig, Config, EarlyExit, STATUS_FAILED, Url};
use kvorum_embed::binary::{
    BackupSettings, certificate_problems, client_connections_max, preview_start,
};
use kvorum_logging::{LogLine, format_error_chain};
use kvorum_metrics::Metrics;
use kvorum_runtime::bootstrap;
use kvorum_traces::Tracer;
use rustix::fs::{Access, access};

use crate::{packaged, service};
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
            let is_json = checked.is_json;
            let report = check_member(checked);
            let mut exit = EarlyExit::success(match is_json {
                true => format!("{}\n", report.to_json()),
                false => report.to_string(),
            });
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
    let mut report = Report {
        unknown_variables: checked.unknown_variables(),
        warnings: checked.warnings,
        ..Report::default()
    };
    let proxied = checked
        .config
        .as_ref()
        .and_then(bootstrap::proxied_peers_warning);
    report.warnings.extend(proxied);
    let (mistakes, unused) = environment_file::find_ineffective(&packaged::adopted_lines());
    let no_effect = |line| LogLine::warn("a line has no effect").field("reason", line);
    report.warnings.extend(unused.into_iter().map(no_effect));
    for mistake in mistakes {
        report.add(
            mistake,
            "write each setting as NAME=VALUE, on a line of its own",
        );
    }
    report.settings.extend(checked.problems);
    let Some(config) = &checked.config else {
        return report;
    };

    if let Some(missing) = service::is_service()
        .then(service::find_missing_volume_of_settings)
        .flatten()
    {
        report.add(
            missing.to_string(),
            "mount the volume, or remove that entry if it is gone for good",
        );
        // The bare mount point would look like lost data.
        return report;
    }
    let invalid = &checked.invalid_flags;
    check_shared_addresses(config, invalid, &mut report);
    check_log_outputs(config, &mut report);
    report.certificates = Some(certificate_problems(config));
    if kvorum_proxy::v2::should_run_as_v2_proxy(config) {
        return report;
    }
    check_member_settings(config, &mut report);

    // After an invalid path, the configuration has the default directory, which is not the member's.
    if !invalid.contains("data-dir") && !invalid.contains("wal-dir") {
        let asks_peers = !FOUNDER_FLAGS.iter().any(|flag| invalid.contains(flag));
        let preview = preview_start(config, asks_peers);
        report.warnings.extend(preview.warnings);
        report.settings.extend(preview.setting_problems);
        report.data = Some(preview.data_problems);
        report.steps = preview.steps;
        report.refusal = preview.refusal;
        report.restored_revision = preview.restored_revision;
        report.restore_waits_for = preview.restore_waits_for;
        report.do_settings_contradict_data = preview.do_settings_contradict_data;
    }
    report
}

/// Checks the settings that a v2 proxy does not use.
fn check_member_settings(config: &Config, report: &mut Report) {
    if let Err(error) = Authenticator::open(config, Arc::new(Metrics::new(false))) {
        report.add(
            format!("--auth-token: {}", format_error_chain(&error)),
            "set it to simple, or to jwt,sign-method=METHOD,priv-key=FILE,pub-key=FILE with keys that the member's user can read",
        );
    }
    if !config.kvorum_audit_log.is_empty() {
        check_audit_log(config, report);
    }
    if !config.kvorum_quota_file.is_empty()
        && let Err(error) = kvorum_config::read_quota_file(Path::new(&config.kvorum_quota_file))
    {
        report.add(error.to_string(), "correct the file, or leave out the flag");
    }
    // Nothing drives this runtime, so the exporter never connects.
    if let Ok(runtime) = tokio::runtime::Builder::new_current_thread().build()
        && let Err(error) = Tracer::start(&config.tracing, runtime.handle())
    {
        let error = format_error_chain(&error);
        report.add(
            format!("invalid --distributed-tracing-address: {error}"),
            "set it to the collector's host and port, such as localhost:4317",
        );
    }
    match BackupSettings::from_config(config) {
        Ok(None) => {}
        Ok(Some(settings)) => check_backup(&settings, report),
        Err(error) => report.add(
            format_error_chain(&*error),
            "correct the setting, or remove the --kvorum-backup-* flags",
        ),
    }
    // The member would start, but its v2 clients would find none of their keys.
    let prefix = &config.v2_emulation_prefix;
    if config.enable_v2 && !prefix.is_empty() {
        report.add(
            format!("the v2 keys that --experimental-enable-v2v3 keeps below {prefix:?} would not be served by the v2 API"),
            "read them through the v2 API before the switch, remove the flag, and write them again afterwards",
        );
    }
    if let Err(error) = client_connections_max() {
        let remedy = "raise it with LimitNOFILE= of systemd, or with ulimit -n";
        report.add(error.to_string(), remedy);
    }
}

/// Finds addresses that two flags would bind. Whether another process has one is unknown without binding it.
fn check_shared_addresses(config: &Config, invalid: &BTreeSet<&str>, report: &mut Report) {
    let listeners: Vec<(&str, &Url)> = config
        .listen_urls_by_flag()
        .into_iter()
        .filter(|(flag, _)| !invalid.contains(flag) && !config.socket_reuse_port)
        .flat_map(|(flag, urls)| urls.iter().map(move |url| (flag, url)))
        .filter(|(_, url)| !url.is_unix() && url.port() != "0")
        .collect();
    for (at, &(flag, url)) in listeners.iter().enumerate() {
        let clashes = |&&(other_flag, other): &&(&str, &Url)| {
            // Validation reports this pair with etcd's text.
            let is_reported =
                (other_flag, flag) == ("listen-client-urls", "listen-client-http-urls");
            other_flag != flag && other.address() == url.address() && !is_reported
        };
        if let Some((other_flag, _)) = listeners[..at].iter().find(clashes) {
            let address = url.address();
            let text = format!("--{other_flag} and --{flag} both listen on {address}");
            report.add(text, "give one of them another port");
        }
    }
}

fn check_log_outputs(config: &Config, report: &mut Report) {
    let outputs = &config.log.outputs;
    if outputs.iter().any(|name| name == "/dev/null") {
        return;
    }
    for name in outputs {
        let checked = match name.to_str() {
            Some("default" | "stderr" | "stdout") => Ok(()),
            Some("systemd/journal") => check_writable(Path::new(JOURNAL_SOCKET)),
            _ => check_log_file(Path::new(name), config.log.rotation),
        };
        if let Err(error) = checked {
            report.add(
                format!("cannot write the log to {}: {error}", name.display()),
                "check that its volume is mounted and that the member's user may write there, or set --log-outputs=stderr",
            );
        }
    }
}

fn check_audit_log(config: &Config, report: &mut Report) {
    let path = Path::new(&config.kvorum_audit_log);
    if let Err(error) = kvorum_logging::check_rotation(&config.log.rotation_json) {
        report.add(
            format!("cannot rotate the audit log: {error}"),
            "write --log-rotation-config-json like its default in etcd --help",
        );
    } else if let Err(error) = check_log_file(path, true) {
        report.add(
            format!("cannot write the audit log to {}: {error}", path.display()),
            "set --kvorum-audit-log to a file that the member's user may write",
        );
    }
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

fn check_backup(settings: &BackupSettings, report: &mut Report) {
    let warn = |it: &String| {
        LogLine::warn("a setting of the backup may be wrong").field("problem", it.clone())
    };
    report.warnings.extend(settings.warnings().iter().map(warn));
    if let Err(error) = settings.check_access() {
        let text = format!("--kvorum-backup-url cannot be used: {error}");
        report.backup_problem = Some(report.settings.len());
        report.add(text, "correct that, or the member runs without a backup");
    }
}
