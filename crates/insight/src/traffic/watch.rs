//! Counts the bytes that a watch stream sends.

use std::sync::Arc;

use kvorum_mvcc::watch::EncodedWatchResponse;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

use super::{Counts, Traffic};

/// The field numbers of `WatchResponse.events`, `Event.kv` and `KeyValue.key`.
const PATH_TO_KEY: [u32; 3] = [11, 2, 1];

/// The client of one watch stream.
pub struct WatchMeter {
    /// Where the bytes are counted.
    pub traffic: Arc<Traffic>,
    /// The client's name in `top`.
    pub client: Vec<u8>,
}

impl WatchMeter {
    /// Counts a response under the key of its first event.
    pub fn count_response(&self, response: &EncodedWatchResponse) {
        if self.traffic.is_recording() {
            let parts = [&response.body[..], &response.head[..]];
            let key = parts
                .into_iter()
                .find_map(|part| PATH_TO_KEY.into_iter().try_fold(part, first_field));
            let key = response.deferred.as_ref().map(|it| it.first_key()).or(key);
            let client = |name: &mut Vec<u8>| name.extend_from_slice(&self.client);
            self.traffic.count(
                client,
                key.unwrap_or_default(),
                Counts::sent(response.encoded_len()),
            );
        }
    }
}

/// Finds a field without decoding the message, which may hold thousands of events.
fn first_field(mut message: &[u8], wanted: u32) -> Option<&[u8]> {
    loop {
        let (number, kind) = decode_key(&mut message).ok()?;
        if (number, kind) == (wanted, WireType::LengthDelimited) {
            let length = decode_varint(&mut message).ok()?;
            return message.get(..length as usize);
        }
        skip_field(kind, number, &mut message, DecodeContext::default()).ok()?;
    }
}
