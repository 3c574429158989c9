//! Optional checks and maintenance, at startup and in the background.

use kvorum_config::{Config, FeatureGate};
use kvorum_runtime::cluster::corruption::{self, DataInconsistencyError};
use kvorum_runtime::cluster::versions;
use kvorum_runtime::{MemberHandle, TaskSpawner};
use tokio::sync::oneshot;
use tracing::info;

/// Starts the tasks that compare versions and data with the peers.
pub(crate) fn spawn_version_and_corruption_monitors(config: &Config, member: &MemberHandle) {
    let tasks = TaskSpawner::current();
    tasks.spawn(versions::keep_cluster_version_updated(member.clone()));
    let interval = config.downgrade_check_time.to_duration();
    if !interval.is_zero() {
        tasks.spawn(versions::log_members_awaiting_downgrade_periodically(
            member.clone(),
            interval,
        ));
    }
    let interval = config.corrupt_check_time.to_duration();
    if !interval.is_zero() {
        tasks.spawn(corruption::run_periodic_corruption_checks(
            member.clone(),
            interval,
        ));
    }
    if config.feature_gates.enabled(FeatureGate::CompactHashCheck) {
        let interval = config.compact_hash_check_time.to_duration();
        tasks.spawn(corruption::check_compaction_hashes_periodically(
            member.clone(),
            interval,
        ));
    }
    if config.kvorum_digest {
        tasks.spawn(corruption::compare_digests_until_stopped(member.clone()));
    }
}

/// Runs the startup defragmentation and corruption check before a member serves clients. `has_restarted` is false
/// at the first start, when there is no data to compare.
pub(crate) async fn run_startup_defrag_and_corruption_check(
    config: &Config,
    member: &MemberHandle,
    has_restarted: bool,
) -> Result<(), DataInconsistencyError> {
    let threshold_megabytes = config.bootstrap_defrag_threshold_megabytes;
    if threshold_megabytes > 0 {
        defragment_if_above_threshold(member, threshold_megabytes.saturating_mul(1 << 20)).await;
    }
    if has_restarted
        && config
            .feature_gates
            .enabled(FeatureGate::InitialCorruptCheck)
    {
        corruption::run_initial_corruption_check(member).await?;
    }
    Ok(())
}

/// Source: etcd v3.7.1 `server/etcdserver/bootstrap.go` (`maybeDefragBackend`).
async fn defragment_if_above_threshold(member: &MemberHandle, threshold_bytes: u64) {
    member.wait_for_replay().await;
    let sizes = member.keys_view().sizes();
    if sizes.total_bytes - sizes.in_use_bytes < threshold_bytes {
        return info!(
            current_db_size_bytes = sizes.total_bytes,
            current_db_size_in_use_bytes = sizes.in_use_bytes,
            bootstrap_defrag_threshold_bytes = threshold_bytes,
            "Skipping defragmentation"
        );
    }
    let (sender, done) = oneshot::channel();
    member.defragment(move || _ = sender.send(()));
    // The callback is dropped if the member is stopping.
    let _ = done.await;
}
