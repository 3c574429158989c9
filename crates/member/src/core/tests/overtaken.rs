//! Tests a follower that receives a snapshot covering its own pending proposals.

use kvorum_proto::raftpb::{Message, MessageType, Snapshot};

use super::alone::{LEADER, follower, put_entry, three};
use super::*;
use crate::backend::Backend;

const STATE_AT: u64 = 8;

fn message(kind: MessageType) -> Message {
    Message {
        r#type: Some(kind as i32),
        to: Some(MEMBER.0),
        from: Some(LEADER),
        term: Some(2),
        ..Message::default()
    }
}

/// The snapshot holds all of the follower's entries, plus the put with the ID `request`.
fn state(fixture: &World, request: u64) -> Input {
    let (mut entries, _) = consensus::initial_entries(&three());
    let puts = ["a", "b", "c"].into_iter().zip(4..);
    entries.extend(puts.map(|(key, index)| put_entry(index, 77 + index, key)));
    entries.push(put_entry(7, request, "overtaken"));
    entries.push(put_entry(STATE_AT, 85, "d"));
    let mut state = Apply::new(fixture.core.apply().local());
    state.input(apply::Input::Committed(entries));
    while state.take_effect().is_some() {}
    let metadata = Backend::new(&state).metadata();
    let received = checkpoint::receive(&fixture.state, &mut state);
    assert!(received.expect("the disk works"), "the snapshot is newer than the checkpoint");
    let snapshot = Snapshot {
        data: None,
        metadata: Some(metadata),
    };
    Input::Snapshot {
        message: Box::new(Message {
            snapshot: Some(snapshot),
            ..message(MessageType::MsgSnap)
        }),
        state: Box::new(state),
    }
}

fn lost(fixture: &World) -> usize {
    let lines = fixture.trace.iter();
    lines.filter(|line| *line == "AnswersLost").count()
}

#[test]
fn who_waits_for_what_a_state_holds_is_told_when_what_follows_it_is_answered() {
    let mut fixture = follower();
    let (covered, later) = (fixture.put("overtaken", "1"), fixture.put("behind", "1"));
    fixture.settle();
    let state = state(&fixture, covered);
    fixture.core.input(state);
    fixture.settle();
    assert_eq!(fixture.core.apply().applied(), LogIndex(STATE_AT));
    assert!(fixture.value("overtaken").is_some(), "the snapshot contains the put");
    assert_eq!((lost(&fixture), fixture.replies.len()), (0, 0), "too early");

    // The leader has committed one entry beyond the snapshot.
    let is_read_index = |it: &&Message| it.r#type() == MessageType::MsgReadIndex;
    let request = fixture.sent.iter().find(is_read_index).expect("a read index request was sent");
    let response = Message {
        entries: request.entries.clone(),
        index: Some(STATE_AT + 1),
        ..message(MessageType::MsgReadIndexResp)
    };
    fixture.core.input(Input::Message(Box::new(response)));
    fixture.settle();
    assert_eq!(
        lost(&fixture),
        0,
        "before the entry after the snapshot is applied"
    );
    let append = Message {
        log_term: Some(2),
        index: Some(STATE_AT),
        commit: Some(STATE_AT + 1),
        entries: vec![put_entry(STATE_AT + 1, later, "behind")],
        ..message(MessageType::MsgApp)
    };
    fixture.core.input(Input::Message(Box::new(append)));
    fixture.settle();
    let ids: Vec<u64> = fixture.replies.keys().copied().collect();
    assert_eq!((ids, lost(&fixture)), (vec![later], 1));
    let position = |start: &str| fixture.trace.iter().position(|line| line.starts_with(start));
    assert!(position("Reply") < position("AnswersLost"));
}

#[test]
fn without_a_leader_who_waits_is_told_in_the_end() {
    let mut fixture = follower();
    let overtaken = fixture.put("overtaken", "1");
    fixture.settle();
    let state = state(&fixture, overtaken);
    fixture.core.input(state);
    fixture.settle();
    for _ in 0..2 * config().request_timeout_ticks {
        fixture.core.input(Input::Tick);
        fixture.settle();
    }
    assert_eq!((lost(&fixture), fixture.replies.len()), (1, 0));
}
