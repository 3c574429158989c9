//! Counts large HTTP responses until they are sent.
//!
//! gRPC sends a large value from where it is stored. An HTTP response is a copy in another encoding, for each client that asks.

use std::sync::Arc;

use bytes::Bytes;

use super::{Charge, ClientBudget, HTTP_RESPONSE_BUFFER_BYTES, MemoryMeter};
use crate::{ClientKey, HttpBody, HttpHandler, HttpRequest, OutgoingHttpBody};
use crate::{Reservation, StreamingResponseFuture, http_responses};

/// A smaller response is part of what each connection is taken to cost.
const UNCOUNTED_BYTES_MAX: usize = 16 << 10;

/// Memory that counts until all its clones, and the bytes that it was attached to, are dropped.
#[derive(Clone)]
pub struct ReplyMemory(Option<Arc<dyn Send + Sync>>);

impl ReplyMemory {
    fn charged(meter: &Arc<MemoryMeter>, bytes: usize) -> Self {
        let mut charge = Charge::new(meter);
        charge.set(bytes);
        Self(Some(Arc::new(charge)))
    }

    /// Makes `bytes` keep this memory counted, in whatever buffer they wait.
    #[must_use]
    pub fn attach_to(&self, bytes: Bytes) -> Bytes {
        struct Counted(
            Bytes,
            #[expect(dead_code, reason = "it is only dropped")] ReplyMemory,
        );
        impl AsRef<[u8]> for Counted {
            fn as_ref(&self) -> &[u8] {
                &self.0
            }
        }
        match self.0 {
            Some(_) => Bytes::from_owner(Counted(bytes, self.clone())),
            None => bytes,
        }
    }
}

impl From<Arc<Reservation>> for ReplyMemory {
    fn from(reserved: Arc<Reservation>) -> Self {
        Self(Some(reserved))
    }
}

impl ClientBudget {
    /// Counts the memory to convert a reply of `length` bytes, of which `lazy_bytes` are not encoded yet. If unsent replies
    /// add up, it waits like a heavy read.
    pub(crate) async fn memory_to_convert(
        &self,
        (length, lazy_bytes): (usize, usize),
        client: impl FnOnce() -> ClientKey,
    ) -> ReplyMemory {
        if length <= UNCOUNTED_BYTES_MAX {
            return ReplyMemory(None);
        }
        let encoded_bytes = length - lazy_bytes;
        let bytes = encoded_bytes + (2 * length).min(HTTP_RESPONSE_BUFFER_BYTES);
        if !self.unsent.is_tight() {
            return ReplyMemory::charged(&self.unsent, bytes);
        }
        let _waiting = ReplyMemory::charged(&self.unsent, encoded_bytes);
        let reserved = self.reserve_for_read(client(), bytes);
        Arc::new(reserved.await).into()
    }

    /// Counts the large responses of `handler` that are encoded whole, such as metrics and v2 values. They exist already,
    /// so waiting would free nothing: while unsent ones take their whole share, further reads are refused.
    pub(crate) fn count_pages(&self, handler: Arc<dyn HttpHandler>) -> Arc<dyn HttpHandler> {
        Arc::new(CountedPages(handler, Arc::clone(&self.pages)))
    }
}

struct CountedPages(Arc<dyn HttpHandler>, Arc<MemoryMeter>);

impl HttpHandler for CountedPages {
    fn handle_with_body(&self, request: HttpRequest, body: HttpBody) -> StreamingResponseFuture {
        // Any other request may have had an effect, which a refusal would deny.
        let (is_read, meter) = (request.method == "GET", Arc::clone(&self.1));
        let response = self.0.handle_with_body(request, body);
        Box::pin(async move {
            let mut response = response.await;
            if let OutgoingHttpBody::Whole(page) = &mut response.body
                && page.len() > UNCOUNTED_BYTES_MAX
            {
                if is_read && meter.is_full() {
                    return http_responses::error(429, "etcdserver: too many requests").into();
                }
                *page = ReplyMemory::charged(&meter, page.len()).attach_to(std::mem::take(page));
            }
            response
        })
    }
}
