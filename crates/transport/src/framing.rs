//! gRPC messages inside HTTP/2 data: one flag byte, four bytes of length, the message.

use bytes::{Buf, Bytes, BytesMut};

use super::body::PREFIX_BYTES;
use super::{Code, Status};
use crate::{arena, gzip};

/// The message buffer grows to at most this multiple of the bytes received. That avoids most reallocations
/// for large messages without trusting the length prefix.
const GROWTH_FACTOR: usize = 16;

/// Splits the data of one call into gRPC messages.
#[derive(Debug)]
pub(super) struct MessageDecoder {
    /// Largest message accepted, in bytes.
    message_bytes_max: usize,
    /// The call's `grpc-encoding` header is gzip.
    uses_gzip: bool,
    /// Received bytes that are not decoded yet.
    buffer: BytesMut,
}

impl MessageDecoder {
    pub(super) fn new(message_bytes_max: usize, uses_gzip: bool) -> Self {
        Self {
            uses_gzip,
            message_bytes_max,
            buffer: BytesMut::new(),
        }
    }

    /// Fast path: returns the message if `data` is exactly one uncompressed message.
    pub(super) fn decode_single_message(data: &[u8], message_bytes_max: usize) -> Option<Bytes> {
        let (prefix, message) = data.split_first_chunk::<PREFIX_BYTES>()?;
        let length = parse_message_length(*prefix, message_bytes_max, false).ok()?;
        (length == message.len()).then(|| arena::copy(message))
    }

    pub(super) fn push(&mut self, data: &[u8]) {
        let needed = self.buffer.len() + data.len();
        if needed > self.buffer.capacity() {
            let start = if self.buffer.is_empty() {
                data
            } else {
                &self.buffer
            };
            let length = start.first_chunk().and_then(|it| self.length_in(*it).ok());
            let whole = PREFIX_BYTES + length.unwrap_or(0);
            let wanted = whole.clamp(needed, needed.saturating_mul(GROWTH_FACTOR));
            self.buffer.reserve(wanted - self.buffer.len());
        }
        self.buffer.extend_from_slice(data);
    }

    /// Like [`MessageDecoder::push`], but allocates nothing for the rest of the message.
    pub(super) fn push_without_reserving(&mut self, data: &[u8]) {
        self.buffer.extend_from_slice(data);
    }

    /// The length of the next message, if its prefix has arrived and is valid.
    pub(super) fn announced_length(&self) -> Option<usize> {
        self.length_in(*self.buffer.first_chunk()?).ok()
    }

    fn length_in(&self, prefix: [u8; PREFIX_BYTES]) -> Result<usize, Status> {
        parse_message_length(prefix, self.message_bytes_max, self.uses_gzip)
    }

    /// Whether the next message has arrived completely.
    pub(super) fn has_message(&self) -> bool {
        self.announced_length()
            .is_some_and(|length| self.buffer.len() >= PREFIX_BYTES + length)
    }

    /// Returns the next message, or `None` if more data is needed.
    ///
    /// # Errors
    /// The message is too large, fails to decompress or is not gRPC. The caller must end the call.
    pub(super) fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let data = &self.buffer;
        let Some((prefix, _)) = data.split_first_chunk::<PREFIX_BYTES>() else {
            return Ok(None);
        };
        let length = self.length_in(*prefix)?;
        let is_compressed = prefix[0] != 0;
        if data.len() - PREFIX_BYTES < length {
            return Ok(None);
        }
        self.buffer.advance(PREFIX_BYTES);
        let message = self.buffer.split_to(length).freeze();
        if is_compressed {
            return gzip::decompress(&message, self.message_bytes_max).map(Some);
        }
        Ok(Some(message))
    }

    /// Whether part of a gRPC message is buffered. An incomplete prefix does not count: etcd treats it as a
    /// normal end of stream.
    /// Source: grpc-go v1.82.1 `rpc_util.go`, `recvMsg`.
    pub(super) fn has_partial_message(&self) -> bool {
        self.buffer.len() >= PREFIX_BYTES
    }
}

/// Validates a gRPC message prefix and returns the message length.
/// Source: grpc-go `rpc_util.go`, `recvMsg` and `checkRecvPayload`.
fn parse_message_length(
    prefix: [u8; PREFIX_BYTES],
    message_bytes_max: usize,
    uses_gzip: bool,
) -> Result<usize, Status> {
    let [flag, length @ ..] = prefix;
    let length = u32::from_be_bytes(length) as usize;
    if length > message_bytes_max {
        let text =
            format!("grpc: received message larger than max ({length} vs. {message_bytes_max})");
        return Err(Status::new(Code::ResourceExhausted, text));
    }
    match flag {
        0 => Ok(length),
        1 if uses_gzip => Ok(length),
        1 => Err(Status::new(
            Code::Internal,
            "grpc: compressed flag set with identity or empty encoding",
        )),
        other => Err(Status::new(
            Code::Internal,
            format!("grpc: received unexpected payload format {other}"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::MessageDecoder;

    /// Feeds `data` to the gRPC message decoder in chunks of every size; the result must always be the same.
    fn assert_decodes_to(data: &[u8], expected: &[&str], end: Result<bool, &str>) {
        for size in 1..=data.len() {
            let mut decoder = MessageDecoder::new(10, false);
            let mut messages = Vec::new();
            let mut failure = None;
            for chunk in data.chunks(size) {
                decoder.push(chunk);
                loop {
                    match decoder.next() {
                        Ok(Some(message)) => messages.push(message),
                        Ok(None) => break,
                        Err(status) => {
                            failure = Some(status.message().to_owned());
                            break;
                        }
                    }
                }
                if failure.is_some() {
                    break;
                }
            }
            assert_eq!(messages, expected, "chunks of {size}");
            match end {
                Ok(is_partial) => assert_eq!(
                    (failure, decoder.has_partial_message()),
                    (None, is_partial),
                    "chunks of {size}"
                ),
                Err(text) => assert_eq!(failure.as_deref(), Some(text), "chunks of {size}"),
            }
        }
    }

    #[test]
    fn grpc_message_decoding_is_independent_of_chunk_size() {
        assert_decodes_to(b"\0\0\0\0\x03foo", &["foo"], Ok(false));
        assert_decodes_to(b"\0\0\0\0\0\0\0\0\0\0", &["", ""], Ok(false));
        assert_decodes_to(
            b"\0\0\0\0\x0a0123456789\0\0\0\0\x01x",
            &["0123456789", "x"],
            Ok(false),
        );
        assert_decodes_to(b"\0\0\0\0\x03foo\0\0\0", &["foo"], Ok(false));
        assert_decodes_to(b"\0\0\0\0", &[], Ok(false));
        assert_decodes_to(b"\0\0\0\0\x01", &[], Ok(true));
        assert_decodes_to(b"\0\0\0\0\x05fo", &[], Ok(true));
    }

    /// Each reallocation copies the whole buffer, used or not.
    #[test]
    fn large_message_reallocates_the_buffer_once() {
        let length = 1_500_000_u32;
        let data = [&[0][..], &length.to_be_bytes(), &vec![7; length as usize]].concat();
        let mut decoder = MessageDecoder::new(data.len(), false);
        let mut capacities = Vec::new();
        for frame in data.chunks(16_384) {
            assert_eq!(decoder.next().unwrap(), None);
            decoder.push(frame);
            capacities.push(decoder.buffer.capacity());
        }
        capacities.dedup();
        assert_eq!(capacities, [16 * 16_384, data.len()]);
    }

    #[test]
    fn decoder_fast_path_accepts_exactly_one_uncompressed_message() {
        let cases: &[(&[u8], Option<&[u8]>)] = &[
            (b"\0\0\0\0\x03foo", Some(b"foo")),
            (b"\0\0\0\0\0", Some(b"")),
            (b"\0\0\0\0\x03fo", None),
            (b"\0\0\0\0\x03fooo", None),
            (b"\x01\0\0\0\x03foo", None),
            (b"\0\0\0\0\x0b0123456789a", None),
            (b"\0\0", None),
        ];
        for (data, expected) in cases {
            assert_eq!(
                MessageDecoder::decode_single_message(data, 10).as_deref(),
                *expected
            );
        }
    }

    #[test]
    fn invalid_length_prefix_is_rejected_immediately() {
        let cases: &[(&[u8], &str)] = &[
            (
                b"\0\0\0\0\x0b",
                "grpc: received message larger than max (11 vs. 10)",
            ),
            (
                b"\0\xff\xff\xff\xff",
                "grpc: received message larger than max (4294967295 vs. 10)",
            ),
            (
                b"\x01\0\0\0\x01x",
                "grpc: compressed flag set with identity or empty encoding",
            ),
            (
                b"\x02\0\0\0\x01x",
                "grpc: received unexpected payload format 2",
            ),
        ];
        for (data, text) in cases {
            assert_decodes_to(data, &[], Err(text));
        }
    }
}
