//! Sends a directory listing. A large one is encoded in the pool for heavy reads, as the client reads it.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use kvorum_transport::{
    BodyChunkSource, ClientBudget, ClientKey, HTTP_RESPONSE_BUFFER_BYTES, OutgoingHttpBody,
    Reservation,
};

use crate::json::ListingEncoder;

pub(crate) async fn listing_body(
    mut encoder: ListingEncoder,
    budget: &Arc<ClientBudget>,
    client: impl FnOnce() -> ClientKey,
) -> OutgoingHttpBody {
    let first = encoder.next_chunk();
    if encoder.is_finished() {
        return OutgoingHttpBody::Whole(first);
    }
    let client = client();
    let memory = budget
        .reserve_for_read(client.clone(), HTTP_RESPONSE_BUFFER_BYTES)
        .await;
    OutgoingHttpBody::Chunked(Box::new(ListingBody {
        next: Some(Box::pin(std::future::ready((first, encoder)))),
        budget: Arc::clone(budget),
        client,
        _memory: memory,
    }))
}

type NextChunk = Pin<Box<dyn Future<Output = (Bytes, ListingEncoder)> + Send>>;

struct ListingBody {
    /// `None` after the last chunk.
    next: Option<NextChunk>,
    budget: Arc<ClientBudget>,
    client: ClientKey,
    _memory: Reservation,
}

impl BodyChunkSource for ListingBody {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        while let Some(next) = &mut self.next {
            let (chunk, mut encoder) = ready!(next.as_mut().poll(cx));
            self.next = None;
            if !encoder.is_finished() {
                let (budget, client) = (Arc::clone(&self.budget), self.client.clone());
                let encode = move || (encoder.next_chunk(), encoder);
                self.next = Some(Box::pin(
                    async move { budget.run_in_pool(client, encode).await },
                ));
            }
            if !chunk.is_empty() {
                return Poll::Ready(Some(chunk));
            }
        }
        Poll::Ready(None)
    }
}
