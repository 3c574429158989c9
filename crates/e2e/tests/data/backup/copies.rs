//! Clones and old copies of a member's disk, which have its IDs and its bookmark.

use kvorum_e2e::folder::copy_recursively;
use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_e2e::warnings::{self, causes};
use rustix::process::Signal;

use super::setup::{Site, start_single_member};

fn chains_that_restore(site: &Site, revision: i64) -> usize {
    let restores = |span: &&serde_json::Value| {
        let chain = span["chain"].as_str().expect("an ID");
        site.backup(&format!("verify --chain {chain} --to-revision {revision}"))
            .code
            == Some(0)
    };
    site.spans().iter().filter(restores).count()
}

#[test]
fn clone_and_original_get_a_chain_each() {
    warnings::allow(causes::OTHER_CLUSTER);
    warnings::allow(causes::OTHER_SETTINGS);
    let Some((mut site, mut clone)) = start_single_member(&[]).zip(Site::new(&[Kvorum], None))
    else {
        return;
    };
    site.put_and_ship("real");
    site.cluster.signal(0, Signal::STOP);
    copy_recursively(
        &site.cluster.data_directory(0),
        &clone.cluster.data_directory(0),
    );
    clone.launch(&["--kvorum-backup-url", &site.url]);
    let drilled = (0..3).fold(0, |_, _| clone.put_and_ship("drill"));
    clone.cluster.kill(0);
    site.cluster.signal(0, Signal::CONT);

    // The original is idle, so only the clone's claim shows that there are two.
    site.expect_log_line("a copy of this member has continued it");
    site.expect_log_line("keeping a backup chain for good");
    site.wait_for("the new chain", || site.spans().len() == 2);
    site.wait_for("the marker", || {
        site.backup("list").stderr.contains("never expires")
    });
    site.assert_fails("verify", &["choose one with --chain"]);
    let real = (0..5).fold(0, |_, _| site.put_and_ship("real"));
    site.cluster.kill(0);
    assert_eq!(chains_that_restore(&site, real), 1);
    assert_eq!(chains_that_restore(&site, drilled), 2);
}

#[test]
fn member_from_an_old_disk_never_deletes_the_newer_chain() {
    warnings::allow(causes::OTHER_CLUSTER);
    let Some(mut site) = start_single_member(&["--kvorum-backup-keep=1s"]) else {
        return;
    };
    let (data, copy) = (
        site.cluster.data_directory(0),
        site.cluster.folder().join("copy"),
    );
    site.put_and_ship("old");
    site.cluster.terminate(0);
    copy_recursively(&data, &copy);
    site.launch(&[]);
    let lost = (0..5).fold(0, |_, _| site.put_and_ship("new"));
    site.cluster.kill(0);
    let chain = site.spans()[0]["chain"].as_str().expect("an ID").to_owned();

    site.cluster.wipe_data(0);
    copy_recursively(&copy, &data);
    site.launch(&[]);
    site.wait_for("the chain to be kept", || site.metric("kept_chains") == 1.0);
    // Neither a restart nor a longer log makes the member forget.
    (0..20).for_each(|_| _ = site.put_and_ship("other"));
    site.cluster.restart(0);
    site.put_and_ship("other");
    let newest = site.files("base").pop().expect("a base");
    site.wait_for("a whole period", || !newest.exists());
    site.assert_restores(&format!("verify --chain {chain}"), lost);
    assert!(site.doctor().contains("[kept-backup]"));
}

#[test]
fn remedy_after_a_start_with_empty_disks_spares_the_real_backup() {
    warnings::allow(causes::OTHER_CLUSTER);
    let Some(mut site) = Site::new(&[Kvorum; 2], None) else {
        return;
    };
    // A chain is marked only if its base lies beyond the end of the empty cluster's log.
    site.cluster.add_flags(0, &["--kvorum-backup-url="]);
    site.cluster.launch_all();
    (0..20).for_each(|_| site.cluster.put("before", "the backup"));
    for member in 0..2 {
        site.cluster.kill(member);
        (site.cluster).add_flags(member, &["--kvorum-backup-url", &site.url]);
    }
    site.launch(&[]);
    let real = (0..30).fold(0, |_, _| site.put_and_ship("real"));
    site.wait_for("both chains", || site.spans().len() == 2);
    let real_chains = Vec::from_iter(site.spans().iter().map(|it| it["chain"].clone()));
    let folder = site.cluster.folder().to_owned();
    let volume = |member| folder.join(format!("volume{member}"));
    (0..2).for_each(|member| site.cluster.kill(member));
    for member in 0..2 {
        copy_recursively(&site.cluster.data_directory(member), &volume(member));
        site.cluster.wipe_data(member);
    }
    site.launch_while_the_folder_is_away();
    site.wait_for("two empty chains, and markers in the real ones", || {
        site.spans().len() == 4 && site.backup("list").stderr.matches("base/keep").count() >= 2
    });

    (0..2).for_each(|member| site.cluster.kill(member));
    for member in 0..2 {
        site.cluster.wipe_data(member);
        copy_recursively(&volume(member), &site.cluster.data_directory(member));
    }
    let earlier = site.cluster.log_lines(0).len();
    site.launch(&[]);
    let remedies = site
        .cluster
        .poll_until("a remedy for each other chain", || {
            let lines = site.cluster.log_lines(0).into_iter().skip(earlier);
            Some(Vec::from_iter(lines.filter(|it| it.contains("for good"))))
                .filter(|it| it.len() >= 3)
        });
    assert_eq!(site.metric("earlier_cluster"), 0.0);
    for line in remedies {
        let fields: serde_json::Value = serde_json::from_str(&line).expect("a log line");
        let is_real = real_chains.contains(&fields["chain"]);
        assert_eq!(line.contains("delete its folder"), !is_real, "{line}");
        if !is_real {
            let folder = fields["folder"].as_str().expect("a folder");
            std::fs::remove_dir_all(site.folder().join(folder)).expect("a folder");
        }
    }
    site.assert_restores(&format!("verify --to-revision {}", real - 20), real - 20);
}

#[test]
fn original_reports_a_copy_that_has_started_a_chain_of_its_own() {
    warnings::allow(causes::OTHER_CLUSTER);
    warnings::allow(causes::OTHER_SETTINGS);
    let Some((mut site, mut clone)) = start_single_member(&[]).zip(Site::new(&[Kvorum], None))
    else {
        return;
    };
    site.cluster.terminate(0);
    copy_recursively(
        &site.cluster.data_directory(0),
        &clone.cluster.data_directory(0),
    );
    site.launch(&[]);
    let real = (0..9).fold(0, |_, _| site.put_and_ship("real"));
    clone.launch(&["--kvorum-backup-url", &site.url]);
    site.wait_for("the copy's chain to be reported", || {
        site.metric("kept_chains") == 1.0
    });
    assert_eq!(site.metric("gaps_total"), 0.0);
    assert_eq!(chains_that_restore(&site, real), 1);
}
