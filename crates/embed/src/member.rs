//! Passes the flags on to the runtime, and starts the member's threads.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use kvorum_auth::Authenticator;
use kvorum_config::{Config, FeatureGate};
use kvorum_insight::{AuditLog, Insight};
use kvorum_member::quota::Quota;
use kvorum_metrics::Metrics;
use kvorum_mvcc::watch;
use kvorum_runtime::admission::Admission;
use kvorum_runtime::bootstrap::StartContext;
use kvorum_runtime::cluster::corruption::run_trial;
use kvorum_runtime::disk::data_directory::DataDirectory;
use kvorum_runtime::memory::MemoryPlan;
use kvorum_runtime::{
    CoreSettings, MemberSettings, MemberStartOptions, PeerSettings, RunningMember, bootstrap,
};
use tokio::runtime::Handle;

use crate::backup::{Backup, BackupSettings};
use crate::error::unusable;
use crate::ports;
use crate::start::bootstrap_member;

/// Finds bad settings before anything is written, and before the member waits for its peers.
fn check_settings(config: &Config) -> anyhow::Result<Option<BackupSettings>> {
    if !config.kvorum_quota_file.is_empty() {
        kvorum_config::read_quota_file(Path::new(&config.kvorum_quota_file))?;
    }
    BackupSettings::from_config(config)
}

/// `clients` is the runtime that serves them.
pub(crate) fn bootstrap_and_start_member(
    directory: &DataDirectory,
    context: &StartContext<'_>,
    clients: &Handle,
) -> anyhow::Result<(RunningMember, Admission, Option<Backup>)> {
    let (config, metrics) = (context.config, context.metrics);
    let backup = check_settings(config).map_err(unusable)?;
    let memory = MemoryPlan::new(config);
    let authenticator = Arc::new(Authenticator::open(config, Arc::clone(metrics))?);
    clients.spawn(Arc::clone(&authenticator).reload_jwt_keys_periodically());
    let insight = Arc::new(Insight {
        audit: open_audit_log(config, metrics)?,
        ..Insight::default()
    });
    let started = bootstrap_member(directory.files(), context);
    context.answer_peers(None);
    let (bootstrapped, admission) = started?;
    let election_timeout = bootstrap::election_timeout(config);
    let (identity, trial) = (bootstrapped.identity, bootstrapped.trial);
    let backup = backup.map(|settings| Backup::new(settings, &bootstrapped));
    let options = MemberStartOptions {
        settings: CoreSettings {
            tick: Duration::from_millis(config.heartbeat_interval_ms),
            request_timeout: bootstrap::request_timeout(config),
            election_timeout,
            disk_timeout: config.kvorum_disk_timeout.to_duration(),
            compaction_pause: config.compaction_sleep_interval.to_duration(),
            compaction_step_records: config.compaction_step_records(),
            checkpoint: bootstrap::checkpoint_policy(config),
            warning_apply_duration: config.warning_apply_duration.to_duration(),
            warning_unary_duration: config.warning_unary_request_duration.to_duration(),
        },
        watch: watch::WatchHubConfig {
            cluster: identity.cluster,
            member: identity.member,
            message_bytes_max: config.max_request_bytes as usize + watch::FRAGMENT_OVERHEAD_BYTES,
            progress_interval: config.watch_progress_notify_interval.to_duration(),
            leaderless_max: 3 * election_timeout,
            seed: identity.member.0,
        },
        member: MemberSettings {
            memory,
            request_bytes_max: config.max_request_bytes as usize,
            quota: Quota::from_flag(config.quota_backend_bytes),
            request_timeout: bootstrap::request_timeout(config),
            election_timeout,
            serves_v2: config.enable_v2,
            strict_reconfig_check: config.strict_reconfig_check,
            learners_max: usize::try_from(config.max_learners).unwrap_or(usize::MAX),
            compares_digests: config.kvorum_digest,
            compares_hashes: !config.kvorum_scrub_pause.to_duration().is_zero(),
            serves_as_learner: config.kvorum_serve_as_learner,
            starts_on_trial: trial.is_some(),
            unhealthy_during_defrag: config
                .feature_gates
                .enabled(FeatureGate::StopGRPCServiceOnDefrag),
        },
        authenticator,
        insight,
        peers: PeerSettings {
            urls: bootstrap::advertised_peer_urls(config),
            dialer: context.dialer.clone(),
            read_timeout: config.raft_read_timeout.to_duration(),
            outbox_bytes_max: kvorum_runtime::peer::OUTBOX_BYTES_MAX.min(memory.queue_bytes_max()),
            runtime: context.runtime.clone(),
        },
        entry_sink: backup.as_ref().map(Backup::entry_sink),
        workers: clients.metrics().num_workers(),
        scrub_pause: config.kvorum_scrub_pause.to_duration(),
        metrics: Arc::clone(metrics),
    };
    ports::set_static_info_metrics(config, identity, metrics);
    let running = RunningMember::start(bootstrapped, options)?;
    if let Some(record) = trial {
        let (member, files) = (running.member.clone(), running.files.clone());
        clients.spawn(run_trial(member, files, record));
    }
    let backup = backup
        .map(|backup| backup.start(&running.member))
        .transpose()?;
    Ok((running, admission, backup))
}

fn open_audit_log(config: &Config, metrics: &Arc<Metrics>) -> anyhow::Result<Option<AuditLog>> {
    if config.kvorum_audit_log.is_empty() {
        if !config.kvorum_audit_exclude.is_empty() {
            tracing::warn!("--kvorum-audit-exclude has no effect without --kvorum-audit-log");
        }
        return Ok(None);
    }
    let path = Path::new(&config.kvorum_audit_log);
    let excluded = config
        .kvorum_audit_exclude
        .iter()
        .map(|it| it.as_encoded_bytes().to_vec());
    AuditLog::open(
        path,
        &config.log.rotation_json,
        &[Path::new(&config.data_dir), &config.wal_directory()],
        excluded.collect(),
        Arc::clone(metrics),
    )
    .map(Some)
    .with_context(|| format!("cannot open --kvorum-audit-log {}", path.display()))
}

#[cfg(test)]
mod tests;
