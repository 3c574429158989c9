//! Keeps one connection from occupying a worker thread.

use std::pin::pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::BodyChunkSource;

/// How long a task works before it lets others run.
const TIME_SLICE: Duration = Duration::from_millis(1);

/// The time that one poll has taken, judged from clock readings that the task makes anyway.
#[derive(Default)]
pub(super) struct TimeSlice {
    started: Option<Instant>,
    is_over: bool,
}

impl TimeSlice {
    pub(super) fn read_clock(&mut self) -> Instant {
        let now = Instant::now();
        match self.started {
            Some(started) => self.is_over = now - started >= TIME_SLICE,
            None => self.started = Some(now),
        }
        now
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_over
    }
}

/// Has the task polled again after the runtime has looked for I/O. A task that simply wakes itself runs dozens of
/// times before that.
pub(super) fn yield_to_other_tasks<T>(cx: &mut Context<'_>) -> Poll<T> {
    let _ = pin!(tokio::task::yield_now()).poll(cx);
    Poll::Pending
}

/// An HTTP body whose chunks take CPU time to produce. Empty chunks are skipped.
pub struct YieldingChunks<I> {
    chunks: I,
    spent: Duration,
}

impl<I> YieldingChunks<I> {
    /// Wraps `chunks`.
    pub fn new(chunks: I) -> Self {
        Self {
            chunks,
            spent: Duration::ZERO,
        }
    }
}

impl<I: Iterator<Item = Bytes> + Send + 'static> BodyChunkSource for YieldingChunks<I> {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        while self.spent < TIME_SLICE {
            let started = Instant::now();
            let chunk = self.chunks.next();
            self.spent += started.elapsed();
            if !chunk.as_ref().is_some_and(Bytes::is_empty) {
                return Poll::Ready(chunk);
            }
        }
        self.spent = Duration::ZERO;
        yield_to_other_tasks(cx)
    }
}
