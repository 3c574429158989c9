//! Asks the leader for the remaining TTL of a lease, on behalf of this member's clients.
//!
//! Source: etcd v3.7.1 `server/etcdserver/v3_server.go`, `LeaseTimeToLive`.

use crate::LeaseRequest;
use kvorum_member::apply::RequestError;
use kvorum_member::lease;
use kvorum_proto::etcdserverpb::{LeaseTimeToLiveRequest, LeaseTimeToLiveResponse};
use kvorum_proto::ids::LeaseId;

use crate::MemberHandle;
use crate::cluster::leader_calls::{call_leader, retry_until_timeout};
use crate::peer::leases;

/// Returns a lease's remaining TTL, which is -1 if the lease does not exist.
///
/// # Errors
/// No leader responded in time.
pub async fn time_to_live(
    member: &MemberHandle,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, RequestError> {
    let attempt = || async {
        if member.is_leader() {
            // A new leader knows the deadlines only after its first commit.
            let result = local_time_to_live(member, &request).await;
            return (result != Err(RequestError::LeaderChanged)).then_some(result);
        }
        let parse = |response| leases::parse_time_to_live(response, LeaseId(request.id));
        let response = call_leader(member, leases::time_to_live_request(request), parse);
        response.await.map(Ok)
    };
    retry_until_timeout(member, attempt).await
}

/// Reads a lease's remaining TTL on the leader.
pub(crate) async fn local_time_to_live(
    member: &MemberHandle,
    request: &LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, RequestError> {
    let id = LeaseId(request.id);
    let lease::LeaseOutput::TimeToLive {
        ttl_seconds,
        granted_seconds,
        ..
    } = member
        .send_lease_request_and_wait(id, LeaseRequest::TimeToLive)
        .await?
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
