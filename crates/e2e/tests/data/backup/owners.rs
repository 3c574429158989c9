//! Members that write to one folder under different user IDs.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::Path;
use std::process::Command;

use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_e2e::peers::{self, kvorum_etcdutl_binary};
use kvorum_e2e::process::ProcessOutput;
use kvorum_e2e::warnings::{self, causes};

use super::setup::Site;

const GROUP: u32 = 61_000;

fn as_user(user: u32, groups: &str) -> [String; 4] {
    [
        "setpriv".into(),
        format!("--reuid={user}"),
        format!("--regid={user}"),
        groups.into(),
    ]
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).expect("an own file");
}

/// Prepares two members with a user ID each, and a common group.
fn prepare_site(folder_mode: u32) -> Option<Site> {
    if !rustix::process::geteuid().is_root() {
        peers::record_skip(
            "backup_owners",
            "needs root to run members under other user IDs",
        );
        return None;
    }
    let mut site = Site::new(&[Kvorum; 2], None)?;
    let folder = site.cluster.folder().to_owned();
    set_mode(&folder, 0o1777);
    fs::create_dir(site.folder()).expect("a writable folder");
    chown(site.folder(), None, Some(GROUP)).expect("root may");
    set_mode(&site.folder(), folder_mode);
    site.cluster
        .add_flags(1, &["--kvorum-backup-url", &site.url]);
    // The users may be unable to reach the folder of the build.
    let server = site
        .cluster
        .build_launch_command(0)
        .get_program()
        .to_owned();
    for (from, to) in [
        (server.into(), "etcd"),
        (kvorum_etcdutl_binary(), "etcdutl"),
    ] {
        let to = folder.join(to);
        fs::hard_link(&from, &to)
            .or_else(|_| fs::copy(&from, &to).map(drop))
            .expect("a program");
    }
    for member in 0..2 {
        let mut wrapper = as_user(GROUP + 1 + member as u32, &format!("--groups={GROUP}")).to_vec();
        wrapper.extend(["sh", "-c", r#"umask 077; exec ./etcd "$@""#].map(String::from));
        site.cluster.prepend_wrapper_command(member, &wrapper);
    }
    Some(site)
}

fn verify_as(site: &Site, user: u32, groups: &str) -> ProcessOutput {
    let mut command = Command::new("/usr/bin/env");
    site.run(
        command
            .args(as_user(user, groups))
            .args(["./etcdutl", "backup", "verify", &site.url]),
    )
}

/// Each chain was private, and one unreadable chain ended the restore.
#[test]
fn group_that_may_upload_may_also_restore() {
    warnings::allow(causes::OTHER_CLUSTER);
    let Some(mut site) = prepare_site(0o775) else {
        return;
    };
    site.launch(&[]);
    site.put_and_ship("precious");
    site.wait_for("both chains", || site.spans().len() == 2);
    (0..2).for_each(|member| site.cluster.kill(member));
    let stranger = verify_as(&site, GROUP + 9, "--clear-groups");
    assert!(
        stranger.stderr.contains("it belongs to the user ID 6100"),
        "{stranger:?}"
    );

    for member in 0..2 {
        site.cluster.wipe_data(member);
        site.cluster
            .add_flags(member, &["--kvorum-restore", &site.url]);
    }
    site.launch(&[]);
    assert_eq!(site.cluster.etcdctl_ok(&["get", "key"]), "key\nprecious\n");
    site.assert_restores("verify", site.put_and_ship("restored"));
}

#[test]
fn folder_that_is_open_to_everyone_leaks_nothing_until_it_is_given_to_a_group() {
    let Some(mut site) = prepare_site(0o777) else {
        return;
    };
    site.launch(&[]);
    let revision = site.put_and_ship("precious");
    site.wait_for("both chains", || site.spans().len() == 2);
    assert_eq!(verify_as(&site, GROUP + 9, "--clear-groups").code, Some(1));
    // A start surveys the backup at once.
    site.cluster.restart(0);
    site.wait_for("a finding", || {
        site.doctor().contains("A restore would fail")
    });

    set_mode(&site.folder(), 0o770);
    site.cluster.restart(1);
    let (member, group) = (GROUP + 9, format!("--groups={GROUP}"));
    let is_open = |it: &Path| {
        it.metadata()
            .is_ok_and(|it| it.permissions().mode() & 0o077 == 0o040)
    };
    site.wait_for("an open chain", || {
        site.files("base").iter().any(|it| is_open(it))
    });
    site.cluster.restart(0);
    site.wait_for("both chains to open", || {
        let output = verify_as(&site, member, &group);
        output.code == Some(0) && output.stdout.contains(&format!("revision {revision} of"))
    });
    site.wait_for("the finding to go", || {
        !site.doctor().contains("[unreadable-backup]")
    });
}

/// The receipts' folder belonged to root, and the real restore could not leave its own.
#[test]
fn rehearsal_by_root_does_not_lock_the_folders_owner_out() {
    let Some((site, mut drill)) = prepare_site(0o700).zip(Site::new(&[Kvorum], None)) else {
        return;
    };
    chown(site.folder(), Some(GROUP + 1), None).expect("root may");
    drill.url.clone_from(&site.url);
    drill.launch(&["--kvorum-backup-url", &site.url]);
    drill.put_and_ship("precious");
    drill.cluster.kill(0);
    drill.cluster.wipe_data(0);
    drill.launch(&["--kvorum-restore", &site.url]);
    let receipts = fs::metadata(site.folder().join("restores")).expect("a receipt");
    assert_eq!(receipts.uid(), GROUP + 1);
}

/// Members that wait for a restore survey nothing, so the remedy must work without them.
#[test]
fn doctors_remedy_for_private_chains_needs_no_running_member() {
    let Some(mut site) = prepare_site(0o777) else {
        return;
    };
    site.launch(&[]);
    site.put_and_ship("precious");
    site.wait_for("both chains", || site.spans().len() == 2);
    site.cluster.restart(0);
    let remedy = ["chgrp -R GROUP FOLDER", "chmod -R g+rwX,o= FOLDER"];
    site.wait_for("the remedy", || {
        let words = Vec::from_iter(site.doctor().split_whitespace().map(str::to_owned)).join(" ");
        remedy.iter().all(|it| words.contains(it))
    });
    (0..2).for_each(|member| site.cluster.kill(member));
    let script =
        (remedy.join(" && ").replace("GROUP", &GROUP.to_string())).replace("FOLDER", "\"$0\"");
    assert_eq!(
        site.run(
            Command::new("/bin/sh")
                .args(["-c", &script])
                .arg(site.folder())
        )
        .code,
        Some(0)
    );
    assert_eq!(
        verify_as(&site, GROUP + 9, &format!("--groups={GROUP}")).code,
        Some(0)
    );
    assert_eq!(verify_as(&site, GROUP + 9, "--clear-groups").code, Some(1));
}
