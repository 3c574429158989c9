//! Tests that the server's flags, environment variables and `--version` output behave as in etcd.

use std::process::Command;
use std::time::Duration;

use kvorum_e2e::http::get;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::process::{BackgroundProcess, ProcessOutput, run_to_completion};
use kvorum_e2e::server::{create_temp_dir, free_port};
use kvorum_e2e::warnings::{self, causes};

const TIMEOUT: Duration = Duration::from_secs(120);

on_each_server!(
    version_output_matches_etcd,
    usage_errors_match_etcd_messages_and_exit_codes,
    all_go_flag_syntaxes_are_accepted,
    settings_come_from_the_environment,
    unix_socket_is_created_in_working_directory,
);

fn run_etcd_until_exit(
    subject: ServerUnderTest,
    arguments: &[&str],
    environment: &[(&str, &str)],
) -> Option<ProcessOutput> {
    let folder = create_temp_dir();
    let mut command = Command::new(subject.etcd_binary()?);
    command.current_dir(&folder).env_clear();
    command.args(arguments).envs(environment.iter().copied());
    let outcome = run_to_completion(&mut command, "", TIMEOUT);
    let _ = std::fs::remove_dir_all(folder);
    Some(outcome)
}

fn version_output_matches_etcd(subject: ServerUnderTest) {
    for flag in ["--version", "-version", "--version=true"] {
        let Some(outcome) = run_etcd_until_exit(subject, &[flag], &[]) else {
            return;
        };
        assert_eq!(outcome.code, Some(0), "{flag}: {outcome:?}");
        let lines: Vec<&str> = outcome.stdout.lines().collect();
        assert_eq!(lines[0], "etcd Version: 3.7.1", "{flag}");
        for (line, start) in lines[1..]
            .iter()
            .zip(["Git SHA: ", "Go Version: ", "Go OS/Arch: "])
        {
            assert!(line.starts_with(start), "{flag}: {line}");
        }
        assert!(lines.len() >= 4, "{flag}: {lines:?}");
    }
}

fn usage_errors_match_etcd_messages_and_exit_codes(subject: ServerUnderTest) {
    warnings::allow(causes::ODD_SETTINGS);
    type UsageErrorCase<'a> = (&'a [&'a str], &'a [(&'a str, &'a str)], i32, &'a str);
    let cases: [UsageErrorCase<'_>; 6] = [
        (
            &["--no-such-flag"],
            &[],
            2,
            "flag provided but not defined: -no-such-flag",
        ),
        (
            &["--snapshot-count=abc"],
            &[],
            2,
            "invalid value \"abc\" for flag -snapshot-count",
        ),
        (&["stray"], &[], 1, "\\\"stray\\\" is not a valid flag"),
        (
            &["--name", "x"],
            &[("ETCD_NAME", "y")],
            1,
            "conflicting environment variable is shadowed",
        ),
        (
            &["--election-timeout=10"],
            &[],
            1,
            "--election-timeout[10ms] should be at least as 5 times",
        ),
        (&["--data-dir"], &[], 2, "flag needs an argument: -data-dir"),
    ];
    for (arguments, environment, code, text) in cases {
        let Some(outcome) = run_etcd_until_exit(subject, arguments, environment) else {
            return;
        };
        assert_eq!(outcome.code, Some(code), "{arguments:?}: {outcome:?}");
        assert!(
            outcome.stderr.contains(text),
            "{arguments:?}: {}",
            outcome.stderr
        );
    }
}

/// Starts a member in a new directory. Returns its log lines, followed by `file: NAME` for each file it
/// created.
fn start_and_collect_log_and_files(
    subject: ServerUnderTest,
    port: u16,
    arguments: &[String],
    environment: &[(&str, String)],
) -> Option<Vec<String>> {
    let folder = create_temp_dir();
    let mut command = Command::new(subject.etcd_binary()?);
    command.current_dir(&folder).env_clear();
    command
        .args(arguments)
        .envs(environment.iter().map(|(name, value)| (*name, value)));
    let process = BackgroundProcess::spawn(&mut command);
    let ready = process.wait_for_output_line(subject.ready_log_message(), 0, TIMEOUT);
    assert!(
        ready.is_some(),
        "not ready:\n{}",
        process.output_lines().join("\n")
    );
    if port != 0 {
        assert_eq!(get(port, "/version").expect("an HTTP response").status, 200);
    }
    let mut output = process.output_lines();
    output.extend(
        std::fs::read_dir(&folder)
            .expect("the directory exists")
            .filter_map(|entry| {
                Some(format!(
                    "file: {}",
                    entry.ok()?.file_name().to_string_lossy()
                ))
            }),
    );
    drop(process);
    let _ = std::fs::remove_dir_all(folder);
    Some(output)
}

fn all_go_flag_syntaxes_are_accepted(subject: ServerUnderTest) {
    let port = free_port();
    let url = format!("http://127.0.0.1:{port}");
    let arguments = [
        "-name".to_owned(),
        "spelled".to_owned(),
        "--data-dir=here".to_owned(),
        format!("-listen-client-urls={url}"),
        "--advertise-client-urls".to_owned(),
        url,
        "--listen-peer-urls".to_owned(),
        "http://127.0.0.1:0".to_owned(),
        "--strict-reconfig-check=false".to_owned(),
        "--unsafe-no-fsync".to_owned(),
        "-pre-vote".to_owned(),
    ];
    let Some(observed) = start_and_collect_log_and_files(subject, port, &arguments, &[]) else {
        return;
    };
    assert!(
        observed.iter().any(|line| line == "file: here"),
        "{observed:?}"
    );
}

fn settings_come_from_the_environment(subject: ServerUnderTest) {
    warnings::allow(causes::ODD_SETTINGS);
    let port = free_port();
    let url = format!("http://127.0.0.1:{port}");
    let environment = [
        ("ETCD_NAME", "named".to_owned()),
        ("ETCD_DATA_DIR", "from-environment".to_owned()),
        ("ETCD_LISTEN_CLIENT_URLS", url.clone()),
        ("ETCD_ADVERTISE_CLIENT_URLS", url),
        ("ETCD_LISTEN_PEER_URLS", "http://127.0.0.1:0".to_owned()),
        ("ETCD_UNSAFE_NO_FSYNC", "true".to_owned()),
        ("ETCD_NO_SUCH_SETTING", "x".to_owned()),
        ("ETCD_UNSUPPORTED_ARCH", "amd64".to_owned()),
        ("ETCD_VERIFY", "all".to_owned()),
    ];
    let Some(observed) = start_and_collect_log_and_files(subject, port, &[], &environment) else {
        return;
    };
    assert!(
        observed.iter().any(|line| line == "file: from-environment"),
        "{observed:?}"
    );
    for (text, variable) in [
        ("recognized and used environment variable", "ETCD_NAME"),
        ("unrecognized environment variable", "ETCD_NO_SUCH_SETTING"),
    ] {
        let logged = observed
            .iter()
            .any(|line| line.contains(text) && line.contains(variable));
        assert!(
            logged,
            "{text} {variable} is not among\n{}",
            observed.join("\n")
        );
    }
}

fn unix_socket_is_created_in_working_directory(subject: ServerUnderTest) {
    let url = "unix://localhost:23790".to_owned();
    let arguments = [
        "--listen-client-urls".to_owned(),
        url.clone(),
        "--advertise-client-urls".to_owned(),
        url,
        "--listen-peer-urls".to_owned(),
        "http://127.0.0.1:0".to_owned(),
    ];
    let Some(observed) = start_and_collect_log_and_files(subject, 0, &arguments, &[]) else {
        return;
    };
    for file in ["file: localhost:23790", "file: default.etcd"] {
        assert!(
            observed.iter().any(|line| line == file),
            "{file} is not among {observed:?}"
        );
    }
}
