//! Keeps the unsent part of a chunked response small. Left alone, hyper buffers a megabyte for each slow reader.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use kvorum_threads::Mutex;

use crate::{BodyChunkSource, Charge};

/// No further chunk is produced while more than this waits for the socket.
const UNSENT_BYTES_MAX: usize = 64 << 10;

/// The same while memory is tight.
const TIGHT_UNSENT_BYTES_MAX: usize = 8 << 10;

/// hyper queues at most 16 chunks, so smaller ones need no counting.
const COUNTED_BYTES_MIN: usize = UNSENT_BYTES_MAX / 16;

/// Needs a connection that drops a chunk when it has written it, instead of copying it.
pub(super) struct PacedChunks {
    chunks: Box<dyn BodyChunkSource>,
    unsent: Arc<Unsent>,
}

struct Unsent {
    bytes: Mutex<(usize, Charge)>,
    producer: AtomicWaker,
}

impl Unsent {
    fn update(&self, change: impl FnOnce(usize) -> usize) {
        let (bytes, charge) = &mut *self.bytes.lock();
        *bytes = change(*bytes);
        charge.set(*bytes);
    }

    fn is_too_much(&self) -> bool {
        let (bytes, charge) = &*self.bytes.lock();
        *bytes > UNSENT_BYTES_MAX || *bytes > TIGHT_UNSENT_BYTES_MAX && charge.meter.is_tight()
    }
}

impl PacedChunks {
    /// `charge` is for the chunks that wait for the socket.
    pub(super) fn new(chunks: Box<dyn BodyChunkSource>, charge: Charge) -> Self {
        Self {
            chunks,
            unsent: Arc::new(Unsent {
                bytes: Mutex::new((0, charge)),
                producer: AtomicWaker::new(),
            }),
        }
    }
}

impl BodyChunkSource for PacedChunks {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        // Chunks are polled and dropped by whoever polls the connection, so nothing changes between these lines.
        if self.unsent.is_too_much() {
            self.unsent.producer.register(cx.waker());
            return Poll::Pending;
        }
        Poll::Ready(ready!(self.chunks.poll_chunk(cx)).map(|chunk| {
            if chunk.len() < COUNTED_BYTES_MIN {
                return chunk;
            }
            self.unsent.update(|bytes| bytes + chunk.len());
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
        self.1.update(|bytes| bytes - self.0.len());
        self.1.producer.wake();
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;
    use crate::MemoryMeter;

    #[test]
    fn unsent_chunks_count_and_fewer_wait_while_memory_is_tight() {
        const CHUNK_BYTES: usize = 16 << 10;
        for (capacity, expected) in [(usize::MAX, 5), (CHUNK_BYTES, 1)] {
            let meter = MemoryMeter::new(capacity);
            let (sender, chunks) = tokio::sync::mpsc::channel(10);
            while sender.try_send(Bytes::from(vec![0; CHUNK_BYTES])).is_ok() {}
            let mut paced = PacedChunks::new(Box::new(chunks), Charge::new(&meter));
            let mut waiting = Vec::new();
            while let Poll::Ready(chunk) = paced.poll_chunk(&mut Context::from_waker(Waker::noop()))
            {
                waiting.push(chunk);
            }
            assert_eq!(
                (waiting.len(), meter.bytes()),
                (expected, expected * CHUNK_BYTES)
            );
            drop(waiting);
            assert_eq!(meter.bytes(), 0);
        }
    }
}
