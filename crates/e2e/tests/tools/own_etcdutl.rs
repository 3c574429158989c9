//! Compares the output, errors and exit codes of our etcdutl with official etcdutl 3.7.1, byte for byte.
//! Timestamps and source locations in logs, and Kvorum-only flags, are ignored.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kvorum_e2e::folder;
use kvorum_e2e::grpc::block_on;
use kvorum_e2e::official;
use kvorum_e2e::peers::{self, ServerUnderTest, third_party_file};
use kvorum_e2e::process::{ProcessOutput, run_to_completion};
use kvorum_e2e::server::{SingleMemberServer, create_temp_dir};
use kvorum_storage::bolt::{BoltReader, schema};

const TIMEOUT: Duration = Duration::from_secs(120);
const RELEASES: [ServerUnderTest; 3] = [
    ServerUnderTest::Official3423,
    ServerUnderTest::Official351,
    ServerUnderTest::Official371,
];
const FORMATS: [&str; 6] = ["simple", "fields", "json", "table", "protobuf", "bogus"];

/// Command lines that need no file, or fail before reading one.
const LINES: &str = "
    |--help|--foo|foo|hash|versio|versions|version|version -w json|version extra|--timeout x version
    help|help snapshot|help snapshot status|help migrate|help foo|help foo bar
    snapshot|snapshot --help|snapshot foo|snapshot status|snapshot status a b|snapshot status nofile
    snapshot status --help|snapshot restore --help|snap stat nofile
    hashkv|hashkv a b|hashkv nofile|hashkv --help|-w bogus hashkv nofile|hashkv --rev x f
    defrag|defrag --help|defrag --data-dir nodir
    migrate|migrate --data-dir x|migrate --target-version 3.6|migrate --data-dir x --target-version 3
    migrate --data-dir x --target-version 3.6.0|migrate --data-dir x --target-version 3.x
    migrate --data-dir x --target-version 3.4|migrate --data-dir nodir --target-version 3.6
    completion|completion foo|completion --help|completion bash zsh
";

struct EtcdutlBinaries {
    official: PathBuf,
    ours: PathBuf,
}

impl EtcdutlBinaries {
    fn new() -> Option<Self> {
        let official = third_party_file("etcd-3.7.1", "etcdutl")?;
        let ours = peers::kvorum_etcdutl_binary();
        Some(Self { official, ours })
    }
}

fn run_tool(tool: &Path, folder: &Path, arguments: &[&str]) -> ProcessOutput {
    let mut command = Command::new(tool);
    command.current_dir(folder).args(arguments);
    run_to_completion(&mut command, "", TIMEOUT)
}

/// `directories` holds the working directory of the official tool, then ours.
#[track_caller]
fn assert_same_output_in_dirs(
    tools: &EtcdutlBinaries,
    directories: (&Path, &Path),
    arguments: &[&str],
) {
    let official = run_tool(&tools.official, directories.0, arguments);
    let ours = run_tool(&tools.ours, directories.1, arguments);
    let normalize = |outcome: &ProcessOutput| {
        let ProcessOutput {
            code,
            stdout,
            stderr,
            ..
        } = outcome;
        format!(
            "exit {code:?}\n{}---\n{}",
            normalize_output(stdout),
            normalize_output(stderr)
        )
    };
    assert_eq!(normalize(&ours), normalize(&official), "{arguments:?}");
}

#[track_caller]
fn assert_same_output(tools: &EtcdutlBinaries, folder: &Path, arguments: &[&str]) {
    assert_same_output_in_dirs(tools, (folder, folder), arguments);
}

/// Removes timestamps, source locations and log lines from storage libraries.
fn normalize_output(stderr: &str) -> String {
    stderr.lines().filter_map(normalize_line).collect()
}

fn normalize_line(line: &str) -> Option<String> {
    let parts: Vec<&str> = line.splitn(4, '\t').collect();
    match parts[..] {
        [_, level @ ("info" | "warn" | "error"), location, message] => {
            let is_from_library = ["backend/", "bbolt", "wal/", "defrag"]
                .iter()
                .any(|library| location.contains(library));
            (!is_from_library).then(|| format!("{level} {message}\n"))
        }
        // Stack traces that the official tool appends to errors.
        _ if ["\t", "go.etcd.io/", "github.com/", "main.", "runtime."]
            .iter()
            .any(|start| line.starts_with(start)) =>
        {
            None
        }
        // Our extra flags in the help for `migrate`, and our extra commands.
        _ if line.contains("Kvorum only")
            || line.starts_with("  deploy ")
            || line.starts_with("  init ")
            || line.starts_with("  save ")
            || line.starts_with("  backup ") =>
        {
            None
        }
        _ => Some(format!("{line}\n")),
    }
}

#[test]
fn help_and_usage_errors_match_official_etcdutl() {
    let Some(tools) = EtcdutlBinaries::new() else {
        return;
    };
    let folder = create_temp_dir();
    let script = run_tool(&tools.ours, &folder, &["completion", "bash"]);
    assert_eq!(script.code, Some(0));
    let words = run_tool(&tools.ours, &folder, &["__complete", "snapshot", "re"]);
    assert!(words.stdout.contains("restore\t"), "{}", words.stdout);
    for line in LINES.trim().split(['|', '\n']) {
        let words: Vec<&str> = line.split_whitespace().collect();
        assert_same_output(&tools, &folder, &words);
    }
    let _ = fs::remove_dir_all(folder);
}

/// Returns a stopped server and the path of its snapshot.
fn stopped_server_with_data_and_snapshot(
    subject: ServerUnderTest,
) -> Option<(SingleMemberServer, PathBuf)> {
    let mut server = SingleMemberServer::start(subject, &[])?;
    let saved = server.data_directory().with_file_name("saved");
    block_on(async {
        official::populate_with_sample_data(server.port())
            .await
            .expect("the test data is written");
        let bytes = official::download_snapshot_bytes(server.port())
            .await
            .expect("a snapshot");
        fs::write(&saved, bytes).expect("the write succeeds");
    });
    server.terminate();
    Some((server, saved))
}

#[test]
fn status_and_hashkv_match_official_etcdutl() {
    let Some(tools) = EtcdutlBinaries::new() else {
        return;
    };
    for subject in RELEASES {
        let Some((server, saved)) = stopped_server_with_data_and_snapshot(subject) else {
            continue;
        };
        let folder = create_temp_dir();
        let database = server.data_directory().join("member/snap/db");
        for file in [&saved, &database] {
            // Use a copy, because the official `hashkv` opens the file for writing.
            let name = file.file_name().and_then(|name| name.to_str());
            let name = name.expect("a UTF-8 file name");
            for format in FORMATS {
                fs::copy(file, folder.join(name)).expect("a copy");
                assert_same_output(&tools, &folder, &["-w", format, "snapshot", "status", name]);
                assert_same_output(&tools, &folder, &["-w", format, "hashkv", name]);
            }
            for revision in ["1", "5", "20", "21", "30", "37", "38", "-3"] {
                assert_same_output(&tools, &folder, &["hashkv", name, "--rev", revision]);
            }
        }
        let _ = fs::remove_dir_all(folder);
    }
}

/// Our etcdutl and the official one each modify their own copy of the data.
#[test]
fn defrag_and_migrate_match_official_etcdutl() {
    let Some(tools) = EtcdutlBinaries::new() else {
        return;
    };
    for subject in RELEASES {
        let Some((server, _)) = stopped_server_with_data_and_snapshot(subject) else {
            continue;
        };
        let (theirs, ours) = (create_temp_dir(), create_temp_dir());
        for copy in [&theirs, &ours] {
            folder::copy_recursively(&server.data_directory(), &copy.join("data"));
        }
        let both = (theirs.as_path(), ours.as_path());
        let database = "data/member/snap/db";
        assert_same_output_in_dirs(&tools, both, &["defrag", "--data-dir", "data"]);
        let mut targets = vec!["3.6", "3.7", "3.8", "4.0"];
        if subject == ServerUnderTest::Official371 {
            // The official tool cannot downgrade WALs written by older servers.
            targets.extend(["3.6", "3.5", "3.7"]);
        }
        for target in targets {
            let migrate = ["migrate", "--data-dir", "data", "--target-version", target];
            assert_same_output_in_dirs(&tools, both, &migrate);
            let status = ["-w", "json", "snapshot", "status", database];
            let read = |tool: &Path, folder: &Path| {
                let mut line = run_tool(tool, folder, &status).stdout;
                // Official tools leave free pages behind.
                line.truncate(line.find("totalSize").unwrap_or_default());
                line
            };
            let official = read(&tools.official, &theirs);
            assert!(!official.is_empty());
            assert_eq!(read(&tools.official, &ours), official, "{target}");
            assert_eq!(read(&tools.ours, &ours), official, "{target}");
        }
        for folder in [theirs, ours] {
            let _ = fs::remove_dir_all(folder);
        }
    }
}

/// Returns the offset of the bbolt page with the last key, which is certainly in use. Damage to a free page
/// would go unnoticed.
fn last_key_page_offset(image: &[u8]) -> usize {
    let reader = BoltReader::open(image).expect("a database");
    let bucket = reader.bucket(schema::KEY).expect("a readable database");
    let mut pairs = reader
        .pairs(&bucket.expect("a bucket"))
        .expect("a readable database");
    let mut page = 0;
    while pairs.next().expect("a readable database").is_some() {
        page = pairs.page_offset();
    }
    usize::try_from(page).expect("within the image")
}

#[test]
fn etcdutl_rejects_damaged_database_with_path_and_offset() {
    let Some((server, saved)) = stopped_server_with_data_and_snapshot(ServerUnderTest::Official371)
    else {
        return;
    };
    let folder = create_temp_dir();
    let tool = peers::kvorum_etcdutl_binary();
    let whole = fs::read(&saved).expect("the snapshot");
    let damaged = folder.join("damaged");
    for command in [&["snapshot", "status"][..], &["hashkv"]] {
        let refused = |bytes: &[u8], expected: &str| {
            fs::write(&damaged, bytes).expect("the write succeeds");
            let outcome = run_tool(&tool, &folder, &[command, &["damaged"]].concat());
            assert_eq!(outcome.code, Some(1), "{outcome:?}");
            let stderr = outcome.stderr;
            assert!(stderr.starts_with("Error: damaged: "), "{stderr}");
            assert!(stderr.contains(expected), "{stderr}");
        };
        refused(b"not a database", "invalid database");
        refused(&whole[..whole.len() / 2], "is truncated");
        let page = last_key_page_offset(&whole);
        let mut flipped = whole.clone();
        // Corrupt the page ID, which is the first field of a bbolt page.
        flipped[page] ^= 0x55;
        refused(&flipped, &format!("at offset {page}: "));
    }
    // `--skip-hash-check` would not help, so the error does not suggest it.
    fs::write(&damaged, &whole[..whole.len() / 2]).expect("the write succeeds");
    let outcome = run_tool(&tool, &folder, &["snapshot", "restore", "damaged"]);
    assert!(outcome.stderr.contains("is truncated"), "{outcome:?}");
    drop(server);
    let _ = fs::remove_dir_all(folder);
}

/// The log lines of a restore must match etcd's, because scripts wait for them.
#[test]
fn restore_log_matches_official_etcdutl() {
    let Some(tools) = EtcdutlBinaries::new() else {
        return;
    };
    let Some((_server, saved)) =
        stopped_server_with_data_and_snapshot(ServerUnderTest::Official371)
    else {
        return;
    };
    let cluster = "b=http://127.0.0.1:2,a=http://127.0.0.1:1,a=http://127.0.0.1:3";
    let own = "http://127.0.0.1:1,http://127.0.0.1:3";
    let cluster_flags = ["--name=a", "--initial-cluster", cluster];
    let cluster_flags = [&cluster_flags[..], &["--initial-advertise-peer-urls", own]].concat();
    let (theirs, ours) = (create_temp_dir(), create_temp_dir());
    for folder in [&theirs, &ours] {
        fs::copy(&saved, folder.join("saved")).expect("a copy");
    }
    for (number, flags) in [
        &[][..],
        &["--bump-revision=1000", "--mark-compacted"],
        &cluster_flags,
        &["--wal-dir=log"],
    ]
    .into_iter()
    .enumerate()
    {
        let data = format!("data{number}");
        let restore = ["snapshot", "restore", "saved", "--data-dir", &data];
        let line = [&restore[..], flags].concat();
        assert_same_output_in_dirs(&tools, (&theirs, &ours), &line);
    }
    for folder in [theirs, ours] {
        let _ = fs::remove_dir_all(folder);
    }
}

#[test]
fn defrag_logs_its_completion() {
    let Some(tools) = EtcdutlBinaries::new() else {
        return;
    };
    let Some((server, saved)) = stopped_server_with_data_and_snapshot(ServerUnderTest::Official371)
    else {
        return;
    };
    let folder = create_temp_dir();
    let saved = saved.to_str().expect("UTF-8");
    let restore = ["snapshot", "restore", saved, "--data-dir", "own"];
    assert_eq!(run_tool(&tools.ours, &folder, &restore).code, Some(0));
    let official = server.data_directory();
    let official = official.to_str().expect("UTF-8");
    for (tool, data) in [
        (&tools.official, official),
        (&tools.ours, official),
        (&tools.ours, "own"),
    ] {
        let outcome = run_tool(tool, &folder, &["defrag", "--data-dir", data]);
        assert_eq!(outcome.code, Some(0), "{outcome:?}");
        let last = outcome.stderr.lines().last().unwrap_or_default();
        let message = last.split('\t').nth(3);
        let expected = Some("finished defragmenting directory");
        assert_eq!(message, expected, "{outcome:?}");
    }
    let _ = fs::remove_dir_all(folder);
}

/// Guards against two restores that both write to the directory, of which one then reports success.
#[test]
fn concurrent_restore_into_the_same_directory_is_refused() {
    let Some((_server, saved)) =
        stopped_server_with_data_and_snapshot(ServerUnderTest::Official371)
    else {
        return;
    };
    let (folder, tool) = (create_temp_dir(), peers::kvorum_etcdutl_binary());
    let unfinished = folder.join("own/member.new/state");
    fs::create_dir_all(&unfinished).expect("a directory");
    let running = fs::File::open(folder.join("own")).expect("the directory opens");
    running.lock().expect("a lock");
    let saved = saved.to_str().expect("UTF-8");
    let restore = ["snapshot", "restore", saved, "--data-dir", "own"];
    let refused = run_tool(&tool, &folder, &restore);
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(refused.stderr.contains("another restore"), "{refused:?}");
    assert!(unfinished.exists());
    running.unlock().expect("the lock is held");
    assert_eq!(run_tool(&tool, &folder, &restore).code, Some(0));
    let _ = fs::remove_dir_all(folder);
}
