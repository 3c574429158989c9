//! `--kvorum-check` reads the source of a restore while the cluster serves.

use std::fs;
use std::process::Command;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::http;
use kvorum_e2e::peers::third_party_file;
use kvorum_e2e::process::run_to_completion;

use super::steps::{
    date, relaunch_with, save_snapshot, value_after_restart, value_on, wait_for_backup,
};
use super::{KEY, TIMEOUT, has_set_data_aside, start_with_data};

/// Checks the settings of the running member 0 with these further `flags`.
#[track_caller]
fn assert_check(cluster: &TestCluster, flags: &[&str], code: i32, text: &str) {
    let mut command = cluster.build_launch_command(0);
    let output = run_to_completion(command.args(flags).arg("--kvorum-check"), "", TIMEOUT);
    assert!(
        output.code == Some(code) && output.stdout.contains(text),
        "no {text:?} in {output:?}"
    );
}

#[test]
fn check_names_the_revision_time_and_keys_of_a_restore() {
    let Some(mut cluster) = start_with_data(1, &["--kvorum-backup-interval=1ms"]) else {
        return;
    };
    let url = format!("file://{}/backup", cluster.folder().display());
    let (backup, restore) = (
        format!("--kvorum-backup-url={url}"),
        format!("--kvorum-restore={url}"),
    );
    value_after_restart(&mut cluster, &[&backup]);
    cluster.put("deleted", "v");
    cluster.put("second", "v");
    cluster.etcdctl_ok(&["del", "deleted"]);
    let (revision, time) = wait_for_backup(&cluster, &url);
    save_snapshot(&cluster, "s.db");
    cluster.put("third", "v");
    cluster.put(KEY, "spoiled");
    wait_for_backup(&cluster, &url);

    let file = cluster.folder().join("s.db");
    let written = date(&["-r", &file.to_string_lossy()]);
    let text = format!(
        "revision {revision}, from a file written at {written}, with 2 keys, in a cluster of 1"
    );
    assert_check(&cluster, &["--kvorum-restore=s.db"], 0, &text);
    let target = format!("--kvorum-restore-to-time={time}");
    let text = format!("revision {revision} of {time}, with 2 keys, in a cluster of 1");
    assert_check(&cluster, &[&restore, &target], 0, &text);
    assert_check(&cluster, &[&restore], 0, "with 3 keys, or a newer state");
    let now = run_to_completion(Command::new("date").arg("-Ins"), "", TIMEOUT).stdout;
    let now = format!("--kvorum-restore-to-time={}", now.trim().replace(',', "."));
    assert_check(
        &cluster,
        &[&restore, &now],
        1,
        "the backup ends before that time",
    );
    fs::write(file, "").expect("a writable file");
    assert_check(
        &cluster,
        &["--kvorum-restore=s.db"],
        1,
        "cannot restore from --kvorum-restore",
    );

    assert_eq!(value_on(&cluster, 0), "spoiled");
    assert!(!has_set_data_aside(&cluster, 0));
    assert_eq!(value_after_restart(&mut cluster, &[&restore, &target]), "v");
    assert_eq!(cluster.etcdctl_ok(&["get", "third"]), "");
}

/// Guards against a runbook that stops every member before one finds that it cannot read the backup.
#[test]
fn check_fails_for_an_encrypted_backup_without_its_key() {
    let Some(keygen) = third_party_file("age", "unpacked/usr/bin/age-keygen") else {
        return;
    };
    let Some(mut cluster) = start_with_data(2, &["--kvorum-backup-interval=1ms"]) else {
        return;
    };
    for arguments in ["-o right", "-o wrong", "-y -o recipients right"] {
        let mut command = Command::new(&keygen);
        command
            .current_dir(cluster.folder())
            .args(arguments.split(' '));
        assert_eq!(run_to_completion(&mut command, "", TIMEOUT).code, Some(0));
    }
    let url = format!("file://{}/backup", cluster.folder().display());
    let (backup, restore) = (
        format!("--kvorum-backup-url={url}"),
        format!("--kvorum-restore={url}"),
    );
    for member in 0..2 {
        relaunch_with(
            &mut cluster,
            member,
            &[&backup, "--kvorum-backup-recipients=recipients"],
        );
        cluster.wait_ready(member);
    }
    cluster.put(KEY, "in both chains");
    for member in 0..2 {
        cluster.poll_until("the backup", || {
            let page = http::get(cluster.client_port(member), "/metrics").ok()?;
            (*http::parse_metric_samples(&page.body).get("kvorum_backup_revision")? >= 3.0)
                .then_some(())
        });
    }
    // Both chains fail, and the remedy is given once.
    let remedy = "remedy: pass the private key's file with --kvorum-restore-identity\n";
    assert_check(&cluster, &[&restore], 1, remedy);
    assert_check(
        &cluster,
        &[&restore, "--kvorum-restore-identity=wrong"],
        1,
        "cannot restore",
    );
    assert_check(
        &cluster,
        &[&restore, "--kvorum-restore-identity=right"],
        0,
        "cluster: revision 3 of",
    );
}
