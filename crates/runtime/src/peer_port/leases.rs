//! Handles lease requests that followers forward to the leader.
//!
//! Source: etcd v3.7.1 `server/lease/leasehttp/http.go`.

use kvorum_member::apply::RequestError;
use kvorum_member::lease;
use kvorum_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse, ResponseHeader};
use kvorum_proto::ids::LeaseId;
use kvorum_proto::leasepb::{LeaseInternalRequest, LeaseInternalResponse};

use super::{Answer, protobuf_response};
use crate::cluster::keep_alives::renew_as_leader;
use crate::cluster::lease_forwarding::local_time_to_live;
use crate::peer::leases::{
    BATCH_LEASES_MAX, KeepAliveBatch, KeepAliveBatchResponse, LEASE_NOT_FOUND,
};
use crate::{LeaseRequest, MemberHandle};
use kvorum_transport::http_responses;
use kvorum_transport::{HttpBody, HttpRequest, HttpResponse, ReadBodyError};

/// Maximum size of a forwarded lease request. Source: as above, `ServeHTTP`.
const LEASE_REQUEST_BYTES_MAX: usize = 64 * 1024;

const _: () = assert!(BATCH_LEASES_MAX * size_of::<LeaseId>() < LEASE_REQUEST_BYTES_MAX);

const CATCH_UP_TIMEOUT: &str = "waiting for node to catch up its applied index has timed out";

async fn decode_lease_request<M: prost::Message + Default>(
    request: &HttpRequest,
    body: HttpBody,
) -> Result<M, HttpResponse> {
    http_responses::require_method(request, "POST")?;
    let bytes = body
        .read_to_end(LEASE_REQUEST_BYTES_MAX)
        .await
        .map_err(|error| match error {
            ReadBodyError::TooLong(_) => http_responses::error(413, "request body too large"),
            ReadBodyError::Broken(_) => http_responses::error(400, "error reading body"),
        })?;
    M::decode(bytes).map_err(|_| http_responses::error(400, "error unmarshalling request"))
}

pub(super) async fn handle_keep_alive(
    member: &MemberHandle,
    request: &HttpRequest,
    body: HttpBody,
) -> Answer {
    let decoded: LeaseKeepAliveRequest = decode_lease_request(request, body).await?;
    let id = LeaseId(decoded.id);
    match member
        .send_lease_request_and_wait(id, LeaseRequest::KeepAlive)
        .await
    {
        // A TTL of 0 means that the lease does not exist. On this route, that is reported as a 404
        // with etcd's text.
        Ok(lease::LeaseOutput::KeptAlive { ttl_seconds: 0, .. }) => {
            Err(http_responses::error(404, LEASE_NOT_FOUND))
        }
        Ok(lease::LeaseOutput::KeptAlive { ttl_seconds, .. }) => {
            member.metrics().lease_renewed.increment();
            Ok(protobuf_response(&LeaseKeepAliveResponse {
                header: Some(ResponseHeader::default()),
                id: id.0,
                ttl: ttl_seconds,
            }))
        }
        Ok(_) => Err(http_responses::error(400, "not a primary lessor")),
        Err(_) => Err(http_responses::error(408, CATCH_UP_TIMEOUT)),
    }
}

pub(super) async fn handle_keep_alive_batch(
    member: &MemberHandle,
    request: &HttpRequest,
    body: HttpBody,
) -> Answer {
    let batch: KeepAliveBatch = decode_lease_request(request, body).await?;
    let request = batch.request();
    let ids: Vec<LeaseId> = batch.ids.into_iter().map(LeaseId).collect();
    let Some(ttls) = renew_as_leader(member, &ids, request).await else {
        return Err(http_responses::error(400, "not a primary lessor"));
    };
    // `None` sorts below any `Some`, so neither undecided nor missing leases are counted.
    let renewed = ttls.iter().filter(|ttl| **ttl > Some(0)).count();
    member.metrics().lease_renewed.add(renewed as u64);
    Ok(protobuf_response(&KeepAliveBatchResponse::new(&ttls)))
}

pub(super) async fn handle_time_to_live(
    member: &MemberHandle,
    request: &HttpRequest,
    body: HttpBody,
) -> Answer {
    let decoded: LeaseInternalRequest = decode_lease_request(request, body).await?;
    let Some(decoded) = decoded.lease_time_to_live_request else {
        return Err(http_responses::error(400, "error unmarshalling request"));
    };
    let mut response = local_time_to_live(member, &decoded)
        .await
        .map_err(|error| match error {
            RequestError::LeaderChanged => http_responses::error(500, "not a primary lessor"),
            _ => http_responses::error(408, CATCH_UP_TIMEOUT),
        })?;
    if response.ttl == -1 {
        return Err(http_responses::error(404, LEASE_NOT_FOUND));
    }
    response.header = Some(ResponseHeader::default());
    Ok(protobuf_response(&LeaseInternalResponse {
        lease_time_to_live_response: Some(response),
    }))
}
