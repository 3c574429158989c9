//! A Kvorum member does no harm to the members beside it, whatever they run and however it was added.

use std::fs;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::folder;
use kvorum_e2e::peers::ServerUnderTest::{Kvorum, Official351, Official371, Official3423};
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::server::free_port;
use kvorum_e2e::warnings::{self, causes};

use super::{TIMEOUT, attach, count_logged, expect, printed, wait_for_gauge, write};

const LENIENT: &str = "--strict-reconfig-check=false";

/// Both the check and the start must fail with `text`.
#[track_caller]
fn assert_refused(cluster: &mut TestCluster, member: usize, text: &str) {
    warnings::allow(causes::EXIT);
    let mut check = cluster.build_launch_command(member);
    let output = run_to_completion(check.arg("--kvorum-check"), "", TIMEOUT);
    assert!(
        output.code == Some(1) && printed(&output).contains(text),
        "{output:?}"
    );
    cluster.launch(member);
    assert_eq!(cluster.wait_exit(member).0.code(), Some(1));
    assert!(
        count_logged(cluster, member, text) > 0,
        "{:?}",
        cluster.log_lines(member)
    );
}

#[test]
fn no_member_joins_or_converts_beside_etcd_3_4() {
    const REFUSAL: &str = "runs etcd 3.4.23, which would crash";
    const IGNORED: &str = "refused a raft request from a peer with an incompatible version";
    warnings::allow(causes::OTHER_CLUSTER);
    warnings::allow(&["moved etcd's database aside without importing it"]);
    let Some(mut cluster) = TestCluster::start(&[Official3423; 3], &[LENIENT]) else {
        return;
    };
    let learner = cluster.add_member(Kvorum, true).expect("Kvorum is built");
    assert_refused(&mut cluster, learner, REFUSAL);
    cluster.terminate(0);
    cluster.replace_binary(0, Kvorum).expect("Kvorum is built");
    assert_refused(&mut cluster, 0, REFUSAL);
    assert!(cluster.data_directory(0).join("member/snap/db").exists());

    // All members are stopped, as the manual says, but only one is switched.
    (1..3).for_each(|it| _ = cluster.terminate(it));
    cluster.launch(0);
    assert!(cluster.wait_for_log_line(0, "restarting local member", TIMEOUT));
    (1..3).for_each(|it| cluster.launch(it));
    assert!(cluster.wait_for_log_line(0, IGNORED, TIMEOUT));
    for member in 1..3 {
        cluster.wait_ready(member);
        cluster.etcdctl_ok_on(member, &["put", "key", "value"]);
    }
}

#[test]
fn trial_does_not_join_as_a_voter() {
    let Some(mut cluster) = TestCluster::start(&[Official371; 2], &[LENIENT]) else {
        return;
    };
    let voter = cluster.add_member(Kvorum, false).expect("Kvorum is built");
    cluster.add_flags(voter, &["--kvorum-serve-as-learner"]);
    assert_refused(&mut cluster, voter, "was added without --learner");
    // An applicant adopts the member that `member add` has prepared.
    let join = format!("--kvorum-join={}", cluster.peer_url(0));
    cluster.replace_flags(voter, &["--kvorum-serve-as-learner", &join]);
    assert_refused(&mut cluster, voter, "was added without --learner");
}

/// The copy is one election old, so both histories go on in the same term.
#[test]
fn etcd_survives_being_set_back_beside_a_trial() {
    warnings::allow(causes::OTHER_CLUSTER);
    warnings::allow(causes::EXIT);
    let Some(mut cluster) = TestCluster::start(&[Official371], &[LENIENT]) else {
        return;
    };
    let learner = attach(&mut cluster, &[]);
    let (data, copy) = (cluster.data_directory(0), cluster.folder().join("copy"));
    cluster.terminate(0);
    folder::copy_recursively(&data, &copy);
    cluster.restart(0);
    for _ in 0..5 {
        wait_for_gauge(&cluster, "backup_revision", write(&cluster));
    }
    cluster.kill(0);
    fs::remove_dir_all(&data).expect("the test owns it");
    fs::rename(copy, data).expect("the test owns it");
    cluster.restart(0);
    assert_eq!(cluster.wait_exit(learner).0.code(), Some(1));
    assert!(count_logged(&cluster, learner, "different histories") > 0);
    write(&cluster);
}

#[test]
fn voters_agree_on_a_learner_that_etcd_refuses() {
    for release in [Official351, Official371] {
        let Some(mut cluster) = TestCluster::start(&[release, Kvorum], &[LENIENT]) else {
            return;
        };
        let add = |name| {
            format!(
                "member add {name} --learner --peer-urls=http://127.0.0.1:{}",
                free_port()
            )
        };
        expect(&cluster, 1, &add("first"), "added");
        expect(&cluster, 0, &add("second"), "too many learner");
        let assert_agreement = |cluster: &TestCluster| {
            cluster.etcdctl_ok_on(1, &["put", "key", "value"]);
            let [theirs, ours] = [0, 1].map(|it| expect(cluster, it, "member list", "true"));
            assert_eq!(ours, theirs);
        };
        assert_agreement(&cluster);
        // The decision outlasts the setting that has made it.
        assert!(cluster.wait_for_log_line(1, "saved snapshot to disk", TIMEOUT));
        cluster.add_flags(1, &["--max-learners=2"]);
        cluster.restart(1);
        assert_agreement(&cluster);
    }
}

#[test]
fn member_with_a_quota_below_the_store_does_not_join() {
    for subject in [Kvorum, Official371] {
        let Some(mut cluster) = TestCluster::start(&[subject], &[LENIENT]) else {
            return;
        };
        for key in ["a", "b", "c", "d"] {
            cluster.put(key, &"x".repeat(100_000));
        }
        // etcd measures its database when it commits, which a compaction forces.
        super::write_and_compact(&cluster);
        let learner = cluster.add_member(Kvorum, true).expect("Kvorum is built");
        cluster.add_flags(learner, &["--quota-backend-bytes=300000"]);
        assert_refused(&mut cluster, learner, "--quota-backend-bytes=2147483648");
        cluster.add_flags(learner, &["--quota-backend-bytes=3000000"]);
        cluster.launch(learner);
        assert!(cluster.wait_for_log_line(learner, "is smaller than on a peer", TIMEOUT));
    }
}
