//! What a member sends. `take_output` asserts that each message is valid.

use kvorum_proto::ids::MemberId;
use kvorum_proto::raftpb::{Entry, EntryType, Message, MessageType};

use super::super::{ConsensusInput, ConsensusOutput, RaftConfig};
use super::cluster::RaftTestCluster;
use super::member::{PausableComponent, config};

/// Member 1 leads term 2, and all have the entries up to `members + 1`.
pub(super) fn led_cluster(members: u64, config: impl Fn(u64) -> RaftConfig) -> RaftTestCluster {
    let mut cluster = RaftTestCluster::bootstrap(&Vec::from_iter(1..=members), config);
    cluster.run_until_idle();
    cluster.members[0].input(ConsensusInput::Campaign);
    cluster.run_until_idle();
    cluster
}

/// A message to the leader of [`led_cluster`].
pub(super) fn to_leader(kind: MessageType, from: u64) -> Message {
    Message {
        r#type: Some(kind as i32),
        from: Some(from),
        to: Some(1),
        term: Some(2),
        ..Message::default()
    }
}

fn acknowledgement(from: u64, index: u64) -> Message {
    Message {
        index: Some(index),
        ..to_leader(MessageType::MsgAppResp, from)
    }
}

/// Guards against `batch_append`, which sent entry 5 in the append that follows entry 5.
#[test]
fn repeated_entries_do_not_join_a_commit_notice() {
    let mut cluster = led_cluster(3, config);
    cluster.members[0].propose(1, b"x");
    cluster.members[0].sync();
    cluster.take_sent_messages();
    cluster.members[0].pause(PausableComponent::Poll);
    cluster.deliver(acknowledgement(2, 5));
    cluster.members[0].input(ConsensusInput::Unreachable(MemberId(3)));
    cluster.deliver(to_leader(MessageType::MsgHeartbeatResp, 3));
    cluster.members[0].resume(PausableComponent::Poll);
    let appends = cluster.members[0].sent.iter().filter(|it| it.to() == 3);
    let appends = Vec::from_iter(appends.map(|it| (it.index(), it.entries.len())));
    assert_eq!(appends, [(5, 0), (4, 1)]);
}

/// In each turn the leader finds new puts, a finished write and the acknowledgements of the turn before.
#[test]
fn busy_leader_sends_each_follower_one_append_per_turn() {
    let mut cluster = led_cluster(3, config);
    let mut appends = 0;
    for turn in 0..100 {
        let responses = cluster.take_sent_messages();
        cluster.members[0].pause(PausableComponent::Poll);
        cluster.members[0].sync();
        responses.into_iter().for_each(|it| cluster.deliver(it));
        (1..=8).for_each(|put| cluster.members[0].propose(8 * turn + put, b"x"));
        cluster.members[0].resume(PausableComponent::Poll);
        for append in cluster.take_sent_messages() {
            appends += 1;
            cluster.deliver(append);
        }
        cluster.members[1..].iter_mut().for_each(|it| it.sync());
    }
    assert_eq!(appends, 200);
    assert_eq!(cluster.members[0].applied.len(), 4 + 99 * 8);
}

#[test]
fn acknowledgement_beyond_the_log_never_counts() {
    let mut cluster = led_cluster(3, config);
    cluster.deliver(acknowledgement(2, 5));
    cluster.members[0].propose(1, b"x");
    cluster.members[0].sync();
    assert_eq!(cluster.members[0].consensus.status().committed.0, 4);
}

#[test]
fn deposed_leader_sends_no_snapshot_without_its_data() {
    let mut cluster = led_cluster(3, |id| RaftConfig {
        snapshot_count: 2,
        catch_up_entries: 2,
        keeps_log_for_absent: false,
        ..config(id)
    });
    cluster.members[2].pause(PausableComponent::Network);
    cluster.members[0].input(ConsensusInput::Unreachable(MemberId(3)));
    for id in 1..30 {
        cluster.members[0].propose(id, b"x");
        cluster.tick();
    }
    cluster.members[2].resume(PausableComponent::Network);
    cluster.members[0].pause(PausableComponent::Poll);
    cluster.deliver(to_leader(MessageType::MsgHeartbeatResp, 3));
    cluster.deliver(Message {
        term: Some(3),
        ..to_leader(MessageType::MsgHeartbeat, 2)
    });
    cluster.members[0].resume(PausableComponent::Poll);
    cluster.members[0].sync();
    let sent = Vec::from_iter(cluster.members[0].sent.iter().map(Message::r#type));
    assert_eq!(sent, [MessageType::MsgHeartbeatResp]);
}

/// Small numbers make many messages fit the logs, terms and members that there are.
fn random_message(below: &mut impl FnMut(u64) -> u64) -> Message {
    let (index, term) = (below(8), below(5));
    let entry = |position| Entry {
        r#type: Some([EntryType::EntryNormal as i32, 9][usize::from(below(20) == 0)]),
        index: Some(index + position + below(10) / 9),
        term: Some(below(5)),
        data: None,
    };
    let mut entries = Vec::from_iter((1..=2).map(entry));
    entries.truncate(below(3) as usize);
    let contexts = [&b""[..], b"replica", b"CampaignTransfer"];
    Message {
        r#type: Some(2 + below(17) as i32),
        from: Some(below(5)),
        to: Some(1 + below(3)),
        term: Some(term),
        index: Some(index),
        log_term: Some(below(4)),
        commit: Some(below(8)),
        reject: Some(below(3) == 0),
        reject_hint: Some(below(8)),
        context: Some(contexts[below(3) as usize].into()),
        entries,
        ..Message::default()
    }
}

/// Neither raft-rs nor the check of outgoing messages may panic. A member may halt, since it believes its leader.
#[test]
fn nonsense_from_peers_makes_no_member_panic() {
    let mut state = 1_u64;
    let mut below = |end: u64| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (state >> 33) % end
    };
    let mut later_terms = 0;
    for _ in 0..2_000 {
        let mut cluster = led_cluster(3, config);
        for step in 1..20 {
            let message = random_message(&mut below);
            let member = &mut cluster.members[message.to() as usize - 1];
            member.input(ConsensusInput::Message(Box::new(message)));
            match below(10) {
                0 => member.input(ConsensusInput::Campaign),
                1 => member.propose(step, b"x"),
                _ => {}
            }
            // Disputes between forged leaders need not end.
            for _ in 0..3 {
                cluster.members.iter_mut().for_each(|it| it.sync());
                let sent = cluster.take_sent_messages();
                sent.into_iter().for_each(|it| cluster.deliver(it));
            }
        }
        let outputs = cluster.members.iter().flat_map(|it| &it.outputs);
        let leads = |it: &&ConsensusOutput| matches!(it, ConsensusOutput::Leadership(it) if it.settled && it.term.0 > 2);
        later_terms += outputs.filter(leads).count();
    }
    assert!(later_terms > 100, "few members led with a forged log");
}
