//! The command line of `etcdctl diff` and `undo`. The manual's page on undoing runs the common cases.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::{ServerUnderTest, kvorum_etcdctl_binary, kvorum_etcdutl_binary};
use kvorum_e2e::server::SingleMemberServer;
use serde_json::{Value, json};

use crate::runbooks::tools::{assert_fails_with, command, etcdctl, run, start_kvorum, succeed};

on_each_server!(
    interrupted_undo_reports_progress_and_resumes,
    diff_and_undo_respect_permissions
);

fn run_all(server: &SingleMemberServer, script: &str) {
    for words in script.split(';') {
        succeed(&mut etcdctl(&server.endpoint(), words));
    }
}

#[track_caller]
fn stdout_of(server: &SingleMemberServer, words: &str, code: i32) -> String {
    let output = run(&mut etcdctl(&server.endpoint(), words));
    assert_eq!(output.code, Some(code), "{words}: {output:?}");
    output.stdout
}

#[track_caller]
fn json_of(server: &SingleMemberServer, words: &str, code: i32) -> Value {
    serde_json::from_str(&stdout_of(server, &format!("{words} -w json"), code)).expect("valid JSON")
}

fn interrupted_undo_reports_progress_and_resumes(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &["--max-txn-ops=1"]) else {
        return;
    };
    run_all(
        &server,
        "put a 1; put b 2; put c 3; del a --from-key; put b later",
    );
    let undo = "undo --all --revision 5 --max-txn-ops 1";
    for (words, error) in [
        ("undo --all --to 4 --confirm 5", "--max-txn-ops"),
        (
            &format!("{undo} --confirm 5"),
            "Wrote 0 keys. Add --batches",
        ),
        (
            &format!("{undo} --confirm 5 --batches"),
            "after revision 5\nWrote 1 key.",
        ),
    ] {
        assert_fails_with(&mut etcdctl(&server.endpoint(), words), error);
    }
    let changes =
        json!([{"key": "Yg==", "action": "skip_changed"}, {"key": "Yw==", "action": "restore"}]);
    let mut expected = json!({"changes": changes, "confirm": 7, "transactions": 1, "written": 0});
    assert_eq!(json_of(&server, undo, 0), expected);
    (expected["written"], expected["revision"]) = (1.into(), 8.into());
    assert_eq!(
        json_of(&server, &format!("{undo} --confirm 7"), 0),
        expected
    );
    assert_eq!(stdout_of(&server, "get a z", 0), "a\n1\nb\nlater\nc\n3\n");
}

fn diff_and_undo_respect_permissions(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &["--bcrypt-cost=4"]) else {
        return;
    };
    run_all(
        &server,
        "put own/k 1; put read/k 1; put secret 1; user add root:p; user add u:p; role add r; user grant-role u r;
         role grant-permission r readwrite own/ --prefix; role grant-permission r read read/ --prefix; auth enable",
    );
    assert_eq!(stdout_of(&server, "--user u:p diff 1", 2), "");
    assert_eq!(
        stdout_of(&server, "--user u:p diff 1 --prefix read/", 1),
        "+ read/k\n"
    );
    stdout_of(
        &server,
        "--user u:p undo --to 1 --confirm 4 --prefix read/",
        1,
    );
    stdout_of(
        &server,
        "--user u:p undo --to 1 --confirm 4 --prefix own/",
        0,
    );
    assert_eq!(stdout_of(&server, "--user root:p diff 4", 1), "- own/k\n");
}

#[test]
fn diff_compares_values_of_another_cluster() {
    let (server, backup) = (start_kvorum(&[]), start_kvorum(&[]));
    // Both have the same mod revisions.
    run_all(&server, "put a new; put b same");
    run_all(&backup, "put a old; put b same");
    let diff = format!("diff --from-endpoints {} --values", backup.endpoint());
    assert_eq!(stdout_of(&server, &diff, 1), "~ a\n    -old\n    +new\n");
    assert_eq!(
        json_of(&server, &diff, 1)["changes"][0]["old"]["value"],
        "b2xk"
    );
    assert_eq!(
        json_of(&server, "diff 2 --only a", 0),
        json!({"changes": [], "old_revision": 2, "new_revision": 3})
    );
}

/// Guards against deleting a key that the plan skipped, once its lease has ended on the backup.
#[test]
fn undo_from_a_backup_applies_the_previewed_plan() {
    let (server, backup) = (start_kvorum(&[]), start_kvorum(&[]));
    let lease = json_of(&backup, "lease grant 3600", 0)["ID"]
        .as_i64()
        .expect("an ID");
    run_all(&backup, &format!("put a old; put b old --lease {lease:x}"));
    run_all(&server, "put b live");
    let undo = format!("undo --all --from-endpoints {}", backup.endpoint());
    let preview = stdout_of(&server, &undo, 0);
    assert!(preview.contains("! b (leased)\n"), "{preview}");
    assert!(preview.contains("add --to 3 --confirm 2-"), "{preview}");
    assert_eq!(json_of(&server, &undo, 0)["to"], 3);

    run_all(&backup, &format!("lease revoke {lease:x}"));
    assert_fails_with(
        &mut etcdctl(&server.endpoint(), &format!("{undo} --confirm 2")),
        "needs the --to",
    );
    run_all(&server, &format!("{undo} --to 3 --confirm 2"));
    assert_eq!(stdout_of(&server, "get a z", 0), "a\nold\nb\nlive\n");
}

#[test]
fn diff_and_undo_escape_control_characters() {
    let server = start_kvorum(&[]);
    let pair = [
        &b"k\x1b[2J\n\xff"[..],
        "{\"ключ\": 1}\n\u{9b}\u{202e}\r".as_bytes(),
    ];
    succeed(etcdctl(&server.endpoint(), "put").args(pair.map(OsStr::from_bytes)));
    let expected = r#"+ "k\x1b[2J\n\xff"
    +{"ключ": 1}
    +"\u009b\u202e\r"
"#;
    assert_eq!(stdout_of(&server, "diff 1 --values", 1), expected);
    assert!(stdout_of(&server, "undo --all --to 1", 0).starts_with(r#"- "k\x1b[2J\n\xff""#));
}

#[test]
fn mistaken_diff_or_undo_names_the_cause() {
    let server = start_kvorum(&[]);
    run_all(&server, "put a 1; put a 2; put a 3; compaction 3");
    for (words, code, cause) in [
        ("diff", 2, "one or two revisions"),
        ("diff 3 --bogus", 2, "unknown flag"),
        ("diff 3 --prefix --values", 2, "needs a value"),
        ("diff 2", 2, "revision 2 has been compacted"),
        ("diff 3 010", 2, "revision 10 does not exist"),
        ("undo --to 3 --prefix= --confirm 4", 128, "--all"),
        ("undo --all --to 0", 128, "positive"),
        ("undo --all --to 3 --confirm 0", 128, "positive"),
        ("undo --all --revision 1", 128, "empty store"),
        ("undo --all --to 4 --confirm 3", 128, "not be less"),
        ("undo --all --to 3 --revision 4", 128, "combined"),
        ("undo --all --to 3 --from-endpoints=", 128, "is empty"),
        ("undo --all --to 3 --confirm 4 -w table", 4, "json"),
    ] {
        let output = run(&mut etcdctl(&server.endpoint(), words));
        assert!(
            output.code == Some(code) && output.stderr.contains(cause),
            "{words}: {output:?}"
        );
    }
    assert_eq!(stdout_of(&server, "diff 4", 0), "");
}

#[test]
fn added_commands_keep_abbreviations_and_fit_80_columns() {
    let (ctl, utl) = (kvorum_etcdctl_binary(), kvorum_etcdutl_binary());
    assert!(succeed(&mut command(&ctl, "u list --help")).contains("etcdctl user list"));
    assert!(succeed(&mut command(&ctl, "t --help")).contains("etcdctl txn"));
    assert!(succeed(&mut command(&ctl, "h put")).contains("etcdctl put"));
    assert_eq!(
        succeed(&mut command(&ctl, "do --help")),
        succeed(&mut command(&ctl, "downgrade --help"))
    );
    for (tool, start, name) in [
        (&ctl, "da", "dashboard"),
        (&ctl, "di", "diff"),
        (&ctl, "doc", "doctor"),
        (&ctl, "un", "undo"),
        (&ctl, "du", "du"),
        (&ctl, "hi", "history"),
        (&ctl, "to", "top"),
        (&ctl, "st", "status"),
        (&ctl, "ex", "export"),
        (&ctl, "im", "import"),
        (&utl, "in", "init"),
    ] {
        assert!(succeed(&mut command(tool, &format!("__complete {start}"))).starts_with(name));
        let help = succeed(&mut command(tool, &format!("{start} --help")));
        // The rest is etcd's text.
        let mut own = help
            .lines()
            .take_while(|line| !line.to_lowercase().contains("global"));
        assert!(own.all(|line| line.len() <= 80), "{help}");
    }
}
