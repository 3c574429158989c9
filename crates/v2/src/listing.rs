//! Sends a directory listing. A large one is encoded in the pool for heavy reads, as the client reads it.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_transport::{ClientBudget, ClientKey, HTTP_RESPONSE_BUFFER_BYTES, OutgoingHttpBody};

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
    let budget = Arc::clone(budget);
    OutgoingHttpBody::unfold((first, Some(encoder)), move |(mut chunk, mut rest)| {
        // The memory stays reserved as long as the body exists.
        let _reserved = &memory;
        let (budget, client) = (Arc::clone(&budget), client.clone());
        async move {
            while chunk.is_empty() {
                let mut encoder = rest?;
                let encode = move || (encoder.next_chunk(), encoder);
                let (next, encoder) = budget.run_in_pool(client.clone(), encode).await;
                chunk = next;
                rest = (!encoder.is_finished()).then_some(encoder);
            }
            Some((chunk, (Bytes::new(), rest)))
        }
    })
}
