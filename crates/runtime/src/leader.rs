//! Forwards lease requests to the leader on behalf of this member's clients.
//!
//! Source: etcd v3.7.1 `server/etcdserver/v3_server.go` (`LeaseRenew`, `LeaseTimeToLive`).

use std::time::Duration;

use kvorum_member::apply::RequestError;
use kvorum_member::core::Input;
use kvorum_member::lease;
use kvorum_proto::etcdserverpb::{LeaseTimeToLiveRequest, LeaseTimeToLiveResponse};
use kvorum_proto::ids::LeaseId;
use tokio::time::{sleep, timeout};

use super::{Member, reconfigure};
use crate::peer::ask::{self, LeaseError};

/// Source: as above, `LeaseRenew`.
const RETRY: Duration = Duration::from_millis(50);

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Renews a lease. Returns its TTL in seconds, or 0 if it does not exist.
///
/// # Errors
/// No leader responded in time.
pub async fn keep_alive(member: &Member, id: LeaseId) -> Result<i64, RequestError> {
    let dialer = member.dialer();
    let attempts = async {
        loop {
            if member.is_leader() {
                let make_input = |token, id| Input::KeepAlive { token, id };
                if let lease::Output::KeptAlive { ttl_seconds, .. } =
                    member.lease_answer(id, make_input).await?
                {
                    return Ok(ttl_seconds);
                }
            }
            for url in urls(member) {
                match ask::keep_alive(&dialer, &url, id, ANSWER_TIMEOUT).await {
                    Ok(ttl) => return Ok(ttl),
                    Err(LeaseError::NotFound) => return Ok(0),
                    Err(LeaseError::Other) => {}
                }
            }
            sleep(RETRY).await;
        }
    };
    bounded(member, attempts).await
}

/// Returns a lease's remaining TTL, which is -1 if the lease does not exist.
///
/// # Errors
/// No leader responded in time.
pub async fn time_to_live(
    member: &Member,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, RequestError> {
    let id = LeaseId(request.id);
    let unknown = LeaseTimeToLiveResponse {
        id: id.0,
        ttl: -1,
        ..LeaseTimeToLiveResponse::default()
    };
    let dialer = member.dialer();
    let attempts = async {
        loop {
            if member.is_leader() {
                return here(member, &request).await;
            }
            for url in urls(member) {
                match ask::time_to_live(&dialer, &url, request, ANSWER_TIMEOUT).await {
                    Ok(response) => return Ok(response),
                    Err(LeaseError::NotFound) => return Ok(unknown),
                    Err(LeaseError::Other) => {}
                }
            }
            sleep(RETRY).await;
        }
    };
    bounded(member, attempts).await
}

/// Used if this member became leader while the request was being forwarded.
async fn here(
    member: &Member,
    request: &LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, RequestError> {
    let id = LeaseId(request.id);
    let make_input = |token, id| Input::TimeToLive { token, id };
    let lease::Output::TimeToLive {
        ttl_seconds,
        granted_seconds,
        ..
    } = member.lease_answer(id, make_input).await?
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

fn urls(member: &Member) -> Vec<String> {
    if member.is_leader() {
        return Vec::new();
    }
    reconfigure::leader_urls(member)
}

async fn bounded<T>(
    member: &Member,
    future: impl Future<Output = Result<T, RequestError>>,
) -> Result<T, RequestError> {
    let limit = member.settings().request_timeout;
    timeout(limit, future)
        .await
        .unwrap_or(Err(RequestError::Timeout))
}
