//! The last step of a start: the member announces itself through the log.

use std::time::Duration;

use kvorum_config::Config;
use kvorum_member::apply::RequestError;
use kvorum_member::cluster::CLUSTER_VERSION;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::membershippb::{
    Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest,
};
use kvorum_proto::progress::Progress;
use kvorum_runtime::{MemberHandle, bootstrap};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Publishes this member's name and client URLs through the log. Once that is applied, the member has a
/// leader and has replayed all earlier entries, so it can serve. Never returns if the member stops first.
pub(crate) async fn publish_member_attributes_and_initial_version(
    config: &Config,
    member: &MemberHandle,
) {
    let id = member.identity().member;
    let urls: Vec<String> = config
        .advertise_client_urls
        .iter()
        .map(ToString::to_string)
        .collect();
    let attributes = Payload::ClusterMemberAttrSet(ClusterMemberAttrSetRequest {
        member_id: id.0,
        member_attributes: Some(Attributes {
            name: config.name.clone(),
            client_urls: urls.clone(),
        }),
    });
    propose_until_applied(config, member, &attributes).await;
    info!(
        local_member_id = %id,
        local_member_attributes = ?urls,
        "published local member to cluster through raft"
    );
    let cluster = member.read_view().cluster;
    // Larger clusters negotiate their version. A single member sets it directly, including after importing
    // data from an older release.
    let is_single_member = cluster.membership.members().count() <= 1;
    let is_downgrading = cluster.downgrade.target.is_some();
    let is_old = |version| version < CLUSTER_VERSION && !is_downgrading;
    if is_single_member && cluster.version.is_none_or(is_old) {
        let version = ClusterVersionSetRequest {
            ver: CLUSTER_VERSION.to_string(),
        };
        propose_until_applied(config, member, &Payload::ClusterVersionSet(version)).await;
    }
}

/// Awaits `work`, and counts the entries that the member applies meanwhile, from its WAL or from the leader.
pub(crate) async fn show_catch_up<T>(member: &MemberHandle, work: impl Future<Output = T>) -> T {
    let (mut work, first) = (std::pin::pin!(work), member.read_view().applied.0);
    // On a slow link, a few large entries take seconds.
    let mut progress = Progress::start("Applying the log", "entries", 0, 0);
    loop {
        if let Ok(result) = timeout(RETRY_DELAY, &mut work).await {
            return result;
        }
        let applied = member.read_view().applied.0;
        progress.add(applied.saturating_sub(first + progress.done) as usize);
    }
}

/// The payload is idempotent, so it is safe to repeat whatever became of an earlier attempt.
/// Source: etcd v3.7.1 `server/etcdserver/server.go`, `publishV3`.
async fn propose_until_applied(config: &Config, member: &MemberHandle, payload: &Payload) {
    let mut patience = bootstrap::election_timeout(config);
    loop {
        let applied = member.read_view().applied;
        let (sender, receiver) = oneshot::channel();
        member.propose_internal(payload.clone(), move |outcome| drop(sender.send(outcome)));
        let outcome = tokio::select! {
            biased;
            outcome = receiver => outcome.unwrap_or(Err(RequestError::Stopped)),
            // Raft drops a forwarded proposal without notice, and clients should not wait out the request timeout.
            () = wait_with_leader(member, patience) => {
                // If the cluster is only slow, a later attempt gets enough time.
                patience *= 2;
                continue;
            }
        };
        match outcome {
            Ok(_) => return,
            Err(RequestError::Stopped) => std::future::pending().await,
            // The member has logged why, and may stay aside for long.
            Err(RequestError::DiskStalled) => {}
            // The member is catching up, and a snapshot may have taken the place of the entry.
            Err(RequestError::Timeout) if member.read_view().applied > applied => {}
            Err(error) => warn!(%error, "failed to publish local member to cluster through raft"),
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Waits until a proposal could be applied, and then for `time`.
async fn wait_with_leader(member: &MemberHandle, time: Duration) {
    member.wait_for_replay().await;
    while !member.has_leader() {
        sleep(RETRY_DELAY).await;
    }
    sleep(time).await;
}
