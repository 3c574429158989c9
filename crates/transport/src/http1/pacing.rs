//! Keeps the unsent part of a chunked response small. Left alone, hyper buffers a megabyte for each slow reader.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::task::AtomicWaker;

use crate::BodyChunkSource;

/// No further chunk is produced while more than this waits for the socket.
const UNSENT_BYTES_MAX: usize = 64 << 10;

/// hyper queues at most 16 chunks, so smaller ones need no counting.
const COUNTED_BYTES_MIN: usize = UNSENT_BYTES_MAX / 16;

/// Needs a connection that drops a chunk when it has written it, instead of copying it.
pub(super) struct PacedChunks {
    chunks: Box<dyn BodyChunkSource>,
    unsent: Arc<Unsent>,
}

#[derive(Default)]
struct Unsent {
    bytes: AtomicUsize,
    producer: AtomicWaker,
}

impl PacedChunks {
    pub(super) fn new(chunks: Box<dyn BodyChunkSource>) -> Self {
        Self {
            chunks,
            unsent: Arc::default(),
        }
    }
}

impl BodyChunkSource for PacedChunks {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        // Chunks are polled and dropped by whoever polls the connection, so nothing changes between these lines.
        if self.unsent.bytes.load(Ordering::Relaxed) > UNSENT_BYTES_MAX {
            self.unsent.producer.register(cx.waker());
            return Poll::Pending;
        }
        Poll::Ready(ready!(self.chunks.poll_chunk(cx)).map(|chunk| {
            if chunk.len() < COUNTED_BYTES_MIN {
                return chunk;
            }
            self.unsent.bytes.fetch_add(chunk.len(), Ordering::Relaxed);
            Bytes::from_owner(CountedChunk(chunk, Arc::clone(&self.unsent)))
        }))
    }
}

struct CountedChunk(Bytes, Arc<Unsent>);

impl AsRef<[u8]> for CountedChunk {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for CountedChunk {
    fn drop(&mut self) {
        self.1.bytes.fetch_sub(self.0.len(), Ordering::Relaxed);
        self.1.producer.wake();
    }
}
