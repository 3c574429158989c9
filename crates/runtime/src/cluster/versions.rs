//! The leader's part in upgrades and downgrades.
//!
//! The cluster version is the lowest version of all members, or the target of a running downgrade. It changes
//! only while all members are reachable.
//!
//! Source: etcd v3.7.1 `server/etcdserver/version/monitor.go`.

use std::time::Duration;

use kvorum_member::cluster::{CLUSTER_VERSION, ClusterMember, SERVER_VERSION, Version};
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::ids::MemberId;
use kvorum_proto::membershippb::ClusterVersionSetRequest;
use tokio::time::sleep;
use tracing::{error, info, warn};

use crate::MemberHandle;
use crate::peer::rpc;

/// Source: etcd v3.7.1 `api/version/version.go`, `MinClusterVersion`.
const MIN_CLUSTER_VERSION: Version = Version::v3(0);

/// Interval between version checks while the cluster has no version yet.
const FIRST_PAUSE: Duration = Duration::from_millis(50);

/// Interval between version checks while the version is expected to change.
const PENDING_PAUSE: Duration = Duration::from_secs(1);

/// Interval between version checks in a stable cluster; etcd's `monitorVersionInterval`.
const IDLE_PAUSE: Duration = Duration::from_secs(4);

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Keeps the cluster version up to date while this member leads, or lacks the version of its leader, until it stops.
pub async fn keep_cluster_version_updated(member: MemberHandle) {
    let mut compared_with = MemberId::default();
    while !member.is_stopping() {
        let (current, target) = cluster_version_and_downgrade_target(&member);
        let is_pending = current != target.or(Some(CLUSTER_VERSION));
        if is_pending
            && (member.is_leader() || is_below_leader(&member, current, &mut compared_with).await)
        {
            update_cluster_version(&member).await;
        }
        let pause = match current {
            None => FIRST_PAUSE,
            Some(_) if is_pending => PENDING_PAUSE,
            Some(_) => IDLE_PAUSE,
        };
        sleep(pause).await;
    }
}

/// Whether the leader has a higher cluster version than `own`. A conversion for an older etcd lowers the version on one
/// member only, and if Kvorum then takes that directory over again, the leader sees no reason to propose one.
///
/// A conversion needs a restart, so a leader that is not ahead is noted in `compared_with`, and is not asked again.
async fn is_below_leader(
    member: &MemberHandle,
    own: Option<Version>,
    compared_with: &mut MemberId,
) -> bool {
    let (id, cluster) = (member.leader(), member.read_view().cluster);
    let leader = cluster.membership.member(id);
    let Some(leader) = leader.filter(|_| own.is_some() && id != *compared_with) else {
        return false;
    };
    for url in &leader.peer_urls {
        match rpc::fetch_versions(&member.dialer(), url, RESPONSE_TIMEOUT).await {
            Ok(versions) if versions.cluster > own => return true,
            Ok(_) => *compared_with = id,
            Err(_) => {}
        }
    }
    false
}

/// Logs the members that a running downgrade still waits for (`--downgrade-check-time`). This member is always one of
/// them, so the downgrade is ended by a leader of the older release.
pub async fn log_members_awaiting_downgrade_periodically(member: MemberHandle, interval: Duration) {
    while member.wait_for_interval_as_leader(interval).await {
        let (_, Some(target)) = cluster_version_and_downgrade_target(&member) else {
            continue;
        };
        for (id, version) in fetch_server_versions(&member).await {
            if let Some(version) = version.filter(|version| *version != target) {
                warn!(
                    remote_member_id = %id,
                    current_server_version = %version,
                    target_version = %target,
                    "remotes server has mismatching etcd version"
                );
            }
        }
    }
}

/// The version of the release that is expected to replace this member, once a downgrade has lowered the cluster version.
pub async fn downgrade_target_if_reached(member: &MemberHandle) -> Option<Version> {
    let target = member.with_read_view(|view| {
        view.cluster
            .downgrade
            .target_if_cluster_reached_it(view.cluster.version)
    })?;
    // WAL replay may be passing through a downgrade that was canceled long ago.
    let current = member.query_core(move |core| {
        core.replay_progress().is_none()
            && core.applied_state().cluster().downgrade.target.is_some()
    });
    current.await?.then_some(target)
}

/// The cluster version, and the target of the running downgrade.
fn cluster_version_and_downgrade_target(
    member: &MemberHandle,
) -> (Option<Version>, Option<Version>) {
    member.with_read_view(|view| {
        (
            view.cluster.version,
            view.cluster.downgrade.target_version(),
        )
    })
}

async fn update_cluster_version(member: &MemberHandle) {
    // A new leader may not have applied the latest members or the start of a downgrade yet.
    if member.wait_for_read_index().await.is_err() {
        return;
    }
    let servers = fetch_server_versions(member).await;
    // `None` sorts first, so one unreachable member leaves the lowest version unknown.
    let lowest = servers.iter().map(|(_, version)| *version).min().flatten();
    let (current, target) = cluster_version_and_downgrade_target(member);
    let Some(next) = next_cluster_version(current, target, lowest) else {
        return;
    };
    if let Some(current) = current {
        info!(
            from = current.major_minor_string(),
            to = next.major_minor_string(),
            "updating cluster version using v3 API"
        );
    }
    let request = Payload::ClusterVersionSet(ClusterVersionSetRequest {
        ver: next.to_string(),
    });
    if let Err(error) = member.propose_and_wait(request).await {
        warn!(%error, "failed to update cluster version");
    }
}

/// The version that the cluster should change to, if any. `lowest` is that of the oldest server.
fn next_cluster_version(
    current: Option<Version>,
    target: Option<Version>,
    lowest: Option<Version>,
) -> Option<Version> {
    let Some(current) = current else {
        // A new cluster gets a version even while a member is unreachable. The minimum suits any
        // member, and is raised once all have answered.
        return lowest.or(Some(MIN_CLUSTER_VERSION));
    };
    let lowest = lowest?;
    match target {
        // The cluster version falls only through a downgrade, and not because an older server has
        // appeared.
        None => (current < lowest).then_some(lowest),
        Some(target) if target == current => None,
        Some(_) if current.previous_minor() == target && lowest.previous_minor() == target => {
            target
        }
        Some(target) => {
            error!(
                downgrade_target = %target,
                cluster_version = %current,
                minimal_server_version = %lowest,
                "cannot downgrade: the target must be one minor version below both the cluster \
                 version and the lowest server version"
            );
            None
        }
    }
}

/// Each member's version without its patch number, or `None` if it is unreachable.
async fn fetch_server_versions(member: &MemberHandle) -> Vec<(MemberId, Option<Version>)> {
    let cluster = member.read_view().cluster;
    let mut versions = Vec::new();
    for other in cluster.membership.members() {
        let version = fetch_server_version(member, other).await;
        versions.push((other.id(), version.map(Version::without_patch)));
    }
    versions
}

async fn fetch_server_version(member: &MemberHandle, other: &ClusterMember) -> Option<Version> {
    if other.id() == member.identity().member {
        return Some(SERVER_VERSION);
    }
    for url in &other.peer_urls {
        match rpc::fetch_versions(&member.dialer(), url, RESPONSE_TIMEOUT).await {
            Ok(versions) => return Some(versions.server),
            Err(error) => warn!(remote_member_id = %other.id(), %error, "failed to get version"),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::next_cluster_version;

    #[test]
    fn cluster_version_follows_oldest_server_or_downgrade_target() {
        // Each case lists: cluster version, downgrade target, oldest server, next version.
        for case in [
            ["", "", "3.6", "3.6"],
            ["", "", "", "3.0"],
            ["3.0", "", "", ""],
            ["3.5", "", "3.7", "3.7"],
            ["3.6", "", "3.6", ""],
            ["3.7", "", "3.6", ""],
            ["3.7", "3.6", "3.7", "3.6"],
            ["3.7", "3.6", "", ""],
            ["3.6", "3.6", "3.7", ""],
            ["3.6", "3.5", "3.6", "3.5"],
            ["3.6", "3.5", "3.7", ""],
        ] {
            let [current, target, lowest, next] = case.map(|it| format!("{it}.0").parse().ok());
            assert_eq!(
                next_cluster_version(current, target, lowest),
                next,
                "{case:?}"
            );
        }
    }
}
