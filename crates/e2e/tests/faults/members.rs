//! Membership changes under load.

use kvorum_e2e::cluster::Cluster;

use crate::trial::{Sick, Trial};
use crate::{rounds, subjects};

#[test]
fn a_wiped_member_is_replaced() {
    for &subject in subjects() {
        let Some(mut trial) = Trial::start("wiped member", subject, 3, &[]) else {
            return;
        };
        let victim = trial.cluster.leader();
        let id = trial.cluster.id(victim);
        trial.cluster.kill(victim);
        trial.cluster.wipe(victim);
        trial.endure("disk lost", &[Sick::Mute(victim)]);
        trial.cluster.change(&["member", "remove", &id]);
        trial.cluster.forget(victim);
        let member = trial.cluster.add(subject, false).expect("the binary is installed");
        trial.cluster.launch(member);
        trial.cluster.wait_ready(member);
        trial.turn_to_all();
        trial.recover();
        trial.endure("member replaced", &[]);
        trial.finish();
    }
}

/// A new member must be able to join even if a slow follower has not applied its addition yet.
#[test]
fn one_becomes_three_becomes_five_becomes_three() {
    for &subject in subjects() {
        let Some(cluster) = Cluster::start(&[subject], &[]) else {
            return;
        };
        let mut trial = Trial::on("1, 3, 5, 3", subject, cluster);
        for _ in 0..rounds() {
            while trial.cluster.size() < 5 {
                // Alternate between voters and learners.
                let learner = trial.cluster.size().is_multiple_of(2);
                let member = trial.cluster.add(subject, learner).expect("the binary is installed");
                trial.cluster.launch(member);
                trial.cluster.wait_ready(member);
                if learner {
                    let id = trial.cluster.id(member);
                    trial.cluster.change(&["member", "promote", &id]);
                }
                trial.turn_to_all();
                trial.recover();
                let size = trial.cluster.size();
                if size % 2 == 1 {
                    trial.endure(&format!("{size} members"), &[]);
                }
            }
            while trial.cluster.size() > 3 {
                let leader = trial.cluster.leader();
                let id = trial.cluster.id(leader);
                trial.cluster.change(&["member", "remove", &id]);
                trial.cluster.wait_exit(leader);
                trial.cluster.forget(leader);
                trial.turn_to_all();
                trial.recover();
            }
            trial.endure("3 members again", &[]);
        }
        trial.finish();
    }
}
