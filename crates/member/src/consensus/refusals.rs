//! Tells a follower which of its forwarded proposals an overloaded leader has refused.
//!
//! Raft has no message for this. Our followers list the request IDs of a `MsgProp` in its context, which
//! etcd ignores. The leader returns the refused ones in a `MsgReadIndexResp` with `reject` set, which Raft
//! never sends. Members that list no IDs get no such message. A proposal is never sent twice, so a refused one
//! is certain not to be applied.

use bytes::Bytes;
use kvorum_proto::ids::{MemberId, RequestId};
use raft::eraftpb::{Entry, Message, MessageType};

/// Who waits for a proposal.
#[derive(Clone, Copy, Debug)]
pub(super) enum Proposer {
    Local(RequestId),
    Follower(MemberId, RequestId),
}

impl Proposer {
    pub(super) const NOBODY: Self = Self::Local(RequestId(0));

    /// The ID of this member's waiting request, or 0.
    pub(super) fn local_id(self) -> RequestId {
        match self {
            Self::Local(id) => id,
            Self::Follower(..) => RequestId(0),
        }
    }
}

pub(super) fn encode_ids(ids: impl Iterator<Item = RequestId>) -> Bytes {
    ids.flat_map(|id| id.0.to_be_bytes()).collect()
}

pub(super) fn decode_ids(bytes: &[u8]) -> impl Iterator<Item = RequestId> {
    let (ids, _) = bytes.as_chunks();
    ids.iter().map(|id| RequestId(u64::from_be_bytes(*id)))
}

pub(super) fn refusal_message(from: MemberId, to: MemberId, ids: Vec<RequestId>) -> Message {
    Message {
        msg_type: MessageType::MsgReadIndexResp,
        from: from.0,
        to: to.0,
        reject: true,
        context: encode_ids(ids.into_iter()),
        // A message of this type is invalid without an entry.
        entries: vec![Entry::default()].into(),
        ..Message::default()
    }
}

pub(super) fn is_refusal(message: &Message) -> bool {
    message.msg_type == MessageType::MsgReadIndexResp && message.reject
}
