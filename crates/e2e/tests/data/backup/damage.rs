//! Objects that keep their names and lose their content, and disks that are full or missing at the start.

use std::fs;
use std::process::Command;

use kvorum_e2e::peers;
use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_e2e::warnings::{self, causes};

use super::limited_servers::start_site;
use super::setup::{Site, start_single_member};

fn expect_new_chain(site: &Site, revision: i64) {
    site.wait_for("a new chain", || site.metric("gaps_total") == 1.0);
    site.expect_log_line("or lost their content");
    site.wait_for("its base", || site.spans().len() == 2);
    site.assert_restores("verify", revision);
}

#[track_caller]
fn shell(site: &Site, script: &str) {
    let output = site.run(Command::new("/bin/sh").args(["-ec", script]));
    assert_eq!(output.code, Some(0), "{output:?}");
}

#[test]
fn base_that_ends_with_zeros_is_replaced() {
    let Some(site) = start_single_member(&[]) else {
        return;
    };
    let revision = site.put_and_ship("a");
    let base = site.files("base").remove(0);
    let mut bytes = fs::read(&base).expect("a base");
    bytes[64..].fill(0);
    fs::write(base, bytes).expect("a writable file");
    expect_new_chain(&site, revision);
}

#[test]
fn log_object_that_was_truncated_while_the_member_was_down_is_noticed() {
    let Some(mut site) = start_single_member(&[]) else {
        return;
    };
    let revision = site.put_and_ship("a");
    site.cluster.terminate(0);
    let log = site.files("log").pop().expect("an object");
    let bytes = fs::read(&log).expect("a file");
    fs::write(log, &bytes[..bytes.len() - 1]).expect("a writable file");
    site.cluster.restart(0);
    expect_new_chain(&site, revision);
}

#[test]
fn member_that_knows_no_sizes_uploads_a_base() {
    let Some(mut site) = start_single_member(&[]) else {
        return;
    };
    site.put_and_ship("a");
    site.cluster.terminate(0);
    let base = site.files("base").remove(0);
    fs::write(&base, &fs::read(&base).expect("a base")[..100]).expect("a writable file");
    let state = site.cluster.data_directory(0).join("member/state");
    fs::remove_file(state.join("backup-uploads")).expect("a file");
    site.cluster.restart(0);
    site.expect_log_line("uploaded a backup base");
    site.assert_restores("verify", site.put_and_ship("b"));
}

#[test]
fn truncated_base_in_a_bucket_is_replaced() {
    let Some((_s3, mut site)) = start_site() else {
        return;
    };
    site.launch(&[]);
    let revision = site.put_and_ship("a");
    shell(
        &site,
        r#"s3() { curl -sf --aws-sigv4 aws:amz:us-east-1:s3 --user $AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY \
                       -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "$@"; }
           base=$(s3 $AWS_ENDPOINT_URL/backups | grep -oE '[0-9a-f]{16}/[^/]*/base/0[^<]*')
           echo short >short && s3 -T short $AWS_ENDPOINT_URL/backups/prod/a%20b/$base"#,
    );
    expect_new_chain(&site, revision);
}

/// Makes the member start in a mount namespace, after `script`.
fn mount_at_start(site: &mut Site, script: &str) -> Option<()> {
    let status = Command::new("unshare").args(["--mount", "true"]).status();
    if !status.is_ok_and(|it| it.success()) {
        peers::record_skip("backup_mount", "needs a mount namespace");
        return None;
    }
    let script = format!(r#"mkdir -p share 'back up'; {script}; exec "$0" "$@""#);
    site.cluster
        .set_wrapper_command(0, &["unshare", "--mount", "sh", "-ec", &script]);
    Some(())
}

#[test]
fn restarted_member_waits_for_its_share() {
    check_member_waits_for_its_share(&[]);
}

#[test]
fn restored_member_waits_for_its_share() {
    warnings::allow(causes::OTHER_CLUSTER);
    check_member_waits_for_its_share(&["--kvorum-restore=saved.db"]);
}

fn check_member_waits_for_its_share(flags: &[&str]) {
    let Some(mut site) = Site::new(&[Kvorum], None) else {
        return;
    };
    let mount = "mount --bind share 'back up'";
    if mount_at_start(&mut site, mount).is_none() {
        return;
    }
    site.launch(&[]);
    let saved = site.cluster.folder().join("saved.db");
    site.cluster
        .etcdctl_ok(&["snapshot", "save", &saved.to_string_lossy()]);
    site.cluster.terminate(0);
    site.cluster.add_flags(0, flags);
    mount_at_start(&mut site, "true");
    site.cluster.restart(0);
    site.wait_for("a request", || {
        site.metric("failures_total") + site.metric("revision") > 0.0
    });
    let mut names = fs::read_dir(site.folder()).expect("a folder").flatten();
    assert!(names.all(|it| it.file_name() == "restores"));
    site.expect_log_line("is not mounted, but the backup was on a disk there");
    shell(
        &site,
        &format!(
            "nsenter --target={} --mount --wd {mount}",
            site.cluster.pid(0)
        ),
    );
    site.put_and_ship("a");
    assert_eq!(site.metric("gaps_total"), 0.0);
}

#[test]
fn member_that_starts_on_a_full_share_frees_it() {
    let Some(mut site) = start_single_member(&["--kvorum-backup-keep=4s"]) else {
        return;
    };
    // Each object takes a page, and the restart needs several.
    (0..20).for_each(|_| _ = site.put_and_ship("old"));
    let newest = site.files("base").pop();
    site.wait_for("a base", || site.files("base").pop() > newest);
    site.cluster.terminate(0);
    let fill = "mount -t tmpfs -o size=1m none share; cp -r 'back up'/. share; mount --bind share 'back up'; \
                ! cat /dev/zero >share/other 2>/dev/null";
    if mount_at_start(&mut site, fill).is_none() {
        return;
    }
    site.launch(&["--kvorum-backup-keep=1s"]);
    site.put_and_ship("a");
}
