//! Checks the `--kvorum-backup-*` flags.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use kvorum_backup::Policy;
use kvorum_backup_store::{Bucket, Location, Recipients};
use kvorum_config::Config;

use super::bookmark::BookmarkFile;

const INTERVAL_MIN: Duration = Duration::from_millis(1);
const KEEP_MIN: Duration = Duration::from_secs(1);

/// The settings of a continuous backup.
pub struct BackupSettings {
    pub(super) bucket: Bucket,
    pub(super) recipients: Recipients,
    pub(super) policy: Policy,
    pub(super) bookmark: BookmarkFile,
}

impl BackupSettings {
    /// Returns `None` without a backup URL. Writes nothing, and does not contact the bucket.
    ///
    /// # Errors
    /// A flag, an `AWS_*` variable or the file of recipients is malformed.
    pub fn from_config(config: &Config) -> anyhow::Result<Option<Self>> {
        let keys = Path::new(&config.kvorum_backup_recipients);
        let has_keys = !keys.as_os_str().is_empty();
        if config.kvorum_backup_url.is_empty() {
            ensure!(
                !has_keys,
                "--kvorum-backup-recipients needs --kvorum-backup-url"
            );
            return Ok(None);
        }
        let location = config.kvorum_backup_url.parse::<Location>();
        let location = location.map_err(|error| anyhow!("invalid --kvorum-backup-url: {error}"))?;
        let interval = config.kvorum_backup_interval.to_duration();
        let keep = config.kvorum_backup_keep.to_duration();
        ensure!(
            interval >= INTERVAL_MIN,
            "--kvorum-backup-interval must be at least {INTERVAL_MIN:?}"
        );
        ensure!(
            keep.is_zero() || keep >= KEEP_MIN,
            "--kvorum-backup-keep must be 0 or at least {KEEP_MIN:?}"
        );
        let recipients = has_keys.then(|| Recipients::read(keys)).transpose();
        let recipients = recipients
            .with_context(|| format!("invalid --kvorum-backup-recipients {}", keys.display()))?
            .unwrap_or_default();
        Ok(Some(Self {
            bucket: Bucket::new(&location).context("cannot use --kvorum-backup-url")?,
            policy: Policy::new(interval, keep),
            bookmark: BookmarkFile::new(config, &recipients),
            recipients,
        }))
    }
}
