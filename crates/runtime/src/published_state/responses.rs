//! Turns responses that may be large into replies.

use kvorum_member::apply::ApplyResponse;
use kvorum_transport::{REPLY_BYTES_MAX, ReplyBody, Status};

use super::PublishedState;
use crate::errors::stop_on_damage;

/// Larger responses are encoded while they are sent.
const EAGER_ENCODE_BYTES_MAX: usize = 1 << 20;

impl PublishedState {
    /// Encodes any response. This may take long only if it [has pending reads](ApplyResponse::has_pending_reads).
    ///
    /// # Errors
    ///
    /// The reply exceeds [`REPLY_BYTES_MAX`].
    pub fn finish_response(&self, response: ApplyResponse) -> Result<ReplyBody, Status> {
        let header = self.response_header(0);
        if !response.has_pending_reads()
            && let length @ ..=EAGER_ENCODE_BYTES_MAX = response.encoded_len(&header)
        {
            return Ok(ReplyBody::encode_in_arena(length, |out| {
                response.encode(&header, out);
            }));
        }
        let encoded = response.encode_lazily(&header);
        let (length, chunks) = encoded.unwrap_or_else(|damage| stop_on_damage(damage));
        if length > REPLY_BYTES_MAX {
            return Err(ReplyBody::too_large_error(length));
        }
        let chunks = chunks.map(|chunk| chunk.unwrap_or_else(|damage| stop_on_damage(damage)));
        Ok(ReplyBody::from_lazy_chunks(length, chunks))
    }
}
