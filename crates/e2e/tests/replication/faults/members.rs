//! Tests that add, replace and remove members while the cluster is under load.

use kvorum_e2e::cluster::TestCluster;

use crate::faults::trial::{ClusterUnderLoad, FaultyMember};
use crate::faults::{fault_repetitions, servers_under_test};

#[test]
fn member_with_wiped_data_is_replaced_under_load() {
    for &subject in servers_under_test() {
        let Some(mut trial) = ClusterUnderLoad::start("wiped member", subject, 3, &[]) else {
            return;
        };
        let victim = trial.cluster.wait_for_leader();
        let id = trial.cluster.member_id_hex(victim);
        trial.cluster.kill(victim);
        trial.cluster.wipe_data(victim);
        trial.assert_available("disk lost", &[FaultyMember::Unresponsive(victim)]);
        trial.cluster.change_membership(&["member", "remove", &id]);
        trial.cluster.forget_member(victim);
        let member = trial
            .cluster
            .add_member(subject, false)
            .expect("the binary is installed");
        trial.cluster.launch(member);
        trial.cluster.wait_ready(member);
        trial.retarget_clients_and_measure_baseline();
        trial.heal_and_wait_for_leader();
        trial.assert_available("member replaced", &[]);
        trial.stop_and_check_history();
    }
}

/// A new member must be able to join even if a slow follower has not applied its addition yet.
#[test]
fn cluster_grows_and_shrinks_under_load() {
    for &subject in servers_under_test() {
        let Some(cluster) = TestCluster::start(&[subject], &[]) else {
            return;
        };
        let mut trial = ClusterUnderLoad::from_running_cluster("1, 3, 5, 3", subject, cluster);
        for _ in 0..fault_repetitions() {
            while trial.cluster.size() < 5 {
                // Alternate between voters and learners.
                let learner = trial.cluster.size().is_multiple_of(2);
                let member = trial
                    .cluster
                    .add_member(subject, learner)
                    .expect("the binary is installed");
                trial.cluster.launch(member);
                trial.cluster.wait_ready(member);
                if learner {
                    let id = trial.cluster.member_id_hex(member);
                    trial.cluster.change_membership(&["member", "promote", &id]);
                }
                trial.retarget_clients_and_measure_baseline();
                trial.heal_and_wait_for_leader();
                let size = trial.cluster.size();
                if size % 2 == 1 {
                    trial.assert_available(&format!("{size} members"), &[]);
                }
            }
            while trial.cluster.size() > 3 {
                let leader = trial.cluster.wait_for_leader();
                let id = trial.cluster.member_id_hex(leader);
                trial.cluster.change_membership(&["member", "remove", &id]);
                trial.cluster.wait_exit(leader);
                trial.cluster.forget_member(leader);
                trial.retarget_clients_and_measure_baseline();
                trial.heal_and_wait_for_leader();
            }
            trial.assert_available("3 members again", &[]);
        }
        trial.stop_and_check_history();
    }
}
