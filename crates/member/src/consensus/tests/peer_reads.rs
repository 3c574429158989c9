//! Read index requests that need a round of heartbeats, such as etcd's.

use kvorum_proto::ids::{MemberId, Term};
use kvorum_proto::raftpb::{Entry, Message, MessageType};

use super::super::{ConsensusInput, ConsensusOutput, FollowerTerm, ReadToken};
use super::cluster::RaftTestCluster;
use super::member::config;
use super::outgoing::{led_cluster, to_leader};

fn request_of_etcd() -> Message {
    Message {
        term: None,
        entries: vec![Entry {
            data: Some(b"request7"[..].into()),
            ..Entry::default()
        }],
        ..to_leader(MessageType::MsgReadIndex, 2)
    }
}

/// Delivers the messages that are on their way, and returns those that they cause.
fn exchange(cluster: &mut RaftTestCluster) -> Vec<Message> {
    let sent = cluster.take_sent_messages();
    sent.into_iter().for_each(|it| cluster.deliver(it));
    cluster.take_sent_messages()
}

/// Guards against a stale read: by the time of the retry, the others may have a new leader.
#[test]
fn late_heartbeat_response_does_not_confirm_a_repeated_request() {
    let mut cluster = led_cluster(3, config);
    cluster.deliver(request_of_etcd());
    let [first, late] = exchange(&mut cluster).try_into().unwrap();
    cluster.deliver(first);
    let [response] = cluster.take_sent_messages().try_into().unwrap();
    assert_eq!(response.entries[0].data(), b"request7");
    cluster.members[0].input(ConsensusInput::Read(ReadToken(1)));
    cluster.deliver(request_of_etcd());
    cluster.deliver(late);
    let is_confirmed = |cluster: &RaftTestCluster| {
        let mut outputs = cluster.members[0].outputs.iter();
        outputs.any(|it| matches!(it, ConsensusOutput::ReadReady { .. }))
    };
    assert!(!is_confirmed(&cluster));
    cluster.run_until_idle();
    assert!(is_confirmed(&cluster));
}

#[test]
fn follower_confirms_only_its_own_leader_and_only_if_the_two_are_a_quorum() {
    // The voters, the member that is asked, and the sender with its term. Member 1 leads in term 2.
    for (voters, asked, member, term, is_confirmed) in [
        (3, 0, 2, 2, true),
        (2, 0, 2, 2, true),
        (4, 0, 2, 2, false),
        (3, 0, 2, 1, false),
        (3, 0, 2, 3, false),
        (3, 0, 1, 2, false),
        (3, 0, 9, 2, false),
        (3, 0, 0, 0, false),
        (3, 2, 2, 2, false),
    ] {
        let follower = FollowerTerm {
            member: MemberId(member),
            term: Term(term),
        };
        let consensus = &led_cluster(voters, config).members[asked].consensus;
        let verdict = consensus.is_confirmed_by(follower);
        assert_eq!(verdict, is_confirmed, "{voters} voters, {follower:?}");
    }
}
