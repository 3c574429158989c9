//! A finished restore does not run again when its settings or its source are edited, unless they ask for a new one.

use std::fs;

use kvorum_e2e::cluster::TestCluster;

use super::steps::{
    date, expect_line_before_serving, lose_disk, relaunch_with, save_snapshot, value_after_restart,
    wait_for_backup,
};
use super::{KEY, start_with_data};

const USED: &str = "has been used before";

fn deadline(distance: &str) -> String {
    format!("--kvorum-restore-until={}", date(&["-d", distance]))
}

fn rename(cluster: &TestCluster, from: &str, to: &str) {
    fs::rename(cluster.folder().join(from), cluster.folder().join(to)).expect("a writable folder");
}

/// Guards against a restart that takes back acknowledged writes.
#[test]
fn snapshot_file_is_restored_once_under_any_name() {
    let Some(mut cluster) = start_with_data(1, &[]) else {
        return;
    };
    fs::create_dir(cluster.folder().join("a")).expect("a writable folder");
    save_snapshot(&cluster, "a/s.db");
    cluster.put(KEY, "spoiled");
    let (first, until) = ("--kvorum-restore=a/s.db", deadline("1 hour"));
    assert_eq!(value_after_restart(&mut cluster, &[first, &until]), "v");
    cluster.put(KEY, "newer");
    save_snapshot(&cluster, "newer.db");
    cluster.put(KEY, "later");

    assert_eq!(
        value_after_restart(&mut cluster, &[first]),
        "later",
        "deadline removed"
    );
    rename(&cluster, "a/s.db", "a/t.db");
    let renamed = "--kvorum-restore=a/t.db";
    assert_eq!(
        value_after_restart(&mut cluster, &[renamed, &until]),
        "later",
        "file renamed"
    );
    rename(&cluster, "a", "b");
    let moved = "--kvorum-restore=b/t.db";
    assert_eq!(
        value_after_restart(&mut cluster, &[moved]),
        "later",
        "folder renamed"
    );
    assert_eq!(
        value_after_restart(&mut cluster, &[first]),
        "later",
        "file gone"
    );
    rename(&cluster, "b", "a");
    let folder = cluster.folder().to_owned();
    fs::copy(folder.join("newer.db"), folder.join("a/s.db")).expect("a writable folder");
    assert_eq!(
        value_after_restart(&mut cluster, &[first]),
        "later",
        "file overwritten"
    );
    let respelled = format!("--kvorum-restore=file://{}/a/../a/s.db", folder.display());
    assert_eq!(
        value_after_restart(&mut cluster, &[&respelled, &until.replace('Z', "+00:00")]),
        "later",
        "file overwritten, and settings spelled otherwise"
    );

    // Now only the receipts know.
    lose_disk(&mut cluster, 0);
    rename(&cluster, "a", "c");
    let moved = "--kvorum-restore=c/t.db";
    relaunch_with(&mut cluster, 0, &[moved]);
    expect_line_before_serving(&cluster, 0, USED);

    assert_eq!(
        value_after_restart(&mut cluster, &[moved, &deadline("2 hours")]),
        "v"
    );
    cluster.put(KEY, "spoiled");
    assert_eq!(
        value_after_restart(&mut cluster, &[moved, &deadline("3 hours")]),
        "v"
    );
    assert_eq!(
        value_after_restart(&mut cluster, &["--kvorum-restore=newer.db"]),
        "newer"
    );
}

#[test]
fn continuous_backup_is_restored_once_although_it_is_renamed_and_extended() {
    let Some(mut cluster) = start_with_data(1, &["--kvorum-backup-interval=1ms"]) else {
        return;
    };
    let urls = ["a", "b", "c"].map(|it| format!("file://{}/{it}", cluster.folder().display()));
    let [a, b, c] = urls.each_ref().map(|it| {
        [
            format!("--kvorum-backup-url={it}"),
            format!("--kvorum-restore={it}"),
        ]
    });
    value_after_restart(&mut cluster, &[&a[0]]);
    wait_for_backup(&cluster, &urls[0]);
    value_after_restart(&mut cluster, &[]);
    cluster.put(KEY, "not in the backup");
    assert_eq!(
        value_after_restart(&mut cluster, &[&a[0], &a[1], &deadline("1 hour")]),
        "v"
    );
    cluster.put(KEY, "extended");
    wait_for_backup(&cluster, &urls[0]);
    // A second restore would show, because the backup lacks this value.
    value_after_restart(&mut cluster, &[]);
    cluster.put(KEY, "later");

    assert_eq!(
        value_after_restart(&mut cluster, &[&a[1]]),
        "later",
        "deadline removed"
    );
    rename(&cluster, "a", "b");
    assert_eq!(
        value_after_restart(&mut cluster, &[&b[1]]),
        "later",
        "renamed"
    );

    lose_disk(&mut cluster, 0);
    rename(&cluster, "b", "c");
    relaunch_with(&mut cluster, 0, &[&c[0], &c[1]]);
    expect_line_before_serving(&cluster, 0, USED);
    assert_eq!(
        value_after_restart(&mut cluster, &[&c[0], &c[1], &deadline("2 hours")]),
        "extended"
    );
}

/// Guards against a revision that runs so far ahead of the clock that a member without disks cannot exceed it.
#[test]
fn revision_rises_with_each_restore_even_after_a_loss_of_all_disks() {
    let Some(mut cluster) = start_with_data(1, &[]) else {
        return;
    };
    for name in ["oldest", "first", "second"] {
        cluster.put(KEY, name);
        save_snapshot(&cluster, name);
    }
    let mut seen = cluster.wait_for_equal_hashes().1;
    for name in ["first", "second", "oldest"] {
        if name == "oldest" {
            lose_disk(&mut cluster, 0);
        }
        assert_eq!(
            value_after_restart(&mut cluster, &[&format!("--kvorum-restore={name}")]),
            name
        );
        let restored = cluster.wait_for_equal_hashes().1;
        assert!(
            restored > seen,
            "{name} starts at {restored}, but clients have seen {seen}"
        );
        cluster.put(KEY, "later");
        seen = cluster.wait_for_equal_hashes().1;
    }
}
