//! Tests consensus with a simulated disk, apply loop and network.
//!
//! Most cases are in `scripts`. These are the ones that scripts cannot express.

mod cluster;
mod command;
mod delivery;
mod etcd_leader;
mod held_changes;
mod member;
mod outgoing;
mod overload;
mod peer_reads;
mod random_disks;
mod render;
mod replicas;
mod saturated_leader;
mod scripts;
mod slow_links;

use kvorum_proto::ids::{ClusterId, MemberId};
use kvorum_proto::{raftpb, walpb};
use kvorum_storage::wal::WalMetadata;

use super::{Consensus, ConsensusInput, ConvertError, RaftRestoreError, ReadToken};
use crate::history::{HistoryId, HistoryRecord, HistoryStamp};
use cluster::RaftTestCluster;
use member::{PausableComponent, TestMember, config};

#[test]
fn restore_rejects_inconsistent_raft_log() {
    let entry = |index, term| raftpb::Entry {
        index: Some(index),
        term: Some(term),
        ..Default::default()
    };
    let state = |term, commit| raftpb::HardState {
        term: Some(term),
        vote: Some(0),
        commit: Some(commit),
    };
    let check = |state, entries, expected| {
        let snapshot = walpb::Snapshot::default();
        let error = Consensus::restore(config(1), &snapshot, state, entries).map(drop);
        assert_eq!(error, Err(expected));
    };
    check(
        raftpb::HardState::default(),
        vec![entry(1, 1)],
        RaftRestoreError::BootstrapUnfinished,
    );
    check(
        state(1, 2),
        vec![entry(1, 1)],
        RaftRestoreError::Commit {
            commit: 2,
            first: 1,
            last: 1,
        },
    );
    check(
        state(1, 1),
        vec![entry(1, 1), entry(3, 1)],
        ConvertError::EntryOrder {
            expected: 2,
            found: 3,
            term: 1,
        }
        .into(),
    );
    let unknown = raftpb::Entry {
        r#type: Some(9),
        ..entry(1, 1)
    };
    check(
        state(1, 1),
        vec![unknown],
        ConvertError::EntryType(9).into(),
    );
}

/// Returns what the leader sends when a follower's read index request arrives with its context modified by
/// `change`.
fn leader_messages_after_read_request(
    members: u64,
    change: impl Fn(&mut Vec<u8>),
) -> Vec<raftpb::MessageType> {
    let mut cluster = RaftTestCluster::new(members);
    let leader = cluster.elect_leader();
    let follower = (leader + 1) % members as usize;
    cluster.members[follower].input(ConsensusInput::Read(ReadToken(5)));
    for mut request in cluster.take_sent_messages() {
        let mut context = request.entries[0].data().to_vec();
        change(&mut context);
        request.entries[0].data = Some(context.into());
        cluster.deliver(request);
    }
    let sent = cluster.members[leader].sent.iter();
    let sent = sent.map(raftpb::Message::r#type).collect();
    cluster.run_until_idle();
    sent
}

#[test]
fn read_index_skips_heartbeats_when_requester_completes_quorum() {
    use raftpb::MessageType::{MsgHeartbeat, MsgReadIndexResp};
    assert_eq!(
        leader_messages_after_read_request(2, |_| {}),
        [MsgReadIndexResp]
    );
    assert_eq!(
        leader_messages_after_read_request(3, |_| {}),
        [MsgReadIndexResp]
    );
    let round = [MsgHeartbeat; 4];
    assert_eq!(
        leader_messages_after_read_request(4, |_| {}),
        round[..3],
        "two of four are not a quorum"
    );
    assert_eq!(leader_messages_after_read_request(5, |_| {}), round);
    let official = |context: &mut Vec<u8>| context.truncate(8);
    assert_eq!(
        leader_messages_after_read_request(3, official),
        round[..2],
        "etcd's contexts carry no term"
    );
    let earlier_term = |context: &mut Vec<u8>| context[31] -= 1;
    assert_eq!(
        leader_messages_after_read_request(3, earlier_term),
        round[..2]
    );
    let other_member = |context: &mut Vec<u8>| context[7] ^= 3;
    assert_eq!(
        leader_messages_after_read_request(3, other_member),
        round[..2]
    );
}

/// Whether the leader changes under steady writes, if the disks of `slow` members finish one every other tick.
fn hands_over_with_slow_disks(slow: usize) -> bool {
    let mut cluster = RaftTestCluster::new(3);
    let leader = cluster.elect_leader();
    (0..300).any(|tick| {
        for offset in 0..slow {
            let member = &mut cluster.members[(leader + offset) % 3];
            member.pause(PausableComponent::Disk);
            if (tick + offset) % 2 == 0 {
                member.sync();
            }
        }
        cluster.members[leader].propose(0, b"x");
        cluster.run_until_idle();
        cluster.tick();
        !cluster.members[leader].consensus.is_leader()
    })
}

#[test]
fn slow_leader_hands_over_only_to_faster_quorum() {
    assert_eq!(
        [0, 1, 2, 3].map(hands_over_with_slow_disks),
        [false, true, false, false]
    );
}

#[test]
fn founder_forwards_nothing_until_it_has_the_first_request() {
    let mut cluster = RaftTestCluster::new(3);
    for (id, member) in (1..).zip(&mut cluster.members) {
        let owner = WalMetadata {
            node: MemberId(id),
            cluster: ClusterId(7),
        };
        let stamp = HistoryStamp::Provisional(HistoryId::before_first_request(1));
        member
            .consensus
            .set_history(HistoryRecord::new(owner, stamp), 1);
    }
    let leader = cluster.elect_leader();
    for (index, data) in [((leader + 1) % 3, &b"follower"[..]), (leader, b"leader")] {
        cluster.members[index].propose(index as u64 + 1, data);
        cluster.run_until_idle();
    }
    let newest = cluster.members[leader].applied.iter().rev().take(2);
    let newest = Vec::from_iter(newest.map(raftpb::Entry::data));
    assert_eq!(newest, [&b"follower"[..], b"leader"]);
}

#[test]
fn consensus_outputs_are_deterministic() {
    let run = || {
        let mut cluster = RaftTestCluster::new(3);
        let leader = cluster.elect_leader();
        cluster.members[leader].propose(1, b"x");
        cluster.members[leader].input(ConsensusInput::Read(ReadToken(1)));
        cluster.run_until_idle();
        for _ in 0..30 {
            cluster.tick();
        }
        let state = |member: &TestMember| format!("{:?} {:?}", member.outputs, member.applied);
        cluster.members.iter().map(state).collect::<Vec<_>>()
    };
    assert_eq!(run(), run());
}
