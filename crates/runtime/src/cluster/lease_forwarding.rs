//! Forwards lease requests to the leader on behalf of this member's clients.
//!
//! Source: etcd v3.7.1 `server/etcdserver/v3_server.go` (`LeaseRenew`, `LeaseTimeToLive`).

use std::time::Duration;

use kvorum_member::apply::RequestError;
use kvorum_member::core::CoreInput;
use kvorum_member::lease;
use kvorum_proto::etcdserverpb::{LeaseTimeToLiveRequest, LeaseTimeToLiveResponse};
use kvorum_proto::ids::LeaseId;
use tokio::time::{sleep, timeout};

use crate::MemberHandle;
use crate::cluster::leader_calls::call_leader;
use crate::peer::rpc::{self, LeaseForwardError};

/// Delay before retrying a forwarded lease request. Source: as above, `LeaseRenew`.
const RETRY_DELAY: Duration = Duration::from_millis(50);

const FORWARD_TIMEOUT: Duration = Duration::from_secs(5);

/// Renews a lease. Returns its TTL in seconds, or 0 if it does not exist.
///
/// # Errors
/// No leader responded in time.
pub async fn keep_alive(member: &MemberHandle, id: LeaseId) -> Result<i64, RequestError> {
    let dialer = &member.dialer();
    let forward = |url: String| async move {
        match rpc::forward_keep_alive(dialer, &url, id, FORWARD_TIMEOUT).await {
            Ok(ttl) => Some(ttl),
            Err(LeaseForwardError::NotFound) => Some(0),
            Err(LeaseForwardError::Retryable) => None,
        }
    };
    let attempts = async {
        loop {
            if member.is_leader() {
                let make_input = |token, id| CoreInput::KeepAlive { token, id };
                if let lease::LeaseOutput::KeptAlive { ttl_seconds, .. } =
                    member.send_lease_request_and_wait(id, make_input).await?
                {
                    return Ok(ttl_seconds);
                }
            } else if let Some(ttl) = call_leader(member, forward).await {
                return Ok(ttl);
            }
            sleep(RETRY_DELAY).await;
        }
    };
    with_request_timeout(member, attempts).await
}

/// Returns a lease's remaining TTL, which is -1 if the lease does not exist.
///
/// # Errors
/// No leader responded in time.
pub async fn time_to_live(
    member: &MemberHandle,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, RequestError> {
    let dialer = &member.dialer();
    let forward = |url: String| async move {
        match rpc::forward_time_to_live(dialer, &url, request, FORWARD_TIMEOUT).await {
            Ok(response) => Some(response),
            Err(LeaseForwardError::NotFound) => Some(LeaseTimeToLiveResponse {
                id: request.id,
                ttl: -1,
                ..LeaseTimeToLiveResponse::default()
            }),
            Err(LeaseForwardError::Retryable) => None,
        }
    };
    let attempts = async {
        loop {
            if member.is_leader() {
                match local_time_to_live(member, &request).await {
                    // A new leader knows the deadlines only after its first commit.
                    Err(RequestError::LeaderChanged) => {}
                    result => return result,
                }
            } else if let Some(response) = call_leader(member, forward).await {
                return Ok(response);
            }
            sleep(RETRY_DELAY).await;
        }
    };
    with_request_timeout(member, attempts).await
}

/// Reads a lease's remaining TTL locally. Used if this member became leader while the request was being
/// forwarded.
async fn local_time_to_live(
    member: &MemberHandle,
    request: &LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, RequestError> {
    let id = LeaseId(request.id);
    let make_input = |token, id| CoreInput::TimeToLive { token, id };
    let lease::LeaseOutput::TimeToLive {
        ttl_seconds,
        granted_seconds,
        ..
    } = member.send_lease_request_and_wait(id, make_input).await?
    else {
        return Err(RequestError::LeaderChanged);
    };
    let keys = if request.keys {
        member.lease_keys(id).await
    } else {
        Vec::new()
    };
    Ok(LeaseTimeToLiveResponse {
        header: None,
        id: id.0,
        ttl: ttl_seconds,
        granted_ttl: granted_seconds,
        keys,
    })
}

async fn with_request_timeout<T>(
    member: &MemberHandle,
    future: impl Future<Output = Result<T, RequestError>>,
) -> Result<T, RequestError> {
    let limit = member.settings().request_timeout;
    timeout(limit, future)
        .await
        .unwrap_or(Err(RequestError::Timeout))
}
