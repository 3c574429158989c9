//! Checks the `--kvorum-backup-*` flags.

use std::io;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use kvorum_backup::{ChainId, Founders, Policy};
use kvorum_backup_store::{Bucket, Location, Recipients, describe_key_path};
use kvorum_config::Config;
use kvorum_member::history::HistoryRecord;
use kvorum_member::start::NewMember;
use kvorum_runtime::memory::MemoryPlan;
use tracing::warn;

use super::bookmark::BookmarkFile;
use super::uploads::UploadsFile;

/// A full queue holds at least this many log objects, so that uploads start long before it is full.
const OBJECTS_PER_QUEUE: usize = 8;

const INTERVAL_MIN: Duration = Duration::from_millis(1);
const KEEP_MIN: Duration = Duration::from_secs(1);
const ACCESS_TIMEOUT: Duration = Duration::from_secs(20);

/// The settings of a continuous backup.
pub struct BackupSettings {
    pub(super) bucket: Bucket,
    pub(super) recipients: Recipients,
    pub(super) policy: Policy,
    pub(super) bookmark: BookmarkFile,
    pub(super) uploads: UploadsFile,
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
            .with_context(|| {
                format!(
                    "invalid --kvorum-backup-recipients {}",
                    describe_key_path(keys)
                )
            })?
            .unwrap_or_default();
        let mut policy = Policy::new(interval, keep);
        policy.queue_bytes_max = policy
            .queue_bytes_max
            .min(MemoryPlan::new(config).queue_bytes_max());
        policy.object_bytes = policy
            .object_bytes
            .min(policy.queue_bytes_max / OBJECTS_PER_QUEUE);
        if matches!(location, Location::Folder(_)) {
            policy = policy.for_folder();
        }
        Ok(Some(Self {
            bucket: Bucket::new(&location).context("cannot use --kvorum-backup-url")?,
            policy,
            bookmark: BookmarkFile::new(config, &recipients),
            uploads: UploadsFile::new(&config.member_directory()),
            recipients,
        }))
    }

    /// The settings that are probably a mistake.
    pub fn warnings(&self) -> &[String] {
        self.bucket.warnings()
    }

    /// Lists the bucket, or looks at the folder's permissions. Changes nothing.
    ///
    /// # Errors
    /// The backup would fail.
    pub fn check_access(&self) -> io::Result<()> {
        (self.bucket).run_once(ACCESS_TIMEOUT, self.bucket.check_access())
    }

    /// Returns the newest backed-up revision of the history in `record`, or 0 if the backup lacks that history.
    ///
    /// # Errors
    /// The backup cannot be listed.
    pub fn find_newest_revision(&self, record: HistoryRecord) -> io::Result<i64> {
        let history = record.stamp.id();
        let is_own = |id: &ChainId| !history.is_some_and(|it| id.names_other_history_than(it));
        let listing = self
            .bucket
            .find_newest_revision(record.owner.cluster, is_own);
        self.bucket.run_once(ACCESS_TIMEOUT, listing)
    }
}

/// Carries out the first half of [`Step::AskBackup`](kvorum_member::start::Step::AskBackup), and returns the folder of the
/// chain. A wrong setting is reported where the backup is set up.
pub(crate) fn find_earlier_chain(config: &Config, founder: &NewMember) -> Option<String> {
    let bucket = BackupSettings::from_config(config).ok()??.bucket;
    let found = bucket.find_earlier_chain(&Founders {
        cluster: founder.owner.cluster,
        members: founder.members.iter().map(|it| it.id()).collect(),
    });
    let warn = |error: &_| {
        warn!(action = "look for this cluster's data", %error, "backup request failed");
    };
    Some(found.inspect_err(warn).ok()??.folder())
}
