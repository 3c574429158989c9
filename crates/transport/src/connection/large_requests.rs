//! Makes large unary requests wait for memory.
//!
//! A request reserves its whole length at once, so half-received requests cannot deadlock. While it waits, only its own
//! flow control window stays closed: keep-alives share the connection.

use std::sync::Arc;

use super::{CallState, Http2ServerConnection};
use crate::budget::IdleChecks;
use crate::budget::{Charge, SMALL_REQUEST_BYTES_MAX};
use crate::completion::Completion;
use crate::unary::RequestMemory;
use crate::{ClientKey, Code, Status, Turn};

impl Http2ServerConnection {
    /// Continues a unary request of which another `bytes` have been buffered.
    pub(super) fn continue_request(&mut self, turn: &mut Turn, stream: u32, bytes: usize) {
        self.http2.release_connection_window(bytes as u32);
        if let Err(refused) = self.claim_request_memory(stream) {
            self.shared.settings.metrics.overload_refused.increment();
            return self.dispatch_unary(turn, stream, Err(refused));
        }
        let Some(CallState::ReceivingRequest(receiving)) = self.http2.call_mut(stream) else {
            return;
        };
        if receiving
            .memory
            .as_ref()
            .is_some_and(|memory| memory.waiting.is_some())
        {
            return;
        }
        match receiving.take_request() {
            Some(request) => self.dispatch_unary(turn, stream, request),
            None if receiving.memory.is_some() => self.http2.open_stream_window(stream),
            // A small request fits in the initial window.
            None => {}
        }
    }

    /// Continues a request whose memory was granted.
    pub(super) fn admit_request(&mut self, turn: &mut Turn, stream: u32) {
        if let Some(CallState::ReceivingRequest(receiving)) = self.http2.call_mut(stream)
            && let Some(memory) = &mut receiving.memory
        {
            memory.waiting = None;
            self.needs_stall_check = true;
            self.continue_request(turn, stream, 0);
        }
    }

    /// Claims memory once the length prefix shows that the request is large.
    fn claim_request_memory(&mut self, stream: u32) -> Result<(), Status> {
        let window = self.http2.initial_stream_window();
        let Some(CallState::ReceivingRequest(receiving)) = self.http2.call_mut(stream) else {
            return Ok(());
        };
        let length = receiving.announced_length();
        if receiving.memory.is_some() || length <= SMALL_REQUEST_BYTES_MAX {
            return Ok(());
        }
        let (budget, completions) = (&self.shared.settings.budget, Arc::clone(&self.completions));
        let admit = move || completions.push(Completion::Admit { stream });
        let (reservation, is_granted) =
            budget
                .requests
                .claim(ClientKey::new(None, &self.peer), length, admit);
        if !is_granted && budget.waiting_requests.is_full() {
            // etcd's code and text. clientv3 would retry at once after `Unavailable`.
            return Err(Status::new(Code::Unknown, "etcdserver: too many requests"));
        }
        let waiting = (!is_granted).then(|| {
            let mut charge = Charge::new(&budget.waiting_requests);
            charge.set(length.min(window));
            charge
        });
        receiving.memory = Some(Box::new(RequestMemory {
            _reservation: reservation,
            waiting,
            idle: IdleChecks::default(),
        }));
        self.needs_stall_check = true;
        Ok(())
    }
}
