//! A member without data looks into its backup before it founds a cluster.

use std::fs;
use std::net::TcpListener;

use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_e2e::warnings::{self, causes};

use super::mock_s3::MockS3;
use super::setup::{Site, start_single_member};

const REFUSAL: &str = "does not found an empty cluster, because its backup has this cluster's data";

fn lose_disk(site: &mut Site) {
    site.put_and_ship("precious");
    site.cluster.kill(0);
    site.cluster.wipe_data(0);
}

/// The member served an empty store, and every export asked for a chain from then on.
#[test]
fn member_that_has_lost_its_disk_names_the_restore() {
    warnings::allow(causes::EXIT);
    warnings::allow(causes::OTHER_CLUSTER);
    let Some(mut site) = start_single_member(&[]) else {
        return;
    };
    lose_disk(&mut site);
    let check = site.run(site.cluster.build_launch_command(0).arg("--kvorum-check"));
    assert!(
        check.code == Some(1) && format!("{check:?}").contains("its backup has"),
        "{check:?}"
    );
    site.cluster.launch(0);
    assert!(!site.cluster.wait_exit(0).0.success());
    let log = site.cluster.log_lines(0).concat();
    for text in [REFUSAL, "--kvorum-restore", "to start afresh"] {
        assert!(log.contains(text), "{text}: {log}");
    }

    site.launch(&["--kvorum-restore", &site.url.clone()]);
    assert_eq!(site.cluster.etcdctl_ok(&["get", "key"]), "key\nprecious\n");
    lose_disk(&mut site);
    site.launch(&[
        "--kvorum-restore=",
        &format!("--kvorum-backup-url={}-new", site.url),
    ]);
    assert_eq!(site.cluster.etcdctl_ok(&["get", "key"]), "");
}

/// The operator has added a later member to the list, which gives another cluster ID.
#[test]
fn grown_list_of_founders_is_recognized_by_its_first_member() {
    warnings::allow(causes::EXIT);
    let Some(mut site) = start_single_member(&[]) else {
        return;
    };
    lose_disk(&mut site);
    let absent = kvorum_e2e::server::free_port();
    let founders = format!(
        "n0={},later=http://127.0.0.1:{absent}",
        site.cluster.peer_url(0)
    );
    site.cluster.add_flags(0, &["--initial-cluster", &founders]);
    site.cluster.launch(0);
    site.expect_log_line(REFUSAL);
    site.cluster.wait_exit(0);
}

#[test]
fn late_founder_joins_although_the_others_have_chains() {
    let Some(mut site) = Site::new(&[Kvorum; 3], None) else {
        return;
    };
    site.cluster
        .add_flags(2, &["--kvorum-backup-url", &site.url]);
    (0..2).for_each(|member| site.cluster.launch(member));
    site.cluster.wait_ready(0);
    site.put_and_ship("early");
    site.cluster.restart(2);
    site.wait_for("its chain", || site.spans().len() == 2);
    assert!(!site.doctor().contains("[earlier-backup]"));
}

#[test]
fn founding_goes_on_if_the_bucket_never_answers() {
    let Some((_s3, mut site)) = MockS3::with_site() else {
        return;
    };
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let endpoint = format!("http://{}", silent.local_addr().expect("an address"));
    site.cluster.set_variable(0, "AWS_ENDPOINT_URL", endpoint);
    site.cluster.restart(0);
    site.expect_log_line("no answer within 5s");
    site.cluster.put("key", "value");
}

#[test]
fn doctor_fails_once_the_earlier_data_shows_up() {
    warnings::allow(causes::OTHER_CLUSTER);
    let Some(mut site) = start_single_member(&[]) else {
        return;
    };
    lose_disk(&mut site);
    let earlier = site.files("base")[0]
        .ancestors()
        .nth(2)
        .expect("a chain")
        .to_owned();
    site.launch_while_the_folder_is_away();
    site.wait_for("the finding", || {
        site.doctor()
            .contains("FAIL This cluster was founded empty")
    });
    assert_eq!(site.etcdctl("doctor").code, Some(2));

    fs::rename(earlier, site.cluster.folder().join("earlier")).expect("a folder");
    // A start surveys the backup at once.
    site.cluster.restart(0);
    site.put_and_ship("afresh");
    site.wait_for("a survey", || site.metric("read_bytes_total") > 0.0);
    assert!(!site.doctor().contains("[earlier-backup]"));
}
