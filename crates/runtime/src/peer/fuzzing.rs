//! The entry point for fuzzing peer streams.

use kvorum_proto::raftpb;

use super::wire::{Frame, RaftStreamDecoder, RaftStreamEncoder, StreamKind, WireError};

/// Encodes `messages` and a link heartbeat as a valid Raft stream of each kind.
#[must_use]
pub fn encode_valid_raft_streams(messages: &[raftpb::Message]) -> Vec<Vec<u8>> {
    let encode = |kind: StreamKind| {
        let (mut encoder, mut bytes) = (RaftStreamEncoder::new(kind), Vec::new());
        for message in messages.iter().filter(|message| kind.can_carry(message)) {
            encoder.encode_message(message, &mut bytes);
        }
        encoder.encode_link_heartbeat(&mut bytes);
        bytes
    };
    StreamKind::ALL.map(encode).into()
}

/// Reads any bytes as both kinds of Raft stream, and returns whether they held a message.
///
/// # Panics
/// When the frames or the error depend on how the bytes are split.
pub fn fuzz_stream_decoder(bytes: &[u8]) -> bool {
    let mut has_message = false;
    for kind in StreamKind::ALL {
        let whole = decode_in_chunks(kind, bytes, usize::MAX);
        assert_eq!(whole, decode_in_chunks(kind, bytes, 5));
        has_message |= whole.0.iter().any(|frame| *frame != Frame::Heartbeat);
    }
    has_message
}

fn decode_in_chunks(
    kind: StreamKind,
    bytes: &[u8],
    chunk_bytes: usize,
) -> (Vec<Frame>, Result<(), WireError>) {
    let mut decoder = RaftStreamDecoder::new(kind, 1, 2);
    let mut frames = Vec::new();
    let end = bytes.chunks(chunk_bytes).try_for_each(|chunk| {
        decoder.push(chunk);
        while let Some(frame) = decoder.next_frame()? {
            frames.push(frame);
        }
        Ok(())
    });
    (frames, end)
}
