//! Handles lease requests that followers forward to the leader.
//!
//! Source: etcd v3.7.1 `server/lease/leasehttp/http.go`.

use kvorum_member::core::Input;
use kvorum_member::lease;
use kvorum_proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveResponse, ResponseHeader,
};
use kvorum_proto::ids::LeaseId;
use kvorum_proto::leasepb::{LeaseInternalRequest, LeaseInternalResponse};

use super::protobuf;
use crate::Member;
use kvorum_transport::answers;
use kvorum_transport::{BodyError, HttpBody, HttpRequest, HttpResponse};

/// Source: as above, `ServeHTTP`.
const LEASE_BYTES_MAX: usize = 64 * 1024;

async fn lease_request<M: prost::Message + Default>(
    request: &HttpRequest,
    body: HttpBody,
) -> Result<M, HttpResponse> {
    if request.method != "POST" {
        return Err(answers::method_not_allowed("POST"));
    }
    let bytes = body
        .whole(LEASE_BYTES_MAX)
        .await
        .map_err(|error| match error {
            BodyError::TooLong(_) => answers::error(413, "request body too large"),
            BodyError::Broken(_) => answers::error(400, "error reading body"),
        })?;
    M::decode(bytes).map_err(|_| answers::error(400, "error unmarshalling request"))
}

pub(super) async fn keep_alive(
    member: &Member,
    request: &HttpRequest,
    body: HttpBody,
) -> HttpResponse {
    let decoded: LeaseKeepAliveRequest = match lease_request(request, body).await {
        Ok(decoded) => decoded,
        Err(rejection) => return rejection,
    };
    let id = LeaseId(decoded.id);
    let make_input = |token, id| Input::KeepAlive { token, id };
    match member.lease_answer(id, make_input).await {
        Ok(lease::Output::KeptAlive { ttl_seconds: 0, .. }) => {
            answers::error(404, "lease not found")
        }
        Ok(lease::Output::KeptAlive { ttl_seconds, .. }) => {
            member.metrics().lease_renewed.increment();
            protobuf(&LeaseKeepAliveResponse {
                header: Some(ResponseHeader::default()),
                id: id.0,
                ttl: ttl_seconds,
            })
        }
        Ok(_) => answers::error(400, "not a primary lessor"),
        Err(_) => answers::error(
            408,
            "waiting for node to catch up its applied index has timed out",
        ),
    }
}

pub(super) async fn time_to_live(
    member: &Member,
    request: &HttpRequest,
    body: HttpBody,
) -> HttpResponse {
    let decoded: LeaseInternalRequest = match lease_request(request, body).await {
        Ok(decoded) => decoded,
        Err(rejection) => return rejection,
    };
    let Some(decoded) = decoded.lease_time_to_live_request else {
        return answers::error(400, "error unmarshalling request");
    };
    let id = LeaseId(decoded.id);
    let make_input = |token, id| Input::TimeToLive { token, id };
    let (ttl, granted_ttl) = match member.lease_answer(id, make_input).await {
        Ok(lease::Output::TimeToLive {
            ttl_seconds: -1, ..
        }) => {
            return answers::error(404, "lease not found");
        }
        Ok(lease::Output::TimeToLive {
            ttl_seconds,
            granted_seconds,
            ..
        }) => (ttl_seconds, granted_seconds),
        Ok(_) => return answers::error(500, "not a primary lessor"),
        Err(_) => {
            return answers::error(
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
    protobuf(&LeaseInternalResponse {
        lease_time_to_live_response: Some(LeaseTimeToLiveResponse {
            header: Some(ResponseHeader::default()),
            id: id.0,
            ttl,
            granted_ttl,
            keys,
        }),
    })
}
