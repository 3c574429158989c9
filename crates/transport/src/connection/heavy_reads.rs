//! The heavy reads of one connection.
//!
//! They go to the pool one at a time, and only while the client keeps up with the replies. So a client or proxy that
//! asks for many lists at once receives them in turn, and need not buffer a part of each.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use super::{Http2ServerConnection, UNSENT_BYTES_MAX};
use crate::http2::OUTBOX_BYTES_MAX;
use crate::{HeavyRead, ReplyBody, Reservation, Status};

/// No heavy read starts while the connection is sending this many heavy replies.
const SENDING_MAX: usize = 16;

type RunningRead = Pin<Box<dyn Future<Output = (Result<ReplyBody, Status>, Reservation)> + Send>>;

/// The reads in each stage, with their stream IDs.
#[derive(Default)]
pub(super) struct HeavyReads {
    pub(super) queued: VecDeque<(u32, HeavyRead)>,
    running: Option<(u32, RunningRead)>,
    sending: Vec<(u32, Reservation)>,
}

impl HeavyReads {
    pub(super) fn is_empty(&self) -> bool {
        self.queued.is_empty() && self.running.is_none() && self.sending.is_empty()
    }
}

impl Http2ServerConnection {
    pub(super) fn unsent_heavy_bytes(&self) -> usize {
        let sending = self.heavy_reads.sending.iter();
        sending
            .map(|(stream, _)| self.http2.buffered_bytes(*stream))
            .sum()
    }

    /// Moves the heavy reads along. Returns whether a call has ended.
    #[cold]
    pub(super) fn poll_heavy_reads(&mut self, cx: &mut Context<'_>) -> bool {
        if self.drop_abandoned_heavy_reads() {
            return true;
        }
        let sending = &mut self.heavy_reads.sending;
        sending.retain(|(stream, _)| !self.http2.is_send_buffer_empty(*stream));
        if sending.len() < SENDING_MAX
            && self.heavy_reads.running.is_none()
            && self.unsent_heavy_bytes() <= UNSENT_BYTES_MAX
            && let Some((stream, read)) = self.heavy_reads.queued.pop_front()
        {
            let (budget, peer) = (
                Arc::clone(&self.shared.settings.budget),
                Arc::clone(&self.peer),
            );
            let run = async move { budget.run_heavy_read(read, &peer, OUTBOX_BYTES_MAX).await };
            self.heavy_reads.running = Some((stream, Box::pin(run)));
        }
        let Some((stream, running)) = &mut self.heavy_reads.running else {
            return false;
        };
        let (stream, Poll::Ready((result, memory))) = (*stream, running.as_mut().poll(cx)) else {
            return false;
        };
        self.heavy_reads.running = None;
        self.heavy_reads.sending.push((stream, memory));
        self.now = self.slice.read_clock();
        self.reply_unless_abandoned(stream, result);
        true
    }

    /// Returns whether there were any. They must not stay queued, because abandoned calls pause the socket.
    fn drop_abandoned_heavy_reads(&mut self) -> bool {
        if self.abandoned_calls == 0 {
            return false;
        }
        let HeavyReads {
            queued, running, ..
        } = &mut self.heavy_reads;
        let mut dropped = 0;
        let mut is_abandoned = |stream: u32| {
            let is_gone = self.http2.call_mut(stream).is_none();
            dropped += usize::from(is_gone);
            is_gone
        };
        queued.retain(|(stream, _)| !is_abandoned(*stream));
        running.take_if(|(stream, _)| is_abandoned(*stream));
        self.abandoned_calls = self.abandoned_calls.saturating_sub(dropped);
        dropped > 0
    }
}
