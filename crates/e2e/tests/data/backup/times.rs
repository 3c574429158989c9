//! Exports to a time, and retention, when stamps are late or clocks are wrong.

use std::fs;
use std::process::Command;
use std::time::UNIX_EPOCH;

use kvorum_e2e::folder::copy_recursively;
use kvorum_e2e::grpc::block_on;
use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_e2e::peers::{kvorum_etcdctl_binary, third_party_file};

use super::setup::{Site, start_single_member};

/// An option for the present moment.
fn to_now() -> String {
    let now = UNIX_EPOCH.elapsed().expect("after 1970");
    format!("--to-time=@{}.{:09}", now.as_secs(), now.subsec_nanos())
}

fn fake_clock(site: &mut Site, member: usize, offset: &str) -> Option<()> {
    let library = third_party_file("faketime", "libfaketimeMT.so.1")?;
    set_clock(site, offset);
    for (name, value) in [
        ("LD_PRELOAD", library.into_os_string()),
        (
            "FAKETIME_TIMESTAMP_FILE",
            site.cluster.folder().join("offset").into(),
        ),
        ("FAKETIME_NO_CACHE", "1".into()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
    ] {
        site.cluster.set_variable(member, name, value);
    }
    Some(())
}

fn set_clock(site: &Site, offset: &str) {
    // libfaketime may read the file at any time.
    let [next, file] = ["next", "offset"].map(|name| site.cluster.folder().join(name));
    fs::write(&next, offset)
        .and_then(|()| fs::rename(next, file))
        .expect("a writable folder");
}

#[test]
fn every_command_refuses_a_time_whose_writes_were_stamped_at_a_restart() {
    let Some(mut site) = start_single_member(&[]) else {
        return;
    };
    let shipped = site.put_and_ship("before");
    site.cluster.kill(0);
    site.launch(&["--kvorum-backup-interval=1h"]);
    block_on(async { site.client().put("key", "wanted").await }).expect("put");
    let time = to_now();
    site.cluster.kill(0);
    site.launch(&["--kvorum-backup-interval=1ms"]);
    site.put_and_ship("mistake");
    let warning = format!("revision {} is left out, but may be older", shipped + 1);
    let offer = format!("revision {shipped} has no later write");
    for command in ["verify", "export -o out.db"] {
        site.assert_fails(
            &format!("{command} {time}"),
            &[&warning, &offer, "--to-revision"],
        );
    }
    assert!(!site.cluster.folder().join("out.db").exists());
    let restore = [
        format!("--kvorum-restore={}", site.url),
        time.replace("--to", "--kvorum-restore-to"),
    ];
    let check = site.run(
        site.cluster
            .build_launch_command(0)
            .args(restore)
            .arg("--kvorum-check"),
    );
    assert!(
        check.code == Some(1) && format!("{check:?}").contains(&offer),
        "{check:?}"
    );
    assert_eq!((site.spans().len(), site.metric("gaps_total")), (1, 0.0));

    let at = time.replace("--to-time", "--at");
    let words = ["export", "key", "--from", &site.url, &at];
    let output = site.run(Command::new(kvorum_etcdctl_binary()).args(words));
    assert!(
        output.code == Some(1) && output.stderr.contains(&warning),
        "{output:?}"
    );
}

#[test]
fn members_with_different_clocks_have_one_history() {
    let Some(mut site) = Site::new(&[Kvorum; 2], None) else {
        return;
    };
    if fake_clock(&mut site, 1, "+20").is_none() {
        return;
    }
    let url = site.url.clone();
    site.cluster.add_flags(1, &["--kvorum-backup-url", &url]);
    site.launch(&[]);
    site.wait_for("both chains", || site.spans().len() == 2);
    let revision = site.put_and_ship("a");
    site.wait_for("both chains", || {
        site.spans().iter().all(|it| it["toRevision"] == revision)
    });
    site.assert_restores("verify --max-age=1h", revision);
    site.assert_fails(&format!("verify {}", to_now()), &["so a clock was wrong"]);
}

#[test]
fn clock_that_is_ahead_for_a_moment_neither_deletes_nor_stops_retention() {
    let Some(mut site) = Site::new(&[Kvorum], None) else {
        return;
    };
    if fake_clock(&mut site, 0, "+0").is_none() {
        return;
    }
    site.launch(&["--kvorum-backup-keep=1h"]);
    let early = site.put_and_ship("a");
    site.put_and_ship("b");
    for (count, offset) in [(2, "+30d"), (3, "+60d")] {
        set_clock(&site, offset);
        site.wait_for("a base", || site.files("base").len() == count);
    }
    site.assert_fails("verify --max-age=1h", &["which is in the future"]);
    // A start surveys the bucket at once.
    site.cluster.restart(0);
    site.put_and_ship("c");
    site.cluster.terminate(0);
    site.assert_restores(&format!("export -o out.db --to-revision={early}"), early);

    set_clock(&site, "+0");
    let future = site.files("base");
    site.launch(&["--kvorum-backup-keep=1s"]);
    site.wait_for("the bases to expire", || {
        !future.iter().any(|it| it.exists())
    });
}

#[test]
fn clock_that_was_wrong_is_reported_and_makes_no_second_history() {
    let Some(mut site) = Site::new(&[Kvorum], None) else {
        return;
    };
    if fake_clock(&mut site, 0, "+10m").is_none() {
        return;
    }
    site.launch(&[]);
    site.cluster.terminate(0);
    set_clock(&site, "+0");
    fs::remove_file(site.cluster.data_directory(0).join("member/state/backup"))
        .expect("a bookmark");
    site.launch(&[]);
    site.put_and_ship("wanted");
    let time = to_now();
    site.put_and_ship("mistake");
    set_clock(&site, "-2d");
    site.put_and_ship("later");
    site.assert_fails(&format!("verify {time}"), &["may be newer than that time"]);
    assert_eq!(site.metric("kept_chains"), 0.0);
}

#[test]
fn undone_restore_needs_a_chain_despite_a_fast_clock() {
    let Some(mut site) = Site::new(&[Kvorum], None) else {
        return;
    };
    if fake_clock(&mut site, 0, "+0").is_none() {
        return;
    }
    site.launch(&[]);
    site.put_and_ship("before");
    site.cluster.terminate(0);
    let (data, kept) = (
        site.cluster.data_directory(0),
        site.cluster.folder().join("kept"),
    );
    copy_recursively(&data, &kept);
    set_clock(&site, "+1h");
    site.launch(&[&format!(
        "--kvorum-restore=file://{}",
        site.folder().display()
    )]);
    let restored = site.put_and_ship("undone");
    site.assert_restores("export -o out.db", restored);
    site.cluster.terminate(0);
    fs::remove_dir_all(&data)
        .and_then(|()| fs::rename(kept, data))
        .expect("a writable folder");
    set_clock(&site, "+0");
    site.launch(&["--kvorum-restore="]);
    site.put_and_ship("wanted");
    site.wait_for("the export to ask for a chain", || {
        site.backup("verify")
            .stderr
            .contains("choose one with --chain")
    });
}
