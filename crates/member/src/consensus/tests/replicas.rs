//! Read replicas, in orders of events that the simulator rarely produces.

use kvorum_proto::ids::MemberId;
use kvorum_proto::raftpb::{ConfChange, ConfChangeType, Message, MessageType};

use super::super::{Consensus, ConsensusInput, Leadership};
use super::cluster::RaftTestCluster;
use super::member::{TestMember, config};
use crate::condition::Role;

/// Member 1 is the sole voter, and member 2 a learner that has not heard from it yet.
pub(super) fn voter_and_learner(serves_as_learner: bool) -> RaftTestCluster {
    let mut cluster = RaftTestCluster::new(1);
    cluster.members[0].input(ConsensusInput::ProposeConfChange(ConfChange {
        r#type: Some(ConfChangeType::ConfChangeAddLearnerNode as i32),
        node_id: Some(2),
        ..ConfChange::default()
    }));
    cluster.run_until_idle();
    let mut config = config(2);
    config.serves_as_learner = serves_as_learner;
    let consensus = Consensus::join(config.clone()).expect("the configuration is valid");
    cluster.members.push(TestMember::new(config, consensus));
    cluster
}

fn leadership(cluster: &RaftTestCluster, index: usize) -> Leadership {
    cluster.members[index].consensus.status().leadership
}

/// Runs for several election timeouts. Returns the notices to member `to` instead of delivering them.
fn withhold_notices(cluster: &mut RaftTestCluster, to: u64) -> Vec<Message> {
    let mut withheld = Vec::new();
    for _ in 0..4 * config(1).election_ticks {
        for member in &mut cluster.members {
            member.input(ConsensusInput::Tick);
            member.sync_until_idle();
        }
        for message in cluster.take_sent_messages() {
            if message.r#type() == MessageType::MsgPreVoteResp && message.to() == to {
                withheld.push(message);
            } else {
                cluster.deliver(message);
            }
        }
    }
    withheld
}

#[test]
fn sole_voter_skips_the_read_index_unless_its_learner_is_a_replica() {
    for (serves, state) in [(false, Role::Learner), (true, Role::Replica)] {
        let mut cluster = voter_and_learner(serves);
        cluster.tick();
        assert_eq!(leadership(&cluster, 0).alone, !serves);
        assert_eq!(cluster.members[1].consensus.condition().role, state);
    }
}

#[test]
fn leader_recognizes_a_replica_whose_announcements_are_lost() {
    let mut cluster = voter_and_learner(true);
    withhold_notices(&mut cluster, 1);
    let known = cluster.members[0].consensus.known_replicas();
    assert_eq!(known, [MemberId(2)].into());
}

#[test]
fn replica_that_has_served_applies_nothing_until_the_next_leader_confirms() {
    let mut cluster = voter_and_learner(true);
    cluster.tick();
    let before = cluster.members[1].applied.clone();
    cluster.members[0].restart();
    withhold_notices(&mut cluster, 1);
    assert_eq!(cluster.members[1].applied, before);
    assert_eq!(
        cluster.members[1].consensus.condition().role,
        Role::SuspendedReplica
    );

    (0..2).for_each(|_| cluster.tick());
    assert_eq!(cluster.members[1].consensus.condition().role, Role::Replica);
    assert!(cluster.members[1].applied.len() > before.len());
}

#[test]
fn replica_ignores_the_confirmation_of_a_former_leader() {
    let mut cluster = voter_and_learner(true);
    let late = withhold_notices(&mut cluster, 2).remove(0);
    cluster.members[0].restart();
    withhold_notices(&mut cluster, 1);
    cluster.deliver(late);
    assert_eq!(cluster.members[1].consensus.condition().role, Role::Learner);
}

/// The voter leads the same term twice. Its learner must keep neither entries nor a confirmation from the first time.
#[test]
fn learner_agrees_with_a_sole_voter_that_crashed_before_storing_its_term() {
    for serves in [false, true] {
        let mut cluster = voter_and_learner(serves);
        cluster.tick();
        cluster.members[0].restart();
        cluster.members[0].propose(1, b"lost");
        for _ in 0..10 {
            cluster.members[0].input(ConsensusInput::Tick);
            cluster.members[1].sync_until_idle();
            for message in cluster.take_sent_messages() {
                cluster.deliver(message);
            }
        }
        cluster.members[1].sync_until_idle();
        cluster.take_sent_messages();
        cluster.members[0].restart();
        cluster.members[0].propose(2, b"kept");
        (0..3).for_each(|_| cluster.tick());
        let last = |index: usize| cluster.members[index].applied.last().map(|it| it.data());
        assert_eq!([last(0), last(1)], [Some(&b"kept"[..]); 2]);
        assert_eq!(leadership(&cluster, 0).alone, !serves);
    }
}
