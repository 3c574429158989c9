//! Opens and replaces database files, and formats file errors.

use std::fmt::Display;
use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use kvorum_cli::{Failure, Line, go, input};
use kvorum_storage::bolt::{Patch, ReadError, Reader, rewrite};
use kvorum_storage::vfs::{FILE_MODE, FileOutput, OpenMode, OsFile, OsVfs, Vfs as _};

const LOCK_RETRY: Duration = Duration::from_millis(50);

pub(crate) fn database_of(data_directory: &Path) -> PathBuf {
    data_directory.join("member").join("snap").join("db")
}

/// Fails with Go's error message if the file is missing.
pub(crate) fn stat(path: &Path) -> Result<(), Failure> {
    match std::fs::metadata(path) {
        Ok(_) => Ok(()),
        Err(error) => Err(disk("stat", path, &error)),
    }
}

/// Formats the error like Go's `PathError`.
pub(crate) fn disk(step: &str, path: &Path, error: &io::Error) -> Failure {
    Failure::error(format!(
        "{step} {}: {}",
        input::shown_path(path),
        go::os_error(error)
    ))
}

pub(crate) fn open(path: &Path) -> Result<Reader<OsFile>, Failure> {
    let file = OsVfs::default().open(path, OpenMode::Read);
    let file = file.map_err(|error| disk("open", path, &error))?;
    read(path, file)
}

/// Takes the same lock as a server, so that none can use the database until the returned `File` is dropped.
pub(crate) fn open_locked(path: &Path, line: &Line) -> Result<(Reader<OsFile>, File), Failure> {
    let lock = OpenOptions::new().read(true).write(true).open(path);
    let lock = lock.map_err(|error| disk("open", path, &error))?;
    let timeout = line.duration("timeout");
    let start = Instant::now();
    loop {
        match lock.try_lock() {
            Ok(()) => return Ok((open(path)?, lock)),
            Err(TryLockError::WouldBlock) if !timeout.is_zero() && start.elapsed() >= timeout => {
                return Err(in_file(path, &"in use by another process: timeout"));
            }
            Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_RETRY),
            Err(TryLockError::Error(error)) => return Err(disk("lock", path, &error)),
        }
    }
}

fn read(path: &Path, file: OsFile) -> Result<Reader<OsFile>, Failure> {
    Reader::open(file).map_err(|error| match error {
        ReadError::NoMeta { .. } => in_file(path, &format_args!("invalid database: {error}")),
        _ => in_file(path, &error),
    })
}

pub(crate) fn in_file(path: &Path, error: &dyn Display) -> Failure {
    Failure::error(format!("{}: {error}", input::shown_path(path)))
}

pub(crate) fn is_ours(data_directory: &Path) -> bool {
    data_directory.join("member").join("state").exists()
}

pub(crate) fn length(path: &Path) -> Result<u64, Failure> {
    match std::fs::metadata(path) {
        Ok(metadata) => Ok(metadata.len()),
        Err(error) => Err(disk("stat", path, &error)),
    }
}

/// Atomically replaces a database with a patched copy. Follows symlinks.
pub(crate) fn replace(path: &Path, file: &Reader<OsFile>, patch: &Patch) -> Result<(), Failure> {
    let real = path.canonicalize();
    let path = &real.map_err(|error| disk("open", path, &error))?;
    let unfinished = path.with_extension("tmp");
    let failed = |error: io::Error| disk("write", &unfinished, &error);
    let vfs = OsVfs::default();
    if unfinished.exists() {
        vfs.remove(&unfinished).map_err(failed)?;
    }
    write_copy(&unfinished, path, file, patch)
        .and_then(|()| {
            vfs.rename(&unfinished, path)
                .and_then(|()| vfs.sync_directory(path.parent().unwrap_or(Path::new("."))))
                .map_err(|error| disk("rename", &unfinished, &error))
        })
        .inspect_err(|_| {
            // On a full disk the leftover would keep the server from starting. Report the original error.
            let _ = vfs.remove(&unfinished);
        })
}

fn write_copy(
    copy: &Path,
    path: &Path,
    file: &Reader<OsFile>,
    patch: &Patch,
) -> Result<(), Failure> {
    let failed = |error: io::Error| disk("write", copy, &error);
    let new = OpenMode::CreateNew { mode: FILE_MODE };
    let output = FileOutput::new(OsVfs::default().open(copy, new).map_err(failed)?);
    let output = rewrite(file, patch, output).map_err(|error| in_file(path, &error))?;
    output.finish().map_err(failed)?;
    Ok(())
}

pub(crate) fn chain(error: &dyn std::error::Error) -> Failure {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text += &format!(": {cause}");
        source = cause.source();
    }
    Failure::error(text)
}
