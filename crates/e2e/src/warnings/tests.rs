use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use super::*;

const REFUSAL: &str = "invalid raft message from peer refused";

fn json_line(level: &str, caller: &str, message: &str) -> String {
    format!(r#"{{"level":"{level}","ts":"T","caller":"{caller}","msg":"{message}","error":"why"}}"#)
}

fn warning(message: &str) -> String {
    json_line("warn", "member/a.rs:1", message)
}

fn passes(line: &str) -> bool {
    let mut check = LogCheck::new("a log");
    check.add_line(line);
    catch_unwind(AssertUnwindSafe(|| check.finish())).is_ok()
}

#[test]
fn only_warnings_and_errors_of_kvorum_fail() {
    for (line, is_fine) in [
        (json_line("warn", "member/a.rs:1", REFUSAL), false),
        (json_line("error", "src/raft.rs:1", "new"), false),
        (json_line("panic", "member/a.rs:1", "new"), false),
        (json_line("fatal", "server/a.rs:1", "new"), false),
        ("T\twarn\tmember/a.rs:1\tnew\t{}".to_owned(), false),
        (
            "T\twarn\tmember/a.rs:1\tslow fdatasync\t{}".to_owned(),
            true,
        ),
        (json_line("info", "member/a.rs:1", "new"), true),
        (json_line("warn", "etcdserver/a.go:1", "in a.rs:1"), true),
        ("warn".to_owned(), true),
    ] {
        assert_eq!(passes(&line), is_fine, "{line}");
    }
}

#[test]
fn pattern_matches_from_the_start_of_the_message_into_the_fields() {
    allow(&["one * three*why", "four*other reason"]);
    assert!(passes(&warning("one two three")));
    for message in ["not one two three", "one three two", "four"] {
        assert!(!passes(&warning(message)), "{message}");
    }
}

#[test]
fn settings_explain_their_warnings_until_a_reset() {
    let line = warning("backup request failed");
    assert!(!passes(&line));
    LogCheck::for_command(Command::new("etcd").env("ETCD_KVORUM_BACKUP_URL", "file:///b"));
    assert!(passes(&line));
    reset();
    assert!(!passes(&line));
}

#[test]
fn no_setting_or_command_explains_a_refused_raft_message() {
    for (_, causes) in causes::BY_COMMAND {
        allow(&causes.concat());
    }
    for message in [REFUSAL, "raft message from peer refused: any reason"] {
        assert!(!passes(&warning(message)), "{message}");
    }
}

#[test]
fn tests_in_one_process_do_not_share_what_they_allow() {
    let other_test = thread::Builder::new().name("other::test".to_owned());
    let other_test = other_test.spawn(|| allow(&["by another test"]));
    other_test.expect("it starts").join().expect("it ends");
    assert!(!passes(&warning("by another test")));

    let helper = thread::spawn(|| allow(&["by a helper thread"]));
    helper.join().expect("it ends");
    assert!(passes(&warning("by a helper thread")));
}

/// Otherwise a reworded warning that is rare would fail some later test by chance.
#[test]
fn every_pattern_of_the_table_starts_like_a_message_of_the_product() {
    const FROM_RAFT_RS: [&str; 2] = ["attempted to restore snapshot", "stepped down"];
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("");
    let mut source = String::new();
    for entry in fs::read_dir(crates).expect("it exists").flatten() {
        if !["e2e", "sim"].contains(&&*entry.file_name().to_string_lossy()) {
            read_joining_continued_lines(&entry.path().join("src"), &mut source);
        }
    }
    let rows = include_str!("causes.rs").lines();
    let rows = rows.filter(|it| !it.trim_start().starts_with(['/', '(']));
    for pattern in rows.flat_map(|row| row.split('"').skip(1).step_by(2)) {
        let start = pattern.split('*').next().unwrap_or_default();
        let is_foreign = FROM_RAFT_RS.iter().any(|it| start.starts_with(it));
        assert!(is_foreign || source.contains(start), "stale: {pattern}");
    }
}

fn read_joining_continued_lines(path: &Path, source: &mut String) {
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        read_joining_continued_lines(&entry.path(), source);
    }
    let text = fs::read_to_string(path).unwrap_or_default();
    source.extend(text.split("\\\n").map(str::trim_start));
}
