//! `--kvorum-restore`: all members get the same state or none does, and only once.

use std::process::Command;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_e2e::peers::kvorum_etcdutl_binary;
use kvorum_e2e::process::run_to_completion;

use super::{KEY, TIMEOUT, has_data, has_set_data_aside, start_with_data, wait_for_one_history};
use crate::lost_disks::{self, restore_data_directory};

fn save_snapshot(cluster: &TestCluster, name: &str) -> String {
    let path = cluster.folder().join(name).display().to_string();
    cluster.etcdctl_ok_on(0, &["snapshot", "save", &path]);
    format!("--kvorum-restore={path}")
}

/// Restarts a member with the founders' list and these flags.
fn relaunch(cluster: &mut TestCluster, member: usize, flags: &[&str]) {
    let list = format!("--initial-cluster={}", cluster.initial_cluster_flag());
    cluster.kill(member);
    cluster.replace_flags(member, &[&[list.as_str()], flags].concat());
    cluster.launch(member);
}

fn relaunch_all(cluster: &mut TestCluster, flags: &[&str]) {
    (0..3).for_each(|member| relaunch(cluster, member, flags));
    (0..3).for_each(|member| cluster.wait_ready(member));
}

fn value(cluster: &TestCluster, key: &str) -> String {
    cluster.wait_for_equal_hashes();
    cluster
        .etcdctl_ok(&["get", key, "--print-value-only"])
        .trim()
        .to_owned()
}

#[track_caller]
fn assert_waits(cluster: &TestCluster, member: usize, reason: &str) {
    assert!(
        cluster.wait_for_log_line(member, reason, TIMEOUT),
        "{reason}"
    );
    assert_eq!(cluster.endpoint_status(member), None);
}

/// Only the WAL was set aside, and every start then failed to put the restored data in place.
#[test]
fn restore_works_with_the_wal_in_the_member_directory() {
    let Some(mut cluster) = start_with_data(1, &[]) else {
        return;
    };
    let setting = save_snapshot(&cluster, "snapshot.db");
    let wal = format!("--wal-dir={}/member", cluster.data_directory(0).display());
    cluster.kill(0);
    cluster.wipe_data(0);
    for (flags, expected) in [
        (&[&*wal][..], false),
        (&[&wal, &setting], true),
        (&[&wal], true),
    ] {
        relaunch(&mut cluster, 0, flags);
        cluster.wait_ready(0);
        assert_eq!(has_data(&cluster, 0), expected, "{flags:?}");
    }
}

#[test]
fn restore_setting_works_once() {
    let Some(mut cluster) = start_with_data(3, &[]) else {
        return;
    };
    let setting = save_snapshot(&cluster, "Zoë's snapshot.db");
    cluster.put(KEY, "spoiled");
    let (history, (_, revision)) = (
        wait_for_one_history(&cluster),
        cluster.wait_for_equal_hashes(),
    );
    cluster.kill(2);
    cluster.wipe_data(2);
    relaunch_all(&mut cluster, &[&setting]);
    assert_eq!(value(&cluster, KEY), "v");
    assert!(cluster.wait_for_equal_hashes().1 > revision + 1_000_000_000);
    assert_ne!(wait_for_one_history(&cluster), history);
    assert_eq!(
        [0, 1, 2].map(|it| has_set_data_aside(&cluster, it)),
        [true, true, false]
    );

    cluster.put(KEY, "later");
    relaunch_all(&mut cluster, &[&setting]);
    assert_eq!(value(&cluster, KEY), "later");

    for member in 0..3 {
        cluster.kill(member);
        cluster.wipe_data(member);
    }
    (0..3).for_each(|member| cluster.launch(member));
    assert_waits(&cluster, 0, "has been used before");
    let date = run_to_completion(
        Command::new("date").args(["-u", "-d1 hour", "+%FT%RZ"]),
        "",
        TIMEOUT,
    );
    relaunch_all(
        &mut cluster,
        &[
            &setting,
            &format!("--kvorum-restore-until={}", date.stdout.trim()),
        ],
    );
    assert_eq!(value(&cluster, KEY), "v");
}

#[test]
fn members_with_different_snapshots_restore_nothing() {
    let Some(mut cluster) = start_with_data(3, &[]) else {
        return;
    };
    let first = save_snapshot(&cluster, "first.db");
    cluster.put(KEY, "second");
    cluster.wait_for_equal_hashes();
    let second = save_snapshot(&cluster, "second.db");
    cluster.put(KEY, "newest");
    relaunch(&mut cluster, 0, &[&first]);
    assert_waits(&cluster, 0, "runs without this restore");
    cluster.poll_until("status to show the wait", || {
        let mut status = Command::new(kvorum_e2e::peers::kvorum_etcdctl_binary());
        let output = run_to_completion(
            status.args(["--endpoints", &cluster.endpoint(1), "status"]),
            "",
            TIMEOUT,
        );
        output.stdout.contains("restoring").then_some(())
    });
    relaunch(&mut cluster, 1, &[&first]);
    relaunch(&mut cluster, 2, &[&second]);
    assert_waits(&cluster, 1, "n2 has another snapshot");
    relaunch_all(&mut cluster, &[]);
    assert_eq!(value(&cluster, KEY), "newest");
    assert!(!(0..3).any(|member| has_set_data_aside(&cluster, member)));
}

#[test]
fn restore_finishes_once_a_lost_founder_is_out_of_the_list() {
    let Some(mut cluster) = start_with_data(3, &[]) else {
        return;
    };
    let setting = save_snapshot(&cluster, "s.db");
    cluster.put(KEY, "spoiled");
    cluster.kill(2);
    (0..2).for_each(|member| relaunch(&mut cluster, member, &[&setting]));
    (0..2).for_each(|member| assert_waits(&cluster, member, "n2 does not answer"));
    let (n0, n1) = (cluster.peer_url(0), cluster.peer_url(1));
    let list = format!("--initial-cluster=n0={n0},n1={n1}");
    (0..2).for_each(|member| relaunch(&mut cluster, member, &[&setting, &list]));
    (0..2).for_each(|member| cluster.wait_ready(member));
    let value = cluster.etcdctl_ok_on(0, &["get", KEY, "--print-value-only"]);
    assert_eq!(value.trim(), "v");
}

#[test]
fn stale_replica_does_not_stop_restored_founders() {
    let Some(mut cluster) = start_with_data(3, &[]) else {
        return;
    };
    let snapshot = lost_disks::save_snapshot(&cluster);
    let founders = format!("--initial-cluster={}", cluster.initial_cluster_flag());
    let replica = cluster.add_member(Kvorum, true).expect("Kvorum is built");
    cluster.add_flags(replica, &["--kvorum-serve-as-learner"]);
    cluster.restart(replica);
    (0..3).for_each(|member| cluster.kill(member));
    // These two wait some seconds for the third, in which they hear from the replica.
    for member in 0..2 {
        restore_data_directory(
            &cluster,
            member,
            &kvorum_etcdutl_binary(),
            &snapshot,
            &[&founders],
        );
        cluster.replace_flags(member, &[&founders]);
    }
    (0..2).for_each(|member| cluster.launch(member));
    assert!(cluster.wait_for_log_line(0, "ignoring a peer that has another history", TIMEOUT));
    (0..2).for_each(|member| cluster.wait_ready(member));
    assert!(has_data(&cluster, 0));
}

#[test]
fn backup_goes_on_under_the_url_that_was_restored() {
    let Some(mut cluster) = start_with_data(3, &[]) else {
        return;
    };
    let oldest = save_snapshot(&cluster, "oldest.db");
    cluster.put("k", "old");
    let old = save_snapshot(&cluster, "old.db");
    let url = format!("file://{}/bucket", cluster.folder().display());
    let (backup, restore) = (
        format!("--kvorum-backup-url={url}"),
        format!("--kvorum-restore={url}"),
    );
    let put_and_ship = |cluster: &TestCluster, value| {
        cluster.put("k", value);
        let revision = cluster.wait_for_equal_hashes().1;
        cluster.poll_until("the backup", || {
            let mut verify = Command::new(kvorum_etcdutl_binary());
            let output = run_to_completion(verify.args(["backup", "verify", &url]), "", TIMEOUT);
            output
                .stdout
                .contains(&format!("revision {revision} of"))
                .then_some(revision)
        })
    };
    relaunch_all(&mut cluster, &[&backup]);
    let revision = put_and_ship(&cluster, "wanted");
    put_and_ship(&cluster, "spoiled");
    relaunch_all(
        &mut cluster,
        &[
            &backup,
            &restore,
            &format!("--kvorum-restore-to-revision={revision}"),
        ],
    );
    assert_eq!(value(&cluster, "k"), "wanted");

    let put_revision = put_and_ship(&cluster, "after the restore");
    for member in 0..3 {
        cluster.kill(member);
        cluster.wipe_data(member);
    }
    relaunch_all(&mut cluster, &[&backup, &restore]);
    assert_eq!(value(&cluster, "k"), "after the restore");
    assert!(has_data(&cluster, 2) && cluster.wait_for_equal_hashes().1 > put_revision);

    // Guards against a revision that goes back: by now it is far ahead of the clock.
    let revision = put_and_ship(&cluster, "newest");
    relaunch_all(&mut cluster, &[&oldest]);
    assert!(cluster.wait_for_equal_hashes().1 > revision);
    // Without disks, the backup knows.
    for member in 0..3 {
        cluster.kill(member);
        cluster.wipe_data(member);
    }
    relaunch_all(&mut cluster, &[&backup, &old]);
    assert!(cluster.wait_for_equal_hashes().1 > revision);
}

#[test]
fn restarted_member_without_a_quorum_gives_a_snapshot_only_on_request() {
    let Some(mut cluster) = start_with_data(3, &[]) else {
        return;
    };
    // The WAL learns of a commit only with the next write.
    cluster.put("next", "v");
    cluster.wait_for_equal_hashes();
    let [live, stopped] = ["live.db", "stopped.db"].map(|name| cluster.folder().join(name));
    let endpoint = cluster.endpoint(0);
    let save = |flags: &[&str]| {
        let mut save = Command::new(kvorum_e2e::peers::kvorum_etcdctl_binary());
        save.args(["--endpoints", &endpoint, "snapshot", "save"]);
        run_to_completion(save.arg(&live).args(flags), "", TIMEOUT)
    };
    let warning = "does not reach a quorum, so the snapshot may lack";
    cluster.poll_until("a snapshot without a warning", || {
        Some(save(&[])).filter(|it| it.code == Some(0) && !it.stderr.contains(warning))
    });
    // The two snapshots must differ, because the same one is restored only once.
    cluster.kill(1);
    cluster.wait_for_leader();
    for _ in 0..2 {
        cluster.etcdctl_ok_on(0, &["put", "later", "v"]);
    }
    // etcd's recovery scripts take a snapshot from a member that has lost its quorum while it ran.
    cluster.kill(2);
    let saved = save(&[]);
    assert!(
        saved.code == Some(0) && saved.stderr.contains(warning),
        "{saved:?}"
    );

    cluster.kill(0);
    cluster.launch(0);
    let saved = cluster.poll_until("a snapshot", || {
        Some(save(&["--allow-stale"])).filter(|it| it.code == Some(0))
    });
    assert!(saved.stderr.contains(warning), "{saved:?}");
    for flags in [&[][..], &["--command-timeout=3s"]] {
        let refused = save(flags);
        let error = refused.stderr.lines().last().unwrap_or_default();
        assert!(
            refused.code != Some(0) && error.contains("--allow-stale"),
            "{refused:?}"
        );
    }
    let mut save = Command::new(kvorum_etcdutl_binary());
    save.args(["snapshot", "save", "--data-dir"])
        .arg(cluster.data_directory(1))
        .arg(&stopped);
    assert_eq!(run_to_completion(&mut save, "", TIMEOUT).code, Some(0));
    for file in [live, stopped] {
        relaunch_all(
            &mut cluster,
            &[&format!("--kvorum-restore={}", file.display())],
        );
        assert_eq!(value(&cluster, KEY), "v");
        cluster.put(KEY, "spoiled");
    }
}

#[test]
fn member_that_has_agreed_does_not_go_back_to_its_old_data() {
    let Some(mut cluster) = start_with_data(1, &[]) else {
        return;
    };
    let setting = save_snapshot(&cluster, "s.db");
    cluster.put(KEY, "spoiled");
    // A process that may write no large file dies while it writes the new data.
    cluster.set_wrapper_command(0, &["prlimit", "--fsize=100000"]);
    relaunch(&mut cluster, 0, &[&setting]);
    cluster.wait_exit(0);
    cluster.set_wrapper_command(0, &[]);
    relaunch(&mut cluster, 0, &[]);
    assert!(cluster.wait_for_log_line(0, "all members have agreed on a restore", TIMEOUT));
    relaunch(&mut cluster, 0, &[&setting]);
    assert_eq!(value(&cluster, KEY), "v");
}
