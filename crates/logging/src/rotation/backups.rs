//! The rotated files: `etcd.log` becomes `etcd-2006-01-02T15-04-05.000.log`, then perhaps `….log.gz`.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use chrono::{Local, NaiveDateTime, TimeDelta, Utc};
use flate2::Compression;
use flate2::write::GzEncoder;

use super::{Policy, create_like};

const TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";
const TIME_BYTES: usize = "2006-01-02T15-04-05.000".len();

/// The backups of one log file, identified by the time in their names.
#[derive(Clone, Debug)]
pub(super) struct Backups {
    /// The absolute path of the log file.
    pub(super) log: PathBuf,
    pub(super) policy: Policy,
}

impl Backups {
    /// The current time, in the zone of the names.
    pub(super) fn now(&self) -> NaiveDateTime {
        if self.policy.local_time {
            Local::now().naive_local()
        } else {
            Utc::now().naive_utc()
        }
    }

    /// The path of a new backup. It sorts last even if the clock went back, so it is neither overwritten nor removed first.
    pub(super) fn next_path(&self) -> io::Result<PathBuf> {
        let newest = self.list()?.pop_last().unwrap_or_default();
        Ok(self.path(self.now().max(newest + TimeDelta::milliseconds(1))))
    }

    /// Removes surplus and expired backups, and compresses the others. Starts with the oldest, to free space first.
    pub(super) fn clean_up(&self, now: NaiveDateTime) -> io::Result<()> {
        let reaches = |value: u64, limit: u64| limit > 0 && value >= limit;
        let times = self.list()?;
        for (newer, time) in times.into_iter().rev().enumerate().rev() {
            let path = self.path(time);
            let age_days = (now - time).num_days().try_into().unwrap_or(0);
            if reaches(newer as u64, self.policy.backups_max)
                || reaches(age_days, self.policy.age_days_max)
            {
                remove(&path.with_added_extension("gz"))?;
                remove(&path)?;
            } else if self.policy.compress && path.exists() {
                compress(&path)?;
            }
        }
        Ok(())
    }

    fn stem(&self) -> &OsStr {
        self.log.file_stem().unwrap_or_default()
    }

    fn path(&self, time: NaiveDateTime) -> PathBuf {
        let mut name = self.stem().to_owned();
        name.push(format!("-{}", time.format(TIME_FORMAT)));
        self.log
            .with_file_name(name)
            .with_added_extension(self.log.extension().unwrap_or_default())
    }

    fn list(&self) -> io::Result<BTreeSet<NaiveDateTime>> {
        let entries = fs::read_dir(self.log.with_file_name(""))?;
        Ok(entries
            .filter_map(|entry| self.time_of(&entry.ok()?.path()))
            .collect())
    }

    /// Returns the time of a backup, or `None` for any other file.
    fn time_of(&self, path: &Path) -> Option<NaiveDateTime> {
        let name = path.file_name()?.as_encoded_bytes();
        let time = name.get(self.stem().len() + 1..)?.get(..TIME_BYTES)?;
        let time = NaiveDateTime::parse_from_str(str::from_utf8(time).ok()?, TIME_FORMAT).ok()?;
        let backup = self.path(time);
        (path == backup || path == backup.with_added_extension("gz")).then_some(time)
    }
}

/// Replaces a file with its compressed copy. The original stays until the copy is durable.
fn compress(path: &Path) -> io::Result<()> {
    let target = path.with_added_extension("gz");
    // An interrupted run may have left a partial copy.
    remove(&target)?;
    let mut original = File::open(path)?;
    let copy = create_like(&target, &original.metadata()?)?;
    let mut encoder = GzEncoder::new(copy, Compression::default());
    io::copy(&mut original, &mut encoder)?;
    encoder.finish()?.sync_all()?;
    remove(path)
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
