//! A leader without an ID of its history, whose disk has been set back. etcd panics if it is acknowledged entries that it
//! lacks.

use kvorum_proto::ids::LogIndex;
use kvorum_proto::raftpb::{ConfState, Entry, Message, MessageType, Snapshot, SnapshotMetadata};

use super::super::{ConsensusInput, ConsensusOutput, DataDirMismatch};
use super::member::TestMember;
use super::replicas::voter_and_learner;

/// A learner on trial, the index that it has committed, and the third entry before that.
fn trial() -> (TestMember, u64, Entry) {
    let mut cluster = voter_and_learner(false);
    cluster.members[1].consensus.begin_trial();
    for id in 1..=5 {
        cluster.members[0].propose(id, b"request");
        cluster.tick();
    }
    cluster.tick();
    let learner = cluster.members.remove(1);
    let entries = (1..100).filter_map(|it| learner.consensus.entry(LogIndex(it)));
    let committed = entries.last().expect("it follows").index();
    let earlier = learner.consensus.entry(LogIndex(committed - 3)).unwrap();
    (learner, committed, earlier)
}

fn append(entry: &Entry, commit: u64) -> Message {
    Message {
        r#type: Some(MessageType::MsgApp as i32),
        from: Some(1),
        to: Some(2),
        term: entry.term,
        index: Some(entry.index() - 1),
        log_term: entry.term,
        entries: vec![entry.clone()],
        commit: Some(commit),
        ..Message::default()
    }
}

fn acknowledged(learner: &mut TestMember, input: ConsensusInput) -> Vec<u64> {
    learner.input(input);
    learner.sync_until_idle();
    learner.sent.drain(..).map(|it| it.index()).collect()
}

#[test]
fn leader_that_is_behind_gets_no_answer() {
    let (mut learner, committed, entry) = trial();
    let behind = append(&entry, entry.index());
    let deposed = Message {
        term: Some(entry.term() - 1),
        log_term: Some(entry.term() - 1),
        entries: Vec::new(),
        ..behind.clone()
    };
    for message in [behind, deposed] {
        let input = ConsensusInput::Message(message.into());
        assert_eq!(acknowledged(&mut learner, input), [0; 0]);
    }
    let metadata = SnapshotMetadata {
        index: entry.index,
        term: entry.term,
        conf_state: Some(ConfState {
            voters: vec![1],
            learners: vec![2],
            ..ConfState::default()
        }),
    };
    let snapshot = Message {
        r#type: Some(MessageType::MsgSnap as i32),
        snapshot: Some(Snapshot {
            data: None,
            metadata: Some(metadata),
        }),
        from: Some(1),
        to: Some(2),
        term: entry.term,
        ..Message::default()
    };
    let input = ConsensusInput::Snapshot(snapshot.into());
    assert_eq!(acknowledged(&mut learner, input), [0; 0]);
    // A leader that has only missed the acknowledgements gets one.
    let input = ConsensusInput::Message(append(&entry, committed).into());
    assert_eq!(acknowledged(&mut learner, input), [committed]);
}

#[test]
fn other_request_in_the_same_term_halts_the_member() {
    let (mut learner, committed, mut entry) = trial();
    entry.data = Some("other".into());
    let consensus = &mut learner.consensus;
    consensus.input(ConsensusInput::Message(append(&entry, committed).into()));
    let index = entry.index();
    let halt = ConsensusOutput::WrongDisk(DataDirMismatch::OtherHistory { index });
    assert_eq!(consensus.take_output(), Some(halt));
}
