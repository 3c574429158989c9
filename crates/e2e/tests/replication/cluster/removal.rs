//! What a member does when it is removed.

use std::process::Command;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::peers::kvorum_etcdutl_binary;
use kvorum_e2e::process::run_to_completion;

use crate::faults::lost_quorum::{last_word, plan_on};
use crate::joining::{TIMEOUT, expect_exit, expect_line};
use kvorum_e2e::peers::ServerUnderTest::{Kvorum, Official371};

#[test]
fn leader_hands_over_before_it_is_removed() {
    for (successor, asked) in [(Kvorum, 0), (Kvorum, 1), (Official371, 0)] {
        let flags = ["--strict-reconfig-check=false"];
        let Some(mut cluster) = TestCluster::start(&[Kvorum, successor], &flags) else {
            return;
        };
        cluster.move_leader_to(0);
        let id = cluster.member_id_hex(0);
        let removed = cluster.etcdctl_on(asked, &["member", "remove", &id]);
        assert!(
            removed.stdout.contains("removed from cluster"),
            "{removed:?}"
        );
        cluster.wait_exit(0);
        let log = cluster.log_lines(0);
        let mut elections = log.iter().filter(|line| line.contains("elected leader"));
        let successor = format!("elected leader {}", cluster.member_id_hex(1));
        assert!(
            elections
                .next_back()
                .is_some_and(|it| it.contains(&successor)),
            "{log:#?}"
        );
        cluster.put("k", "v");
    }
}

/// Guards against writes that a majority of removed members acknowledges.
#[test]
fn members_that_hear_of_their_removal_elect_no_leader() {
    let Some(mut cluster) = TestCluster::start(&[Kvorum; 3], &[]) else {
        return;
    };
    (0..3).for_each(|member| cluster.kill(member));
    cluster.add_flags(0, &["--force-new-cluster"]);
    cluster.restart(0);
    let earlier = [1, 2].map(|member| cluster.log_lines(member).len());
    for _ in 0..3 {
        (1..3).for_each(|member| cluster.launch(member));
        (1..3).for_each(|member| _ = cluster.wait_exit(member));
    }
    for (member, earlier) in (1..).zip(earlier) {
        let log = cluster.log_lines(member)[earlier..].join("\n");
        assert_eq!(log.matches("permanently removed").count(), 3, "{log}");
        assert!(!log.contains("elected leader"), "{log}");
    }
}

/// Guards against removed members that form the old cluster while the survivor is down.
#[test]
fn removed_members_stay_out_and_their_data_stays_available() {
    let Some(mut cluster) = TestCluster::start(&[Kvorum; 3], &[]) else {
        return;
    };
    cluster.put("owner", "old");
    cluster.wait_for_equal_hashes();
    (0..3).for_each(|member| _ = cluster.terminate(member));
    cluster.add_flags(0, &["--force-new-cluster"]);
    cluster.restart(0);
    for is_survivor_up in [true, false] {
        (1..3).for_each(|member| cluster.launch(member));
        (1..3).for_each(|member| expect_exit(&mut cluster, member, 0, "permanently removed"));
        if is_survivor_up {
            cluster.kill(0);
        }
    }

    let mut save = Command::new(kvorum_etcdutl_binary());
    save.args(["snapshot", "save"])
        .arg(cluster.folder().join("old.db"));
    save.arg("--data-dir").arg(cluster.data_directory(1));
    let saved = run_to_completion(&mut save, "", TIMEOUT);
    assert_eq!(saved.code, Some(0), "{saved:?}");
    // etcd would not know of the removal.
    let mut convert = Command::new(kvorum_etcdutl_binary());
    convert.args(["migrate", "--to-etcd=3.7", "--data-dir"]);
    let refused = run_to_completion(convert.arg(cluster.data_directory(1)), "", TIMEOUT);
    assert!(
        refused.stderr.contains("member/state/removed"),
        "{refused:?}"
    );
    let (_, plan) = plan_on(&mut cluster, 1);
    for (member, flag) in [(1, last_word(&plan)), (2, "--force-new-cluster")] {
        cluster.add_flags(member, &[flag]);
        // The second start shows that the removal is forgotten.
        for _ in 0..2 {
            cluster.restart(member);
            let read = cluster.etcdctl_ok_on(member, &["get", "owner", "--print-value-only"]);
            assert_eq!(read, "old\n", "{flag}");
        }
        assert!(
            !cluster
                .data_directory(member)
                .join("member/state/removed")
                .exists()
        );
        cluster.kill(member);
    }
}

/// A young member needs only its WAL to start, so that must know what the emptied data directory knew.
#[test]
fn wal_directory_remembers_the_removal_and_the_used_flag() {
    let Some(mut cluster) = TestCluster::new_unstarted(&[Kvorum; 3], &[]) else {
        return;
    };
    for member in 0..3 {
        cluster.add_flags(member, &[&format!("--wal-dir=wal{member}")]);
    }
    cluster.launch_all();
    cluster.put("key", "v");
    cluster.wait_for_equal_hashes();
    (0..3).for_each(|member| _ = cluster.terminate(member));
    cluster.add_flags(0, &["--force-new-cluster"]);
    cluster.restart(0);
    cluster.launch(1);
    expect_exit(&mut cluster, 1, 0, "permanently removed");
    cluster.terminate(0);
    (0..2).for_each(|member| cluster.wipe_data(member));
    cluster.launch(1);
    expect_exit(&mut cluster, 1, 0, "permanently removed");
    cluster.launch(0);
    expect_line(&cluster, 0, "ignoring --force-new-cluster");
}
