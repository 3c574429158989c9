//! Replacements and joins with TLS and users, while the clients' history is recorded.

use std::fs;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::machine_time::StallTolerantStopwatch;
use kvorum_e2e::peers::ServerUnderTest::{self, Kvorum};
use kvorum_e2e::recorder::{RecordingWorkload, find_violations};
use kvorum_e2e::warnings;

use super::{
    FINISHED, REPLACE_LOST, expect_line, expect_voters, relaunch_empty, supervise_until_joined,
};
use crate::faults::soak::clients;

/// The applicant's log line after each step.
const STEPS: [&str; 5] = [
    "asking to join the cluster",
    "the leader is ready to add this member",
    "the cluster has added this member",
    "serving peer traffic",
    "ready to serve client requests",
];

/// Runs `faults` on a cluster of three, in which member 1 runs `other`. Member 2 has a separate WAL directory, and
/// member 3 is ready to join.
fn run_under_load(other: ServerUnderTest, faults: impl FnOnce(&mut TestCluster)) {
    warnings::allow(&["found invalid file under data directory*separate"]);
    let subjects = [Kvorum, other, Kvorum, Kvorum];
    let Some(mut cluster) = TestCluster::new_unstarted(&subjects, &["--bcrypt-cost=4"]) else {
        return;
    };
    clients::enable_tls(&mut cluster);
    let all = cluster.initial_cluster_flag();
    let (founders, _) = all.rsplit_once(',').expect("four members");
    cluster.add_flags(2, &["--wal-dir=n2/separate"]);
    cluster.add_flags(3, &[REPLACE_LOST, "--kvorum-join", &cluster.peer_url(1)]);
    for member in 0..3 {
        cluster.add_flags(member, &["--initial-cluster", founders]);
        if cluster.server_under_test(member) != ServerUnderTest::Official371 {
            cluster.add_flags(member, &[REPLACE_LOST]);
        }
        cluster.launch(member);
    }
    (0..3).for_each(|member| cluster.wait_ready(member));
    clients::enable_users(&cluster);
    let members = [0, 1].map(|member| cluster.client_address(member));
    let load = RecordingWorkload::start_at_revision(
        &members,
        1,
        1,
        clients::connector(cluster.folder(), "root"),
    );
    let wait_for_writes = |cluster: &TestCluster| {
        let goal = load.acknowledged_writes() + 100;
        cluster.poll_until("writes", || {
            (load.acknowledged_writes() >= goal).then_some(())
        });
    };
    wait_for_writes(&cluster);
    faults(&mut cluster);
    wait_for_writes(&cluster);
    let violations = find_violations(&load.stop_and_collect());
    assert!(violations.is_empty(), "{}", violations.join("\n"));
    cluster.wait_for_equal_hashes();
    expect_voters(&cluster, cluster.endpoints().len());
}

/// The timeout of each wait is the promised two minutes.
#[test]
fn wiped_leader_and_newcomer_become_voters_in_time() {
    run_under_load(Kvorum, |cluster| {
        cluster.move_leader_to(2);
        let old_id = cluster.member_id_hex(2);
        let watch = StallTolerantStopwatch::start();
        relaunch_empty(cluster, 2);
        supervise_until_joined(cluster, 2);
        let replaced = watch.elapsed();
        cluster.launch(3);
        expect_line(cluster, 3, FINISHED);
        eprintln!(
            "replaced in {replaced:?}, joined in {:?}",
            watch.elapsed() - replaced
        );
        assert_ne!(cluster.member_id_hex(2), old_id);
    });
}

fn replace_with_applicant_kills(other: ServerUnderTest) {
    run_under_load(other, |cluster| {
        cluster.kill(2);
        if other != Kvorum {
            // Otherwise it exits if member 1 leads.
            cluster.add_flags(2, &["--kvorum-join", &cluster.peer_url(1)]);
        }
        let (directory, name) = (
            cluster.data_directory(2).join("separate"),
            "0000000000000000-0000000000000000.wal",
        );
        let mut bytes = fs::read(directory.join(name)).expect("the first WAL file");
        bytes[40] ^= 1;
        fs::write(directory.join(name), &bytes).expect("a writable file");
        for step in STEPS {
            let from = cluster.log_lines(2).len();
            cluster.launch(2);
            // A late kill lets the member get past the next step as well.
            wait_for_step(cluster, 2, from, &[step, STEPS[4]]);
            cluster.kill(2);
        }
        cluster.launch(2);
        wait_until_voter(cluster, 2);
        let mut archives = fs::read_dir(directory)
            .expect("the WAL directory")
            .flatten();
        assert!(archives.any(|it| fs::read(it.path().join(name)).is_ok_and(|kept| kept == bytes)));
    });
}

fn replace_with_leader_kills(other: ServerUnderTest) {
    run_under_load(other, |cluster| {
        let old_id = cluster.member_id_hex(2);
        cluster.kill(2);
        cluster.wipe_data(2);
        // Otherwise it exits if member 1 leads and runs another release.
        cluster.add_flags(2, &["--kvorum-join", &cluster.peer_url(1)]);
        admit_with_leader_kills(cluster, 2);
        assert_ne!(cluster.member_id_hex(2), old_id);
    });
}

fn join_with_leader_kills(other: ServerUnderTest) {
    run_under_load(other, |cluster| admit_with_leader_kills(cluster, 3));
}

/// Launches `applicant`, and restarts the leader after each step.
fn admit_with_leader_kills(cluster: &mut TestCluster, applicant: usize) {
    let from = cluster.log_lines(applicant).len();
    cluster.launch(applicant);
    for step in [STEPS[1], STEPS[2], STEPS[4], FINISHED] {
        let admits = |it: &usize| {
            cluster.server_under_test(*it) == Kvorum
                && cluster
                    .endpoint_status(*it)
                    .is_some_and(|it| it.leader == it.member)
        };
        // There may be an election, the applicant may have won one, or member 0 is about to take over from member 1.
        let leader = (0..applicant).find(admits).unwrap_or_default();
        wait_for_step(cluster, applicant, from, &[step]);
        cluster.restart(leader);
    }
}

/// Waits for one of `texts` in the member's log, starting at line `from`.
fn wait_for_step(cluster: &TestCluster, member: usize, from: usize, texts: &[&str]) {
    cluster.poll_until(texts[0], || {
        let lines = cluster.log_lines(member).split_off(from);
        let is_logged = lines
            .iter()
            .any(|line| texts.iter().any(|&text| line.contains(text)));
        if !is_logged {
            take_leadership_from_other_release(cluster);
        }
        is_logged.then_some(())
    });
}

fn wait_until_voter(cluster: &TestCluster, member: usize) {
    cluster.wait_ready(member);
    cluster.poll_until("the promotion", || {
        take_leadership_from_other_release(cluster);
        cluster.endpoint_status(member).filter(|it| !it.is_learner)
    });
}

/// etcd admits nobody. The command fails unless member 1 leads.
fn take_leadership_from_other_release(cluster: &TestCluster) {
    if cluster.server_under_test(1) != Kvorum {
        let _ = cluster.etcdctl_on(1, &["move-leader", &cluster.member_id_hex(0)]);
    }
}

#[test]
fn corrupt_wal_is_replaced_despite_kills_between_steps() {
    replace_with_applicant_kills(Kvorum);
}

#[test]
fn replacement_survives_leader_kills_between_steps() {
    replace_with_leader_kills(Kvorum);
}

#[test]
fn join_survives_leader_kills_between_steps() {
    join_with_leader_kills(Kvorum);
}

/// Waits for a log line of `member`, and returns the leadership to `leader` if an election intervenes.
fn expect_line_under_leader(cluster: &TestCluster, leader: usize, member: usize, text: &str) {
    let id = cluster.member_id_hex(leader);
    cluster.poll_until(text, || {
        let _ = cluster.etcdctl_on(1 - leader, &["move-leader", &id]);
        cluster
            .log_lines(member)
            .iter()
            .any(|it| it.contains(text))
            .then_some(())
    });
}

fn replace_and_join_beside(other: ServerUnderTest) {
    run_under_load(other, |cluster| {
        cluster.move_leader_to(1);
        cluster.add_flags(2, &["--kvorum-join", &cluster.peer_url(1)]);
        relaunch_empty(cluster, 2);
        let answer = match other {
            ServerUnderTest::PreviousRelease => FINISHED,
            _ => "it runs etcd or an older release",
        };
        expect_line_under_leader(cluster, 1, 2, answer);
        cluster.launch(3);
        for member in [2, 3] {
            expect_line_under_leader(cluster, 0, member, FINISHED);
        }
    });
}

#[test]
fn members_get_in_beside_official_etcd() {
    replace_and_join_beside(ServerUnderTest::Official371);
}

#[test]
fn members_get_in_beside_previous_release() {
    replace_and_join_beside(ServerUnderTest::PreviousRelease);
}

/// Only the full tier runs these.
mod mixed_kills {
    use kvorum_e2e::peers::ServerUnderTest::{Official371, PreviousRelease};

    use super::{join_with_leader_kills, replace_with_applicant_kills, replace_with_leader_kills};

    #[test]
    fn replacement_survives_applicant_kills_beside_etcd() {
        replace_with_applicant_kills(Official371);
    }

    #[test]
    fn replacement_survives_applicant_kills_beside_previous_release() {
        replace_with_applicant_kills(PreviousRelease);
    }

    #[test]
    fn replacement_survives_leader_kills_beside_etcd() {
        replace_with_leader_kills(Official371);
    }

    #[test]
    fn replacement_survives_leader_kills_beside_previous_release() {
        replace_with_leader_kills(PreviousRelease);
    }

    #[test]
    fn join_survives_leader_kills_beside_etcd() {
        join_with_leader_kills(Official371);
    }

    #[test]
    fn join_survives_leader_kills_beside_previous_release() {
        join_with_leader_kills(PreviousRelease);
    }
}
