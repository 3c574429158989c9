//! Destinations of `snapshot save`: pipes, symlinks and inherited file descriptors.

use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::{FileTypeExt as _, symlink};
use std::path::Path;
use std::process::{Command, Output};
use std::thread;

use kvorum_e2e::peers::{self, Subject};
use kvorum_e2e::process::Process;
use kvorum_e2e::server::Server;
use rustix::fs::{CWD, FileType, Mode, mknodat};

use super::{Folder, LIMIT, command, done, etcdctl, finish, text};

fn make_pipe(path: &Path) {
    mknodat(CWD, path, FileType::Fifo, Mode::from_raw_mode(0o600), 0).expect("a named pipe");
}

fn save(server: &Server, folder: &Folder, name: &str) -> Output {
    let mut save = etcdctl(&server.endpoint(), &[b"snapshot", b"save", name.as_bytes()]);
    finish(save.current_dir(&folder.0), b"")
}

/// `$save` expands to `etcdctl snapshot save`.
fn shell(server: &Server, folder: &Folder, line: &str) -> Output {
    let save = format!("{} snapshot save", peers::etcdctl().display());
    let mut shell = Command::new("bash");
    shell
        .env("ETCDCTL_ENDPOINTS", server.endpoint())
        .env("save", save);
    finish(shell.current_dir(&folder.0).args(["-c", line]), b"")
}

/// The hash check also catches extra bytes.
#[track_caller]
fn assert_whole(folder: &Folder, bytes: &[u8]) {
    let file = folder.at("checked");
    fs::write(&file, bytes).expect("the write succeeds");
    let data = folder.at("restored");
    let restore: [&[u8]; 3] = [b"snapshot", b"restore", b"checked"];
    let words = [&restore[..], &[b"--data-dir=restored"]].concat();
    let mut restore = command(&peers::etcdutl(), "", &words);
    let restored = finish(restore.current_dir(&folder.0), b"");
    assert!(restored.status.success(), "{restored:?}");
    fs::remove_dir_all(data).expect("the restored directory exists");
}

#[test]
fn a_pipe_gets_the_snapshot_and_stays() {
    let Some(server) = Server::start(Subject::Kvorum, &[]) else {
        return;
    };
    done(&server.endpoint(), &[b"put", b"k", b"v"]);
    let folder = Folder::new();
    let pipe = folder.at("pipe");
    make_pipe(&pipe);
    symlink("pipe", folder.at("link")).expect("a link");
    for name in ["pipe", "link"] {
        let pipe = pipe.clone();
        let reader = thread::spawn(move || fs::read(pipe).expect("the pipe"));
        let saved = save(&server, &folder, name);
        assert!(saved.status.success(), "{saved:?}");
        let expected = format!("Snapshot saved at {name}\n");
        assert!(text(&saved.stdout).starts_with(&expected), "{saved:?}");
        assert_whole(&folder, &reader.join().expect("the reader"));
    }
    assert!(fs::metadata(&pipe).expect("the pipe").file_type().is_fifo());

    // Without a reader, etcdctl waits until it gets a signal.
    let mut saving = etcdctl(&server.endpoint(), &[b"snapshot", b"save", b"pipe"]);
    let mut saving = Process::spawn(saving.current_dir(&folder.0));
    let waits = saving.wait_for("waiting for a reader of the pipe", 0, LIMIT);
    assert!(waits.is_some(), "{:?}", saving.lines());
    saving.terminate();
    assert!(saving.wait_exit(LIMIT).is_some());
}

/// Status messages must not mix with the snapshot, whichever path names stdout.
#[test]
fn standard_output_and_descriptors_get_the_snapshot_alone() {
    let Some(server) = Server::start(Subject::Kvorum, &[]) else {
        return;
    };
    let folder = Folder::new();
    // Mimic /dev, so that a bug cannot damage the real one.
    symlink("/proc/self/fd/1", folder.at("stdout")).expect("a link");
    symlink("/proc/self/fd", folder.at("fd")).expect("a link");
    for line in [
        "$save stdout | cat",
        "$save /proc/self/fd/1 2>&1 | cat",
        "$save fd/3 3>&1 >/dev/null | cat",
        "$save stdout > file; cat file",
        "$save fd/3 3> file; cat file",
    ] {
        let saved = shell(&server, &folder, line);
        assert!(saved.status.success(), "{line}: {}", text(&saved.stderr));
        let stdout = match line.contains("3> file") {
            // Here stdout is free for the status message.
            true => {
                let start = b"Snapshot saved at fd/3\n";
                assert!(saved.stdout.starts_with(start), "{line}");
                fs::read(folder.at("file")).expect("the file")
            }
            false => saved.stdout,
        };
        assert_whole(&folder, &stdout);
    }
    // Existing content is kept, and later output is appended.
    let line = "(echo before; $save stdout; echo behind) > file 2>/dev/null; cat file";
    let around = shell(&server, &folder, line).stdout;
    let inner = around.strip_prefix(b"before\n");
    let inner = inner.and_then(|rest| rest.strip_suffix(b"behind\n"));
    assert_whole(&folder, inner.expect("the surrounding output is kept"));
    let line = "echo before > file; $save fd/3 3>> file >/dev/null; cat file";
    let appended = shell(&server, &folder, line).stdout;
    assert_whole(&folder, appended.strip_prefix(b"before\n").expect("the existing content is kept"));
}

#[test]
fn links_stay_and_the_file_behind_them_changes() {
    let Some(server) = Server::start(Subject::Kvorum, &[]) else {
        return;
    };
    let folder = Folder::new();
    fs::create_dir(folder.at("disk")).expect("a directory");
    fs::write(folder.at("disk/old"), "old").expect("a file");
    symlink("disk/old", folder.at("link")).expect("a link");
    symlink("disk/new", folder.at("dangling")).expect("a link");
    symlink("dangling", folder.at("twice")).expect("a link");
    for (name, target) in [
        ("link", "disk/old"),
        ("dangling", "disk/new"),
        ("twice", "disk/new"),
    ] {
        let saved = save(&server, &folder, name);
        assert!(saved.status.success(), "{saved:?}");
        assert!(folder.at(name).is_symlink(), "{name}");
        let target = folder.at(target);
        assert_whole(&folder, &fs::read(&target).expect("the target"));
        fs::remove_file(target).expect("the target");
    }
    assert_eq!(fs::read_dir(folder.at("disk")).expect("the directory exists").count(), 0);
    symlink("round", folder.at("round")).expect("a link");
    for (name, reason) in [("round", "symbolic links"), ("disk", "is a directory")] {
        let saved = save(&server, &folder, name);
        assert_eq!(saved.status.code(), Some(5), "{saved:?}");
        assert!(text(&saved.stderr).contains(reason), "{saved:?}");
    }
}

/// Operators symlink the database to put it on another disk.
#[test]
fn a_linked_database_is_changed_where_it_lies() {
    let Some(mut server) = Server::start(Subject::Official371, &[]) else {
        return;
    };
    server.terminate();
    let folder = Folder::new();
    let database = server.data_directory().join("member/snap/db");
    let real = folder.at("real");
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
        let changed = finish(&mut command(&peers::etcdutl(), "", words), b"");
        assert!(changed.status.success(), "{changed:?}");
        assert!(database.is_symlink(), "{words:?}");
        assert!(fs::read(&real).expect("the database") != before);
    }
}
