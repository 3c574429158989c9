//! Handles lease requests that followers forward to the leader.
//!
//! Source: etcd v3.7.1 `server/lease/leasehttp/http.go`.

use kvorum_member::core::CoreInput;
use kvorum_member::lease;
use kvorum_proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveResponse, ResponseHeader,
};
use kvorum_proto::ids::LeaseId;
use kvorum_proto::leasepb::{LeaseInternalRequest, LeaseInternalResponse};

use super::protobuf_response;
use crate::MemberHandle;
use crate::cluster::keep_alives::renew_as_leader;
use crate::peer::leases::{
    BATCH_LEASES_MAX, KeepAliveBatch, KeepAliveBatchResponse, LEASE_NOT_FOUND,
};
use kvorum_transport::http_responses;
use kvorum_transport::{HttpBody, HttpRequest, HttpResponse, ReadBodyError};

/// Maximum size of a forwarded lease request. Source: as above, `ServeHTTP`.
const LEASE_REQUEST_BYTES_MAX: usize = 64 * 1024;

const _: () = assert!(BATCH_LEASES_MAX * size_of::<LeaseId>() < LEASE_REQUEST_BYTES_MAX);

async fn decode_lease_request<M: prost::Message + Default>(
    request: &HttpRequest,
    body: HttpBody,
) -> Result<M, HttpResponse> {
    if request.method != "POST" {
        return Err(http_responses::method_not_allowed("POST"));
    }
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
) -> HttpResponse {
    let decoded: LeaseKeepAliveRequest = match decode_lease_request(request, body).await {
        Ok(decoded) => decoded,
        Err(rejection) => return rejection,
    };
    let id = LeaseId(decoded.id);
    let make_input = |token, id| CoreInput::KeepAlive { token, id };
    match member.send_lease_request_and_wait(id, make_input).await {
        Ok(lease::LeaseOutput::KeptAlive { ttl_seconds: 0, .. }) => {
            http_responses::error(404, LEASE_NOT_FOUND)
        }
        Ok(lease::LeaseOutput::KeptAlive { ttl_seconds, .. }) => {
            member.metrics().lease_renewed.increment();
            protobuf_response(&LeaseKeepAliveResponse {
                header: Some(ResponseHeader::default()),
                id: id.0,
                ttl: ttl_seconds,
            })
        }
        Ok(_) => http_responses::error(400, "not a primary lessor"),
        Err(_) => http_responses::error(
            408,
            "waiting for node to catch up its applied index has timed out",
        ),
    }
}

pub(super) async fn handle_keep_alive_batch(
    member: &MemberHandle,
    request: &HttpRequest,
    body: HttpBody,
) -> HttpResponse {
    let batch: KeepAliveBatch = match decode_lease_request(request, body).await {
        Ok(batch) => batch,
        Err(rejection) => return rejection,
    };
    let ids: Vec<LeaseId> = batch.ids.into_iter().map(LeaseId).collect();
    let Some(ttls) = renew_as_leader(member, &ids).await else {
        return http_responses::error(400, "not a primary lessor");
    };
    let renewed = ttls.iter().filter(|ttl| **ttl > Some(0)).count();
    member.metrics().lease_renewed.add(renewed as u64);
    protobuf_response(&KeepAliveBatchResponse::new(&ttls))
}

pub(super) async fn handle_time_to_live(
    member: &MemberHandle,
    request: &HttpRequest,
    body: HttpBody,
) -> HttpResponse {
    let decoded: LeaseInternalRequest = match decode_lease_request(request, body).await {
        Ok(decoded) => decoded,
        Err(rejection) => return rejection,
    };
    let Some(decoded) = decoded.lease_time_to_live_request else {
        return http_responses::error(400, "error unmarshalling request");
    };
    let id = LeaseId(decoded.id);
    let make_input = |token, id| CoreInput::TimeToLive { token, id };
    let (ttl, granted_ttl) = match member.send_lease_request_and_wait(id, make_input).await {
        Ok(lease::LeaseOutput::TimeToLive {
            ttl_seconds: -1, ..
        }) => {
            return http_responses::error(404, LEASE_NOT_FOUND);
        }
        Ok(lease::LeaseOutput::TimeToLive {
            ttl_seconds,
            granted_seconds,
            ..
        }) => (ttl_seconds, granted_seconds),
        Ok(_) => return http_responses::error(500, "not a primary lessor"),
        Err(_) => {
            return http_responses::error(
                408,
                "waiting for node to catch up its applied index has timed out",
            );
        }
    };
    let keys = if decoded.keys {
        member.lease_keys(id).await
    } else {
        Vec::new()
    };
    protobuf_response(&LeaseInternalResponse {
        lease_time_to_live_response: Some(LeaseTimeToLiveResponse {
            header: Some(ResponseHeader::default()),
            id: id.0,
            ttl,
            granted_ttl,
            keys,
        }),
    })
}
