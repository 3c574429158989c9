//! The two framings of raft messages on a stream.
//!
//! *Messages*: an 8-byte big-endian length, then a `raftpb.Message`. A MsgHeartbeat with sender and recipient
//! 0 is a link heartbeat, not a Raft message.
//!
//! *Appends* (msgapp v2): one byte says what follows.
//!
//! | byte | what follows |
//! |---|---|
//! | 0 | nothing (link heartbeat) |
//! | 1 | the number of entries, each entry with its length, the commit index; all numbers 8 bytes, big-endian |
//! | 2 | a length of 8 bytes and a whole `raftpb.Message` |
//!
//! Type 1 omits the index and term: the append continues where the previous one ended, in the same term.
//! Writer and reader each track that position, so a stream starts with type 2.
//!
//! Source: etcd v3.7.1 `server/etcdserver/api/rafthttp/message_codec.go`, `msgappv2_codec.go`.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kvorum_proto::raftpb;
use prost::Message as _;

/// Size limit for a Raft message or log entry.
/// Source: etcd v3.7.1 `rafthttp/message_codec.go`, `readBytesLimit`.
pub(super) const MESSAGE_BYTES_MAX: u64 = 512 * 1024 * 1024;

/// Sanity limit on the entry count of one append.
const ENTRIES_MAX: u64 = 1024 * 1024;

const LENGTH_BYTES: usize = 8;

const LINK_HEARTBEAT: u8 = 0;
const ENTRIES: u8 = 1;
const FULL_MESSAGE: u8 = 2;

/// Which Raft messages a peer stream carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StreamKind {
    /// The leader's appends, in the compact encoding.
    Appends,
    /// Raft messages of any type.
    Messages,
}

impl StreamKind {
    pub(super) const ALL: [Self; 2] = [Self::Appends, Self::Messages];

    /// The Raft stream's HTTP path, without the trailing member id.
    pub(super) fn path(self) -> &'static str {
        match self {
            Self::Appends => "/raft/stream/msgapp",
            Self::Messages => "/raft/stream/message",
        }
    }

    /// The stream's name in etcd's logs.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Appends => "stream MsgApp v2",
            Self::Messages => "stream Message",
        }
    }

    pub(super) fn can_carry(self, message: &raftpb::Message) -> bool {
        match self {
            Self::Appends => has_message_type(message, raftpb::MessageType::MsgApp),
            Self::Messages => true,
        }
    }
}

pub(super) fn has_message_type(message: &raftpb::Message, kind: raftpb::MessageType) -> bool {
    message.r#type.unwrap_or_default() == kind as i32
}

/// The log position at which the stream's previous append message ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct LastAppendPosition {
    index: u64,
    term: u64,
    /// The stamp of the sender's history, which compact appends omit too.
    vote: Option<u64>,
}

impl LastAppendPosition {
    fn advance_past(&mut self, message: &raftpb::Message) {
        (self.term, self.vote) = (message.term(), message.vote);
        self.index = message
            .entries
            .last()
            .map_or(message.index(), raftpb::Entry::index);
    }
}

#[derive(Debug)]
pub(super) struct RaftStreamEncoder {
    kind: StreamKind,
    position: LastAppendPosition,
}

impl RaftStreamEncoder {
    pub(super) fn new(kind: StreamKind) -> Self {
        Self {
            kind,
            position: LastAppendPosition::default(),
        }
    }

    /// The stream's kind must be able to carry `message`.
    pub(super) fn encode_message(&mut self, message: &raftpb::Message, out: &mut Vec<u8>) {
        if self.kind == StreamKind::Messages {
            return encode_length_prefixed(message, out);
        }
        // The short form has no position, term or history of its own, so the reader's values must all be right for this
        // message.
        let continues = self.position.index == message.index()
            && self.position.term == message.log_term()
            && message.log_term() == message.term()
            && self.position.vote == message.vote;
        if !continues {
            out.put_u8(FULL_MESSAGE);
            encode_length_prefixed(message, out);
            return self.position.advance_past(message);
        }
        out.reserve(message.encoded_len() + LENGTH_BYTES * (message.entries.len() + 2));
        out.put_u8(ENTRIES);
        out.put_u64(message.entries.len() as u64);
        for entry in &message.entries {
            out.put_u64(entry.encoded_len() as u64);
            entry.encode_raw(out);
        }
        out.put_u64(message.commit());
        self.position.index += message.entries.len() as u64;
    }

    pub(super) fn encode_link_heartbeat(&self, out: &mut Vec<u8>) {
        match self.kind {
            StreamKind::Appends => out.put_u8(LINK_HEARTBEAT),
            StreamKind::Messages => encode_length_prefixed(
                &raftpb::Message {
                    r#type: Some(raftpb::MessageType::MsgHeartbeat as i32),
                    ..raftpb::Message::default()
                },
                out,
            ),
        }
    }
}

fn encode_length_prefixed(message: &raftpb::Message, out: &mut Vec<u8>) {
    let length = message.encoded_len();
    out.reserve(LENGTH_BYTES + length);
    out.put_u64(length as u64);
    message.encode_raw(out);
}

/// Unrecoverable stream decoding errors.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum WireError {
    #[error("Raft stream frame of {0} bytes exceeds the limit of {MESSAGE_BYTES_MAX}")]
    TooLong(u64),
    #[error("Raft append of {0} entries exceeds the limit of {ENTRIES_MAX}")]
    TooManyEntries(u64),
    #[error("unknown frame type {0} in Raft stream")]
    UnknownFrameType(u8),
    #[error("cannot decode Raft stream frame: {0}")]
    Malformed(String),
}

impl From<prost::DecodeError> for WireError {
    fn from(error: prost::DecodeError) -> Self {
        Self::Malformed(error.to_string())
    }
}

#[derive(Debug, PartialEq)]
pub(super) enum Frame {
    /// A link heartbeat, which is not passed to Raft.
    Heartbeat,
    Message(Box<raftpb::Message>),
}

/// Incrementally decodes one Raft stream into frames.
#[derive(Debug)]
pub(super) struct RaftStreamDecoder {
    kind: StreamKind,
    position: LastAppendPosition,
    /// Sender and recipient, which compact appends omit.
    from: u64,
    to: u64,
    buffer: BytesMut,
}

impl RaftStreamDecoder {
    pub(super) fn new(kind: StreamKind, from: u64, to: u64) -> Self {
        Self {
            kind,
            position: LastAppendPosition::default(),
            from,
            to,
            buffer: BytesMut::new(),
        }
    }

    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Decodes the next frame, or returns `None` if more bytes are needed.
    ///
    /// # Errors
    /// See [`WireError`]. The stream is unusable afterwards.
    pub(super) fn next_frame(&mut self) -> Result<Option<Frame>, WireError> {
        match self.kind {
            StreamKind::Messages => self.decode_full_message(0),
            StreamKind::Appends => match self.buffer.first() {
                None => Ok(None),
                Some(&LINK_HEARTBEAT) => {
                    self.buffer.advance(1);
                    Ok(Some(Frame::Heartbeat))
                }
                Some(&FULL_MESSAGE) => {
                    let frame = self.decode_full_message(1)?;
                    if let Some(Frame::Message(message)) = &frame {
                        self.position.advance_past(message);
                    }
                    Ok(frame)
                }
                Some(&ENTRIES) => self.decode_compact_append(),
                Some(&kind) => Err(WireError::UnknownFrameType(kind)),
            },
        }
    }

    /// Decodes a length-prefixed message at offset `skip`.
    fn decode_full_message(&mut self, skip: usize) -> Result<Option<Frame>, WireError> {
        let Some(end) = length_prefixed_block_end(&self.buffer, skip)? else {
            return Ok(None);
        };
        let mut block = self.buffer.split_to(end).freeze();
        block.advance(skip + LENGTH_BYTES);
        let message = raftpb::Message::decode(block)?;
        // No member has the ID 0, so this cannot be a heartbeat of Raft.
        let is_heartbeat = has_message_type(&message, raftpb::MessageType::MsgHeartbeat)
            && message.from() == 0
            && message.to() == 0;
        let frame = if is_heartbeat {
            Frame::Heartbeat
        } else {
            Frame::Message(Box::new(message))
        };
        Ok(Some(frame))
    }

    fn decode_compact_append(&mut self) -> Result<Option<Frame>, WireError> {
        let Some(count) = read_u64_be(&self.buffer, 1) else {
            return Ok(None);
        };
        if count > ENTRIES_MAX {
            return Err(WireError::TooManyEntries(count));
        }
        // The count comes from the peer, so no more is allocated than the bytes that have arrived can hold.
        let mut ends = Vec::with_capacity((count as usize).min(self.buffer.len() / LENGTH_BYTES));
        let mut end = 1 + LENGTH_BYTES;
        for _ in 0..count {
            let Some(next) = length_prefixed_block_end(&self.buffer, end)? else {
                // Nothing is consumed until the whole frame has arrived, so the next call starts again at its
                // beginning.
                return Ok(None);
            };
            ends.push((end + LENGTH_BYTES, next));
            end = next;
        }
        let Some(commit) = read_u64_be(&self.buffer, end) else {
            return Ok(None);
        };
        let frame: Bytes = self.buffer.split_to(end + LENGTH_BYTES).freeze();
        let mut entries = Vec::with_capacity(ends.len());
        for (start, end) in ends {
            entries.push(raftpb::Entry::decode(frame.slice(start..end))?);
        }
        let message = raftpb::Message {
            r#type: Some(raftpb::MessageType::MsgApp as i32),
            from: Some(self.from),
            to: Some(self.to),
            term: Some(self.position.term),
            log_term: Some(self.position.term),
            index: Some(self.position.index),
            commit: Some(commit),
            vote: self.position.vote,
            entries,
            ..raftpb::Message::default()
        };
        self.position.index = self.position.index.saturating_add(count);
        Ok(Some(Frame::Message(Box::new(message))))
    }
}

/// Returns the end offset of a length-prefixed block, or `None` if the block is incomplete.
fn length_prefixed_block_end(buffer: &[u8], start: usize) -> Result<Option<usize>, WireError> {
    let Some(length) = read_u64_be(buffer, start) else {
        return Ok(None);
    };
    if length > MESSAGE_BYTES_MAX {
        return Err(WireError::TooLong(length));
    }
    let end = start + LENGTH_BYTES + length as usize;
    Ok((end <= buffer.len()).then_some(end))
}

fn read_u64_be(buffer: &[u8], start: usize) -> Option<u64> {
    let bytes = buffer.get(start..start + LENGTH_BYTES)?;
    Some(u64::from_be_bytes(bytes.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use kvorum_proto::raftpb;

    use super::{Frame, RaftStreamDecoder, RaftStreamEncoder, StreamKind, WireError};

    fn entry(index: u64, term: u64, data: &'static [u8]) -> raftpb::Entry {
        raftpb::Entry {
            r#type: Some(0),
            term: Some(term),
            index: Some(index),
            data: Some(data.into()),
        }
    }

    fn append_message(index: u64, log_term: u64, entries: Vec<raftpb::Entry>) -> raftpb::Message {
        raftpb::Message {
            r#type: Some(raftpb::MessageType::MsgApp as i32),
            from: Some(1),
            to: Some(2),
            term: Some(5),
            log_term: Some(log_term),
            index: Some(index),
            commit: Some(index),
            entries,
            ..raftpb::Message::default()
        }
    }

    /// Encodes the messages and decodes them byte by byte. Also returns the encoded size.
    fn round_trip(kind: StreamKind, messages: &[raftpb::Message]) -> (Vec<raftpb::Message>, usize) {
        let (mut encoder, mut decoder) = (
            RaftStreamEncoder::new(kind),
            RaftStreamDecoder::new(kind, 1, 2),
        );
        let mut bytes = Vec::new();
        for message in messages {
            encoder.encode_link_heartbeat(&mut bytes);
            encoder.encode_message(message, &mut bytes);
        }
        let mut decoded = Vec::new();
        for byte in &bytes {
            decoder.push(&[*byte]);
            while let Some(frame) = decoder.next_frame().expect("valid stream") {
                if let Frame::Message(message) = frame {
                    decoded.push(*message);
                }
            }
        }
        (decoded, bytes.len())
    }

    #[test]
    fn raft_messages_round_trip_through_stream_encoding() {
        let vote = raftpb::Message {
            r#type: Some(raftpb::MessageType::MsgVote as i32),
            from: Some(1),
            to: Some(2),
            ..raftpb::Message::default()
        };
        let messages = [vote, append_message(3, 4, vec![entry(4, 5, b"a")])];
        assert_eq!(round_trip(StreamKind::Messages, &messages).0, messages);
    }

    #[test]
    fn consecutive_appends_use_compact_encoding() {
        let messages = [
            append_message(3, 4, vec![entry(4, 5, b"a"), entry(5, 5, b"b")]),
            append_message(5, 5, vec![entry(6, 5, b"c")]),
            append_message(6, 5, vec![]),
            append_message(6, 5, vec![entry(7, 5, b"d")]),
            append_message(3, 4, vec![]),
        ];
        for count in 1..=messages.len() {
            let (decoded, _) = round_trip(StreamKind::Appends, &messages[..count]);
            let expected: Vec<_> = messages[..count]
                .iter()
                .map(|message| raftpb::Message {
                    reject: None,
                    ..message.clone()
                })
                .collect();
            assert_eq!(decoded, expected);
        }
        let (_, first) = round_trip(StreamKind::Appends, &messages[..1]);
        let (_, both) = round_trip(StreamKind::Appends, &messages[..2]);
        assert!(both - first < first, "second append should be shorter");
    }

    #[test]
    fn compact_appends_keep_the_stamp_of_the_history() {
        let stamps = [None, Some(7), Some(7), Some(8), None];
        let append = |(index, vote)| raftpb::Message {
            vote,
            ..append_message(index, 5, vec![entry(index + 1, 5, b"a")])
        };
        let messages: Vec<_> = (3..).zip(stamps).map(append).collect();
        let (decoded, _) = round_trip(StreamKind::Appends, &messages);
        assert_eq!(Vec::from_iter(decoded.iter().map(|it| it.vote)), stamps);
    }

    #[test]
    fn malformed_raft_stream_frames_are_decode_errors() {
        let cases: [(StreamKind, &[u8], WireError); 4] = [
            (
                StreamKind::Messages,
                &[0xff; 8],
                WireError::TooLong(u64::MAX),
            ),
            (StreamKind::Appends, &[7], WireError::UnknownFrameType(7)),
            (
                StreamKind::Appends,
                &[1, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
                WireError::TooManyEntries(u64::MAX),
            ),
            (
                StreamKind::Appends,
                &[2, 0xff, 0, 0, 0, 0, 0, 0, 0],
                WireError::TooLong(0xff << 56),
            ),
        ];
        for (kind, bytes, error) in cases {
            let mut decoder = RaftStreamDecoder::new(kind, 1, 2);
            decoder.push(bytes);
            assert_eq!(decoder.next_frame().unwrap_err(), error);
        }
        let mut decoder = RaftStreamDecoder::new(StreamKind::Messages, 1, 2);
        decoder.push(&[0, 0, 0, 0, 0, 0, 0, 2, 0xff, 0xff]);
        assert!(matches!(decoder.next_frame(), Err(WireError::Malformed(_))));
    }
}
