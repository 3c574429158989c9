//! Tests `snapshot save` to pipes, symlinks and inherited file descriptors.

use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::{FileTypeExt as _, symlink};
use std::path::Path;
use std::process::{Command, Output};
use std::thread;

use kvorum_e2e::peers::{self, ServerUnderTest};
use kvorum_e2e::process::BackgroundProcess;
use kvorum_e2e::server::SingleMemberServer;
use rustix::fs::{CWD, FileType, Mode, mknodat};

use super::{
    ScratchDir, TIMEOUT, etcdctl_command, lossy_string, run_etcdctl, run_with_input, tool_command,
};

fn create_fifo(path: &Path) {
    mknodat(CWD, path, FileType::Fifo, Mode::from_raw_mode(0o600), 0).expect("a named pipe");
}

fn save_snapshot(server: &SingleMemberServer, folder: &ScratchDir, name: &str) -> Output {
    let mut save = etcdctl_command(&server.endpoint(), &[b"snapshot", b"save", name.as_bytes()]);
    run_with_input(save.current_dir(&folder.0), b"")
}

/// `$save` expands to `etcdctl snapshot save`.
fn run_shell_line(server: &SingleMemberServer, folder: &ScratchDir, line: &str) -> Output {
    let save = format!("{} snapshot save", peers::kvorum_etcdctl_binary().display());
    let mut shell = Command::new("bash");
    shell
        .env("ETCDCTL_ENDPOINTS", server.endpoint())
        .env("save", save);
    run_with_input(shell.current_dir(&folder.0).args(["-c", line]), b"")
}

/// Asserts that the snapshot can be restored. Its hash check also catches extra bytes.
#[track_caller]
fn assert_restorable_snapshot(folder: &ScratchDir, bytes: &[u8]) {
    let file = folder.join("checked");
    fs::write(&file, bytes).expect("the write succeeds");
    let data = folder.join("restored");
    let restore: [&[u8]; 3] = [b"snapshot", b"restore", b"checked"];
    let words = [&restore[..], &[b"--data-dir=restored"]].concat();
    let mut restore = tool_command(&peers::kvorum_etcdutl_binary(), "", &words);
    let restored = run_with_input(restore.current_dir(&folder.0), b"");
    assert!(restored.status.success(), "{restored:?}");
    fs::remove_dir_all(data).expect("the restored directory exists");
}

#[test]
fn snapshot_save_writes_to_fifo_without_replacing_it() {
    let Some(server) = SingleMemberServer::start(ServerUnderTest::Kvorum, &[]) else {
        return;
    };
    run_etcdctl(&server.endpoint(), &[b"put", b"k", b"v"]);
    let folder = ScratchDir::new();
    let pipe = folder.join("pipe");
    create_fifo(&pipe);
    symlink("pipe", folder.join("link")).expect("a link");
    for name in ["pipe", "link"] {
        let pipe = pipe.clone();
        let reader = thread::spawn(move || fs::read(pipe).expect("the pipe"));
        let saved = save_snapshot(&server, &folder, name);
        assert!(saved.status.success(), "{saved:?}");
        let expected = format!("Snapshot saved at {name}\n");
        assert!(
            lossy_string(&saved.stdout).starts_with(&expected),
            "{saved:?}"
        );
        assert_restorable_snapshot(&folder, &reader.join().expect("the reader"));
    }
    assert!(fs::metadata(&pipe).expect("the pipe").file_type().is_fifo());

    // While nothing reads the FIFO, `snapshot save` waits until it gets a signal.
    let mut saving = etcdctl_command(&server.endpoint(), &[b"snapshot", b"save", b"pipe"]);
    let mut saving = BackgroundProcess::spawn(saving.current_dir(&folder.0));
    let waits = saving.wait_for_output_line("waiting for a reader of the pipe", 0, TIMEOUT);
    assert!(waits.is_some(), "{:?}", saving.output_lines());
    saving.terminate();
    assert!(saving.wait_exit(TIMEOUT).is_some());
}

/// Status messages must not mix with the snapshot, whichever path names stdout.
#[test]
fn snapshot_save_to_file_descriptor_writes_only_snapshot_bytes() {
    let Some(server) = SingleMemberServer::start(ServerUnderTest::Kvorum, &[]) else {
        return;
    };
    let folder = ScratchDir::new();
    // Mimic /dev, so that a bug cannot damage the real one.
    symlink("/proc/self/fd/1", folder.join("stdout")).expect("a link");
    symlink("/proc/self/fd", folder.join("fd")).expect("a link");
    for line in [
        "$save stdout | cat",
        "$save /proc/self/fd/1 2>&1 | cat",
        "$save fd/3 3>&1 >/dev/null | cat",
        "$save stdout > file; cat file",
        "$save fd/3 3> file; cat file",
    ] {
        let saved = run_shell_line(&server, &folder, line);
        assert!(
            saved.status.success(),
            "{line}: {}",
            lossy_string(&saved.stderr)
        );
        let stdout = match line.contains("3> file") {
            // The snapshot goes to another file descriptor, so the status message is printed to stdout.
            true => {
                let start = b"Snapshot saved at fd/3\n";
                assert!(saved.stdout.starts_with(start), "{line}");
                fs::read(folder.join("file")).expect("the file")
            }
            false => saved.stdout,
        };
        assert_restorable_snapshot(&folder, &stdout);
    }
    // Saving a snapshot to a redirected descriptor keeps what the shell writes before and after it.
    let line = "(echo before; $save stdout; echo behind) > file 2>/dev/null; cat file";
    let around = run_shell_line(&server, &folder, line).stdout;
    let inner = around.strip_prefix(b"before\n");
    let inner = inner.and_then(|rest| rest.strip_suffix(b"behind\n"));
    assert_restorable_snapshot(&folder, inner.expect("the surrounding output is kept"));
    let line = "echo before > file; $save fd/3 3>> file >/dev/null; cat file";
    let appended = run_shell_line(&server, &folder, line).stdout;
    assert_restorable_snapshot(
        &folder,
        appended
            .strip_prefix(b"before\n")
            .expect("the existing content is kept"),
    );
}

#[test]
fn snapshot_save_follows_symlinks_without_replacing_them() {
    let Some(server) = SingleMemberServer::start(ServerUnderTest::Kvorum, &[]) else {
        return;
    };
    let folder = ScratchDir::new();
    fs::create_dir(folder.join("disk")).expect("a directory");
    fs::write(folder.join("disk/old"), "old").expect("a file");
    symlink("disk/old", folder.join("link")).expect("a link");
    symlink("disk/new", folder.join("dangling")).expect("a link");
    symlink("dangling", folder.join("twice")).expect("a link");
    for (name, target) in [
        ("link", "disk/old"),
        ("dangling", "disk/new"),
        ("twice", "disk/new"),
    ] {
        let saved = save_snapshot(&server, &folder, name);
        assert!(saved.status.success(), "{saved:?}");
        assert!(folder.join(name).is_symlink(), "{name}");
        let target = folder.join(target);
        assert_restorable_snapshot(&folder, &fs::read(&target).expect("the target"));
        fs::remove_file(target).expect("the target");
    }
    assert_eq!(
        fs::read_dir(folder.join("disk"))
            .expect("the directory exists")
            .count(),
        0
    );
    symlink("round", folder.join("round")).expect("a link");
    for (name, reason) in [("round", "symbolic links"), ("disk", "is a directory")] {
        let saved = save_snapshot(&server, &folder, name);
        assert_eq!(saved.status.code(), Some(5), "{saved:?}");
        assert!(lossy_string(&saved.stderr).contains(reason), "{saved:?}");
    }
}

/// Operators symlink the database to put it on another disk.
#[test]
fn defrag_and_migrate_preserve_database_symlink() {
    let Some(mut server) = SingleMemberServer::start(ServerUnderTest::Official371, &[]) else {
        return;
    };
    server.terminate();
    let folder = ScratchDir::new();
    let database = server.data_directory().join("member/snap/db");
    let real = folder.join("real");
    fs::copy(&database, &real).expect("a copy");
    fs::remove_file(&database).expect("the database");
    symlink(&real, &database).expect("a link");
    let data = server.data_directory();
    let data = data.to_str().expect("UTF-8").as_bytes();
    let calls: [&[&[u8]]; 2] = [
        &[b"defrag", b"--data-dir", data],
        &[b"migrate", b"--target-version=3.6", b"--data-dir", data],
    ];
    for words in calls {
        let mut before = Vec::new();
        let mut open = File::open(&real).expect("the database");
        open.read_to_end(&mut before).expect("a readable database");
        let changed = run_with_input(
            &mut tool_command(&peers::kvorum_etcdutl_binary(), "", words),
            b"",
        );
        assert!(changed.status.success(), "{changed:?}");
        assert!(database.is_symlink(), "{words:?}");
        assert!(fs::read(&real).expect("the database") != before);
    }
}
