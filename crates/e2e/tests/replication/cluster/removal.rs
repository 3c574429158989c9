//! What a member does when it is removed.

use kvorum_e2e::cluster::TestCluster;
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
