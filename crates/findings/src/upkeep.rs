//! A member's certificates, memory, backup and automatic actions, as its metrics show them.

use serde::{Deserialize, Serialize};

use crate::MetricsPage;

/// Numbers and fixed labels only, because anyone on the peer port may read them. Ages are in seconds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Upkeep {
    /// Until the first certificate expires; negative afterwards.
    pub(crate) certificate_days: Option<f64>,
    /// The used share of the memory limit.
    pub(crate) memory_share: Option<f64>,
    pub(crate) backup: Option<BackupState>,
    pub(crate) backup_failure: Option<BackupFailure>,
    pub(crate) backup_loss_age: Option<f64>,
    pub(crate) kept_backup_chains: usize,
    pub(crate) damage_repair_age: Option<f64>,
    pub(crate) divergence_repair_age: Option<f64>,
    pub(crate) recovery_age: Option<f64>,
    pub(crate) replacement_age: Option<f64>,
    pub(crate) join_age: Option<f64>,
    /// Since the member last ignored a peer with another history.
    pub(crate) other_history_age: Option<f64>,
    pub(crate) is_joining: bool,
    /// `None` unless the member is a read replica.
    pub(crate) replica_serves: Option<bool>,
    pub(crate) known_replicas: usize,
}

/// How far a continuous backup has come.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupState {
    /// Writes older than this many seconds can be restored.
    pub(crate) age: f64,
    /// The newest restorable revision; 0 if there is none.
    pub(crate) revision: i64,
}

/// The kind of backup request that matters most of those that fail.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BackupFailure {
    pub(crate) request: String,
    pub(crate) cause: String,
    pub(crate) seconds: f64,
}

impl BackupFailure {
    fn from_metrics(page: &MetricsPage) -> Option<Self> {
        let failing = page.series("kvorum_backup_failing_seconds", ["request", "cause"]);
        let weight = |([request, _], seconds): &([&str; 2], f64)| {
            (!matches!(*request, "cleanup" | "survey"), *seconds as u64)
        };
        let ([request, cause], seconds) = failing.max_by_key(weight)?;
        Some(Self {
            request: request.to_owned(),
            cause: cause.to_owned(),
            seconds,
        })
    }
}

impl Upkeep {
    /// Returns `None` for the metrics of etcd. `now` is the Unix time in seconds.
    #[must_use]
    pub fn from_metrics(page: &MetricsPage, now: f64) -> Option<Self> {
        page.value("kvorum_disk_free_bytes")?;
        let positive = |name| page.value(name).filter(|value| *value > 0.0);
        let age = |name, label, wanted: &str| {
            let mut times = page.series(name, [label]);
            let found = times.find(|([value], time)| *value == wanted && *time > 0.0);
            found.map(|(_, time)| now - time)
        };
        let repair = |cause| age("kvorum_repair_last_timestamp_seconds", "cause", cause);
        let admission = |kind| age("kvorum_admission_timestamp_seconds", "kind", kind);
        let memory =
            positive("kvorum_memory_used_bytes").zip(positive("kvorum_memory_limit_bytes"));
        Some(Self {
            certificate_days: page.first_expiry().map(|(_, days)| days),
            memory_share: memory.map(|(used, limit)| used / limit),
            backup: positive("kvorum_backup_enabled").map(|_| BackupState {
                age: positive("kvorum_backup_age_seconds").unwrap_or(0.0),
                revision: positive("kvorum_backup_revision").unwrap_or(0.0) as i64,
            }),
            backup_failure: BackupFailure::from_metrics(page),
            backup_loss_age: positive("kvorum_backup_loss_timestamp_seconds")
                .map(|time| now - time),
            kept_backup_chains: positive("kvorum_backup_kept_chains").unwrap_or(0.0) as usize,
            damage_repair_age: repair("damage"),
            divergence_repair_age: repair("divergence"),
            recovery_age: positive("kvorum_recovery_last_timestamp_seconds").map(|time| now - time),
            replacement_age: admission("replaced"),
            join_age: admission("joined"),
            other_history_age: positive("kvorum_other_history_timestamp_seconds")
                .map(|time| now - time),
            is_joining: positive("kvorum_admission_pending").is_some(),
            replica_serves: positive("kvorum_is_replica")
                .map(|_| positive("kvorum_replica_serving").is_some()),
            known_replicas: positive("kvorum_known_replicas").unwrap_or(0.0) as usize,
        })
    }
}
