//! Other clusters that use a cluster's backup, and commands that are given another cluster's.

use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_e2e::warnings::{self, causes};

use super::setup::{Site, start_single_member};

/// Only a later upload voided the drill's record, and an idle cluster makes none.
#[test]
fn drill_does_not_replace_an_idle_cluster() {
    warnings::allow(causes::OTHER_CLUSTER);
    let Some((site, mut drill)) = start_single_member(&[]).zip(Site::new(&[Kvorum], None)) else {
        return;
    };
    let real = site.put_and_ship("real");
    let chain = site.spans()[0]["chain"].as_str().expect("an ID").to_owned();
    drill.url.clone_from(&site.url);
    drill.launch(&[
        "--kvorum-backup-url",
        &site.url,
        "--kvorum-restore",
        &site.url,
    ]);
    drill.put_and_ship("drill");
    // The backup has the past of the drill, although that has another cluster ID.
    let diff = drill.etcdctl(&format!("diff --from URL --chain {chain}"));
    assert_eq!((diff.code, &*diff.stdout), (Some(1), "~ key\n"), "{diff:?}");
    drill.cluster.terminate(0);

    site.wait_for("a finding", || site.doctor().contains("[shared-backup]"));
    site.wait_for("the export to ask", || {
        site.backup("verify").stderr.contains("--chain")
    });
    site.assert_restores(&format!("verify --chain {chain}"), real);
}

/// A cluster that is lost cannot contradict the record, so its restore brought back what the drill had written.
#[test]
fn drill_does_not_replace_a_lost_cluster() {
    warnings::allow(causes::OTHER_CLUSTER);
    let Some((mut site, mut drill)) = start_single_member(&[]).zip(Site::new(&[Kvorum], None))
    else {
        return;
    };
    site.put_and_ship("real");
    let chain = site.spans()[0]["chain"].as_str().expect("an ID").to_owned();
    site.cluster.kill(0);
    site.cluster.wipe_data(0);
    drill.url.clone_from(&site.url);
    drill.launch(&[
        "--kvorum-backup-url",
        &site.url,
        "--kvorum-restore",
        &site.url,
    ]);
    drill.put_and_ship("drill");
    drill.cluster.terminate(0);

    let exported = site.backup("export -o out.db");
    let hint = format!("if that was only a drill, name the chain {chain}");
    assert!(exported.stderr.contains(&hint), "{exported:?}");

    site.cluster.add_flags(0, &["--kvorum-restore", &site.url]);
    let refused = site.run(site.cluster.build_launch_command(0).arg("--kvorum-check"));
    let said = format!("{}{}", refused.stdout, refused.stderr);
    assert!(
        said.contains("perhaps a drill") && refused.code != Some(0),
        "{refused:?}"
    );
    site.launch(&["--kvorum-restore-chain", &chain]);
    assert_eq!(site.cluster.etcdctl_ok(&["get", "key"]), "key\nreal\n");
    site.wait_for("a finding", || site.doctor().contains("[shared-backup]"));
}

/// The plan deleted this cluster's keys, and put in the other's.
#[test]
fn saved_keys_of_another_cluster_need_the_flag() {
    let Some((site, mut other)) = start_single_member(&[]).zip(start_single_member(&[])) else {
        return;
    };
    site.put_and_ship("own");
    other.put_and_ship("other");
    other.assert_restores("export -o out.db", 2);
    other.cluster.terminate(0);
    let (backup, snapshot) = (
        site.cluster.folder().join("other"),
        other.cluster.folder().join("out.db"),
    );
    std::fs::rename(other.folder(), &backup).expect("a folder");
    for source in [backup, other.cluster.data_directory(0)] {
        for command in ["undo key --from", "diff --from", "diff --new-from"] {
            let line = format!("{command} {}", source.display());
            let refused = site.etcdctl(&line);
            let is_refused =
                refused.stdout.is_empty() && refused.stderr.contains("add --other-cluster");
            assert!(is_refused, "{line}: {refused:?}");
            let allowed = site.etcdctl(&format!("{line} --other-cluster"));
            assert!(allowed.stdout.starts_with("~ key\n"), "{line}: {allowed:?}");
        }
    }
    let doubted = site.etcdctl(&format!("undo key --from {}", snapshot.display()));
    assert!(
        doubted.stderr.contains("may be another cluster's"),
        "{doubted:?}"
    );
    site.assert_restores("export -o own.db", 2);
    assert_eq!(site.etcdctl("diff --from own.db").stderr, "");
}

#[test]
fn clusters_that_share_a_url_are_reported_and_never_mixed() {
    warnings::allow(causes::OTHER_CLUSTER);
    let Some((site, mut other)) = start_single_member(&[]).zip(Site::new(&[Kvorum], None)) else {
        return;
    };
    let own = site.put_and_ship("own");
    let chain = site.spans()[0]["chain"].as_str().expect("an ID").to_owned();
    other.launch(&["--kvorum-backup-url", &site.url]);
    other.put_and_ship("other");
    other.put_and_ship("newer");
    other.wait_for("a finding", || other.doctor().contains("[shared-backup]"));
    site.assert_fails("verify", &["choose one with --chain"]);
    site.assert_restores(&format!("verify --chain {chain}"), own);
}
