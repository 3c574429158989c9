//! A membership change that waits for a disk or for another voter must not wait forever.

use kvorum_proto::raftpb::{ConfChange, ConfChangeType, EntryType};

use super::super::ConsensusInput;
use super::cluster::RaftTestCluster;
use super::member::PausableComponent::{Disk, Network, Poll};
use super::member::TestMember;

/// The first member leads, and is asked for a change that concerns itself.
fn propose_change(members: u64, kind: ConfChangeType) -> RaftTestCluster {
    let mut cluster = RaftTestCluster::new(members);
    cluster.members[0].input(ConsensusInput::Campaign);
    cluster.run_until_idle();
    let change = ConfChange {
        id: Some(1),
        r#type: Some(kind as i32),
        node_id: Some(1),
        context: None,
    };
    cluster.members[0].input(ConsensusInput::ProposeConfChange(change));
    cluster
}

fn has_applied_change(member: &TestMember) -> bool {
    let mut entries = member.applied.iter();
    entries.any(|it| it.term() > 1 && it.r#type() == EntryType::EntryConfChange)
}

/// The request to take over arrives after the removal. The survivor then ignores the leader's term, and is refused its
/// vote. In one turn, the leader also commits and steps down before it looks at the commit.
#[test]
fn survivor_learns_of_the_removal_after_a_late_handover() {
    for is_one_turn in [false, true] {
        let mut cluster = propose_change(2, ConfChangeType::ConfChangeRemoveNode);
        let handover = cluster.take_sent_messages();
        cluster.members[1].pause(Disk);
        (0..12).for_each(|_| cluster.tick());
        cluster.members[1].pause(Network);
        cluster.members[0].propose(2, b"makes the leader's log longer");
        cluster.run_until_idle();
        cluster.members[1].resume(Network);
        handover.into_iter().for_each(|it| cluster.deliver(it));
        if is_one_turn {
            cluster.members[0].pause(Poll);
        }
        cluster.members[1].resume(Disk);
        cluster.run_until_idle();
        cluster.members[0].resume(Poll);
        assert!(!has_applied_change(&cluster.members[0]), "{is_one_turn}");
        (0..50).for_each(|_| cluster.tick());
        let survivor = &cluster.members[1];
        assert!(
            has_applied_change(survivor) && survivor.consensus.is_leader(),
            "{is_one_turn}"
        );
    }
}

/// All entries are durable, so only the held change shows that the cluster waits for this disk.
#[test]
fn leader_hands_over_if_its_disk_hangs_on_the_commit_of_a_change() {
    let mut cluster = propose_change(3, ConfChangeType::ConfChangeUpdateNode);
    cluster.members[0].sync();
    cluster.members[0].pause(Disk);
    (0..30).for_each(|_| cluster.tick());
    assert!(cluster.members[1..].iter().all(has_applied_change));
}
