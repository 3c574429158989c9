//! A member's certificates, memory, backup and automatic actions, as its metrics show them.

use std::collections::BTreeMap;

use kvorum_proto::kvorumpb::PrefixQuota;
use serde::{Deserialize, Serialize};

use crate::MetricsPage;

/// Numbers and fixed labels only, because anyone on the peer port may read them. Ages are in seconds.
///
/// The exception is `fullest_prefixes`, which `MemberStatusReport::hide_prefixes` removes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Upkeep {
    /// Until the first certificate expires; negative afterwards.
    pub(crate) certificate_days: Option<f64>,
    /// The share of the memory limit that is used or kept free for the data.
    pub(crate) memory_share: Option<f64>,
    pub(crate) memory_limit: Option<f64>,
    /// How long writes have been held back for lack of memory.
    pub(crate) memory_full_seconds: f64,
    /// The disk space or memory that the member lacks for a snapshot.
    pub(crate) snapshot_missing_bytes: f64,
    /// Cause and age of the last compaction for `--kvorum-compact-when-full`.
    pub(crate) full_compaction: Option<(String, f64)>,
    pub(crate) fullest_prefixes: Vec<PrefixUse>,
    /// Equal on members with the same limits for prefixes, and 0 without any.
    pub(crate) prefix_limits_hash: u32,
    /// The two fields above come from metrics that hide the prefixes.
    pub(crate) has_numbered_prefixes: bool,
    pub(crate) is_quota_file_invalid: bool,
    pub(crate) backup: Option<BackupState>,
    pub(crate) backup_failure: Option<BackupFailure>,
    pub(crate) backup_loss_age: Option<f64>,
    pub(crate) kept_backup_chains: usize,
    pub(crate) has_diverged: bool,
    /// The kinds of `kvorum_data_defect` that the member has.
    pub(crate) data_defects: Vec<String>,
    pub(crate) damage_repair_age: Option<f64>,
    pub(crate) divergence_repair_age: Option<f64>,
    pub(crate) recovery_age: Option<f64>,
    pub(crate) replacement_age: Option<f64>,
    pub(crate) join_age: Option<f64>,
    /// Since the member last ignored a peer with another history.
    pub(crate) other_history_age: Option<f64>,
    /// Since a member of another cluster last called it.
    pub(crate) other_cluster_age: Option<f64>,
    /// Since the member last handed over to a higher priority.
    pub(crate) priority_move_age: Option<f64>,
    pub(crate) is_joining: bool,
    /// `None` unless the member is a read replica.
    pub(crate) replica_serves: Option<bool>,
    pub(crate) known_replicas: usize,
    pub(crate) trial: Option<TrialScore>,
}

/// What a learner on trial has shown.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct TrialScore {
    pub(crate) first_match_age: Option<f64>,
    pub(crate) last_match_age: Option<f64>,
    pub(crate) comparisons: f64,
    pub(crate) entries: f64,
    pub(crate) writes: f64,
    /// The time in which comparisons have matched on schedule.
    pub(crate) seconds: f64,
    pub(crate) revision: f64,
    pub(crate) mismatch: Option<f64>,
}

/// The use of one limit of the quota file.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PrefixUse {
    pub(crate) prefix: String,
    /// `bytes` or `keys`.
    pub(crate) resource: String,
    pub(crate) used: f64,
    pub(crate) limit: f64,
}

impl PrefixUse {
    /// The file may have thousands of rows, and members exchange their reports every few seconds.
    const REPORTED_MAX: usize = 10;
    const LABELS: [&str; 2] = ["prefix", "resource"];

    fn all_in(page: &MetricsPage) -> Vec<Self> {
        let limits = BTreeMap::from_iter(page.series("kvorum_prefix_quota_limit", Self::LABELS));
        let with_limit = |(labels, used): ([&str; 2], f64)| {
            let [prefix, resource] = labels.map(str::to_owned);
            let limit = *limits.get(&labels)?;
            Some(Self {
                prefix,
                resource,
                used,
                limit,
            })
        };
        let uses = page.series("kvorum_prefix_quota_used", Self::LABELS);
        uses.filter_map(with_limit).collect()
    }

    /// Where clients need credentials, the metrics have `#1`, `#2` and so on in place of the prefixes.
    fn number(&self) -> Option<usize> {
        self.prefix.strip_prefix('#')?.parse().ok()
    }

    fn hash_of_limit(&self) -> u32 {
        let labels = [&self.prefix, &self.resource];
        crc32c::crc32c(format!("{labels:?}{}", self.limit).as_bytes())
    }

    pub(crate) fn share(&self) -> f64 {
        if self.limit > 0.0 {
            self.used / self.limit
        } else {
            1.0
        }
    }
}

/// How far a continuous backup has come.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BackupState {
    /// Writes older than this many seconds can be restored.
    pub(crate) age: f64,
    /// The newest restorable revision; 0 if there is none.
    pub(crate) revision: i64,
    pub(crate) is_unverified: bool,
    pub(crate) has_earlier_cluster: bool,
    /// Other user IDs may write to the folder, but cannot read this member's chain.
    pub(crate) is_private: bool,
    pub(crate) unreadable_chains: usize,
    pub(crate) other_clusters_chains: usize,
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
            (
                !matches!(*request, "cleanup" | "survey" | "read"),
                *seconds as u64,
            )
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
    /// Names the prefixes that `page` has only numbered. `rows` are those of the member's quota file, sorted.
    #[must_use]
    pub fn with_named_prefixes(self, page: &MetricsPage, rows: &[PrefixQuota]) -> Self {
        if !self.has_numbered_prefixes {
            return self;
        }
        let mut uses = PrefixUse::all_in(page);
        for it in &mut uses {
            if let Some(row) = it
                .number()
                .and_then(|number| rows.get(number.checked_sub(1)?))
            {
                it.prefix = String::from_utf8_lossy(&row.prefix).into_owned();
            }
        }
        self.with_prefix_uses(uses)
    }

    fn with_prefix_uses(mut self, mut uses: Vec<PrefixUse>) -> Self {
        self.has_numbered_prefixes = uses.iter().any(|it| it.number().is_some());
        let hashes = uses.iter().map(PrefixUse::hash_of_limit);
        self.prefix_limits_hash = hashes.fold(0, u32::wrapping_add);
        uses.sort_by(|one, other| other.share().total_cmp(&one.share()));
        uses.truncate(PrefixUse::REPORTED_MAX);
        self.fullest_prefixes = uses;
        self
    }

    /// Returns `None` for the metrics of etcd. `now` is the Unix time in seconds.
    #[must_use]
    pub fn from_metrics(page: &MetricsPage, now: f64) -> Option<Self> {
        page.value("kvorum_disk_free_bytes")?;
        let positive = |name| page.value(name).filter(|value| *value > 0.0);
        let since = |name| positive(name).map(|time| now - time);
        let age = |name, label, wanted: &str| {
            let mut times = page.series(name, [label]);
            let found = times.find(|([value], time)| *value == wanted && *time > 0.0);
            found.map(|(_, time)| now - time)
        };
        let repair = |cause| age("kvorum_repair_last_timestamp_seconds", "cause", cause);
        let admission = |kind| age("kvorum_admission_timestamp_seconds", "kind", kind);
        let memory =
            positive("kvorum_memory_used_bytes").zip(positive("kvorum_memory_limit_bytes"));
        let reserved = positive("kvorum_memory_reserved_bytes").unwrap_or(0.0);
        let prefixes = Self::default().with_prefix_uses(PrefixUse::all_in(page));
        let compactions = page.series("kvorum_compact_when_full_timestamp_seconds", ["cause"]);
        Some(Self {
            certificate_days: page.first_expiry().map(|(_, days)| days),
            memory_share: memory.map(|(used, limit)| (used + reserved) / limit),
            memory_limit: memory.map(|(_, limit)| limit),
            memory_full_seconds: positive("kvorum_memory_full_seconds").unwrap_or(0.0),
            snapshot_missing_bytes: positive("kvorum_snapshot_missing_bytes").unwrap_or(0.0),
            full_compaction: compactions
                .max_by(|one, other| one.1.total_cmp(&other.1))
                .map(|([cause], time)| (cause.to_owned(), now - time)),
            fullest_prefixes: prefixes.fullest_prefixes,
            prefix_limits_hash: prefixes.prefix_limits_hash,
            has_numbered_prefixes: prefixes.has_numbered_prefixes,
            is_quota_file_invalid: positive("kvorum_quota_file_invalid").is_some(),
            backup: positive("kvorum_backup_enabled").map(|_| BackupState {
                age: positive("kvorum_backup_age_seconds").unwrap_or(0.0),
                revision: positive("kvorum_backup_revision").unwrap_or(0.0) as i64,
                is_unverified: positive("kvorum_backup_unverified").is_some(),
                has_earlier_cluster: positive("kvorum_backup_earlier_cluster").is_some(),
                other_clusters_chains: positive("kvorum_backup_other_clusters_chains")
                    .unwrap_or(0.0) as usize,
                is_private: positive("kvorum_backup_private").is_some(),
                unreadable_chains: positive("kvorum_backup_unreadable_chains").unwrap_or(0.0)
                    as usize,
            }),
            backup_failure: BackupFailure::from_metrics(page),
            backup_loss_age: since("kvorum_backup_loss_timestamp_seconds"),
            kept_backup_chains: positive("kvorum_backup_kept_chains").unwrap_or(0.0) as usize,
            has_diverged: positive("kvorum_digest_diverged_index").is_some(),
            data_defects: (page.series("kvorum_data_defect", ["kind"]))
                .filter(|(_, value)| *value > 0.0)
                .map(|([kind], _)| kind.to_owned())
                .collect(),
            damage_repair_age: repair("damage"),
            divergence_repair_age: repair("divergence"),
            recovery_age: since("kvorum_recovery_last_timestamp_seconds"),
            replacement_age: admission("replaced"),
            join_age: admission("joined"),
            other_cluster_age: since("kvorum_other_cluster_timestamp_seconds"),
            other_history_age: since("kvorum_other_history_timestamp_seconds"),
            priority_move_age: since("kvorum_leader_priority_move_timestamp_seconds"),
            is_joining: positive("kvorum_admission_pending").is_some(),
            replica_serves: positive("kvorum_is_replica")
                .map(|_| positive("kvorum_replica_serving").is_some()),
            known_replicas: positive("kvorum_known_replicas").unwrap_or(0.0) as usize,
            trial: positive("kvorum_trial_active").map(|_| TrialScore {
                first_match_age: since("kvorum_trial_first_match_timestamp_seconds"),
                last_match_age: since("kvorum_trial_last_match_timestamp_seconds"),
                comparisons: positive("kvorum_trial_matched_comparisons").unwrap_or(0.0),
                entries: positive("kvorum_trial_matched_entries").unwrap_or(0.0),
                writes: positive("kvorum_trial_matched_writes").unwrap_or(0.0),
                seconds: positive("kvorum_trial_matched_seconds").unwrap_or(0.0),
                revision: positive("kvorum_trial_matched_revision").unwrap_or(0.0),
                mismatch: positive("kvorum_trial_mismatch_revision"),
            }),
        })
    }
}

#[cfg(test)]
mod tests {
    use kvorum_metrics::Metrics;

    use super::{MetricsPage, Upkeep};

    fn page_with_everything() -> MetricsPage {
        let metrics = Metrics::new(false);
        for (gauge, value) in [
            (&metrics.memory_used, 1.0),
            (&metrics.memory_reserved, 2.0),
            (&metrics.memory_limit, 4.0),
            (&metrics.memory_full, 5.0),
            (&metrics.quota_file_invalid, 1.0),
            (&metrics.backup_enabled, 1.0),
            (&metrics.backup_age, 6.0),
            (&metrics.backup_revision, 7.0),
            (&metrics.backup_unverified, 1.0),
            (&metrics.backup_earlier_cluster, 1.0),
            (&metrics.backup_private, 1.0),
            (&metrics.backup_unreadable_chains, 29.0),
            (&metrics.backup_other_clusters_chains, 30.0),
            (&metrics.backup_loss_time, 8.0),
            (&metrics.backup_kept_chains, 9.0),
            (&metrics.diverged_index, 31.0),
            (&metrics.recovery_last, 10.0),
            (&metrics.other_history_time, 11.0),
            (&metrics.other_cluster_time, 32.0),
            (&metrics.priority_move_time, 22.0),
            (&metrics.admission_pending, 1.0),
            (&metrics.is_replica, 1.0),
            (&metrics.replica_serving, 1.0),
            (&metrics.known_replicas, 12.0),
            (&metrics.trial, 1.0),
            (&metrics.trial_first_match, 23.0),
            (&metrics.trial_last_match, 24.0),
            (&metrics.trial_comparisons, 25.0),
            (&metrics.trial_entries, 26.0),
            (&metrics.trial_revision, 27.0),
            (&metrics.trial_mismatch, 28.0),
            (&metrics.trial_writes, 61.0),
            (&metrics.trial_seconds, 62.0),
        ] {
            gauge.set(value);
        }
        for (family, labels, value) in [
            (&metrics.certificate_expiry, &["ca.pem"][..], 13.0),
            (&metrics.full_compaction_time, &["disk"], 14.0),
            (&metrics.prefix_quota_used, &["/a", "keys"], 15.0),
            (&metrics.prefix_quota_limit, &["/a", "keys"], 16.0),
            (&metrics.backup_failing, &["denied", "log"], 17.0),
            (&metrics.data_defect, &["differs"], 1.0),
            (&metrics.data_defect, &["missing"], 0.0),
            (&metrics.repair_last, &["damage"], 18.0),
            (&metrics.repair_last, &["divergence"], 19.0),
            (&metrics.admission_time, &["replaced"], 20.0),
            (&metrics.admission_time, &["joined"], 21.0),
        ] {
            family.with_labels(labels).set(value);
        }
        MetricsPage(metrics.render_table())
    }

    /// A renamed metric or label would otherwise turn its check off unnoticed.
    #[test]
    fn every_field_is_read_from_the_real_metric_table() {
        let page = page_with_everything();
        let upkeep = Upkeep::from_metrics(&page, 100.0).expect("the page is Kvorum's");
        let expected = Upkeep {
            certificate_days: Some(13.0),
            memory_share: Some(0.75),
            memory_limit: Some(4.0),
            memory_full_seconds: 5.0,
            snapshot_missing_bytes: 0.0,
            full_compaction: Some(("disk".to_owned(), 86.0)),
            has_numbered_prefixes: false,
            fullest_prefixes: vec![super::PrefixUse {
                prefix: "/a".to_owned(),
                resource: "keys".to_owned(),
                used: 15.0,
                limit: 16.0,
            }],
            prefix_limits_hash: crc32c::crc32c(br#"["/a", "keys"]16"#),
            is_quota_file_invalid: true,
            backup: Some(super::BackupState {
                age: 6.0,
                revision: 7,
                is_unverified: true,
                has_earlier_cluster: true,
                is_private: true,
                unreadable_chains: 29,
                other_clusters_chains: 30,
            }),
            backup_failure: Some(super::BackupFailure {
                request: "log".to_owned(),
                cause: "denied".to_owned(),
                seconds: 17.0,
            }),
            backup_loss_age: Some(92.0),
            kept_backup_chains: 9,
            has_diverged: true,
            data_defects: vec!["differs".to_owned()],
            damage_repair_age: Some(82.0),
            divergence_repair_age: Some(81.0),
            recovery_age: Some(90.0),
            replacement_age: Some(80.0),
            join_age: Some(79.0),
            other_history_age: Some(89.0),
            other_cluster_age: Some(68.0),
            priority_move_age: Some(78.0),
            is_joining: true,
            replica_serves: Some(true),
            known_replicas: 12,
            trial: Some(super::TrialScore {
                first_match_age: Some(77.0),
                last_match_age: Some(76.0),
                comparisons: 25.0,
                entries: 26.0,
                writes: 61.0,
                seconds: 62.0,
                revision: 27.0,
                mismatch: Some(28.0),
            }),
        };
        assert_eq!(format!("{upkeep:?}"), format!("{expected:?}"));
        assert_eq!(page.expiring_files().as_deref(), Some("ca.pem"));
    }
}
