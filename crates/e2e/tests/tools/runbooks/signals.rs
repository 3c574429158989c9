//! Every command ends on a signal, also as process 1 of a container, which gets only the signals that it handles.

use std::ffi::OsStr;
use std::net::TcpListener;
use std::os::unix::process::ExitStatusExt as _;
use std::process::Command;

use kvorum_e2e::grpc::LIMIT;
use kvorum_e2e::peers::{kvorum_etcdctl_binary, kvorum_etcdutl_binary};
use kvorum_e2e::process::BackgroundProcess;
use kvorum_e2e::terminal::TerminalProcess;
use rustix::fs::{CWD, FileType, Mode, mknodat};
use rustix::process::{Pid, Signal, kill_process};

use crate::runbooks::timeouts::online_commands;
use crate::runbooks::tools::{etcdctl, start_kvorum, succeed, wait_for_line};

const SIGNALS: [Signal; 3] = [Signal::INT, Signal::TERM, Signal::HUP];

/// A command that runs its arguments as process 1, or `None` if this machine does not allow that.
fn container() -> Option<Command> {
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--pid", "--fork", "--kill-child"]);
        // Whoever runs the tests may ignore some signals.
        command.args(["env", "--default-signal"]);
        command
    };
    let works = unshare().arg("true").status().is_ok_and(|it| it.success());
    if !works {
        eprintln!("skipped: cannot create a PID namespace");
    }
    works.then(unshare)
}

#[track_caller]
fn assert_signal_ends_container(mut container: BackgroundProcess, signal: Signal, name: &str) {
    let pid = container.pid();
    let first = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
    let first = first
        .expect("a list")
        .trim()
        .parse()
        .ok()
        .and_then(Pid::from_raw);
    kill_process(first.expect("process 1"), signal).expect("it runs");
    let status = container.wait_exit(LIMIT).map(|it| it.0);
    // Neither success nor the crash with which `abort` ends process 1.
    assert!(
        status.is_some_and(|it| matches!(it.code(), Some(1..))),
        "{name}, {signal:?}: {status:?}"
    );
}

#[test]
fn every_online_command_ends_on_a_signal_as_process_1() {
    let folder = tempfile::tempdir().expect("a folder");
    for (words, signal) in online_commands()
        .into_iter()
        .zip(SIGNALS.into_iter().cycle())
    {
        let Some(mut command) = container() else {
            return;
        };
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        command.current_dir(&folder).arg(kvorum_etcdctl_binary());
        command.args([
            "--endpoints",
            &address,
            "--dial-timeout=1h",
            "--command-timeout=1h",
        ]);
        command.args(words.replace("DEAD", &address).split(' '));
        let mut process = BackgroundProcess::spawn_with_input(&mut command);
        process.write_stdin(if words.starts_with("user passwd") {
            "p\n"
        } else {
            "\n\n\n"
        });
        process.close_input();
        let _connection = listener.accept().expect("the command connects");
        assert_signal_ends_container(process, signal, words);
    }
}

#[test]
fn offline_commands_end_on_a_signal_as_process_1() {
    let folder = tempfile::tempdir().expect("a folder");
    let fifo = folder.path().join("fifo");
    mknodat(CWD, &fifo, FileType::Fifo, Mode::RWXU, 0).expect("a FIFO");
    let server = kvorum_etcdutl_binary().with_file_name("etcd");
    for (program, words) in [
        (kvorum_etcdutl_binary(), "backup export . -o out.db -i fifo"),
        (kvorum_etcdctl_binary(), "import fifo"),
        (server, "--kvorum-check --config-file fifo"),
    ] {
        let Some(mut command) = container() else {
            return;
        };
        command
            .current_dir(&folder)
            .arg(program)
            .args(words.split(' '));
        let process = BackgroundProcess::spawn(&mut command);
        // This returns once the command has opened the other end.
        let _writer = std::fs::File::create(&fifo).expect("the FIFO opens");
        assert_signal_ends_container(process, Signal::TERM, words);
    }
    let left = Vec::from_iter(folder.path().read_dir().expect("a folder").flatten());
    assert!(
        left.iter().all(|it| it.file_name() == OsStr::new("fifo")),
        "{left:?}"
    );
}

/// Guards against the prompt's handler staying in force, which made the command deaf.
#[test]
fn command_still_ends_on_a_signal_after_a_password_prompt() {
    let server = start_kvorum(&[]);
    succeed(&mut etcdctl(&server.endpoint(), "put k v"));
    let watch = etcdctl(&server.endpoint(), "--user nobody watch k --rev 1");
    let mut watch = TerminalProcess::spawn(watch, None);
    assert!(watch.read_until(|output| output.contains("Password: ")));
    watch.type_line("secret");
    assert!(
        watch.read_until(|output| output.contains("PUT")),
        "{}",
        watch.output()
    );
    watch.signal(Signal::TERM);
    assert_eq!(watch.finish().0.signal(), Some(Signal::TERM.as_raw()));
}

/// Every SIGINT of a job in the foreground was taken for a Ctrl-C, which the command gets by itself.
#[test]
fn lock_on_a_terminal_passes_on_the_interrupt_of_another_process() {
    let server = start_kvorum(&[]);
    let script = "trap 'kill $!; exit 7' INT; sleep 20 & echo started; wait";
    let lock = etcdctl(&server.endpoint(), "lock l -- env --default-signal sh -c");
    let mut command = Command::new("setsid");
    command
        .arg("--ctty")
        .arg(lock.get_program())
        .args(lock.get_args())
        .arg(script);
    let mut lock = TerminalProcess::spawn(command, None);
    assert!(lock.read_until(|output| output.contains("started")));
    lock.signal(Signal::INT);
    assert_eq!(lock.finish().0.code(), Some(7));
}

#[test]
fn lock_passes_a_signal_to_its_command_and_is_released_after_it() {
    let server = start_kvorum(&[]);
    let script = "trap 'kill $!; exit 7' TERM; sleep 3600 & echo started; wait";
    let mut lock = etcdctl(&server.endpoint(), "lock l --ttl 3600 -- sh -c");
    let mut lock = BackgroundProcess::spawn(lock.arg(script));
    wait_for_line(&lock, "started");
    lock.terminate();
    assert_eq!(lock.wait_exit(LIMIT).and_then(|it| it.0.code()), Some(7));
    assert_eq!(
        succeed(&mut etcdctl(&server.endpoint(), "get l --prefix")),
        ""
    );
}
