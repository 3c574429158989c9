//! Each scenario fills a store without a limit, takes it through some conversions under the limit, and checks the result.

use std::fs;
use std::process::Command;
use std::time::Duration;

use kvorum_e2e::peers::ServerUnderTest::{self, Kvorum, Official371, Official3423, Official3536};
use kvorum_e2e::peers::{kvorum_etcdctl_binary, third_party_file};
use kvorum_e2e::warnings::{self, causes};

use super::site::{Contents, Site};

/// Only the size of the log then makes Kvorum take a checkpoint, and nothing makes etcd take one.
const LONG_LOG: &str = "--snapshot-count=10000000";
const DATABASE: &str = "n0/member/snap/db";

fn start(server: ServerUnderTest, flags: &[&str]) -> Option<Site> {
    let mut site = Site::new(&[server], flags)?;
    site.cluster.launch_all();
    Some(site)
}

/// Everything is in etcd's database, and in its WAL too.
pub(super) fn take_over_database(release: ServerUnderTest, contents: Contents) {
    warnings::allow(causes::SWITCH);
    let Some(mut site) = start(release, &[LONG_LOG]) else {
        return;
    };
    let hash = site.fill(contents);
    site.cluster.terminate(0);

    site.etcdutl("defrag --data-dir n0");
    site.etcdutl("migrate --data-dir n0 --target-version 3.6 --force");
    site.assert_file_has(DATABASE, hash);
    site.cluster.replace_binary(0, Kvorum);
    site.run_member_with("--kvorum-check");
    site.start_limited("takeover", 0);
    assert_eq!(site.hash(0), hash);
}

/// etcd's database is empty, and everything is in the WAL.
pub(super) fn take_over_long_log(release: ServerUnderTest, contents: Contents) {
    let Some(mut site) = start(release, &[LONG_LOG]) else {
        return;
    };
    site.cluster.put("first", "write");
    site.cluster.terminate(0);
    fs::copy(site.path(DATABASE), site.path("early.db")).expect("a database");
    site.cluster.launch_all();
    let hash = site.fill(contents);
    site.cluster.terminate(0);

    if [Official3423, Official3536].contains(&release) {
        let line = "backup --with-v3 --data-dir n0 --backup-dir copy";
        let mut command = Command::new(kvorum_etcdctl_binary());
        site.run_limited(line, command.env("ETCDCTL_API", "2").args(line.split(' ')));
        site.assert_file_has("copy/member/snap/db", hash);
        let entries = |directory| {
            let vfs = kvorum_storage::vfs::OsVfs::default();
            let log = kvorum_storage::wal::read(&vfs, &site.path(directory)).expect("a WAL");
            (
                log.entries.len(),
                log.entries.last().cloned(),
                log.hard_state,
            )
        };
        assert!(entries("copy/member/wal") == entries("n0/member/wal"));
        fs::remove_dir_all(site.path("copy")).expect("a directory");
    }
    fs::rename(site.path("early.db"), site.path(DATABASE)).expect("a database");
    site.cluster.replace_binary(0, Kvorum);
    site.start_limited("takeover that replays the WAL", 0);
    assert_eq!(site.hash(0), hash);
}

pub(super) fn save_and_restore(contents: Contents) {
    let Some(mut site) = start(Kvorum, &[]) else {
        return;
    };
    let hash = site.fill(contents);
    site.cluster.terminate(0);

    site.start_limited("restart", 0);
    site.measure_member("the member during snapshot save", |site| {
        site.etcdctl("snapshot save saved.db");
    });
    let status = site.etcdutl("snapshot status saved.db -w json");
    assert!(
        status.contains(&format!(r#""revision":{},"#, hash.1)),
        "{status}"
    );
    site.cluster.terminate(0);
    site.cluster.wipe_data(0);

    let (members, url) = (
        site.cluster.initial_cluster_flag(),
        site.cluster.peer_url(0),
    );
    site.etcdutl(&format!(
        "snapshot restore saved.db --data-dir n0 --name n0 --initial-cluster {members} \
         --initial-advertise-peer-urls {url}"
    ));
    site.start_limited("start after the restore", 0);
    assert_eq!(site.hash(0), hash);
    site.cluster.terminate(0);
    site.cluster.wipe_data(0);

    site.cluster.add_flags(0, &["--kvorum-restore=saved.db"]);
    site.start_limited("--kvorum-restore from a file", 0);
    // A restore raises the revision, and with it changes the hash. The diff fails unless all keys are equal.
    site.measure_member("the member during a diff", |site| {
        site.etcdctl("diff --from saved.db --prefix /");
    });
}

/// The member has had no limit, so its WAL is larger than the container.
pub(super) fn replay_own_log(contents: Contents) {
    let Some(mut site) = start(Kvorum, &[LONG_LOG]) else {
        return;
    };
    let hash = site.fill(contents);
    // It never starts, so the quorum is lost.
    site.cluster.add_member(Kvorum, false);
    site.cluster.terminate(0);
    let original = site.path("original");
    fs::rename(site.cluster.data_directory(0), &original).expect("a directory");
    site.reset_data_to(&original);

    site.run_member_with("--kvorum-check");
    site.etcdutl("snapshot save --data-dir n0 saved.db");
    site.assert_file_has("saved.db", hash);
    let files = |site: &Site| {
        fs::read_dir(site.path("n0/member/state"))
            .map(Iterator::count)
            .ok()
    };
    let before = files(&site);
    let plan = site.run_member_with("--kvorum-recover=plan");
    assert_eq!(files(&site), before, "the plan has left segments");
    let token = plan
        .split_whitespace()
        .rfind(|it| it.starts_with("--kvorum-recover="));
    site.cluster
        .add_flags(0, &[token.expect("the plan ends with a token")]);
    site.start_limited("recovery", 0);
    assert!(site.hash(0).1 > hash.1);
    site.etcdctl("diff --from saved.db --prefix /");
    site.cluster.terminate(0);
    fs::remove_file(site.path("saved.db")).expect("a snapshot");

    site.reset_data_to(&original);
    site.etcdutl("migrate --data-dir n0 --to-etcd 3.7");
    site.assert_file_has(DATABASE, hash);

    site.reset_data_to(&original);
    site.cluster
        .add_flags(0, &["--kvorum-recover=", "--force-new-cluster"]);
    site.start_limited("--force-new-cluster", 0);
    assert_eq!(site.hash(0), hash);
    site.cluster.poll_until("the downgrade", || {
        site.cluster.etcdctl(&["downgrade", "enable", "3.6"]);
        let status = site.cluster.etcdctl(&["endpoint", "status", "-w", "json"]);
        status
            .stdout
            .contains(r#""storageVersion":"3.6.0""#)
            .then_some(())
    });
    let (exit, _) = site.measure_member("downgrade", |site| site.cluster.terminate(0));
    assert!(exit.success(), "{exit}");
    site.assert_file_has(DATABASE, hash);
}

/// First everything is in the log of an encrypted backup, and then in the base of another.
pub(super) fn restore_backup(contents: Contents) {
    let Some(keygen) = third_party_file("age", "unpacked/usr/bin/age-keygen") else {
        return;
    };
    let Some(mut site) = Site::new(&[Kvorum], &["--kvorum-backup-recipients=public"]) else {
        return;
    };
    for words in [&["-o", "key"][..], &["-y", "-o", "public", "key"]] {
        let mut command = Command::new(&keygen);
        let output = command
            .args(words)
            .current_dir(site.cluster.folder())
            .output();
        assert!(output.expect("age-keygen").status.success());
    }
    let url = |site: &Site, name| format!("file://{}", site.path(name).display());
    let (log, base) = (url(&site, "log"), url(&site, "base"));
    let flags = [
        "--kvorum-backup-url",
        &log,
        "--kvorum-backup-interval=300ms",
    ];
    site.cluster.add_flags(0, &flags);
    site.cluster.launch_all();
    let wait_until_shipped = |site: &Site, revision: i64| {
        let is_shipped = || site.metric(0, "kvorum_backup_revision") >= revision as f64;
        site.cluster
            .poll_until("the backup", || is_shipped().then_some(()));
    };
    wait_until_shipped(&site, 1);
    let hash = site.fill_with_pauses(contents, |revision| wait_until_shipped(&site, revision));
    site.cluster.terminate(0);
    site.cluster.wipe_data(0);

    let summary = site.etcdutl("backup export log -i key --output saved.db");
    assert!(!summary.contains(" 0 log entries"), "{summary}");
    site.assert_file_has("saved.db", hash);
    fs::remove_file(site.path("saved.db")).expect("a snapshot");

    let flags = ["--kvorum-restore", &log, "--kvorum-restore-identity=key"];
    site.cluster.add_flags(0, &flags);
    site.cluster.add_flags(0, &["--kvorum-backup-url", &base]);
    site.start_limited("--kvorum-restore from a backup's log", 0);
    site.measure_member("the member while it uploads a base", |site| {
        wait_until_shipped(site, hash.1);
    });
    site.etcdctl("diff --from log -i key --prefix /");
    site.etcdctl("diff --from base -i key --prefix /");
}

pub(super) fn exchange_snapshots_with_etcd(contents: Contents) {
    let short_log = ["--snapshot-count=10", "--snapshot-catchup-entries=10"];
    // etcd syncs a received snapshot in one piece. That stalls the disk that all members share, which neither voter may
    // take for a failure.
    let Some(mut site) = start(
        Official371,
        &[&short_log[..], &["--unsafe-no-fsync"]].concat(),
    ) else {
        return;
    };
    let hash = site.fill(contents);
    let ours = site.cluster.add_member(Kvorum, true).expect("it is built");
    site.cluster.add_flags(ours, &short_log);
    site.cluster.add_flags(ours, &["--kvorum-disk-timeout=1m"]);
    site.start_limited("snapshot from an etcd leader", ours);
    let id = site.cluster.member_id_hex(ours);
    site.cluster.change_membership(&["member", "promote", &id]);
    site.cluster.move_leader_to(ours);
    assert_eq!(site.hash(ours), hash);

    // Our member has no log before the snapshot, so it has to send one too.
    let theirs = site
        .cluster
        .add_member(Official371, true)
        .expect("it has run");
    site.measure_member("snapshot to an etcd follower", |site| {
        site.cluster.launch(theirs);
        // After a snapshot, etcd's applied index lags until the next entry. If that is by thousands, it refuses to
        // publish itself. A lease is an entry that leaves the hash alone.
        site.cluster.poll_until("etcd to be ready", || {
            site.cluster.etcdctl_on(ours, &["lease", "grant", "1000"]);
            let (ready, pause) = (Official371.ready_log_message(), Duration::from_secs(1));
            (site.cluster.wait_for_log_line(theirs, ready, pause)).then_some(())
        });
    });
    assert_eq!(site.cluster.wait_for_leader(), ours);
    site.cluster.terminate(theirs);
    site.assert_file_has("n2/member/snap/db", hash);
}

pub(super) fn repair(contents: Contents) {
    warnings::allow(causes::DAMAGE);
    let Some(mut site) = Site::new(&[Kvorum; 3], &[]) else {
        return;
    };
    site.cluster.launch_all();
    site.cluster.move_leader_to(0);
    let hash = site.fill(contents);
    site.cluster.wait_for_equal_hashes();
    site.cluster.terminate(2);
    fs::write(site.path("n2/member/state/manifest"), "damaged").expect("a manifest");

    site.start_limited("repair", 2);
    assert!(site.path("n2/member/state.damaged-1").exists());
    assert_eq!(site.hash(2), hash);
}
