//! `migrate --to-etcd`: converts a Kvorum data directory to etcd's format.

use std::fs::{File, TryLockError};
use std::path::Path;

use kvorum_cli::{Failure, Line};
use kvorum_member::cluster::{SERVER_VERSION, Version};
use kvorum_member::official;
use kvorum_storage::vfs::OsVfs;

use crate::files;
use crate::log::{self, Value};

/// The oldest release whose format is known.
const OLDEST: Version = Version {
    major: 3,
    minor: 4,
    patch: 0,
};

pub(super) fn run(line: &Line) -> Result<(), Failure> {
    let text = line.text("to-etcd");
    let version = text.parse().or_else(|_| format!("{text}.0").parse());
    let version: Version =
        version.map_err(|_| Failure::arguments(format!("invalid etcd version: \"{text}\"")))?;
    if !(OLDEST..=SERVER_VERSION.of_cluster()).contains(&version.of_cluster()) {
        let text = format!("version {text} not supported. Minimal \"3.4\", maximal \"3.7\"");
        return Err(Failure::arguments(text));
    }
    let directory = &line.path("data-dir");
    let member = directory.join("member");
    files::stat(&member)?;
    if !files::is_ours(directory) {
        return Err(files::in_file(directory, &"not a Kvorum data directory"));
    }
    let mut log = line.path("wal-dir");
    if log.as_os_str().is_empty() {
        log = member.join("wal");
    }
    if !log.exists() {
        let text = "WAL not found; pass --wal-dir if the server used one";
        return Err(files::in_file(&log, &text));
    }
    let _lock = lock(&member)?;
    let converted = official::give_back(&OsVfs::default(), &member, &log, version)
        .map_err(|error| files::chain(&error))?;
    let (version, database) = (version.short(), converted.database.display().to_string());
    let kept = converted.kept.display().to_string();
    let fields = [
        ("version", Value::Text(&version)),
        ("database", Value::Text(&database)),
        ("revision", Value::Number(converted.revision.unsigned_abs())),
        ("kept", Value::Text(&kept)),
    ];
    let text = "wrote the data directory of an official etcd server";
    log::info("to_etcd.rs", text, &fields);
    Ok(())
}

/// Takes the lock that a running server holds.
fn lock(member: &Path) -> Result<File, Failure> {
    let file = File::open(member).map_err(|error| files::disk("open", member, &error))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(files::in_file(member, &"in use by another process")),
        Err(TryLockError::Error(error)) => Err(files::disk("lock", member, &error)),
    }
}
