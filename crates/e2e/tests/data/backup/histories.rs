//! Several histories under one URL. Only a record says which has followed which.

use std::process::Command;

use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_e2e::peers::kvorum_etcdutl_binary;
use kvorum_e2e::warnings::{self, causes};

use super::setup::{Site, file_name, start_single_member};

#[test]
fn restore_from_a_file_is_recorded_unless_it_is_done_by_hand() {
    warnings::allow(causes::OTHER_CLUSTER);
    warnings::allow(causes::OTHER_SETTINGS);
    let Some(mut site) = start_single_member(&[]) else {
        return;
    };
    let old = site.put_and_ship("old");
    site.assert_restores("export -o out.db", old);
    site.cluster.terminate(0);
    site.launch(&["--kvorum-restore=out.db"]);
    site.assert_restores("export -o out.db", site.put_and_ship("restored"));
    site.assert_restores(&format!("verify --to-revision {old}"), old);

    site.cluster.terminate(0);
    site.cluster.wipe_data(0);
    let line = "snapshot restore out.db --bump-revision 2000000000 --mark-compacted --data-dir";
    let mut etcdutl = Command::new(kvorum_etcdutl_binary());
    let output = site.run(
        etcdutl
            .args(line.split(' '))
            .arg(site.cluster.data_directory(0)),
    );
    assert_eq!(output.code, Some(0), "{output:?}");
    site.launch(&["--kvorum-restore="]);
    site.assert_fails("verify", &["choose one with --chain"]);
}

#[test]
fn list_reports_no_gap_after_two_restores() {
    warnings::allow(causes::OTHER_CLUSTER);
    warnings::allow(causes::OTHER_SETTINGS);
    let Some(mut site) = start_single_member(&[]) else {
        return;
    };
    for file in ["first.db", "second.db"] {
        site.assert_restores(&format!("export -o {file}"), site.put_and_ship(file));
        site.cluster.terminate(0);
        site.launch(&[&format!("--kvorum-restore={file}")]);
    }
    site.put_and_ship("restored");
    assert_eq!(site.spans().len(), 3);
    let warnings = site.backup("list").stderr;
    assert!(!warnings.contains("no chain can restore"), "{warnings}");
}

#[test]
fn recovery_is_recorded() {
    warnings::allow(causes::OTHER_CLUSTER);
    let Some(mut site) = Site::new(&[Kvorum; 2], None) else {
        return;
    };
    site.launch(&[]);
    let old = site.put_and_ship("old");
    (0..2).for_each(|member| site.cluster.kill(member));
    let plan = site.run(
        site.cluster
            .build_launch_command(0)
            .arg("--kvorum-recover=plan"),
    );
    let mut words = plan.stdout.split_whitespace();
    let flag = words.find(|it| it.starts_with("--kvorum-recover="));
    site.cluster
        .add_flags(0, &[flag.unwrap_or_else(|| panic!("{plan:?}"))]);
    site.cluster.restart(0);
    site.assert_restores("verify", site.put_and_ship("recovered"));
    site.assert_restores(&format!("verify --to-revision {old}"), old);
}

#[test]
fn recovery_plan_reports_newer_writes_in_the_backup() {
    let Some(mut site) = Site::new(&[Kvorum; 3], None) else {
        return;
    };
    site.launch(&[]);
    site.put_and_ship("old");
    site.cluster.wait_for_equal_hashes();
    site.cluster.terminate(2);
    let late = site.put_and_ship("late");
    (0..2).for_each(|member| site.cluster.kill(member));
    let url = format!("--kvorum-backup-url={}", site.url);
    site.cluster.add_flags(2, &[&url]);
    let plan = |member| {
        let mut command = site.cluster.build_launch_command(member);
        site.run(command.arg("--kvorum-recover=plan")).stdout
    };
    let (behind, current) = (plan(2), plan(0));
    let loss = format!("Lost: acknowledged writes up to revision {late},");
    assert!(behind.contains(&loss), "{behind}");
    assert!(
        current.contains("Kept: ") && !current.contains("backup"),
        "{current}"
    );
}

/// Moving the old folder back lowered the revision, so watchers missed changes, and exports asked for a chain.
#[test]
fn restore_is_undone_by_restoring_the_data_that_it_has_set_aside() {
    warnings::allow(causes::OTHER_CLUSTER);
    warnings::allow(causes::OTHER_SETTINGS);
    let Some(mut site) = start_single_member(&[]) else {
        return;
    };
    site.assert_restores("export -o out.db", site.put_and_ship("early"));
    site.put_and_ship("wanted");
    site.cluster.terminate(0);
    site.launch(&["--kvorum-restore=out.db"]);
    let seen = site.put_and_ship("undone");

    let entries = std::fs::read_dir(site.cluster.data_directory(0).join("member"));
    let mut paths = entries.expect("a folder").flatten().map(|it| it.path());
    let old = paths.find(|it| file_name(it).starts_with("replaced-by-restore-"));
    let mut save = Command::new(kvorum_etcdutl_binary());
    save.args(["snapshot", "save", "undo.db", "--data-dir"]);
    let saved = site.run(save.arg(old.expect("the old data is kept")));
    assert!(
        saved.stdout.contains("revision 3.") && saved.stdout.contains("in term 2."),
        "{saved:?}"
    );
    site.cluster.terminate(0);
    site.launch(&["--kvorum-restore=undo.db"]);

    assert_eq!(site.etcdctl("get key").stdout, "key\nwanted\n");
    let watched = site.etcdctl(&format!("watch key --rev {}", seen + 1));
    assert!(watched.stderr.contains("compacted"), "{watched:?}");
    site.assert_restores("verify", site.put_and_ship("later"));
}
