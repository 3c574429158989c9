//! Calls that a follower makes to the leader's peer port.

use std::io;
use std::time::{Duration, Instant};

use kvorum_config::GoDuration;
use kvorum_member::apply::RequestError;
use kvorum_proto::ids::MemberId;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::MemberHandle;
use crate::peer::{PeerRequest, PeerResponse};

/// Delay before a call is repeated. Source: etcd v3.7.1 `server/etcdserver/v3_server.go`, `LeaseRenew`.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(50);

/// [`call_leader_within`] a limit that leaves time for a second attempt, on a new connection or at another URL.
pub(super) async fn call_leader<T>(
    member: &MemberHandle,
    request: PeerRequest,
    parse: impl FnOnce(PeerResponse) -> io::Result<T>,
) -> Option<T> {
    let time_limit = member.settings().request_timeout * 2 / 3;
    call_leader_within(member, request, time_limit, parse).await
}

/// Sends `request` to the leader and parses the response. Returns `None` if the call should be repeated. Gives up as
/// soon as another member leads, because a frozen or unreachable leader would hold the call until its timeout.
pub(super) async fn call_leader_within<T>(
    member: &MemberHandle,
    request: PeerRequest,
    time_limit: Duration,
    parse: impl FnOnce(PeerResponse) -> io::Result<T>,
) -> Option<T> {
    let (leader, started) = (member.leader(), Instant::now());
    let request = request.only_within(member.identity().cluster);
    let result = tokio::select! {
        biased;
        result = member.peer_links()?.request(leader, &request, time_limit, parse) => result?,
        // ID 0 only means that this member knows of no leader. The one that was called may still
        // answer.
        _ = member.wait_for_leader(|it| it != leader && it != MemberId(0)) => return None,
    };
    let failures = member.forwarding_failures();
    match &result {
        Ok(_) if failures.on_success() => {
            info!("leader-member-id" = %leader, "requests reach the leader again");
        }
        Ok(_) => {}
        Err(error) => {
            if let Some(period) = failures.on_failure(started, Instant::now()) {
                warn!(
                    "leader-member-id" = %leader, "failing-for" = %GoDuration::from(period), %error,
                    "cannot forward requests to the leader; leases that are renewed through this member may expire"
                );
            }
        }
    }
    result.ok()
}

/// Repeats `attempt` until it has a result.
///
/// # Errors
/// The attempt's own, or that of [`timeout_error`].
pub(super) async fn retry_until_timeout<T, F: Future<Output = Option<Result<T, RequestError>>>>(
    member: &MemberHandle,
    attempt: impl Fn() -> F,
) -> Result<T, RequestError> {
    let attempts = async {
        while !member.is_removed() {
            if let Some(result) = attempt().await {
                return result;
            }
            // Without a reachable leader an attempt fails at once, so this loop would spin.
            sleep(RETRY_DELAY).await;
        }
        Err(RequestError::Stopped)
    };
    let result = timeout(member.settings().request_timeout, attempts).await;
    result.unwrap_or_else(|_| Err(timeout_error(member)))
}

/// The error of a call that the leader has not answered in time. `NoLeader` sends clients to another member.
/// Source: etcd v3.7.1 `server/etcdserver/v3_server.go`, `waitLeader`.
pub(super) fn timeout_error(member: &MemberHandle) -> RequestError {
    match member.has_leader() {
        true => RequestError::Timeout,
        false => RequestError::NoLeader,
    }
}
