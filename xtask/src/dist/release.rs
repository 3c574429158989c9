//! The versions, timestamp and paths that all artifacts of a release share.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use chrono::{DateTime, SecondsFormat, Utc};
use flate2::Compression;
use tempfile::TempDir;

use super::options::Options;
use crate::process::output;
use crate::{docs, root};

pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");

pub(super) struct Release {
    pub(super) options: Options,
    /// The etcd version that the server reports.
    pub(super) etcd_version: String,
    /// Go's name for the architecture, such as `amd64`.
    pub(super) arch: String,
    pub(super) commit: String,
    /// `Name <address>`, from `KVORUM_MAINTAINER` or the last commit.
    pub(super) maintainer: String,
    pub(super) timestamp: DateTime<Utc>,
    /// The manual and the files that it links to, relative to the workspace root.
    pub(super) documentation: Vec<String>,
    staging: TempDir,
}

impl Release {
    /// Describes the release made from the binaries in `built`.
    pub(super) fn new(options: &Options, built: &Path) -> Result<Self> {
        let version = output(
            Command::new(built.join("etcd"))
                .env_clear()
                .arg("--version"),
        )?;
        let field = |prefix: &str| {
            let value = version.lines().find_map(|line| line.strip_prefix(prefix));
            value.map(str::to_owned).with_context(|| {
                format!("`etcd --version` printed no line starting with {prefix:?}")
            })
        };
        field(&format!("Kvorum Version: {VERSION}"))?;
        Ok(Self {
            options: options.clone(),
            etcd_version: field("etcd Version: ")?,
            arch: field("Go OS/Arch: linux/")?,
            commit: field("Git SHA: ")?,
            maintainer: std::env::var("KVORUM_MAINTAINER").or_else(|_| last_commit("%cn <%ce>"))?,
            timestamp: source_date()?,
            documentation: docs::published_files()?,
            staging: TempDir::with_prefix_in(".staging", &options.output)?,
        })
    }

    /// Path of a file in the staging directory.
    pub(super) fn staged_path(&self, name: &str) -> PathBuf {
        self.staging.path().join(name)
    }

    /// Output path `kvorum-VERSION` + `suffix`.
    pub(super) fn artifact_path(&self, suffix: &str) -> PathBuf {
        self.options
            .output
            .join(format!("kvorum-{VERSION}{suffix}"))
    }

    /// Output path `kvorum-VERSION-linux-ARCH` + `suffix`.
    pub(super) fn platform_artifact_path(&self, suffix: &str) -> PathBuf {
        self.artifact_path(&format!("-linux-{}{suffix}", self.arch))
    }

    pub(super) fn timestamp_rfc3339(&self) -> String {
        self.timestamp.to_rfc3339_opts(SecondsFormat::Secs, true)
    }

    pub(super) fn gzip_level(&self) -> Compression {
        if self.options.fast {
            Compression::fast()
        } else {
            Compression::best()
        }
    }
}

/// Returns `SOURCE_DATE_EPOCH`, or the time of the last commit.
pub(super) fn source_date() -> Result<DateTime<Utc>> {
    let seconds = std::env::var("SOURCE_DATE_EPOCH").or_else(|_| last_commit("%ct"))?;
    let date = seconds.parse().ok().and_then(DateTime::from_timestamp_secs);
    date.with_context(|| {
        format!("SOURCE_DATE_EPOCH (or the last commit's time) {seconds:?} is not a Unix timestamp")
    })
}

/// Describes the last commit in a `git log` format.
pub(super) fn last_commit(format: &str) -> Result<String> {
    let format = format!("--format=format:{format}");
    output(Command::new("git").current_dir(root()).args([
        "log",
        "-1",
        "--no-show-signature",
        &format,
    ]))
}
