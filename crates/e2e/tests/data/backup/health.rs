//! What a member says about a backup that is broken, and how that heals.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use kvorum_e2e::grpc::block_on;
use kvorum_e2e::peers;
use kvorum_e2e::peers::ServerUnderTest::Kvorum;

use super::setup::{Site, start_single_member};

#[test]
fn folder_that_is_gone_for_a_moment_costs_nothing_that_is_reported() {
    let Some(mut site) = start_single_member(&[]) else {
        return;
    };
    let before = site.put_and_ship("a");
    let away = site.cluster.folder().join("away");
    fs::rename(site.folder(), &away).expect("a folder");
    block_on(async { site.client().put("key", "b").await }).expect("put");
    site.expect_log_line("backup request failed");
    // On a slow machine, the member has started a new chain by now.
    let _ = fs::remove_dir_all(site.folder());
    fs::rename(&away, site.folder()).expect("a folder");
    let after = site.put_and_ship("c");
    site.wait_for("the backup", || {
        site.backup(&format!("verify --to-revision {after}")).code == Some(0)
    });
    site.cluster.kill(0);
    site.assert_restores(&format!("verify --to-revision {before}"), before);
}

#[test]
fn idle_member_notices_lost_objects_and_heals() {
    let Some(site) = start_single_member(&[]) else {
        return;
    };
    for (losses, kind) in [(1.0, "log"), (2.0, "base")] {
        site.put_and_ship("a");
        let revision = site.put_and_ship("b");
        fs::remove_file(site.files(kind).pop().expect("an object")).expect("a file");
        site.wait_for("the revision to fall", || {
            site.metric("revision") < revision as f64
        });
        site.wait_for("a new chain", || site.metric("gaps_total") == losses);
        site.wait_until_shipped(revision);
        site.assert_restores("verify", revision);
    }
    let doctor = site.doctor();
    assert!(doctor.contains("The backup of n0 lost objects"), "{doctor}");
}

#[test]
fn folder_that_never_worked_is_reported_and_a_restart_hides_nothing() {
    let Some(mut site) = Site::new(&[Kvorum], None) else {
        return;
    };
    fs::write(site.folder(), "").expect("a writable folder");
    site.cluster.restart(0);
    let finding = "The backup of n0 has been failing";
    site.wait_for("a finding", || site.doctor().contains(finding));
    assert!(site.doctor().contains("the folder is missing or unusable"));
    let age = site.metric("age_seconds");
    site.cluster.terminate(0);
    site.cluster.restart(0);
    site.wait_for("the metrics", || site.metric("failures_total") > 0.0);
    assert!(age >= 5.0 && site.metric("age_seconds") >= age, "{age}");

    fs::remove_file(site.folder()).expect("a file");
    site.put_and_ship("a");
    site.wait_for("the finding to go", || !site.doctor().contains("backup"));

    site.cluster.kill(0);
    site.cluster.add_flags(
        0,
        &["--kvorum-check", "--kvorum-backup-url=/dev/null/backup"],
    );
    site.cluster.launch(0);
    site.expect_log_line("--kvorum-backup-url cannot be used: /dev/null");
    assert_eq!(site.cluster.wait_exit(0).0.code(), Some(1));
}

#[test]
fn shared_folder_stays_open_to_other_users_and_their_files() {
    use std::os::unix::ffi::OsStrExt as _;
    let Some(mut site) = Site::new(&[Kvorum], None) else {
        return;
    };
    fs::create_dir(site.folder()).expect("a writable folder");
    fs::set_permissions(site.folder(), fs::Permissions::from_mode(0o1777)).expect("a folder");
    site.launch(&[]);
    let revision = site.put_and_ship("a");
    let base = site.files("base").remove(0);
    let mode = |up| {
        base.ancestors()
            .nth(up)
            .and_then(|it| it.metadata().ok())
            .map(|it| it.permissions().mode() & 0o7777)
    };
    assert_eq!([0, 2, 3].map(mode), [0o600, 0o755, 0o1777].map(Some));
    for folder in base.ancestors().skip(1).take(4) {
        fs::write(
            folder.join(std::ffi::OsStr::from_bytes(b"\xdcbersicht")),
            "",
        )
        .expect("a folder");
    }
    let name = "0123456789abcdef";
    std::os::unix::fs::symlink(name, site.folder().join(name)).expect("a folder");
    site.assert_restores("verify", revision);
}

#[test]
fn uploads_wait_for_a_disk_that_is_unmounted() {
    let Some(mut site) = Site::new(&[Kvorum], None) else {
        return;
    };
    let status = Command::new("unshare").args(["--mount", "true"]).status();
    if !status.is_ok_and(|it| it.success()) {
        return peers::record_skip("backup_mount", "needs a mount namespace");
    }
    let (mount, script) = ("mount --bind share 'back up'", r#"; exec "$0" "$@""#);
    for folder in [site.folder(), site.cluster.folder().join("share")] {
        fs::create_dir(folder).expect("a writable folder");
    }
    site.cluster.set_wrapper_command(
        0,
        &[
            "unshare",
            "--mount",
            "sh",
            "-ec",
            &format!("{mount}{script}"),
        ],
    );
    site.launch(&[]);
    let beside_member = |line: &str| {
        let mut command = Command::new("nsenter");
        let target = format!("--target={}", site.cluster.pid(0));
        let status = command
            .args([&target, "--mount", "--wd", "sh", "-ec", line])
            .status();
        assert!(status.expect("nsenter").success());
    };
    beside_member("umount --lazy 'back up'");
    block_on(async { site.client().put("key", "a").await }).expect("put");
    site.wait_for("a finding", || {
        site.doctor().contains("the folder is missing")
    });
    assert_eq!(fs::read_dir(site.folder()).expect("a folder").count(), 0);
    beside_member(mount);
    site.put_and_ship("b");
    assert_eq!(site.metric("gaps_total"), 0.0);
}
