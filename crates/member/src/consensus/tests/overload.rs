//! The limit on the bytes between proposal and apply.

use std::sync::LazyLock;

use super::super::{ConsensusInput, ConsensusOutput, Resource, Shortage, UNAPPLIED_BYTES_MAX};
use super::cluster::RaftTestCluster;
use super::member::{PausableComponent, TestMember, config};

const PROPOSAL_BYTES: usize = 15 << 20;
const FITTING_PROPOSALS: usize = UNAPPLIED_BYTES_MAX as usize / PROPOSAL_BYTES;

static PROPOSAL: LazyLock<Vec<u8>> = LazyLock::new(|| vec![0; PROPOSAL_BYTES]);

/// Returns how many of `count` large proposals the member accepts. Its messages are lost.
fn count_accepted(member: &mut TestMember, count: usize) -> usize {
    member.outputs.clear();
    for id in 1..=count {
        member.propose(id as u64, &PROPOSAL);
        member.sync_until_idle();
    }
    member.sent.clear();
    let is_rejection =
        |output: &&ConsensusOutput| matches!(output, ConsensusOutput::Refused { .. });
    count - member.outputs.iter().filter(is_rejection).count()
}

/// If only uncommitted entries counted, a backlog in apply could grow until every request times out.
#[test]
fn byte_limit_includes_committed_unapplied_entries() {
    let mut cluster = RaftTestCluster::new(1);
    let member = &mut cluster.members[0];
    member.pause(PausableComponent::Apply);
    assert_eq!(
        count_accepted(member, 2 * FITTING_PROPOSALS),
        FITTING_PROPOSALS
    );
    member.resume(PausableComponent::Apply);
    assert_eq!(
        count_accepted(member, 2 * FITTING_PROPOSALS),
        2 * FITTING_PROPOSALS
    );
}

/// Entries count in a member's need only once they are applied, so a backlog that it took near its limit got it killed.
#[test]
fn lagging_member_near_its_memory_limit_takes_no_backlog() {
    const ENTRY_BYTES: usize = 2 << 20;
    let mut cluster = RaftTestCluster::new(3);
    let leader = cluster.elect_leader();
    let lagging = (leader + 1) % 3;
    let last =
        |cluster: &RaftTestCluster, index: usize| cluster.members[index].consensus.status().last.0;
    let before = last(&cluster, lagging);
    cluster.members[lagging].pause(PausableComponent::Network);
    for id in 1..=10 {
        cluster.members[leader].propose(id, &PROPOSAL[..ENTRY_BYTES]);
        cluster.run_until_idle();
    }
    let shortage = Shortage {
        is_acute: false,
        spare_bytes: ENTRY_BYTES as u64 / 2,
        last_resort_bytes: ENTRY_BYTES as u64 / 2,
        room_bytes: u64::MAX,
        has_inodes: true,
    };
    let member = &mut cluster.members[lagging];
    member.input(ConsensusInput::Shortage(Resource::Memory, Some(shortage)));
    member.pause(PausableComponent::Apply);
    member.resume(PausableComponent::Network);
    (0..5).for_each(|_| cluster.tick());
    assert_eq!(last(&cluster, lagging), before + 1);

    cluster.members[lagging].resume(PausableComponent::Apply);
    (0..100).for_each(|_| cluster.tick());
    assert_eq!(last(&cluster, lagging), last(&cluster, leader));
}

/// raft-rs keeps a leader's count of uncommitted bytes after it steps down.
#[test]
fn overloaded_leader_accepts_proposals_after_stepping_down() {
    let mut cluster = RaftTestCluster::new(3);
    let old = cluster.elect_leader();
    cluster.members[old].pause(PausableComponent::Network);
    let accepted = count_accepted(&mut cluster.members[old], FITTING_PROPOSALS + 1);
    assert_eq!(accepted, FITTING_PROPOSALS);

    for _ in 0..4 * config(1).election_ticks {
        cluster.tick();
    }
    cluster.members[old].resume(PausableComponent::Network);
    assert_ne!(cluster.elect_leader(), old);
    assert_eq!(count_accepted(&mut cluster.members[old], 1), 1);
}

/// A stranger's request to publish its name would stop every member that applies it.
#[test]
fn leader_takes_proposals_only_from_members() {
    let mut cluster = RaftTestCluster::new(3);
    let leader = cluster.elect_leader();
    let follower = (leader + 1) % 3;
    let is_applied = [9, follower as u64 + 1].map(|from| {
        cluster.members[follower].propose(from, b"request");
        cluster.members[follower].sync_until_idle();
        for mut message in cluster.take_sent_messages() {
            message.from = Some(from);
            cluster.members[leader].input(ConsensusInput::Message(Box::new(message)));
        }
        cluster.run_until_idle();
        let applied = &cluster.members[leader].applied;
        applied.iter().any(|entry| entry.data() == b"request")
    });
    assert_eq!(is_applied, [false, true]);
}
