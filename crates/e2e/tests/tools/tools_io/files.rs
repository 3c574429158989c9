//! Tests how etcdctl and etcdutl handle write failures: closed pipes and file size limits.

use std::io::pipe;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use kvorum_e2e::peers::{self, ServerUnderTest};
use kvorum_e2e::process::{ProcessOutput, run_to_completion};
use kvorum_e2e::server::SingleMemberServer;

use super::{
    ScratchDir, TIMEOUT, etcdctl_command, lossy_string, run_etcdctl, run_with_input, tool_command,
};

const SIGPIPE: i32 = 13;

/// As in `etcdctl get k | head`, where Unix tools die silently from SIGPIPE.
#[test]
fn tools_exit_silently_on_broken_pipe() {
    let Some(server) = SingleMemberServer::start(ServerUnderTest::Kvorum, &[]) else {
        return;
    };
    let endpoint = server.endpoint();
    run_etcdctl(&endpoint, &[b"put", b"k", b"v"]);
    let calls: [&[&[u8]]; 8] = [
        &[b"get", b"k"],
        &[b"get", b"k", b"-w", b"json"],
        &[b"watch", b"k", b"--rev=1"],
        &[b"endpoint", b"health"],
        &[b"lock", b"l"],
        &[b"snapshot", b"save", b"/proc/self/fd/1"],
        &[b"completion", b"bash"],
        &[b"--help"],
    ];
    let etcdutl_calls: [&[&[u8]]; 2] = [&[b"version"], &[b"--help"]];
    let (ctl, utl) = (
        peers::kvorum_etcdctl_binary(),
        peers::kvorum_etcdutl_binary(),
    );
    let calls = calls.map(|words| tool_command(&ctl, &endpoint, words));
    for mut command in calls
        .into_iter()
        .chain(etcdutl_calls.map(|words| tool_command(&utl, "", words)))
    {
        let (reader, writer) = pipe().expect("a pipe");
        drop(reader);
        let running = command.stdout(writer).stderr(Stdio::piped()).spawn();
        let ended = running.expect("the process starts").wait_with_output();
        let ended = ended.expect("the process exits");
        assert_eq!(
            ended.status.signal(),
            Some(SIGPIPE),
            "{command:?}: {ended:?}"
        );
        assert!(
            !lossy_string(&ended.stderr).contains("Error"),
            "{command:?}: {ended:?}"
        );
    }
}

#[test]
fn exit_code_is_preserved_when_stderr_is_closed() {
    let (reader, writer) = pipe().expect("a pipe");
    drop(reader);
    let mut get = etcdctl_command("127.0.0.1:1", &[b"get"]);
    let status = get.stderr(writer).status().expect("the process starts");
    assert_eq!(status.code(), Some(128));
}

fn run_with_file_size_limit(
    folder: &ScratchDir,
    endpoint: &str,
    kib: u32,
    tool: &Path,
    line: &str,
) -> ProcessOutput {
    let script = format!("ulimit -f {kib}; exec {} {line}", tool.display());
    let mut shell = Command::new("bash");
    shell.env("ETCDCTL_ENDPOINTS", endpoint);
    run_to_completion(
        shell.current_dir(&folder.0).args(["-c", &script]),
        "",
        TIMEOUT,
    )
}

#[test]
fn file_size_limit_error_names_the_file() {
    let Some(server) = SingleMemberServer::start(ServerUnderTest::Kvorum, &[]) else {
        return;
    };
    let (endpoint, folder) = (server.endpoint(), ScratchDir::new());
    let value = vec![b'v'; 1_000_000];
    let put = run_with_input(&mut etcdctl_command(&endpoint, &[b"put", b"k"]), &value);
    assert!(put.status.success(), "{put:?}");
    let check = |tool: &Path, line: &str, code: i32, file: &str| {
        let outcome = run_with_file_size_limit(&folder, &endpoint, 100, tool, line);
        assert_eq!(outcome.code, Some(code), "{line}: {outcome:?}");
        let last = outcome.stderr.lines().last().unwrap_or_default();
        let names_both = last.contains(file) && last.to_lowercase().contains("file too large");
        assert!(
            last.starts_with("Error: ") && names_both,
            "{line}: {outcome:?}"
        );
    };
    let (ctl, utl) = (
        peers::kvorum_etcdctl_binary(),
        peers::kvorum_etcdutl_binary(),
    );
    let output = folder.join("output");
    check(&ctl, "get k > output", 1, output.to_str().expect("UTF-8"));
    check(&ctl, "snapshot save s", 5, "s.part");
    let mut save = etcdctl_command(&endpoint, &[b"snapshot", b"save", b"s"]);
    let saved = run_with_input(save.current_dir(&folder.0), b"");
    assert!(saved.status.success(), "{saved:?}");
    check(&utl, "snapshot restore s --data-dir d", 1, "d/member");
    let mut restore = tool_command(&utl, "", &[b"snapshot", b"restore", b"s", b"--data-dir=d"]);
    let restored = run_with_input(restore.current_dir(&folder.0), b"");
    assert!(restored.status.success(), "{restored:?}");
    check(&utl, "migrate --data-dir d --to-etcd 3.7", 1, "d/member");
    let mut migrate = tool_command(&utl, "", &[b"migrate", b"--data-dir=d", b"--to-etcd=3.7"]);
    let migrated = run_with_input(migrate.current_dir(&folder.0), b"");
    assert!(migrated.status.success(), "{migrated:?}");
    check(&utl, "defrag --data-dir d", 1, "member/snap/db");
}
