//! Tests a follower that receives a snapshot covering its own pending proposals.

use kvorum_proto::raftpb::{Message, MessageType, Snapshot};

use super::force_new_cluster::{
    LEADER, follower_with_uncommitted_entry, put_entry, three_initial_members,
};
use super::*;
use crate::backend::BackendExport;

const SNAPSHOT_INDEX: u64 = 8;

fn leader_message(kind: MessageType) -> Message {
    Message {
        r#type: Some(kind as i32),
        to: Some(MEMBER.0),
        from: Some(LEADER),
        term: Some(2),
        ..Message::default()
    }
}

/// The snapshot holds all of the follower's entries, plus the put with the ID `request`.
fn snapshot_containing_request(fixture: &CoreFixture, request: u64) -> CoreInput {
    let (mut entries, _) = consensus::initial_entries(&three_initial_members());
    let puts = ["a", "b", "c"].into_iter().zip(4..);
    entries.extend(puts.map(|(key, index)| put_entry(index, 77 + index, key)));
    entries.push(put_entry(7, request, "overtaken"));
    entries.push(put_entry(SNAPSHOT_INDEX, 85, "d"));
    let mut state = Apply::new(fixture.core.applied_state().local_identity());
    state.input(apply::ApplyInput::Committed(entries));
    while state.take_effect().is_some() {}
    let metadata = BackendExport::new(&state).snapshot_metadata();
    let received = checkpoint::persist_snapshot(&fixture.state, &mut state);
    assert!(
        received.expect("the disk works"),
        "the snapshot is newer than the checkpoint"
    );
    let snapshot = Snapshot {
        data: None,
        metadata: Some(metadata),
    };
    CoreInput::Snapshot {
        message: Box::new(Message {
            snapshot: Some(snapshot),
            ..leader_message(MessageType::MsgSnap)
        }),
        state: Box::new(state),
    }
}

fn count_lost_reply_notices(fixture: &CoreFixture) -> usize {
    let lines = fixture.trace.iter();
    lines.filter(|line| *line == "RepliesLost").count()
}

#[test]
fn replies_skipped_by_snapshot_are_reported_after_catchup() {
    let mut fixture = follower_with_uncommitted_entry();
    let (covered, later) = (fixture.put("overtaken", "1"), fixture.put("behind", "1"));
    fixture.run_until_idle();
    let state = snapshot_containing_request(&fixture, covered);
    fixture.core.input(state);
    fixture.run_until_idle();
    assert_eq!(
        fixture.core.applied_state().applied_index(),
        LogIndex(SNAPSHOT_INDEX)
    );
    assert!(
        fixture.value("overtaken").is_some(),
        "the snapshot contains the put"
    );
    assert_eq!(
        (count_lost_reply_notices(&fixture), fixture.replies.len()),
        (0, 0),
        "too early"
    );

    // The leader has committed one entry beyond the snapshot.
    let is_read_index = |it: &&Message| it.r#type() == MessageType::MsgReadIndex;
    let request = fixture
        .sent
        .iter()
        .find(is_read_index)
        .expect("a read index request was sent");
    let response = Message {
        entries: request.entries.clone(),
        index: Some(SNAPSHOT_INDEX + 1),
        ..leader_message(MessageType::MsgReadIndexResp)
    };
    fixture.core.input(CoreInput::Message(Box::new(response)));
    fixture.run_until_idle();
    assert_eq!(
        count_lost_reply_notices(&fixture),
        0,
        "before the entry after the snapshot is applied"
    );
    let append = Message {
        log_term: Some(2),
        index: Some(SNAPSHOT_INDEX),
        commit: Some(SNAPSHOT_INDEX + 1),
        entries: vec![put_entry(SNAPSHOT_INDEX + 1, later, "behind")],
        ..leader_message(MessageType::MsgApp)
    };
    fixture.core.input(CoreInput::Message(Box::new(append)));
    fixture.run_until_idle();
    let ids: Vec<u64> = fixture.replies.keys().copied().collect();
    assert_eq!((ids, count_lost_reply_notices(&fixture)), (vec![later], 1));
    let position = |start: &str| {
        fixture
            .trace
            .iter()
            .position(|line| line.starts_with(start))
    };
    assert!(position("Reply") < position("RepliesLost"));
}

#[test]
fn replies_skipped_by_snapshot_are_reported_on_leaderless_timeout() {
    let mut fixture = follower_with_uncommitted_entry();
    let overtaken = fixture.put("overtaken", "1");
    fixture.run_until_idle();
    let state = snapshot_containing_request(&fixture, overtaken);
    fixture.core.input(state);
    fixture.run_until_idle();
    for _ in 0..2 * config().request_timeout_ticks {
        fixture.core.input(CoreInput::Tick);
        fixture.run_until_idle();
    }
    assert_eq!(
        (count_lost_reply_notices(&fixture), fixture.replies.len()),
        (1, 0)
    );
}
