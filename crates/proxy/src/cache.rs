//! Caches responses to serializable ranges. On a hit, a member still confirms the caller's permission and the
//! revision.

use std::collections::HashMap;

use bytes::Bytes;
use kvorum_proto::etcdserverpb::{RangeRequest, RangeResponse};
use kvorum_transport::Status;
use tokio::sync::Mutex;

use crate::upstream::{ForwardedHeaders, RANGE, UpstreamCluster, decode};

/// Maximum number of cached ranges. Further ones are served but not cached.
const CACHE_ENTRIES_MAX: usize = 2048;
/// The same limit for the total size of their requests and responses.
const CACHE_BYTES_MAX: usize = 64 << 20;

#[derive(Default)]
pub(crate) struct RangeCache(Mutex<CachedResponses>);

/// Cached range responses, keyed by the encoded request. All are from the same revision.
#[derive(Default)]
struct CachedResponses {
    revision: i64,
    bytes: usize,
    responses: HashMap<Vec<u8>, Bytes>,
}

impl RangeCache {
    pub(crate) async fn get_or_fetch_range(
        &self,
        cluster: &UpstreamCluster,
        caller: &ForwardedHeaders,
        request: Bytes,
    ) -> Result<Bytes, Status> {
        let range: RangeRequest = decode(request.clone())?;
        if !range.serializable || range.revision > 0 {
            return cluster.call_unary(caller, RANGE, &request).await;
        }
        let (revision, cached) = {
            let entries = self.0.lock().await;
            (
                entries.revision,
                entries.responses.get(&request[..]).cloned(),
            )
        };
        if let Some(response) = cached
            && cluster
                .check_read_permission_and_get_header(caller, range)
                .await?
                .revision
                == revision
        {
            cluster.metrics.proxy_cache_hits.add(1.0);
            return Ok(response);
        }
        cluster.metrics.proxy_cache_misses.add(1.0);
        let response = cluster.call_unary(caller, RANGE, &request).await?;
        let revision = decode::<RangeResponse>(response.clone())?
            .header
            .unwrap_or_default()
            .revision;
        let mut entries = self.0.lock().await;
        if entries.revision != revision {
            *entries = CachedResponses {
                revision,
                ..CachedResponses::default()
            };
        }
        let bytes = entries.bytes + request.len() + response.len();
        if bytes <= CACHE_BYTES_MAX
            && entries.responses.len() < CACHE_ENTRIES_MAX
            && entries
                .responses
                .insert(request.to_vec(), response.clone())
                .is_none()
        {
            entries.bytes = bytes;
        }
        cluster
            .metrics
            .proxy_cache_keys
            .set(entries.responses.len() as f64);
        Ok(response)
    }
}
