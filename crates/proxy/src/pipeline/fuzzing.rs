//! The entry point for the fuzzer. It opens no socket.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use kvorum_transport::Status;

use super::session::{CallOutcome, ClientSession};

/// The number of open calls. They have the streams 1, 3 and 5.
const CALLS: usize = 3;
/// Limit for responses, small enough for fuzz inputs to reach.
const RESPONSE_BYTES_MAX: usize = 256;

#[derive(Debug, PartialEq)]
struct SessionResult {
    /// The finished calls by stream ID; `None` for a call that was not executed.
    responses: BTreeMap<u32, Option<Result<Bytes, Status>>>,
    has_failed: bool,
}

/// Reads any bytes as a member's HTTP/2 frames, and returns whether they finished a call.
///
/// # Panics
/// If a call is lost or finishes twice, a response exceeds the limit, or the result depends on how the bytes are
/// split.
pub fn fuzz_member_responses(bytes: &[u8]) -> bool {
    let whole = receive_in_chunks(bytes, usize::MAX);
    assert_eq!(whole, receive_in_chunks(bytes, 5));
    !whole.responses.is_empty()
}

fn receive_in_chunks(bytes: &[u8], chunk_bytes: usize) -> SessionResult {
    let mut session = ClientSession::<u32>::new(RESPONSE_BYTES_MAX);
    for _ in 0..CALLS {
        let stream = session.write_request(b"request", |_| {});
        session.register_open_call(stream, stream);
    }
    let mut input = BytesMut::new();
    let received = bytes.chunks(chunk_bytes).try_for_each(|chunk| {
        input.extend_from_slice(chunk);
        session.receive_frames(&mut input)
    });
    let mut responses = BTreeMap::new();
    for (stream, outcome) in session.finished.drain(..) {
        let response = match outcome {
            CallOutcome::Answered(response) => Some(response),
            CallOutcome::NotExecuted => None,
        };
        if let Some(Ok(message)) = &response {
            assert!(
                message.len() <= RESPONSE_BYTES_MAX,
                "a response must stay within the limit"
            );
        }
        let earlier = responses.insert(stream, response);
        assert_eq!(earlier, None, "a call must finish only once");
    }
    assert_eq!(
        responses.len() + session.into_open_calls().count(),
        CALLS,
        "every call must be finished or still open"
    );
    SessionResult {
        responses,
        has_failed: received.is_err(),
    }
}
