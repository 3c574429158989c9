//! The state that the core thread and the backup's threads share.

use std::sync::{Mutex, PoisonError};
use std::time::UNIX_EPOCH;

use kvorum_backup::{Now, Shipper, WallTime};
use kvorum_metrics::Metrics;
use kvorum_runtime::MonotonicClock;

use super::settings::BackupSettings;

pub(super) struct SharedBackup {
    pub(super) settings: BackupSettings,
    shipper: Mutex<Shipper>,
    clock: MonotonicClock,
}

impl SharedBackup {
    pub(super) fn new(settings: BackupSettings, shipper: Shipper) -> Self {
        Self {
            settings,
            shipper: Mutex::new(shipper),
            clock: MonotonicClock::start(),
        }
    }

    pub(super) fn with_shipper<T>(&self, call: impl FnOnce(&mut Shipper, Now) -> T) -> T {
        // Rounding up keeps a write out of a restore to a time just before it.
        let millis = UNIX_EPOCH
            .elapsed()
            .unwrap_or_default()
            .as_nanos()
            .div_ceil(1_000_000);
        let now = Now {
            moment: self.clock.now(),
            wall: WallTime(millis as u64),
        };
        // After a panic, the member is already stopping.
        call(
            &mut self.shipper.lock().unwrap_or_else(PoisonError::into_inner),
            now,
        )
    }

    pub(super) fn update_metrics(&self, metrics: &Metrics) {
        let (status, now) = self.with_shipper(|shipper, now| (shipper.status(), now));
        let age = now.moment.since(status.covered.unwrap_or_default());
        let base_age = status.base_time.map_or(age, |time| now.wall.since(time));
        metrics.backup_age.set(age.as_secs_f64());
        metrics.backup_base_age.set(base_age.as_secs_f64());
        metrics.backup_gaps.raise_to(status.gaps);
        metrics
            .backup_revision
            .set(status.restorable.unwrap_or_default().revision as f64);
    }
}
