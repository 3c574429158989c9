//! Matches responses to requests.

use std::collections::VecDeque;
use std::time::Instant;

use anyhow::{Context, Result};

use crate::workload::OperationProgress;

#[derive(Clone, Copy)]
pub(super) struct InFlightRequest {
    pub(super) number: u64,
    pub(super) since: Instant,
    /// The operation's next step, set when the response arrives.
    pub(super) step: Option<OperationProgress>,
}

/// The outstanding requests of a connection.
///
/// Unary calls use streams 1, 3, 5, …, so a queue with holes gives constant-time lookup. Responses on a
/// streaming call arrive in order.
pub(super) struct InFlightRequests {
    requests: VecDeque<Option<InFlightRequest>>,
    /// Stream ID of the first request, or `None` for a streaming call.
    first: Option<u32>,
    open: usize,
}

impl InFlightRequests {
    pub(super) fn for_unary_calls() -> Self {
        Self {
            requests: VecDeque::new(),
            first: Some(1),
            open: 0,
        }
    }

    pub(super) fn for_streaming_call() -> Self {
        Self {
            first: None,
            ..Self::for_unary_calls()
        }
    }

    pub(super) fn is_streaming_call(&self) -> bool {
        self.first.is_none()
    }

    pub(super) fn len(&self) -> usize {
        self.open
    }

    pub(super) fn add(&mut self, stream: u32, number: u64, since: Instant) {
        let next = self
            .first
            .map(|first| first + 2 * self.requests.len() as u32);
        debug_assert!(
            next.is_none_or(|next| next == stream),
            "streams are numbered in order"
        );
        self.requests.push_back(Some(InFlightRequest {
            number,
            since,
            step: None,
        }));
        self.open += 1;
    }

    pub(super) fn queue_index(&self, stream: u32) -> usize {
        match self.first {
            None => 0,
            Some(first) => (stream.wrapping_sub(first) / 2) as usize,
        }
    }

    pub(super) fn request_for_stream(&mut self, stream: u32) -> Result<&mut InFlightRequest> {
        let index = self.queue_index(stream);
        let request = self.requests.get_mut(index).and_then(Option::as_mut);
        request.with_context(|| {
            format!(
                "the server responded on HTTP/2 stream {stream}, which has no outstanding request"
            )
        })
    }

    pub(super) fn remove(&mut self, stream: u32) -> Result<InFlightRequest> {
        let index = self.queue_index(stream);
        let request = self.requests.get_mut(index).and_then(Option::take);
        self.open -= usize::from(request.is_some());
        while let Some(None) = self.requests.front() {
            self.requests.pop_front();
            self.first = self.first.map(|first| first + 2);
        }
        request.with_context(|| {
            format!(
                "the server responded on HTTP/2 stream {stream}, which has no outstanding request"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::InFlightRequests;

    #[test]
    fn out_of_order_responses_are_matched_to_requests() {
        let now = Instant::now();
        let mut waiting = InFlightRequests::for_unary_calls();
        for (stream, number) in [(1, 10), (3, 30), (5, 50)] {
            waiting.add(stream, number, now);
        }
        assert_eq!(waiting.remove(3).unwrap().number, 30);
        assert!(waiting.remove(3).is_err());
        assert_eq!(waiting.remove(1).unwrap().number, 10);
        waiting.add(7, 70, now);
        assert_eq!(waiting.request_for_stream(5).unwrap().number, 50);
        assert_eq!(waiting.remove(7).unwrap().number, 70);
        assert!(waiting.remove(1).is_err());
        assert_eq!(waiting.len(), 1);
    }
}
