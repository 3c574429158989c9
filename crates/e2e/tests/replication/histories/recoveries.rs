//! Recoveries that are started from the wrong member, at the wrong time, or twice.

use std::fs;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::folder::copy_recursively;

use super::{has_data, start_with_data, wait_for_one_history};
use crate::faults::lost_quorum::{last_word, plan_on, wait_for_plan};
use crate::joining::{
    REPLACE_LOST, expect_exit, expect_line, expect_voters, relaunch_empty, supervise_until_joined,
};

#[test]
fn plan_counts_a_member_that_has_a_new_id() {
    let Some(mut cluster) = start_with_data(5, &[REPLACE_LOST]) else {
        return;
    };
    cluster.kill(0);
    relaunch_empty(&mut cluster, 4);
    supervise_until_joined(&mut cluster, 4);
    cluster.etcdctl_ok_on(4, &["put", "later", "v"]);
    (1..4).for_each(|member| cluster.kill(member));
    let (code, _) = wait_for_plan(&mut cluster, 0, "n4 has a more recent log");
    assert_eq!(code, Some(1));
}

#[test]
fn refused_token_is_void_for_good() {
    let Some(mut cluster) = start_with_data(3, &[]) else {
        return;
    };
    (0..3).for_each(|member| cluster.kill(member));
    let (_, plan) = plan_on(&mut cluster, 0);
    cluster.add_flags(0, &[last_word(&plan)]);
    // One peer alone elects no leader, so the log of the first member stays as the plan has seen it.
    cluster.launch(1);
    expect_line(&cluster, 1, "serving peer traffic");
    cluster.launch(0);
    expect_line(&cluster, 0, "the token is void for good");
    (0..2).for_each(|member| cluster.kill(member));

    cluster.launch(0);
    expect_line(&cluster, 0, "ignoring --kvorum-recover");
    (1..3).for_each(|member| cluster.launch(member));
    cluster.put("later", "v");
    expect_voters(&cluster, 3);
}

/// Returns the revision after one more write.
fn recover_and_write(cluster: &mut TestCluster) -> i64 {
    let (_, plan) = plan_on(cluster, 0);
    cluster.add_flags(0, &[last_word(&plan)]);
    cluster.restart(0);
    assert!(has_data(cluster, 0));
    cluster.put("later", "v");
    cluster.wait_for_equal_hashes().1
}

#[test]
fn second_recovery_from_an_older_copy_reuses_no_revision() {
    let Some(mut cluster) = start_with_data(2, &[]) else {
        return;
    };
    (0..2).for_each(|member| cluster.kill(member));
    let copy = cluster.folder().join("copy");
    copy_recursively(&cluster.data_directory(0), &copy);
    let (revision, history) = (
        recover_and_write(&mut cluster),
        wait_for_one_history(&cluster),
    );

    cluster.kill(0);
    cluster.wipe_data(0);
    copy_recursively(&copy, &cluster.data_directory(0));
    let second_revision = recover_and_write(&mut cluster);
    assert!(
        second_revision > revision + 1,
        "{second_revision} after {revision}"
    );
    let second_history = wait_for_one_history(&cluster);
    assert_ne!(second_history, history);

    cluster.terminate(0);
    cluster.restart(0);
    assert_eq!(cluster.wait_for_equal_hashes().1, second_revision);
    assert_eq!(wait_for_one_history(&cluster), second_history);
}

#[test]
fn forced_cluster_gets_its_own_id_despite_a_crash() {
    let Some(mut cluster) = start_with_data(3, &[]) else {
        return;
    };
    let (before, file) = (
        wait_for_one_history(&cluster),
        cluster.data_directory(0).join("member/history"),
    );
    for member in 0..3 {
        cluster.terminate(member);
    }
    let text = fs::read_to_string(&file).expect("a file");
    cluster.add_flags(0, &["--force-new-cluster"]);
    cluster.restart(0);
    cluster.kill(0);
    // The file as it is between the removal of the others and the saving of the new ID.
    let body = text
        .split("forking")
        .next()
        .expect("a first part")
        .to_owned()
        + "forking 1\n";
    let checksum = crc32c::crc32c(body.as_bytes());
    fs::write(file, format!("{body}checksum {checksum:08x}\n")).expect("a writable file");
    cluster.add_flags(0, &["--force-new-cluster=false"]);
    cluster.restart(0);
    assert_ne!(wait_for_one_history(&cluster), before);

    cluster.launch(1);
    expect_exit(&mut cluster, 1, 0, "may lack writes that this member has");
    let log = cluster.log_lines(1).join("\n");
    assert!(
        log.contains(r#"must be removed","unless":"a recovery"#),
        "{log}"
    );
}
