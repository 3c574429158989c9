//! `--experimental-serializable-ordering`: reads never go back to an older revision, whichever member answers.
//!
//! Source: etcd v3.7.1 `client/v3/ordering`.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kvorum_proto::etcdserverpb::{RangeRequest, ResponseHeader, TxnRequest, request_op::Request};
use kvorum_transport::{Code, Status};

use crate::upstream::{ForwardedHeaders, RANGE, UpstreamCluster, decode};

const STALE_READ_ATTEMPTS_MAX: usize = 25;
const STALE_READ_PAUSE: Duration = Duration::from_millis(10);

/// The highest revision that a range or transaction has returned; 0 before the first one.
#[derive(Default)]
pub(crate) struct RevisionFloor(AtomicI64);

/// Decodes only the header of a response, which all response types have as field 1.
#[derive(prost::Message)]
struct HeaderOnlyResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
}

impl RevisionFloor {
    /// Repeats a range or read-only transaction until its revision is at least the highest one returned so
    /// far. Retries bypass the cache, and writes are never repeated.
    pub(crate) async fn retry_stale_reads(
        &self,
        cluster: &UpstreamCluster,
        caller: &ForwardedHeaders,
        path: &'static str,
        request: &Bytes,
        first_attempt: impl Future<Output = Result<Bytes, Status>>,
    ) -> Result<Bytes, Status> {
        let ranges = ranges_if_read_only(path, request.clone())?;
        let mut floor = self.0.load(Ordering::SeqCst);
        if let (0, Some([range, ..])) = (floor, ranges.as_deref()) {
            // Get the first minimum revision from a linearizable read: clients may have seen newer revisions
            // before the proxy started.
            let range = RangeRequest {
                serializable: false,
                ..range.clone()
            };
            floor = cluster
                .check_read_permission_and_get_header(caller, range)
                .await?
                .revision;
        }
        let mut response = first_attempt.await?;
        for _ in 0..STALE_READ_ATTEMPTS_MAX {
            let revision = decode::<HeaderOnlyResponse>(response.clone())?
                .header
                .unwrap_or_default()
                .revision;
            if revision >= floor || ranges.is_none() {
                self.0.fetch_max(revision, Ordering::SeqCst);
                return Ok(response);
            }
            tokio::time::sleep(STALE_READ_PAUSE).await;
            response = cluster.call_unary(caller, path, request).await?;
        }
        Err(Status::new(
            Code::Unknown,
            "etcdclient: no cluster members have a revision higher than the previously received revision",
        ))
    }
}

fn ranges_if_read_only(path: &str, request: Bytes) -> Result<Option<Vec<RangeRequest>>, Status> {
    if path == RANGE {
        return Ok(Some(vec![decode(request)?]));
    }
    let txn: TxnRequest = decode(request)?;
    let operations = txn.success.into_iter().chain(txn.failure);
    Ok(operations
        .map(|operation| match operation.request {
            Some(Request::RequestRange(range)) => Some(range),
            _ => None,
        })
        .collect())
}
