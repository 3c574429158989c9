//! Rotates the log file by size.
//!
//! The thread that writes the file renames it between two lines. A second thread compresses and removes backups, so
//! that logging does not wait for it. If the file cannot be rotated, it keeps growing and no line is lost.
//!
//! Source of the settings and file names: natefinch/lumberjack v2, which etcd uses.

mod backups;
mod policy;
#[cfg(test)]
mod tests;

use std::fs::{self, File, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::Path;
use std::sync::mpsc::{self, SyncSender};

use backups::LogBackups;
pub(super) use policy::RotationPolicy;

/// Rotates one log file when it reaches its size limit, and triggers the cleanup of its backups.
#[derive(Debug)]
pub(super) struct LogRotator {
    backups: LogBackups,
    /// Wakes the cleanup thread with the result of a rotation. It also logs errors, which the writer itself cannot.
    cleanup: SyncSender<io::Result<()>>,
    /// The last log file rotation failed, and that was reported.
    is_failing: bool,
}

impl LogRotator {
    /// Opens the log file, creating it and its directory if necessary.
    pub(super) fn open(path: &Path, policy: RotationPolicy) -> io::Result<(File, Self)> {
        if let Some(directory) = path.parent() {
            fs::create_dir_all(directory)?;
        }
        let file = open_for_append(path)?;
        // If the log path is a symbolic link, keep the link and rotate its target.
        let backups = LogBackups {
            log: path.canonicalize()?,
            policy,
        };
        let (cleanup, rotations) = mpsc::sync_channel(1);
        let old = backups.clone();
        std::thread::Builder::new()
            .name("log-backups".to_owned())
            .spawn(move || {
                // The first cleanup pass handles the rotated log files of earlier runs.
                for rotated in std::iter::once(Ok(())).chain(rotations) {
                    let cleaned = old.prune_and_compress(old.now());
                    if let Err(error) = rotated {
                        tracing::warn!(
                            path = %old.log.display(), %error,
                            "failed to rotate the log file"
                        );
                    } else if let Err(error) = cleaned {
                        tracing::warn!(
                            path = %old.log.display(), %error,
                            "failed to clean up old log files"
                        );
                    }
                }
            })?;
        Ok((
            file,
            Self {
                backups,
                cleanup,
                is_failing: false,
            },
        ))
    }

    /// Replaces `file` if its path has been removed or leads to another file, so that nobody could find further lines.
    pub(super) fn reopen_if_gone(&self, file: &mut File) -> io::Result<()> {
        let (path, open) = (&self.backups.log, file.metadata()?);
        if path
            .metadata()
            .is_ok_and(|it| (it.dev(), it.ino()) == (open.dev(), open.ino()))
        {
            return Ok(());
        }
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        *file = open_for_append(path)?;
        Ok(())
    }

    /// Replaces the log `file` with a new one if `bytes` more would exceed the size limit.
    pub(super) fn rotate_if_full(&mut self, file: &mut File, bytes: usize) {
        let Ok(old) = file.metadata() else { return };
        if old.len() == 0 || old.len() + bytes as u64 <= self.backups.policy.file_bytes_max {
            return;
        }
        let rotated = self.rotate(&old).map(|new| *file = new);
        let has_failed = rotated.is_err();
        if !(has_failed && self.is_failing) {
            // If the channel is full, a cleanup of rotated log files is pending anyway.
            self.is_failing = self.cleanup.try_send(rotated).is_ok() && has_failed;
        }
    }

    fn rotate(&self, old: &Metadata) -> io::Result<File> {
        match fs::rename(&self.backups.log, self.backups.next_path()?) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => create_with_same_mode_and_owner(&self.backups.log, old),
        }
    }
}

fn open_for_append(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(path)
}

/// Creates a file with the mode and owner of `model`, as far as the process and the file system allow.
fn create_with_same_mode_and_owner(path: &Path, model: &Metadata) -> io::Result<File> {
    let file = open_for_append(path)?;
    let _ = file.set_permissions(model.permissions());
    let _ = fchown(&file, Some(model.uid()), Some(model.gid()));
    Ok(file)
}
