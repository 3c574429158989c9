//! Optional checks and maintenance, at startup and in the background.

use kvorum_config::{Config, FeatureGate};
use kvorum_runtime::cluster::compact_when_full::compact_when_full;
use kvorum_runtime::cluster::corruption::{self, DataInconsistencyError};
use kvorum_runtime::cluster::no_space::manage_no_space_alarms;
use kvorum_runtime::cluster::{auto_compaction, leader_transfer, promotion, versions};
use kvorum_runtime::disk::defects::DefectRecorder;
use kvorum_runtime::peer_port::PeerPortGuard;
use kvorum_runtime::{MemberHandle, memory_monitor};
use tokio::sync::oneshot;
use tracing::info;

/// Starts the tasks that run for as long as the member does.
pub(crate) fn spawn_background_tasks(
    config: &Config,
    member: &MemberHandle,
    defects: DefectRecorder,
) -> anyhow::Result<()> {
    memory_monitor::spawn_monitor_thread(member.clone(), config)?;
    tokio::spawn(kvorum_threads::free_memory::wake_workers_periodically());
    tokio::spawn(manage_no_space_alarms(member.clone()));
    let age_min = config.kvorum_compact_when_full.to_duration();
    if !age_min.is_zero() {
        tokio::spawn(compact_when_full(member.clone(), age_min));
    }
    spawn_version_and_corruption_monitors(config, member, defects);
    if let Some(retention) = kvorum_config::auto_compaction_retention(config)? {
        tokio::spawn(auto_compaction::run_auto_compaction(
            member.clone(),
            retention,
        ));
    }
    if config.kvorum_promote_learners {
        tokio::spawn(promotion::promote_caught_up_learners_periodically(
            member.clone(),
        ));
    }
    if config.initial_election_tick_advance {
        tokio::spawn(leader_transfer::fast_forward_first_election(member.clone()));
    }
    Ok(())
}

/// Starts the tasks that compare versions and data with the peers.
fn spawn_version_and_corruption_monitors(
    config: &Config,
    member: &MemberHandle,
    defects: DefectRecorder,
) {
    tokio::spawn(versions::keep_cluster_version_updated(member.clone()));
    let interval = config.downgrade_check_time.to_duration();
    if !interval.is_zero() {
        tokio::spawn(versions::log_members_awaiting_downgrade_periodically(
            member.clone(),
            interval,
        ));
    }
    let interval = config.corrupt_check_time.to_duration();
    if !interval.is_zero() {
        tokio::spawn(corruption::run_periodic_corruption_checks(
            member.clone(),
            interval,
        ));
    }
    if config.feature_gates.enabled(FeatureGate::CompactHashCheck) {
        let interval = config.compact_hash_check_time.to_duration();
        tokio::spawn(corruption::check_compaction_hashes_periodically(
            member.clone(),
            interval,
        ));
    }
    if config.kvorum_repair && config.peer_tls.trusted_ca_file.is_empty() {
        tokio::spawn(PeerPortGuard::new(config).warn_if_repairs_are_refused(member.clone()));
    }
    tokio::spawn(corruption::watch_for_divergence(member.clone(), defects));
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
        && !member.is_on_trial()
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
