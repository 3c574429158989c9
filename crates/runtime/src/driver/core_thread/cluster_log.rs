//! Logs version changes and CORRUPT alarms. Operators' scripts match on these messages.
//!
//! Source: etcd v3.7.1 `server/etcdserver/version/monitor.go`, `api/membership/cluster.go` (`SetVersion`).

use kvorum_member::apply::ClusterState;
use kvorum_member::backend::storage_version;
use kvorum_member::cluster::{SERVER_VERSION, Version};
use kvorum_proto::etcdserverpb::AlarmType;
use kvorum_proto::ids::MemberId;
use tracing::{info, warn};

/// Logs that the cluster version was set or updated.
pub(super) fn log_cluster_version_change(from: Option<Version>, to: Version) {
    match from {
        None => info!(
            cluster_version = to.major_minor_string(),
            "set initial cluster version"
        ),
        Some(from) if from == to => {}
        Some(from) => info!(
            from = from.major_minor_string(),
            to = to.major_minor_string(),
            "updated cluster version"
        ),
    }
    let storage = storage_version(Some(to));
    if storage != storage_version(from) {
        info!(new_storage_version = %storage, "updated storage version");
    }
}

/// Logs readiness for a downgrade and new CORRUPT alarms. `before` is `None` after startup. Not called during
/// WAL replay.
pub(super) fn log_downgrade_readiness_and_corrupt_alarms(
    before: Option<&ClusterState>,
    now: &ClusterState,
) {
    let reached = |cluster: &ClusterState| {
        cluster
            .downgrade
            .target_if_cluster_reached_it(cluster.version)
    };
    if let Some(target) = reached(now)
        && before.and_then(reached) != Some(target)
    {
        info!(target_version = %target, server_version = %SERVER_VERSION, "The server is ready to downgrade");
    }
    for alarm in now.alarms.list(AlarmType::Corrupt as i32) {
        let member = MemberId(alarm.member_id);
        if before.is_none_or(|before| !before.alarms.contains(member, alarm.alarm)) {
            warn!(alarm = "CORRUPT", from = %member, "alarm raised");
        }
    }
}
