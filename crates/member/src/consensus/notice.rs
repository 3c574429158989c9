//! Messages between members that Raft has no type for.
//!
//! A notice travels as a rejected pre-vote without a term. etcd and older releases ignore it, and do not take it for a sign
//! of life, which would make them send snapshots. A pre-candidate would count it if it came from a voter, so voters send
//! notices only to the leader or to a learner.

use bytes::Bytes;
use kvorum_proto::ids::{MemberId, Term};
use raft::eraftpb::{Message, MessageType};

/// The context of a replica's announcements and append responses.
pub(super) const REPLICA_MARK: &[u8] = b"replica";
const CONFIRMATION_MARK: &[u8] = b"replica confirmed";
const PRIORITY_MARK: &[u8] = b"leader priority";
const REACHED_MARK: &[u8] = b"reached";

#[derive(Clone, Copy, Debug)]
pub(super) enum Notice {
    /// The sender is a replica.
    Announcement,
    /// The sender leads this term, and no longer skips the read index in it.
    Confirmation(Term),
    /// The sender's present priority as a leader.
    Priority(u64),
    /// This member has answered the sender's link probe.
    Reached(MemberId),
}

impl Notice {
    pub(super) fn to_message(self, from: MemberId, to: MemberId) -> Message {
        let (mark, index) = match self {
            Self::Announcement => (REPLICA_MARK, 0),
            Self::Confirmation(term) => (CONFIRMATION_MARK, term.0),
            Self::Priority(priority) => (PRIORITY_MARK, priority),
            Self::Reached(member) => (REACHED_MARK, member.0),
        };
        Message {
            msg_type: MessageType::MsgRequestPreVoteResponse,
            from: from.0,
            to: to.0,
            reject: true,
            index,
            context: Bytes::from_static(mark),
            ..Message::default()
        }
    }

    pub(super) fn from_message(message: &Message) -> Option<Self> {
        if message.msg_type != MessageType::MsgRequestPreVoteResponse {
            return None;
        }
        match &message.context[..] {
            REPLICA_MARK => Some(Self::Announcement),
            CONFIRMATION_MARK => Some(Self::Confirmation(Term(message.index))),
            PRIORITY_MARK => Some(Self::Priority(message.index)),
            REACHED_MARK => Some(Self::Reached(MemberId(message.index))),
            _ => None,
        }
    }
}
