//! Takes memory back from calls whose client has stopped reading or sending, if other clients need it.

use std::sync::Arc;
use std::task::Context;

use super::{CallState, Http2ServerConnection};

impl Http2ServerConnection {
    /// Returns whether a check was due. The timer runs only while the connection holds memory.
    #[cold]
    pub(super) fn poll_stall_check(&mut self, cx: &mut Context<'_>) -> bool {
        let timer = self.stall_timer.get_or_insert_with(|| {
            let budget = Arc::clone(&self.shared.settings.budget);
            let yields_to_writes = std::mem::take(&mut self.yields_to_writes);
            Box::pin(async move { budget.next_stall_check(yields_to_writes).await })
        });
        if timer.as_mut().poll(cx).is_pending() {
            return false;
        }
        (self.stall_timer, self.needs_stall_check) = (None, false);
        let mut streams: Vec<u32> = self.http2.calls().map(|(stream, _)| stream).collect();
        streams.retain(|stream| self.mark_and_check_if_blocking_others(*stream));
        if !streams.is_empty() {
            self.shared
                .settings
                .budget
                .record_stalled_calls(&self.peer.address, streams.len());
        }
        for stream in streams {
            if let Some(mut call) = self.http2.abort_stream(stream) {
                self.cancel_call(&mut call);
            }
        }
        true
    }

    fn mark_and_check_if_blocking_others(&mut self, stream: u32) -> bool {
        let budget = &self.shared.settings.budget;
        let unread = self.http2.mark_send_buffer_idle(stream);
        self.yields_to_writes |= unread.yields_to_writes() && !budget.ends_unread_stream(unread);
        match self.http2.call_mut(stream) {
            Some(CallState::ReceivingRequest(receiving)) => {
                self.needs_stall_check |= receiving.memory.is_some();
                receiving.memory.as_mut().is_some_and(|memory| {
                    memory.is_uploading() && budget.ends_unfinished_upload(memory.idle.count())
                })
            }
            Some(CallState::AwaitingReply(awaiting)) => {
                awaiting
                    .memory
                    .take_if(|memory| budget.ends_turn(memory.idle.count()));
                self.needs_stall_check |= awaiting.memory.is_some();
                false
            }
            Some(CallState::Streaming(call)) if !call.reserves_memory() => {
                budget.ends_unread_stream(unread)
            }
            Some(CallState::Streaming(_) | CallState::Draining | CallState::Page(_)) => {
                budget.ends_unread_reply(unread)
            }
            None => false,
        }
    }
}
