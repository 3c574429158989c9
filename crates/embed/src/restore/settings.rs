//! Checks the `--kvorum-restore*` flags.

use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};

use anyhow::{anyhow, bail, ensure};
use chrono::{DateTime, FixedOffset, Local, SecondsFormat, TimeDelta, Timelike as _, Utc};
#[cfg(feature = "backup")]
use kvorum_backup_store::Location;
use kvorum_cli::time::{parse_any_time, parse_time};
use kvorum_config::Config;
use kvorum_member::cluster::ClusterMember;
use kvorum_member::restore::{RestoreFiles, RestoreId};
use kvorum_runtime::bootstrap;
use kvorum_storage::vfs::OsVfs;

#[cfg(feature = "backup")]
use super::backup::ContinuousBackup;
use super::file::SnapshotFile;
use super::source::Source;

/// A deadline stands in for a receipt, and a distant one would protect nothing.
const DEADLINE_DAYS_MAX: i64 = 7;

/// A restore, as the flags ask for it.
pub(super) struct RestoreRequest {
    pub(super) id: RestoreId,
    url: Option<String>,
    pub(super) time: Option<DateTime<FixedOffset>>,
    deadline: Option<DateTime<FixedOffset>>,
}

impl RestoreRequest {
    /// Returns `None` without `--kvorum-restore`. Does not look at the source, which may be gone after the restore.
    pub(super) fn from_config(config: &Config) -> anyhow::Result<Option<Self>> {
        if config.kvorum_restore.is_empty() {
            return Ok(None);
        }
        let (time, until) = (&config.kvorum_restore_to_time, &config.kvorum_restore_until);
        let revision = config.kvorum_restore_to_revision;
        ensure!(
            time.is_empty() || revision == 0,
            "give either --kvorum-restore-to-time or --kvorum-restore-to-revision"
        );
        ensure!(
            revision >= 0,
            "--kvorum-restore-to-revision must not be negative"
        );
        ensure!(
            !config.force_new_cluster,
            "--kvorum-restore cannot be combined with --force-new-cluster"
        );
        // The usual examples of a time are in the past.
        let deadline = read_time("--kvorum-restore-until", until, parse_any_time).map_err(|_| {
            anyhow!("invalid --kvorum-restore-until {until:?}: expected a date and time, such as {}", suggested_deadline())
        })?;
        ensure!(
            deadline.is_none_or(|it| it < Utc::now() + TimeDelta::days(DEADLINE_DAYS_MAX)),
            "--kvorum-restore-until must be within {DEADLINE_DAYS_MAX} days, such as {}",
            suggested_deadline()
        );
        // Another spelling of the same path asks for nothing new.
        let parts = Path::new(&config.kvorum_restore).components();
        let source = PathBuf::from_iter(parts.filter(|it| *it != Component::CurDir));
        let (source, revision) = (source.as_os_str().as_bytes(), revision.to_be_bytes());
        let url = config
            .kvorum_restore
            .to_str()
            .filter(|it| it.contains("://"));
        Ok(Some(Self {
            // The chain and the key only help to read the same state, so changing them asks for nothing new.
            id: RestoreId::of([source, time.as_bytes(), &revision, until.as_bytes()]),
            url: url.map(str::to_owned),
            time: read_time("--kvorum-restore-to-time", time, parse_time)?,
            deadline,
        }))
    }

    pub(super) fn url(&self) -> Option<&str> {
        self.url.as_deref()
    }

    pub(super) fn expires(&self) -> bool {
        self.deadline.is_some()
    }

    pub(super) fn has_expired(&self) -> bool {
        self.deadline.is_some_and(|it| it < Utc::now())
    }

    /// One per member, so that the same backup can be restored into another cluster too.
    fn receipt(&self, config: &Config) -> RestoreId {
        let urls = config
            .initial_advertise_peer_urls
            .iter()
            .map(ToString::to_string);
        let parts =
            Vec::from_iter(urls.chain([config.initial_cluster_token.clone(), self.id.to_string()]));
        RestoreId::of(parts.iter().map(String::as_bytes))
    }

    #[cfg(feature = "backup")]
    pub(super) fn own_backup(
        &self,
        config: &Config,
        files: &RestoreFiles<OsVfs>,
    ) -> Option<Box<dyn Source>> {
        let url = Some(&config.kvorum_backup_url)
            .filter(|it| !it.is_empty() && self.url() != Some(it))?;
        Some(Box::new(ContinuousBackup::new(
            url.parse().ok()?,
            (self, config),
            (files, self.receipt(config)),
        )))
    }

    #[cfg(not(feature = "backup"))]
    #[expect(clippy::unused_self, reason = "the same signature as with the feature")]
    pub(super) fn own_backup(
        &self,
        _: &Config,
        _: &RestoreFiles<OsVfs>,
    ) -> Option<Box<dyn Source>> {
        None
    }

    pub(super) fn source(
        &self,
        config: &Config,
        files: &RestoreFiles<OsVfs>,
    ) -> anyhow::Result<Box<dyn Source>> {
        let receipt = self.receipt(config);
        let path = Path::new(&config.kvorum_restore);
        let file_url = self
            .url()
            .and_then(|it| it.strip_prefix("file://"))
            .map(Path::new);
        let file = match file_url {
            Some(path) => Some(path).filter(|it| it.is_file()),
            None => Some(path).filter(|it| self.url.is_none() && !it.is_dir()),
        };
        if let Some(path) = file {
            ensure!(
                self.time.is_none() && config.kvorum_restore_to_revision == 0,
                "{} is no folder of a continuous backup, and a snapshot has only one state; remove \
                 --kvorum-restore-to-time and --kvorum-restore-to-revision",
                path.display()
            );
            return Ok(Box::new(SnapshotFile::new(path, receipt)));
        }
        #[cfg(feature = "backup")]
        {
            let location = match self.url() {
                Some(url) => url
                    .parse()
                    .map_err(|error| anyhow!("invalid --kvorum-restore: {error}"))?,
                None => Location::Folder(std::path::absolute(path)?),
            };
            Ok(Box::new(ContinuousBackup::new(
                location,
                (self, config),
                (files, receipt),
            )))
        }
        #[cfg(not(feature = "backup"))]
        {
            let _ = files;
            bail!(
                "--kvorum-restore from a continuous backup needs the feature `backup` of kvorum-embed"
            )
        }
    }
}

/// Refuses a time that would be another one on each host and at each start.
fn read_time(
    flag: &str,
    text: &str,
    parse: fn(&str, &DateTime<Local>) -> Result<DateTime<FixedOffset>, String>,
) -> anyhow::Result<Option<DateTime<FixedOffset>>> {
    if text.is_empty() {
        return Ok(None);
    }
    let now = Local::now();
    let time =
        parse(text, &now).map_err(|problem| anyhow!("invalid {flag} {text:?}: {problem}"))?;
    // A stamp from the journal has a day, but no year.
    if parse(text, &(now + TimeDelta::days(366))) != Ok(time) {
        let exact = time.to_utc().to_rfc3339_opts(SecondsFormat::Secs, true);
        bail!(
            "{flag} needs a date, so that it is the same on all members and at every start; {text:?} is now {exact}"
        );
    }
    Ok(Some(time))
}

/// In one to two hours. Rounded, so that most hosts suggest the same.
pub(super) fn suggested_deadline() -> String {
    let time = Utc::now() + TimeDelta::hours(2);
    format!("{}T{:02}:00Z", time.date_naive(), time.hour())
}

/// The members of the restored cluster; none if this member only joins clusters.
pub(super) async fn founders(config: &Config) -> anyhow::Result<Vec<ClusterMember>> {
    let has_only_itself = bootstrap::founder_urls(config).is_empty();
    if config.kvorum_serve_as_learner
        || (has_only_itself && !bootstrap::configured_peer_urls(config).is_empty())
    {
        return Ok(Vec::new());
    }
    Ok(bootstrap::founding_members(config).await?)
}
