//! `snapshot save` in our etcdctl matches the official tool and never leaves a partial file.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::{self, ServerUnderTest, third_party_file};
use kvorum_e2e::process::{BackgroundProcess, ProcessOutput, run_to_completion};
use kvorum_e2e::server::{SingleMemberServer, create_temp_dir, free_port};

on_each_server!(
    saved_snapshot_matches_official_etcdctl,
    snapshot_save_keeps_existing_file_when_file_size_limit_is_hit,
    snapshot_save_leaves_no_file_after_broken_transfer,
    snapshot_save_leaves_no_file_after_sigterm_or_timeout
);

const TIMEOUT: Duration = Duration::from_secs(120);
/// Enough data to exceed what the truncating proxy lets through.
const VALUES: usize = 40;
const VALUE_BYTES: usize = 100_000;

struct SnapshotDir(PathBuf);

impl SnapshotDir {
    fn new() -> Self {
        Self(create_temp_dir())
    }

    fn file_path(&self, name: &str) -> String {
        self.0.join(name).to_str().expect("UTF-8").to_owned()
    }

    fn file_names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.0).expect("a directory");
        let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
        let mut names: Vec<String> = entries
            .map(|entry| name(entry.expect("an entry")))
            .collect();
        names.sort();
        names
    }
}

impl Drop for SnapshotDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn etcdctl_command(tool: &Path, endpoint: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(tool);
    command.env("ETCDCTL_ENDPOINTS", endpoint).args(arguments);
    command
}

fn run_etcdctl(endpoint: &str, arguments: &[&str]) -> ProcessOutput {
    run_to_completion(
        &mut etcdctl_command(&peers::kvorum_etcdctl_binary(), endpoint, arguments),
        "",
        TIMEOUT,
    )
}

fn start_populated_server(subject: ServerUnderTest) -> Option<SingleMemberServer> {
    let server = SingleMemberServer::start(subject, &[])?;
    // The storage version is part of the snapshot, so it must not change between two saves.
    server.wait_storage_version();
    for number in 0..VALUES {
        let mut put = etcdctl_command(
            &peers::kvorum_etcdctl_binary(),
            &server.endpoint(),
            &["put", &format!("k{number}")],
        );
        let outcome = run_to_completion(&mut put, &"v".repeat(VALUE_BYTES), TIMEOUT);
        assert_eq!(outcome.code, Some(0), "{}", outcome.stderr);
    }
    Some(server)
}

fn saved_snapshot_matches_official_etcdctl(subject: ServerUnderTest) {
    let (Some(official), Some(etcdutl)) = (
        third_party_file("etcd-3.7.1", "etcdctl"),
        third_party_file("etcd-3.7.1", "etcdutl"),
    ) else {
        return;
    };
    let Some(server) = start_populated_server(subject) else {
        return;
    };
    let folder = SnapshotDir::new();
    let output = [official, peers::kvorum_etcdctl_binary()].map(|tool| {
        let file = folder.file_path("snapshot");
        let save = ["snapshot", "save", &file];
        let outcome = run_to_completion(
            &mut etcdctl_command(&tool, &server.endpoint(), &save),
            "",
            TIMEOUT,
        );
        assert_eq!(outcome.code, Some(0), "{}", outcome.stderr);
        let mode = fs::metadata(&file).expect("the file").permissions().mode() & 0o777;
        let status = ["snapshot", "status", &file, "-w", "json"];
        let status = run_to_completion(Command::new(&etcdutl).args(status), "", TIMEOUT);
        assert_eq!(status.code, Some(0), "{}", status.stderr);
        assert_eq!(folder.file_names(), ["snapshot"]);
        (outcome.stdout, mode, status.stdout)
    });
    assert_eq!(output[0], output[1]);
}

/// A file size limit simulates a full disk.
fn snapshot_save_keeps_existing_file_when_file_size_limit_is_hit(subject: ServerUnderTest) {
    let Some(server) = start_populated_server(subject) else {
        return;
    };
    let folder = SnapshotDir::new();
    let file = folder.file_path("snapshot");
    fs::write(&file, "older").expect("a file");
    let script = format!(
        "ulimit -f 1000; exec {} snapshot save {file}",
        peers::kvorum_etcdctl_binary().display()
    );
    let mut shell = Command::new("bash");
    shell
        .env("ETCDCTL_ENDPOINTS", server.endpoint())
        .args(["-c", &script]);
    let outcome = run_to_completion(&mut shell, "", TIMEOUT);
    assert_eq!(outcome.code, Some(5), "{}", outcome.stderr);
    let expected_error =
        format!("Error: could not write snapshot: write {file}.part: file too large\n");
    assert!(
        outcome.stderr.ends_with(&expected_error),
        "{}",
        outcome.stderr
    );
    assert_eq!(outcome.stdout, "");
    assert_eq!(folder.file_names(), ["snapshot"]);
    assert_eq!(fs::read(&file).expect("the file"), b"older");
}

/// Forwards to `port` and closes each connection after `bytes_max` response bytes. Returns the listening
/// port.
fn start_truncating_proxy(port: u16, bytes_max: usize) -> u16 {
    let listen = free_port();
    let listener = TcpListener::bind(("127.0.0.1", listen)).expect("a port");
    thread::spawn(move || {
        for client in listener.incoming() {
            let mut client = client.expect("a connection");
            let mut server = TcpStream::connect(("127.0.0.1", port)).expect("the server");
            let (mut from, mut to) = (
                client.try_clone().expect("a handle"),
                server.try_clone().expect("a handle"),
            );
            thread::spawn(move || std::io::copy(&mut from, &mut to));
            let mut left = bytes_max;
            let mut buffer = [0; 8192];
            while left > 0 {
                let length = server.read(&mut buffer[..left.min(8192)]).unwrap_or(0);
                if length == 0 || client.write_all(&buffer[..length]).is_err() {
                    break;
                }
                left -= length;
            }
            // Either side may already be closed.
            let _ = client.shutdown(Shutdown::Both);
            let _ = server.shutdown(Shutdown::Both);
        }
    });
    listen
}

fn snapshot_save_leaves_no_file_after_broken_transfer(subject: ServerUnderTest) {
    let Some(server) = start_populated_server(subject) else {
        return;
    };
    let proxy = start_truncating_proxy(server.port(), 1_000_000);
    let folder = SnapshotDir::new();
    let file = folder.file_path("snapshot");
    let endpoint = format!("127.0.0.1:{proxy}");
    let outcome = run_etcdctl(&endpoint, &["snapshot", "save", &file]);
    assert_eq!(outcome.code, Some(5), "{}", outcome.stderr);
    let expected_error = "Error: could not write snapshot: rpc error: code = Unavailable";
    assert!(
        outcome.stderr.contains(expected_error),
        "{}",
        outcome.stderr
    );
    assert_eq!(folder.file_names(), [""; 0]);
}

fn snapshot_save_leaves_no_file_after_sigterm_or_timeout(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::new_unstarted(subject, &[]) else {
        return;
    };
    // The server is not started, so etcdctl waits for a connection.
    let folder = SnapshotDir::new();
    let file = folder.file_path("snapshot");
    let endpoint = format!("127.0.0.1:{}", server.port());
    let save = ["snapshot", "save", &file];
    let mut saving = BackgroundProcess::spawn(&mut etcdctl_command(
        &peers::kvorum_etcdctl_binary(),
        &endpoint,
        &[&save[..], &["--dial-timeout=10m"]].concat(),
    ));
    assert!(
        saving
            .wait_for_output_line("created temporary db file", 0, TIMEOUT)
            .is_some()
    );
    assert_eq!(folder.file_names(), ["snapshot.part"]);
    saving.terminate();
    let (status, _) = saving.wait_exit(TIMEOUT).expect("the process exits");
    assert_eq!(status.code(), Some(5), "{:?}", saving.output_lines());
    assert_eq!(folder.file_names(), [""; 0]);
    let outcome = run_etcdctl(
        &endpoint,
        &[&save[..], &["--command-timeout=300ms"]].concat(),
    );
    assert_eq!(outcome.code, Some(5));
    assert!(
        outcome.stderr.ends_with("context deadline exceeded\n"),
        "{}",
        outcome.stderr
    );
    assert_eq!(folder.file_names(), [""; 0]);
}

#[test]
fn snapshot_save_rejects_unwritable_path_and_multiple_endpoints() {
    let nowhere = run_etcdctl("127.0.0.1:1", &["snapshot", "save", "/no/such/folder/file"]);
    assert_eq!(nowhere.code, Some(5));
    let expected = "Error: could not open /no/such/folder/file.part (open /no/such/folder/file.part: \
                    no such file or directory)\n";
    assert_eq!(nowhere.stderr, expected);
    let two = run_etcdctl("a:1,b:2", &["snapshot", "save", "x"]);
    assert_eq!(two.code, Some(5));
    let expected =
        "Error: snapshot must be requested to one selected node, not multiple [a:1 b:2]\n";
    assert_eq!(two.stderr, expected);
}
