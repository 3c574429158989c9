//! The destination of a snapshot.
//!
//! Regular files are written to `NAME.part` and then renamed. Symlinks are resolved first, so the rename
//! replaces the file and not the link. Pipes, devices and inherited descriptors (`/dev/stdout`, `/dev/fd/3`)
//! must not be replaced and are written directly.

use std::fs::{self, Metadata, OpenOptions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use kvorum_cli::{CommandError, go, input, process};
#[cfg(target_os = "linux")]
use rustix::fs::{Advice::DontNeed, fadvise};
use tokio::fs::File;
use tokio::io::{AsyncWriteExt as _, BufWriter};

use super::snapshot_save_error;

/// File mode of a saved snapshot: owner only, because a snapshot contains all keys.
const MODE: u32 = 0o600;
/// Maximum number of symlinks to follow, as in Linux.
const LINKS_MAX: usize = 40;
/// Each write to a file is a round trip to another thread, which is too costly for every response.
const BUFFER_BYTES: usize = 256 << 10;
/// Writeback starts after this many bytes, so that the final sync has little left to do.
const WRITEBACK_BYTES: u64 = 8 << 20;

#[derive(Debug)]
pub(super) enum SnapshotDestination {
    /// The snapshot goes to a regular file, which may not exist yet.
    File(PathBuf),
    /// The snapshot goes to a pipe, device or inherited descriptor.
    Stream(PathBuf, Metadata),
}

impl SnapshotDestination {
    /// Determines the snapshot's destination, following symlinks, including dangling ones.
    ///
    /// # Errors
    /// The path is a directory or cannot be resolved.
    pub(super) fn resolve_path(name: &Path) -> Result<Self, CommandError> {
        let failed = |error: &io::Error| open_error(name, error);
        let mut path = name.to_owned();
        for _ in 0..LINKS_MAX {
            let Ok(metadata) = fs::symlink_metadata(&path) else {
                // If the path is invalid rather than missing, creating the file reports it.
                return Ok(Self::File(path));
            };
            if metadata.is_symlink() && !is_proc_fd_path(&path) {
                let link = fs::read_link(&path).map_err(|error| failed(&error))?;
                path = path.parent().unwrap_or(Path::new("/")).join(link);
                continue;
            }
            if metadata.is_file() {
                return Ok(Self::File(path));
            }
            let metadata = fs::metadata(&path).map_err(|error| failed(&error))?;
            if metadata.is_dir() {
                return Err(failed(&ErrorKind::IsADirectory.into()));
            }
            return Ok(Self::Stream(path, metadata));
        }
        Err(failed(&rustix::io::Errno::LOOP.into()))
    }

    pub(super) fn display_path(&self) -> String {
        let (Self::File(path) | Self::Stream(path, _)) = self;
        input::display_path(path)
    }

    /// Whether the snapshot's destination is a FIFO, which blocks on opening until it has a reader.
    pub(super) fn open_waits_for_fifo_reader(&self) -> bool {
        let Self::Stream(_, target) = self else {
            return false;
        };
        target.file_type().is_fifo() && !self.is_same_file_as(io::stdout())
    }

    /// Whether writes to `descriptor` would be interleaved with the snapshot.
    pub(super) fn is_same_file_as(&self, descriptor: impl AsFd) -> bool {
        let Self::Stream(_, target) = self else {
            return false;
        };
        let other = rustix::fs::fstat(descriptor);
        other.is_ok_and(|other| (other.st_dev, other.st_ino) == (target.dev(), target.ino()))
    }

    /// Opens the snapshot's destination. Opening a FIFO blocks until it has a reader.
    ///
    /// # Errors
    /// It cannot be opened or created.
    pub(super) async fn open_for_writing(&self) -> Result<SnapshotFileWriter, CommandError> {
        let is_stdout = self.is_same_file_as(io::stdout());
        let (opened, path, target) = match self {
            Self::File(target) => {
                let mut path = target.as_os_str().to_owned();
                path.push(".part");
                let file = open_exclusively(path.as_ref()).map(File::from_std);
                (file, path.into(), Some(target.clone()))
            }
            // Duplicate the descriptor to share its offset, so that later output follows the snapshot.
            Self::Stream(path, _) if is_stdout => {
                let own = io::stdout().as_fd().try_clone_to_owned();
                let file = own.map(|own| File::from_std(own.into()));
                (file, path.clone(), None)
            }
            Self::Stream(path, _) => {
                let mut options = tokio::fs::OpenOptions::new();
                (options.append(true).open(path).await, path.clone(), None)
            }
        };
        match opened {
            Ok(file) => Ok(SnapshotFileWriter {
                file: BufWriter::with_capacity(BUFFER_BYTES, file),
                dirty: 0..0,
                path,
                target,
                is_stdout,
            }),
            Err(error) => Err(open_error(&path, &error)),
        }
    }
}

/// Two downloads into one file would both pass their checksums, and leave a mixture.
fn open_exclusively(part: &Path) -> io::Result<fs::File> {
    let mut options = OpenOptions::new();
    let file = options.write(true).create(true).mode(MODE).open(part)?;
    // If the name is gone, the other download has just finished, and this is its result.
    if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) || !part.exists() {
        return Err(io::Error::other("another download is writing to it"));
    }
    file.set_len(0).map(|()| file)
}

/// Entries in `/proc/*/fd` look like symlinks but must not be resolved.
fn is_proc_fd_path(path: &Path) -> bool {
    let folder = path.parent().and_then(|folder| folder.canonicalize().ok());
    folder.is_some_and(|folder| folder.starts_with("/proc") && folder.ends_with("fd"))
}

fn open_error(path: &Path, error: &io::Error) -> CommandError {
    let (path, error) = (input::display_path(path), go::format_os_error(error));
    snapshot_save_error(format!("could not open {path} (open {path}: {error})"))
}

/// An open snapshot destination. Dropping it removes an unfinished file.
pub(super) struct SnapshotFileWriter {
    file: BufWriter<File>,
    /// The bytes since writeback was last started.
    dirty: std::ops::Range<u64>,
    /// The path that the snapshot is written to: `NAME.part` for regular files.
    path: PathBuf,
    /// The name that a regular snapshot file gets once it is complete.
    target: Option<PathBuf>,
    is_stdout: bool,
}

impl SnapshotFileWriter {
    pub(super) fn temporary_path(&self) -> Option<&Path> {
        self.target.is_some().then_some(&self.path)
    }

    pub(super) async fn write(&mut self, bytes: &[u8]) -> Result<(), CommandError> {
        let written = self.file.write_all(bytes).await;
        self.dirty.end += bytes.len() as u64;
        if self.dirty.end - self.dirty.start >= WRITEBACK_BYTES {
            // Linux writes dirty pages on this advice, and does not wait for them. It fails on a pipe.
            #[cfg(target_os = "linux")]
            let _ = fadvise(self.file.get_ref(), self.dirty.start, None, DontNeed);
            self.dirty.start = self.dirty.end;
        }
        written.map_err(|error| self.write_error_or_sigpipe_exit(&error))
    }

    pub(super) async fn sync_and_rename(mut self) -> Result<(), CommandError> {
        let flushed = self.file.flush().await;
        flushed.map_err(|error| self.write_error_or_sigpipe_exit(&error))?;
        let synced = match self.file.get_ref().sync_all().await {
            // Pipes and terminals do not support fsync.
            Err(error) if self.target.is_none() && error.kind() == ErrorKind::InvalidInput => {
                Ok(())
            }
            synced => synced,
        };
        synced.map_err(|error| self.io_error("could not fsync snapshot: sync", &error))?;
        let Some(target) = self.target.take() else {
            return Ok(());
        };
        let renamed = fs::rename(&self.path, &target).and_then(|()| sync_parent_directory(&target));
        renamed.map_err(|error| {
            let (path, error) = (input::display_path(&self.path), go::format_os_error(&error));
            // Let `drop` remove the temporary file.
            self.target = Some(target.clone());
            let target = input::display_path(&target);
            snapshot_save_error(format!(
                "could not rename {path} to {target} (rename {path} {target}: {error})"
            ))
        })
    }

    fn write_error_or_sigpipe_exit(&self, error: &io::Error) -> CommandError {
        if self.is_stdout && error.kind() == ErrorKind::BrokenPipe {
            process::exit_with_sigpipe();
        }
        self.io_error("could not write snapshot: write", error)
    }

    fn io_error(&self, step: &str, error: &io::Error) -> CommandError {
        let (path, error) = (input::display_path(&self.path), go::format_os_error(error));
        snapshot_save_error(format!("{step} {path}: {error}"))
    }
}

/// Makes a rename durable.
fn sync_parent_directory(target: &Path) -> io::Result<()> {
    let folder = target
        .parent()
        .filter(|folder| !folder.as_os_str().is_empty());
    fs::File::open(folder.unwrap_or(Path::new(".")))?.sync_all()
}

impl Drop for SnapshotFileWriter {
    fn drop(&mut self) {
        if self.target.is_some() {
            // If removal fails, the `.part` suffix still marks the file as incomplete.
            let _ = fs::remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{SnapshotDestination, WRITEBACK_BYTES};

    #[tokio::test]
    async fn saved_file_has_the_written_back_and_the_buffered_bytes() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("saved");
        let content = Vec::from_iter((0..WRITEBACK_BYTES + 32).map(|at| (at % 251) as u8));
        let target = SnapshotDestination::File(path.clone());
        let mut output = target.open_for_writing().await.unwrap();
        for chunk in content.chunks(32 << 10) {
            output.write(chunk).await.unwrap();
        }
        output.sync_and_rename().await.unwrap();
        assert!(std::fs::read(path).unwrap() == content, "content differs");
    }

    #[tokio::test]
    async fn concurrent_download_to_the_same_file_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("saved");
        std::fs::write(path.with_extension("part"), "left by a killed download").unwrap();
        let target = SnapshotDestination::File(path.clone());
        let mut first = target.open_for_writing().await.unwrap();
        first.write(b"first").await.unwrap();
        let refused = target.open_for_writing().await.err().unwrap();
        assert!(refused.text.contains("another download"), "{refused:?}");
        first.sync_and_rename().await.unwrap();
        assert_eq!(std::fs::read(path).unwrap(), b"first");
    }
}
