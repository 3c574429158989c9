//! The entry points for fuzzing peer streams and the texts of the other peer routes.

use kvorum_member::cluster::{Version, parse_downgrade_target};
use kvorum_member::consensus::fuzzing::fuzz_message;
use kvorum_proto::raftpb;

use super::wire::{Frame, RaftStreamDecoder, RaftStreamEncoder, StreamKind, WireError};
use super::{digests, hashes};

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
        for frame in &whole.0 {
            if let Frame::Message(message) = frame {
                fuzz_message(message);
                has_message = true;
            }
        }
    }
    has_message
}

/// Reads any bytes as a digest query, a digest, a hash response and a version. Returns whether one was accepted.
///
/// # Panics
/// If a digest or a version does not survive a round trip.
pub fn fuzz_route_texts(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let digest = digests::decode_digest_json(bytes);
    if let Some(digest) = digest {
        let json = digests::encode_digest_json(digest);
        assert_eq!(digests::decode_digest_json(json.as_bytes()), Some(digest));
    }
    if let Ok(version) = text.parse::<Version>() {
        assert_eq!(version.to_string().parse::<Version>(), Ok(version));
    }
    digest.is_some()
        || digests::parse_digest_query(&text).is_some()
        || hashes::decode_hash_response(bytes, 0).is_some()
        || parse_downgrade_target(&text).is_ok()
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
