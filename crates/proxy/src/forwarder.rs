//! Forwards unary calls of any size and duration, each in a task that ends when the client cancels the call.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_transport::{Metadata, ReplyBody, ReplySink, Status};

use crate::cache::RangeCache;
use crate::filter::NamespaceAndLogFilter;
use crate::ordering::RevisionFloor;
use crate::registry::ProxyRegistry;
use crate::upstream::{ForwardedHeaders, MEMBER_LIST, RANGE, TXN, UpstreamCluster};

/// Replies up to this size are copied into the arena, which saves two allocations.
const ARENA_REPLY_BYTES_MAX: usize = 512;

pub(crate) struct UnaryCall {
    pub(crate) path: &'static str,
    pub(crate) metadata: Metadata,
    /// The encoded request, to which the [`NamespaceAndLogFilter`] has already added the namespace.
    pub(crate) request: Bytes,
    pub(crate) reply: ReplySink,
}

pub(crate) struct Forwarder {
    pub(crate) cluster: Arc<UpstreamCluster>,
    pub(crate) filter: NamespaceAndLogFilter,
    pub(crate) cache: RangeCache,
    pub(crate) registry: ProxyRegistry,
    pub(crate) ordering: Option<RevisionFloor>,
}

impl Forwarder {
    pub(crate) fn forward_in_task(self: &Arc<Self>, call: UnaryCall) {
        let (forwarder, closed) = (Arc::clone(self), call.reply.closed());
        tokio::spawn(async move {
            let caller = ForwardedHeaders::from_metadata(&call.metadata);
            let (path, request) = (call.path, call.request.clone());
            tokio::select! {
                biased;
                () = closed => {}
                result = forwarder.forward_with_stale_read_retries(&caller, path, &request) => forwarder.send_reply(call, result),
            }
        });
    }

    pub(crate) fn send_reply(&self, call: UnaryCall, result: Result<Bytes, Status>) {
        call.reply.send(
            self.filter
                .log_response_and_strip_namespace(call.path, result)
                .map(|message| {
                    if message.len() > ARENA_REPLY_BYTES_MAX {
                        return ReplyBody::from_encoded(message);
                    }
                    ReplyBody::encode_in_arena(message.len(), |buffer| {
                        buffer.extend_from_slice(&message);
                    })
                }),
        );
    }

    async fn forward_with_stale_read_retries(
        &self,
        caller: &ForwardedHeaders,
        path: &'static str,
        request: &Bytes,
    ) -> Result<Bytes, Status> {
        let cluster = &self.cluster;
        let forward = async {
            match path {
                RANGE => {
                    self.cache
                        .get_or_fetch_range(cluster, caller, request.clone())
                        .await
                }
                MEMBER_LIST => self.registry.list_proxies(cluster, caller, request).await,
                _ => cluster.call_unary(caller, path, request).await,
            }
        };
        match (&self.ordering, path) {
            (Some(floor), RANGE | TXN) => {
                floor
                    .retry_stale_reads(cluster, caller, path, request, forward)
                    .await
            }
            _ => forward.await,
        }
    }
}
