//! The state that the core thread and the backup's threads share.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use kvorum_backup::{Now, Shipper, StartingMember, WallTime};
use kvorum_member::history::HistoryFiles;
use kvorum_metrics::Metrics;
use kvorum_proto::ids::Moment;
use kvorum_runtime::MonotonicClock;
use kvorum_storage::vfs::OsVfs;
use kvorum_threads::Mutex;

use super::failures::Failures;
use super::predecessors::PredecessorsFile;
use super::settings::BackupSettings;

/// The labels for objects that were stored, and are damaged or not in the bucket.
const MISSING: [&str; 2] = ["missing", "check"];

pub(super) struct SharedBackup {
    pub(super) settings: BackupSettings,
    /// For the bookmark.
    pub(super) vfs: OsVfs,
    pub(super) predecessors: PredecessorsFile,
    pub(super) failures: Failures,
    shipper: Mutex<Shipper>,
    clock: MonotonicClock,
    shown: Mutex<Shown>,
}

/// What the metrics have shown so far.
#[derive(Default)]
struct Shown {
    failing: BTreeMap<[&'static str; 2], f64>,
    missing_since: Option<Moment>,
    losses: u64,
}

impl SharedBackup {
    pub(super) fn new(
        settings: BackupSettings,
        files: &HistoryFiles<OsVfs>,
        member: StartingMember,
    ) -> Self {
        let clock = MonotonicClock::start();
        Self {
            shipper: Mutex::new(Shipper::new(settings.policy, member, read(&clock))),
            settings,
            vfs: files.vfs.clone(),
            predecessors: PredecessorsFile::of_member(files),
            failures: Failures::default(),
            clock,
            shown: Mutex::default(),
        }
    }

    pub(super) fn with_shipper<T>(&self, call: impl FnOnce(&mut Shipper, Now) -> T) -> T {
        // After a panic, the member is already stopping.
        let mut shipper = self.shipper.lock();
        call(&mut shipper, read(&self.clock))
    }

    pub(super) fn update_metrics(&self, metrics: &Metrics) {
        let (status, now) = self.with_shipper(|shipper, now| (shipper.status(now.moment), now));
        let base_age = status.base_time.map_or(status.age, |it| now.wall.since(it));
        metrics.backup_age.set(status.age.as_secs_f64());
        metrics.backup_base_age.set(base_age.as_secs_f64());
        metrics.backup_gaps.raise_to(status.gaps);
        metrics.backup_kept_chains.set(status.kept_chains as f64);
        (metrics.backup_other_clusters_chains).set(status.other_clusters_chains as f64);
        let access = self.settings.bucket.folder_access();
        let is_private = access.is_open_to_everyone && self.settings.recipients.texts().is_empty();
        (metrics.backup_unreadable_chains).set(access.unreadable_chains as f64);
        for (gauge, is_set) in [
            (&metrics.backup_earlier_cluster, status.has_earlier_cluster),
            (&metrics.backup_private, is_private),
            (&metrics.backup_unverified, status.is_unverified),
        ] {
            gauge.set(is_set.into());
        }
        metrics
            .backup_revision
            .set(status.restorable.unwrap_or_default().revision as f64);

        let mut shown = self.shown.lock();
        if std::mem::replace(&mut shown.losses, status.losses) < status.losses {
            metrics.backup_loss_time.set(now.wall.0 as f64 / 1e3);
        }
        let since = shown.missing_since.unwrap_or(now.moment);
        shown.missing_since = status.is_missing_objects.then_some(since);
        let mut failing = self.failures.current();
        failing
            .extend((shown.missing_since).map(|it| (MISSING, now.moment.since(it).as_secs_f64())));
        for (labels, seconds) in &failing {
            metrics.backup_failing.with_labels(labels).set(*seconds);
        }
        for labels in shown.failing.keys().filter(|it| !failing.contains_key(*it)) {
            metrics.backup_failing.remove(labels);
        }
        shown.failing = failing;
    }
}

fn read(clock: &MonotonicClock) -> Now {
    // Rounding up keeps a write out of a restore to a time just before it.
    let nanos = UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
    Now {
        moment: clock.now(),
        wall: WallTime(nanos.div_ceil(1_000_000) as u64),
    }
}
