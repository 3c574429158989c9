//! Gets keys back by time, from snapshots and backups, and with `export` and `import`.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use kvorum_e2e::grpc::LIMIT;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::{ServerUnderTest, kvorum_etcdutl_binary};
use kvorum_e2e::process::{BackgroundProcess, run_to_completion};
use kvorum_e2e::server::SingleMemberServer;
use rustix::process::Signal;

use crate::runbooks::tools::{
    assert_exits_with_error, assert_fails_with, command, etcdctl, run, start_kvorum, succeed,
};

on_each_server!(import_writes_what_export_has_read);

fn run_all(server: &SingleMemberServer, script: &str) -> String {
    script
        .split(';')
        .map(|words| succeed(&mut etcdctl(&server.endpoint(), words)))
        .collect()
}

/// The flags that a plan says to add.
fn confirmation_in(plan: &str) -> String {
    let words = plan.lines().last().unwrap_or_default().split_whitespace();
    Vec::from_iter(words.skip_while(|word| !word.starts_with("--")))
        .join(" ")
        .trim_end_matches('.')
        .to_owned()
}

/// A time after all earlier writes and before all later ones, also as the backup stamps them.
fn let_a_moment_pass() -> String {
    succeed(command(Path::new("sh"), "-c").arg("sleep 1.5; date -u +%FT%T.%3NZ; sleep 1.5"))
        .trim()
        .to_owned()
}

#[test]
fn undo_goes_back_to_a_time_also_after_a_compaction() {
    let folder = tempfile::tempdir().expect("a folder");
    let (backup, snapshot) = (
        folder.path().join("bucket").display().to_string(),
        folder.path().join("s.db").display().to_string(),
    );
    let server = start_kvorum(&[
        &format!("--kvorum-backup-url=file://{backup}"),
        "--kvorum-backup-interval=1ms",
    ]);
    let wait_for_backup = |revision: i64| {
        let verify = || {
            run(&mut command(
                &kvorum_etcdutl_binary(),
                &format!("backup verify {backup} --to-revision {revision}"),
            ))
        };
        server.poll_until("the backup", || (verify().code == Some(0)).then_some(()));
    };
    run_all(
        &server,
        &format!("put /a/1 old; put /a/2 old; put /b old; snapshot save {snapshot}"),
    );
    wait_for_backup(4);
    let time = let_a_moment_pass();
    run_all(&server, "del /a/1; put /a/2 new; del /b");
    let ask = |words: &str| run(&mut etcdctl(&server.endpoint(), words)).stdout;
    assert!(ask(&format!("diff {time} --prefix /a/")).starts_with("- /a/1\n~ /a/2\n"));
    let deletes = ask(&format!("history --prefix /a/ --deletes --since {time}"));
    assert!(
        deletes.contains("/a/1") && !deletes.contains("/a/2"),
        "{deletes}"
    );
    assert!(!ask(&format!("history --prefix /a/ --since {time}")).contains("old"));

    run_all(&server, "compact 7");
    wait_for_backup(7);
    assert_fails_with(
        &mut etcdctl(&server.endpoint(), "undo --prefix /a/ --to 4"),
        "--from",
    );
    assert!(ask(&format!("diff --from {snapshot} --prefix /a/")).starts_with("- /a/1\n~ /a/2\n"));
    let too_late = ask(&format!("undo --prefix /a/ --deletes --from {backup}"));
    assert!(too_late.contains("with revision 7. If"), "{too_late}");
    let undo = format!("undo --prefix /a/ --deletes --from {backup} --to {time}");
    let confirmation = confirmation_in(&ask(&undo));
    let other = format!("undo --all --from {backup} {confirmation}");
    assert_fails_with(
        &mut etcdctl(&server.endpoint(), &other),
        "a plan with other keys",
    );
    run_all(&server, &format!("{undo} {confirmation}"));
    assert_eq!(ask("get --prefix /"), "/a/1\nold\n/a/2\nnew\n");
    let undo = format!("undo /b --from {snapshot}");
    run_all(&server, &format!("{undo} {}", confirmation_in(&ask(&undo))));
    assert_eq!(ask("get /b"), "/b\nold\n");
}

#[test]
fn interrupted_undo_says_how_far_it_came() {
    let server = start_kvorum(&["--unsafe-no-fsync"]);
    let lines = String::from_iter(
        (0..5000).map(|number| format!("{{\"key\":\"/a/{number}\",\"value\":\"\"}}\n")),
    );
    assert_eq!(
        run_to_completion(&mut etcdctl(&server.endpoint(), "import"), &lines, LIMIT).stdout,
        "Wrote 5000 keys.\n"
    );
    run_all(&server, "del --prefix /a/");
    let words = "undo --prefix /a/ --revision 42 --max-txn-ops 1 --batches --confirm 42";
    let mut undo = BackgroundProcess::spawn(&mut etcdctl(&server.endpoint(), words));
    server.poll_until("the first key", || {
        Some(run_all(&server, "get /a/0")).filter(|it| !it.is_empty())
    });
    undo.signal(Signal::INT);
    assert_exits_with_error(&mut undo, "One more transaction may have been applied");
}

fn import_writes_what_export_has_read(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let tool = |words: &str| etcdctl(&server.endpoint(), words);
    succeed(tool("put").args([
        OsStr::from_bytes(b"/a/\xff"),
        OsStr::new("line\nbreak \u{202e}"),
    ]));
    let lease = run_all(&server, "put /a/plain v; put /other v; lease grant 600");
    let lease = lease.split_whitespace().nth(3).expect("an ID");
    run_all(&server, &format!("put /a/lock v --lease {lease}"));
    let exported = succeed(&mut tool("export /a/"));
    let expected = r#"{"key":"/a/lock","value":"v","leased":true}
{"key":"/a/plain","value":"v"}
{"key_base64":"L2Ev/w==","value":"line\nbreak \u202e"}
"#;
    assert_eq!(exported, expected);

    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("a.jsonl");
    let import = |text: &str, words: &str| {
        fs::write(&file, text).expect("writable");
        run(tool(&format!("import --prefix /a/ --dest-prefix /b/ {words}")).arg(&file))
    };
    let broken = import(&format!("{exported}{{\"key\":"), "");
    assert!(
        broken.stderr.contains("line 4") && succeed(&mut tool("export /b/")).is_empty(),
        "{broken:?}"
    );
    for (object, cause) in [
        (
            r#"{"key":"/a/k","flags":0,"value":"NQ=="}"#,
            "unknown field \"flags\"",
        ),
        (
            r#"{"key":"/a/k","value":"1","key":"/a/l","value":"2"}"#,
            "\"key\" is repeated",
        ),
        (
            r#"{"key":"/a/k","value":"1","leased":"true"}"#,
            "true or false",
        ),
        (
            r#"{"key":"aw==","mod_revision":2,"value":"dg=="}"#,
            "get -w json",
        ),
        (r#"[{"key":"/a/k","value":"1"}]"#, "one object per line"),
    ] {
        let refused = import(&format!("{exported}{object}"), "");
        assert!(
            refused.stderr.contains(cause) && refused.stderr.contains("Nothing was written"),
            "{refused:?}"
        );
    }
    let as_on_windows = format!("\u{feff}{}\r\n", exported.replace('\n', "\r\n"));
    assert!(
        import(&as_on_windows, "")
            .stdout
            .starts_with("Wrote 2 keys.\nSkipped 1 key with a lease")
    );
    run_all(&server, "put /b/plain mine");
    assert_eq!(import(&exported, "").code, Some(1));
    assert_eq!(succeed(&mut tool("get /b/plain")), "/b/plain\nmine\n");
    assert_eq!(import(&exported, "--overwrite --drop-leases").code, Some(0));
    let copy = expected
        .replace("/a/", "/b/")
        .replace("L2Ev", "L2Iv")
        .replace(r#","leased":true"#, "");
    assert_eq!(succeed(&mut tool("export /b/")), copy);
}

#[test]
fn export_from_a_snapshot_continues_after_a_page_of_large_values() {
    let (server, folder) = (start_kvorum(&[]), tempfile::tempdir().expect("a folder"));
    let lines: String = (0..10)
        .map(|key| {
            format!(
                "{{\"key\":\"/{key}\",\"value\":\"{}\"}}\n",
                "v".repeat(1_000_000)
            )
        })
        .collect();
    let tool = |words: &str| etcdctl(&server.endpoint(), words);
    assert_eq!(
        run_to_completion(&mut tool("import"), &lines, LIMIT).code,
        Some(0)
    );
    let snapshot = folder.path().join("saved.db");
    succeed(tool("snapshot save").arg(&snapshot));
    assert!(succeed(tool("export / --from").arg(&snapshot)) == lines);
}

#[test]
fn unusable_snapshot_is_named_for_what_it_is() {
    let (server, folder) = (start_kvorum(&[]), tempfile::tempdir().expect("a folder"));
    let file = folder.path().join("s.db");
    run_all(
        &server,
        &format!("put k some-value; snapshot save {}", file.display()),
    );
    let tool = |program: &Path, words: &str| {
        let mut tool = command(program, words);
        tool.current_dir(&folder);
        tool
    };
    succeed(&mut tool(Path::new("gzip"), "--keep s.db"));
    let mut bytes = fs::read(&file).expect("the snapshot");
    let at = bytes
        .windows(10)
        .position(|it| it == b"some-value")
        .expect("the value");
    bytes[at] ^= 1;
    fs::write(&file, bytes).expect("writable");
    for (name, cause) in [("s.db", "sha256"), ("s.db.gz", "gzip")] {
        for words in ["status", "restore --data-dir d"] {
            assert_fails_with(
                &mut tool(
                    &kvorum_etcdutl_binary(),
                    &format!("snapshot {words} {name}"),
                ),
                cause,
            );
        }
        assert_fails_with(
            etcdctl(&server.endpoint(), &format!("diff --from {name}")).current_dir(&folder),
            cause,
        );
        let mut restore = server.launch_command_with_data_dir(&folder.path().join("served"));
        let port = kvorum_e2e::server::free_port();
        restore
            .arg(format!("--listen-client-urls=http://127.0.0.1:{port}"))
            .arg("--kvorum-restore")
            .arg(folder.path().join(name));
        assert_fails_with(&mut restore, cause);
        let check = run(restore.arg("--kvorum-check"));
        assert!(
            check.code == Some(1) && check.stdout.contains(cause),
            "{check:?}"
        );
    }
}
