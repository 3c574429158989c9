//! Tests that kill, pause or shut down members while the cluster is under load.

use rustix::process::Signal;

use crate::faults::trial::{ClusterUnderLoad, FaultyMember};
use crate::faults::{fault_repetitions, servers_under_test};

#[test]
fn sigkill_loses_no_acknowledged_writes() {
    for &subject in servers_under_test() {
        let name = "SIGKILL";
        let Some(mut trial) = ClusterUnderLoad::start(name, subject, 3, &[]) else {
            return;
        };
        for _ in 0..fault_repetitions() {
            for role in ["leader", "follower"] {
                let leader = trial.cluster.wait_for_leader();
                let victim = (leader + usize::from(role == "follower")) % 3;
                trial.cluster.kill(victim);
                trial.assert_available(role, &[FaultyMember::Unresponsive(victim)]);
                trial.cluster.restart(victim);
                trial.heal_and_wait_for_leader();
            }
            for member in 0..3 {
                trial.cluster.kill(member);
            }
            trial.cluster.launch_all();
            trial.assert_available("all", &[]);
        }
        trial.heal_and_wait_for_leader();
        trial.stop_and_check_history();
    }
}

#[test]
fn paused_member_does_not_block_cluster() {
    for &subject in servers_under_test() {
        let Some(trial) = ClusterUnderLoad::start("SIGSTOP", subject, 3, &[]) else {
            return;
        };
        for _ in 0..fault_repetitions() {
            for role in ["leader", "follower"] {
                let leader = trial.cluster.wait_for_leader();
                let victim = (leader + usize::from(role == "follower")) % 3;
                trial.cluster.signal(victim, Signal::STOP);
                trial.assert_available(role, &[FaultyMember::Unresponsive(victim)]);
                trial.cluster.signal(victim, Signal::CONT);
                trial.heal_and_wait_for_leader();
                trial.assert_available("resumed", &[]);
            }
        }
        trial.stop_and_check_history();
    }
}

#[test]
fn cluster_stays_available_during_rolling_restart() {
    for &subject in servers_under_test() {
        let Some(mut trial) = ClusterUnderLoad::start("rolling restart", subject, 3, &[]) else {
            return;
        };
        for _ in 0..fault_repetitions() {
            for member in 0..3 {
                trial.cluster.terminate(member);
                trial.assert_available("one member down", &[FaultyMember::Unresponsive(member)]);
                trial.cluster.launch(member);
                trial.cluster.wait_ready(member);
                trial.heal_and_wait_for_leader();
            }
        }
        trial.assert_available("all members restarted", &[]);
        trial.stop_and_check_history();
    }
}
