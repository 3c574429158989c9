//! An encoded reply message, ready to be written.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};

use super::{Code, Reservation, Status};
use crate::{arena, gzip};

/// Length of the prefix before each gRPC message: one flag byte, four bytes of big-endian length.
pub(super) const PREFIX_BYTES: usize = 5;

/// Largest reply, in bytes. Source: v3.7.1 `server/etcdserver/api/v3rpc/grpc.go`, `grpcSendMaxSize`.
pub const REPLY_BYTES_MAX: usize = i32::MAX as usize;

/// Messages up to this size are copied into one buffer with their prefix. Larger ones are sent without
/// copying.
const COPIED_BYTES_MAX: usize = 4 * 1024;

/// Sizes of replies that are compressed for clients that use gzip. Smaller ones gain little; larger ones would stall the
/// connection's thread and could not be encoded while they are sent.
const GZIPPED_BYTES: std::ops::RangeInclusive<usize> = 1024..=4 * 1024 * 1024;

/// One reply message with its gRPC prefix.
#[derive(Debug)]
pub struct ReplyBody {
    /// The gRPC length prefix, optionally followed by message bytes.
    head: Bytes,
    tail: Bytes,
    lazy_chunks: Option<LazyChunks>,
    head_in_arena: bool,
}

/// The part of a reply that is encoded chunk by chunk while it is sent.
pub(super) struct LazyChunks {
    remaining_bytes: usize,
    chunks: Box<dyn Iterator<Item = Bytes> + Send>,
    memory: Option<Arc<Reservation>>,
}

impl LazyChunks {
    pub(super) fn remaining_bytes(&self) -> usize {
        self.remaining_bytes
    }
}

impl Iterator for LazyChunks {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let chunk = self.chunks.next();
        let length = chunk.as_ref().map_or(0, Bytes::len);
        let matches_prefix =
            length <= self.remaining_bytes && (chunk.is_some() || self.remaining_bytes == 0);
        assert!(
            matches_prefix,
            "a reply's length must match its gRPC length prefix"
        );
        self.remaining_bytes -= length;
        chunk
    }
}

impl std::fmt::Debug for LazyChunks {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{} bytes not yet encoded", self.remaining_bytes)
    }
}

impl ReplyBody {
    /// Wraps bytes that are sent without the gRPC message prefix.
    pub(super) fn without_prefix(bytes: Bytes) -> Self {
        Self {
            head: bytes,
            tail: Bytes::new(),
            lazy_chunks: None,
            head_in_arena: false,
        }
    }

    /// Lets `write` encode the reply directly into a buffer with capacity for `size_hint` bytes.
    #[must_use]
    pub fn encode(size_hint: usize, write: impl FnOnce(&mut BytesMut)) -> Self {
        Self::encode_with_tail(size_hint, write, Bytes::new())
    }

    /// Like [`ReplyBody::encode`], but allocates small replies in the arena. Meant for unary calls. `write` must
    /// not use the arena.
    #[must_use]
    pub fn encode_in_arena(size_hint: usize, write: impl FnOnce(&mut BytesMut)) -> Self {
        let head = arena::allocate(PREFIX_BYTES + size_hint, |buffer| {
            write_with_prefix(buffer, write, 0);
        });
        Self {
            head_in_arena: true,
            ..Self::without_prefix(head)
        }
    }

    /// A reply that is encoded as the client reads it. The chunk lengths must add up to `bytes`.
    #[must_use]
    pub fn from_lazy_chunks(
        bytes: usize,
        chunks: impl Iterator<Item = Bytes> + Send + 'static,
    ) -> Self {
        let mut prefix = BytesMut::with_capacity(PREFIX_BYTES);
        prefix.put_u8(0);
        // Truncating the length to 32 bits is harmless: `check_reply_size_limit` rejects oversized replies.
        prefix.put_u32(bytes as u32);
        Self {
            lazy_chunks: Some(LazyChunks {
                remaining_bytes: bytes,
                chunks: Box::new(chunks),
                memory: None,
            }),
            ..Self::without_prefix(prefix.freeze())
        }
    }

    /// Like [`ReplyBody::from_message`], but allocates small replies in the arena.
    #[must_use]
    pub fn from_message_in_arena(message: &impl prost::Message) -> Self {
        Self::encode_in_arena(message.encoded_len(), |buffer| {
            // Encoding cannot fail: `BytesMut` grows as needed.
            let _ = message.encode(buffer);
        })
    }

    /// Encodes a protobuf message.
    #[must_use]
    pub fn from_message(message: &impl prost::Message) -> Self {
        Self::encode(message.encoded_len(), |buffer| {
            // Encoding cannot fail: `BytesMut` grows as needed.
            let _ = message.encode(buffer);
        })
    }

    /// Like [`ReplyBody::encode`], followed by the already encoded `tail`, which is not copied.
    #[must_use]
    pub fn encode_with_tail(
        size_hint: usize,
        write: impl FnOnce(&mut BytesMut),
        tail: Bytes,
    ) -> Self {
        let mut buffer = BytesMut::with_capacity(PREFIX_BYTES + size_hint);
        write_with_prefix(&mut buffer, write, tail.len());
        Self {
            tail,
            ..Self::without_prefix(buffer.freeze())
        }
    }

    /// Wraps an encoded message, which many calls may share.
    #[must_use]
    pub fn from_encoded(message: Bytes) -> Self {
        if message.len() <= COPIED_BYTES_MAX {
            return Self::encode(message.len(), |buffer| buffer.put_slice(&message));
        }
        Self::encode_with_tail(0, |_| {}, message)
    }

    /// Compresses the reply if that pays off. gRPC lets the sender decide for each message.
    #[cold]
    pub(super) fn gzipped(self) -> Self {
        if !GZIPPED_BYTES.contains(&self.wire_len()) {
            return self;
        }
        let message = self.into_message();
        let compressed = gzip::compress(&message);
        if compressed.len() >= message.len() {
            return Self::from_encoded(message);
        }
        let length = (compressed.len() as u32).to_be_bytes();
        Self::without_prefix([&[1][..], &length, &compressed].concat().into())
    }

    /// Refuses a reply that is too large to send.
    pub(super) fn check_reply_size_limit(&self) -> Result<(), Status> {
        let length = self.wire_len() - PREFIX_BYTES;
        if length <= REPLY_BYTES_MAX {
            return Ok(());
        }
        Err(Self::too_large_error(length))
    }

    /// The error for a reply of `length` bytes that exceeds [`REPLY_BYTES_MAX`].
    #[must_use]
    pub fn too_large_error(length: usize) -> Status {
        let text =
            format!("trying to send message larger than max ({length} vs. {REPLY_BYTES_MAX})");
        Status::new(Code::ResourceExhausted, text)
    }

    /// The reply's length in bytes, including the gRPC prefix.
    #[must_use]
    pub fn wire_len(&self) -> usize {
        self.head.len() + self.tail.len() + self.lazy_len()
    }

    /// The reply message without its gRPC prefix.
    #[must_use]
    pub fn into_message(mut self) -> Bytes {
        let front = self.head.split_off(PREFIX_BYTES);
        if let Some(rest) = self.lazy_chunks {
            let chunks = [front, self.tail].into_iter().chain(rest);
            return Bytes::from(chunks.collect::<Vec<_>>().concat());
        }
        if self.tail.is_empty() {
            return front;
        }
        if front.is_empty() {
            return self.tail;
        }
        Bytes::from([front, self.tail].concat())
    }

    /// The length of the message and its bytes, without the prefix. An empty chunk is an occasion to yield.
    pub fn into_chunks(self) -> (usize, impl Iterator<Item = Bytes> + Send + 'static) {
        let length = self.wire_len() - PREFIX_BYTES;
        let encoded = [self.head.slice(PREFIX_BYTES..), self.tail];
        (
            length,
            encoded
                .into_iter()
                .filter(|chunk| !chunk.is_empty())
                .chain(self.lazy_chunks.into_iter().flatten()),
        )
    }

    /// Keeps `memory` reserved until the reply's chunks are dropped.
    #[must_use]
    pub fn holding(self, memory: Reservation) -> Self {
        let (memory, (length, chunks)) = (Arc::new(memory), self.into_chunks());
        let held = Arc::clone(&memory);
        let mut body =
            Self::from_lazy_chunks(length, chunks.map(move |chunk| held.attach_to(chunk)));
        body.lazy_chunks
            .as_mut()
            .expect("it was just made lazy")
            .memory = Some(memory);
        body
    }

    /// The memory that the reply is [holding](ReplyBody::holding).
    #[must_use]
    pub fn reservation(&self) -> Option<&Arc<Reservation>> {
        self.lazy_chunks.as_ref()?.memory.as_ref()
    }

    /// The bytes that are not encoded yet, and so take no memory.
    pub(super) fn lazy_len(&self) -> usize {
        self.lazy_chunks
            .as_ref()
            .map_or(0, LazyChunks::remaining_bytes)
    }

    /// Returns a clone of the reply that shares its buffers, or `None` if the reply is encoded lazily.
    #[must_use]
    pub fn try_clone(&self) -> Option<Self> {
        self.lazy_chunks.is_none().then(|| Self {
            head: self.head.clone(),
            tail: self.tail.clone(),
            lazy_chunks: None,
            head_in_arena: self.head_in_arena,
        })
    }

    /// Copies the reply out of the arena so that it does not keep a whole block alive while it waits.
    pub(super) fn copy_out_of_arena(mut self) -> Self {
        if self.head_in_arena && self.head.len() <= arena::SMALL_BYTES_MAX {
            self.head_in_arena = false;
            self.head = Bytes::copy_from_slice(&self.head);
        }
        self
    }

    /// Returns the reply's parts in wire order. The second may be empty; only large replies have the third.
    pub(super) fn into_parts(self) -> (Bytes, Bytes, Option<LazyChunks>) {
        (self.head, self.tail, self.lazy_chunks)
    }
}

/// Writes a message with its gRPC prefix into `buffer`, which must be empty. The prefix also counts `tail_bytes` that
/// are sent after the buffer.
fn write_with_prefix(buffer: &mut BytesMut, write: impl FnOnce(&mut BytesMut), tail_bytes: usize) {
    buffer.put_bytes(0, PREFIX_BYTES);
    write(buffer);
    let length = (buffer.len() - PREFIX_BYTES + tail_bytes) as u32;
    buffer[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
}
