//! The trial goes on under leaders of both kinds, and ends once all voters run Kvorum.

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::peers::ServerUnderTest::{self, Kvorum};

use super::{FOR_LEARNER, attach, expect, gauge, run_on_backup, wait_for_gauge, write_and_compact};

pub(super) fn check(release: ServerUnderTest) -> Option<()> {
    let mut cluster = TestCluster::start(&[release; 3], &["--strict-reconfig-check=false"])?;
    cluster.put("key", "value");
    let learner = attach(&mut cluster, &[]);
    switch(&mut cluster, 0)?;
    cluster.terminate(learner);
    cluster.restart(learner);
    // The two rounds under Kvorum give it the time to promote an ordinary learner.
    for leader in [0, 0, 1] {
        cluster.move_leader_to(leader);
        let revision = write_and_compact(&cluster);
        wait_for_gauge(&cluster, "trial_matched_revision", revision);
        wait_for_gauge(&cluster, "backup_revision", revision);
        expect(&cluster, learner, "history key", "value");
        expect(&cluster, learner, "put key other", FOR_LEARNER);
    }
    switch(&mut cluster, 1)?;
    switch(&mut cluster, 2)?;
    let counts =
        || ["trial_matched_comparisons", "trial_matched_writes"].map(|it| gauge(&cluster, it));
    let with_etcd = counts();
    let revision = write_and_compact(&cluster);
    wait_for_gauge(&cluster, "trial_matched_revision", revision);
    assert_eq!(counts(), with_etcd);
    wait_for_gauge(&cluster, "backup_revision", revision);
    let spans = run_on_backup(&cluster, "list").stdout;
    assert_eq!(spans.lines().count(), 2, "a heading and one span: {spans}");

    cluster.restart(learner);
    wait_for_gauge(&cluster, "replica_serving", 1);
    assert_eq!(gauge(&cluster, "trial_active"), 0);
    cluster.etcdctl_ok_on(learner, &["put", "key", "other"]);
    Some(())
}

fn switch(cluster: &mut TestCluster, voter: usize) -> Option<()> {
    cluster.terminate(voter);
    cluster.replace_binary(voter, Kvorum)?;
    cluster.add_flags(voter, &["--kvorum-promote-learners"]);
    cluster.restart(voter);
    Some(())
}

/// Some controllers promote every learner.
#[test]
fn promotion_ends_the_trial() {
    let Some(mut cluster) = TestCluster::start(&[ServerUnderTest::Official371], &[]) else {
        return;
    };
    let learner = attach(&mut cluster, &[]);
    cluster.change_membership(&["member", "promote", &cluster.member_id_hex(learner)]);
    for _ in 0..2 {
        cluster.poll_until("the end", || {
            (gauge(&cluster, "trial_active") == 0).then_some(())
        });
        cluster.etcdctl_ok_on(learner, &["put", "key", "value"]);
        cluster.restart(learner);
    }
}

#[test]
fn forgotten_flag_is_named() {
    let flags = ["--strict-reconfig-check=false"];
    let Some(mut cluster) = TestCluster::start(&[ServerUnderTest::Official371], &flags) else {
        return;
    };
    let learner = cluster.add_member(Kvorum, true).expect("Kvorum is built");
    let report = expect(&cluster, 0, "doctor", "");
    assert!(!report.contains("member promote"), "{report}");
    cluster.restart(learner);
    expect(
        &cluster,
        0,
        "doctor",
        "restart it with --kvorum-serve-as-learner",
    );
}
