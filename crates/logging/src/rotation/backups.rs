//! The rotated files: `etcd.log` becomes `etcd-2006-01-02T15-04-05.000.log`, then perhaps `….log.gz`.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use chrono::{Local, NaiveDateTime, TimeDelta, Utc};
use flate2::Compression;
use flate2::write::GzEncoder;

use super::{RotationPolicy, create_with_same_mode_and_owner};

const TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";
const TIME_BYTES: usize = "2006-01-02T15-04-05.000".len();

/// The backups of one log file, identified by the time in their names.
#[derive(Clone, Debug)]
pub(super) struct LogBackups {
    /// The absolute path of the log file.
    pub(super) log: PathBuf,
    pub(super) policy: RotationPolicy,
}

impl LogBackups {
    /// The current time, in the time zone used for backup file names.
    pub(super) fn now(&self) -> NaiveDateTime {
        if self.policy.local_time {
            Local::now().naive_local()
        } else {
            Utc::now().naive_utc()
        }
    }

    /// The path of a new log backup. It sorts last even if the clock went back, so it is neither overwritten
    /// nor removed first.
    pub(super) fn next_path(&self) -> io::Result<PathBuf> {
        let newest = self.list_backup_times()?.pop_last().unwrap_or_default();
        Ok(self.backup_path(self.now().max(newest + TimeDelta::milliseconds(1))))
    }

    /// Removes surplus and expired log backups, and compresses the others. Starts with the oldest, to free
    /// space first.
    pub(super) fn prune_and_compress(&self, now: NaiveDateTime) -> io::Result<()> {
        let reaches = |value: u64, limit: u64| limit > 0 && value >= limit;
        let times = self.list_backup_times()?;
        for (newer, time) in times.into_iter().rev().enumerate().rev() {
            let path = self.backup_path(time);
            let age_days = (now - time).num_days().try_into().unwrap_or(0);
            let lacks_space = self.lacks_space()?;
            if lacks_space {
                tracing::warn!(
                    path = %path.display(),
                    "removing an old log file, because the disk of the data is nearly full"
                );
            }
            if lacks_space
                || reaches(newer as u64, self.policy.backups_max)
                || reaches(age_days, self.policy.age_days_max)
            {
                remove_if_exists(&path.with_added_extension("gz"))?;
                remove_if_exists(&path)?;
            } else if self.policy.compress && path.exists() {
                compress(&path)?;
            }
        }
        Ok(())
    }

    fn lacks_space(&self) -> io::Result<bool> {
        if self.policy.free_bytes_min == 0 {
            return Ok(false);
        }
        let disk = rustix::fs::statvfs(self.log.with_file_name(""))?;
        // Some file systems report no size at all.
        let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
        Ok(disk.f_blocks > 0 && free_bytes < self.policy.free_bytes_min)
    }

    fn log_file_stem(&self) -> &OsStr {
        self.log.file_stem().unwrap_or_default()
    }

    fn backup_path(&self, time: NaiveDateTime) -> PathBuf {
        let mut name = self.log_file_stem().to_owned();
        name.push(format!("-{}", time.format(TIME_FORMAT)));
        self.log
            .with_file_name(name)
            .with_added_extension(self.log.extension().unwrap_or_default())
    }

    fn list_backup_times(&self) -> io::Result<BTreeSet<NaiveDateTime>> {
        let entries = fs::read_dir(self.log.with_file_name(""))?;
        Ok(entries
            .filter_map(|entry| self.parse_backup_time(&entry.ok()?.path()))
            .collect())
    }

    /// Returns the time in a rotated log file's name, or `None` for any other file.
    fn parse_backup_time(&self, path: &Path) -> Option<NaiveDateTime> {
        let name = path.file_name()?.as_encoded_bytes();
        let time = name
            .get(self.log_file_stem().len() + 1..)?
            .get(..TIME_BYTES)?;
        let time = NaiveDateTime::parse_from_str(str::from_utf8(time).ok()?, TIME_FORMAT).ok()?;
        let backup = self.backup_path(time);
        (path == backup || path == backup.with_added_extension("gz")).then_some(time)
    }
}

/// Replaces a rotated log file with its compressed copy. The original stays until the copy is durable.
fn compress(path: &Path) -> io::Result<()> {
    let target = path.with_added_extension("gz");
    // An interrupted run may have left a partial compressed file.
    remove_if_exists(&target)?;
    let mut original = File::open(path)?;
    let copy = create_with_same_mode_and_owner(&target, &original.metadata()?)?;
    let mut encoder = GzEncoder::new(copy, Compression::default());
    io::copy(&mut original, &mut encoder)?;
    encoder.finish()?.sync_all()?;
    remove_if_exists(path)
}

fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
