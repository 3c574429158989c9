//! Finds out whether two members reach each other, whatever server the other one runs.
//!
//! A *link probe* is a heartbeat of the founding term, in which no member leads. Every Raft server answers it with an
//! empty append response, to tell a deposed leader the current term, and neither logs nor changes anything. The probe's
//! context lists members that a Kvorum recipient should probe in turn.

use kvorum_proto::ids::MemberId;
use kvorum_proto::raftpb;
use raft::eraftpb::{Message, MessageType};

use super::FOUNDING_TERM;

const MARK: &[u8] = b"link probe";

/// Whether this is a link probe. It must be dropped unless each of the two members has connected to the other: Raft's
/// messages get by with one direction, but keep-alives and snapshots do not.
pub fn is_link_probe(message: &raftpb::Message) -> bool {
    message.r#type() == raftpb::MessageType::MsgHeartbeat
        && message.term() == FOUNDING_TERM
        && message.context().starts_with(MARK)
}

pub(super) fn probe(from: MemberId, to: MemberId, onward: &[MemberId]) -> Message {
    let ids = onward.iter().flat_map(|id| id.0.to_be_bytes());
    Message {
        msg_type: MessageType::MsgHeartbeat,
        from: from.0,
        to: to.0,
        term: FOUNDING_TERM,
        context: MARK.iter().copied().chain(ids).collect(),
        ..Message::default()
    }
}

/// Whether the recipient of `probe` should probe `member` in turn.
pub(super) fn lists(probe: &Message, member: MemberId) -> bool {
    let (ids, _) = probe.context[MARK.len()..].as_chunks();
    ids.contains(&member.0.to_be_bytes())
}

pub(super) fn is_response(message: &Message) -> bool {
    message.msg_type == MessageType::MsgAppendResponse && !message.reject && message.index == 0
}
