//! Tests for configuration edge cases: YAML syntax, non-UTF-8 paths and the file size limit.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::process::Command;
use std::time::Duration;

use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::process::{BackgroundProcess, ProcessOutput, run_to_completion};
use kvorum_e2e::server::{SingleMemberServer, create_temp_dir};
use kvorum_proto::etcdserverpb::{PutRequest, PutResponse};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(120);

on_each_server!(
    a_configuration_file_is_read_as_yaml_1_1,
    data_directory_path_may_be_non_utf8,
);

/// Each case has the YAML text, a field of the startup log line, and its expected value.
fn yaml_cases() -> Vec<(&'static str, &'static str, Value)> {
    let snapshot_count = |text, number| (text, "snapshot-count", json!(number));
    let pre_vote = |text, value| (text, "pre-vote", json!(value));
    let heartbeat = |text, value| (text, "heartbeat-interval", json!(value));
    let name = |text, value| (text, "name", json!(value));
    vec![
        snapshot_count("snapshot-count: 10_000", 10_000),
        snapshot_count("snapshot-count: 1e5", 100_000),
        snapshot_count("snapshot-count: 1.5e3", 1_500),
        snapshot_count("snapshot-count: 0x10", 16),
        snapshot_count("snapshot-count: 017", 15),
        snapshot_count("snapshot-count: 0o17", 15),
        snapshot_count("snapshot-count: 08", 8),
        pre_vote("pre-vote: no", false),
        pre_vote("pre-vote: Off", false),
        pre_vote("Pre-Vote: n", false),
        heartbeat("heartbeat-interval: 110\nheartbeat-interval: 120", "120ms"),
        heartbeat("heartbeat-interval: 120\n---\n", "120ms"),
        heartbeat("heartbeat-interval: 120\n...\n", "120ms"),
        heartbeat("<<: {heartbeat-interval: 120}", "120ms"),
        heartbeat(
            "<<: {heartbeat-interval: 120}\nheartbeat-interval: 130",
            "130ms",
        ),
        heartbeat(
            "heartbeat-interval: 130\n<<: {heartbeat-interval: 120}",
            "120ms",
        ),
        heartbeat(
            "<<: [{heartbeat-interval: 120}, {heartbeat-interval: 130}]",
            "120ms",
        ),
        name("NAME: a", "a"),
        name("name: b\nName: a", "b"),
        name("name: \"007\"", "007"),
        name("name: 2024-01-01", "2024-01-01"),
        name("name: 12:30:45", "12:30:45"),
        name("name: ~", "default"),
    ]
}

/// The member is missing from `initial-cluster`, so it exits right after logging its settings.
fn run_with_config_file(subject: ServerUnderTest, text: &str) -> Option<ProcessOutput> {
    let binary = subject.etcd_binary()?;
    let folder = create_temp_dir();
    let text = format!(
        "listen-peer-urls: http://127.0.0.1:0\n\
         listen-client-urls: http://127.0.0.1:0\n\
         advertise-client-urls: http://127.0.0.1:1\n\
         initial-cluster: other=http://127.0.0.1:1\n\
         {text}\n"
    );
    fs::write(folder.join("etcd.yaml"), text).expect("a configuration file");
    let mut command = Command::new(binary);
    let command = command.env_clear().current_dir(&folder);
    let outcome = run_to_completion(command.args(["--config-file", "etcd.yaml"]), "", TIMEOUT);
    let _ = fs::remove_dir_all(folder);
    Some(outcome)
}

fn a_configuration_file_is_read_as_yaml_1_1(subject: ServerUnderTest) {
    for (text, field, value) in yaml_cases() {
        let Some(outcome) = run_with_config_file(subject, text) else {
            return;
        };
        let line = outcome
            .stderr
            .lines()
            .find(|line| line.contains("starting an etcd server"));
        let line = line.unwrap_or_else(|| panic!("{text}: {outcome:?}"));
        let line: Value = serde_json::from_str(line).expect("a line of the log");
        assert_eq!(line[field], value, "{text}");
    }
}

fn data_directory_path_may_be_non_utf8(subject: ServerUnderTest) {
    let name = OsStr::from_bytes(b"caf\xe9");
    let Some(server) = SingleMemberServer::new_unstarted(subject, &[]) else {
        return;
    };
    let folder = server.data_directory();
    let folder = folder.parent().expect("a directory");
    let mut command = server.launch_command(server.port());
    // The last occurrence of a flag wins.
    let mut process = BackgroundProcess::spawn(command.arg("--data-dir").arg(name));
    let ready = process.wait_for_output_line(subject.ready_log_message(), 0, TIMEOUT);
    assert!(ready.is_some(), "{}", process.output_lines().join("\n"));
    // `/debug/vars` shows the command line, including the non-UTF-8 argument.
    let page = kvorum_e2e::http::get(server.port(), "/debug/vars").expect("an HTTP response");
    assert!(page.body.contains("\"caf"), "{}", page.body);
    process.kill();
    let names: Vec<OsString> = fs::read_dir(folder)
        .expect("the directory exists")
        .map(|entry| entry.expect("an entry").file_name())
        .collect();
    assert_eq!(names, [name]);
}

fn run_until_exit_and_return_fatal_line(command: &mut Command) -> String {
    let outcome = run_to_completion(command, "", TIMEOUT);
    assert_eq!(outcome.code, Some(1), "{outcome:?}");
    let last = outcome.stderr.lines().last().expect("a line").to_owned();
    assert!(last.contains("\"level\":\"fatal\""), "{outcome:?}");
    last
}

#[test]
fn startup_errors_mention_their_cause_once() {
    let Some(server) = SingleMemberServer::new_unstarted(ServerUnderTest::Kvorum, &[]) else {
        return;
    };
    let folder = server.data_directory();
    let folder = folder.parent().expect("a directory");
    fs::write(folder.join("file"), "").expect("a file");
    for (flags, cause) in [
        (["--data-dir", "file"], "(os error "),
        (["--wal-dir", "file"], "(os error "),
        (["--peer-trusted-ca-file", "missing"], "no such file"),
    ] {
        let line =
            run_until_exit_and_return_fatal_line(server.launch_command(server.port()).args(flags));
        assert_eq!(line.matches(cause).count(), 1, "{line}");
    }
}

#[test]
fn startup_fails_with_a_hint_when_file_size_limit_is_too_low() {
    let Some(server) = SingleMemberServer::new_unstarted(ServerUnderTest::Kvorum, &[]) else {
        return;
    };
    let command = server.launch_command(server.port());
    let mut limited = Command::new("sh");
    limited
        .env_clear()
        .current_dir(command.get_current_dir().expect("a directory"));
    limited
        .args(["-c", "ulimit -f 8; exec \"$@\"", "sh"])
        .arg(command.get_program());
    let line = run_until_exit_and_return_fatal_line(limited.args(command.get_args()));
    for text in [
        "File too large",
        "data/member/wal/",
        "up to 4096 bytes",
        "LimitFSIZE=",
    ] {
        assert!(line.contains(text), "{text}: {line}");
    }
}

#[test]
fn file_size_limit_is_reported_at_runtime() {
    let Some(mut server) = SingleMemberServer::start(ServerUnderTest::Kvorum, &[]) else {
        return;
    };
    let pid = Pid::from_raw(server.pid() as i32);
    let limit = Rlimit {
        current: Some(4096),
        maximum: Some(4096),
    };
    prlimit(pid, Resource::Fsize, limit).expect("a lower limit");
    block_on(async {
        let connection = RawGrpcConnection::open(server.port())
            .await
            .expect("the server accepts connections");
        let put = PutRequest {
            key: "k".into(),
            value: vec![0; 10_000].into(),
            ..PutRequest::default()
        };
        let response = connection.call("etcdserverpb.KV/Put", &put).await;
        response
            .map(|_: PutResponse| ())
            .expect_err("the put exceeds the file size limit");
    });
    let (status, _) = server.wait_exit();
    assert_eq!(status.code(), Some(1), "{status}");
    let log = server.log_lines();
    let line = log.last().expect("a line");
    for text in [
        "\"level\":\"fatal\"",
        "File too large",
        ".wal",
        "up to 4096 bytes",
    ] {
        assert!(line.contains(text), "{text}: {line}");
    }
}
