//! Opens and replaces database files, and formats file errors.

use std::fmt::Display;
use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use kvorum_cli::{CommandError, ParsedArgs, go, input};
use kvorum_member::history::HistoryFiles;
use kvorum_member::official;
use kvorum_snapshot::{CheckError, Checksum};
use kvorum_storage::bolt::{BoltReadError, BoltReader, Patch, rewrite};
use kvorum_storage::vfs::{
    BufferedFileWriter, DIRECTORY_MODE, FILE_MODE, OpenMode, OsFile, OsVfs, SyncMode, Vfs as _,
};

use crate::owner::create_as_owner_of;

const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) fn etcd_database_path(data_directory: &Path) -> PathBuf {
    data_directory.join("member").join("snap").join("db")
}

/// The directory in the flag `name`, or else the WAL's usual place in `member`.
pub(crate) fn wal_directory(line: &ParsedArgs, name: &str, member: &Path) -> PathBuf {
    line.optional_path_flag(name).unwrap_or(member.join("wal"))
}

/// Fails with Go's error message if the file is missing.
pub(crate) fn require_exists(path: &Path) -> Result<(), CommandError> {
    file_size(path).map(drop)
}

/// Creates a directory and its missing parents, for their owner only.
pub(crate) fn create_directories(path: &Path) -> io::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(DIRECTORY_MODE)
        .create(path)
}

/// Formats the error like Go's `PathError`.
pub(crate) fn io_error(step: &str, path: &Path, error: &io::Error) -> CommandError {
    CommandError::error(format!(
        "{step} {}: {}",
        input::display_path(path),
        go::format_os_error(error)
    ))
}

pub(crate) fn open_database(path: &Path) -> Result<BoltReader<OsFile>, CommandError> {
    let file = OsVfs::default().open(path, OpenMode::Read);
    let file = file.map_err(|error| io_error("open", path, &error))?;
    BoltReader::open(file).map_err(|error| match error {
        BoltReadError::NoMeta { .. } => match kvorum_snapshot::check_format(path) {
            Err(known @ (CheckError::Packed { .. } | CheckError::Marker)) => {
                file_error(path, &known)
            }
            _ => file_error(path, &format_args!("invalid database: {error}")),
        },
        _ => file_error(path, &error),
    })
}

/// Takes the same lock as a server, so that none can use the database until the returned `File` is dropped.
pub(crate) fn open_locked_database(
    path: &Path,
    line: &ParsedArgs,
) -> Result<(BoltReader<OsFile>, File), CommandError> {
    let lock = OpenOptions::new().read(true).write(true).open(path);
    let lock = lock.map_err(|error| io_error("open", path, &error))?;
    let timeout = line.duration_flag("timeout");
    let start = Instant::now();
    loop {
        match lock.try_lock() {
            Ok(()) => return Ok((open_database(path)?, lock)),
            Err(TryLockError::WouldBlock) if !timeout.is_zero() && start.elapsed() >= timeout => {
                return Err(file_error(
                    path,
                    &"database is in use by another process: timeout waiting for its lock",
                ));
            }
            Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_RETRY_INTERVAL),
            Err(TryLockError::Error(error)) => return Err(io_error("lock", path, &error)),
        }
    }
}

pub(crate) fn file_error(path: &Path, error: &dyn Display) -> CommandError {
    CommandError::error(format!("{}: {error}", input::display_path(path)))
}

pub(crate) fn is_kvorum_data_dir(data_directory: &Path) -> bool {
    let member = data_directory.join("member");
    official::has_own_state(&OsVfs::default(), &member).unwrap_or(false)
}

pub(crate) fn has_etcd_database(data_directory: &Path) -> bool {
    official::has_etcd_database(&OsVfs::default(), &data_directory.join("member")).unwrap_or(true)
}

pub(crate) fn file_size(path: &Path) -> Result<u64, CommandError> {
    let metadata = std::fs::metadata(path).map_err(|error| io_error("stat", path, &error))?;
    Ok(metadata.len())
}

/// Atomically replaces a database with a patched copy. Follows symlinks.
pub(crate) fn replace_with_patched_copy(
    path: &Path,
    file: &BoltReader<OsFile>,
    patch: &Patch,
) -> Result<(), CommandError> {
    let real = path.canonicalize();
    let path = &real.map_err(|error| io_error("open", path, &error))?;
    let unfinished = path.with_extension("tmp");
    let failed = |error: io::Error| io_error("write", &unfinished, &error);
    let vfs = OsVfs::default();
    if unfinished.exists() {
        vfs.remove(&unfinished).map_err(failed)?;
    }
    let directory = path.parent().unwrap_or(Path::new("."));
    let write = || {
        let new = OpenMode::CreateNew { mode: FILE_MODE };
        let created = create_as_owner_of(path, || vfs.open(&unfinished, new));
        let output = BufferedFileWriter::new(created.flatten().map_err(failed)?);
        let output = rewrite(file, patch, output).map_err(|error| file_error(path, &error))?;
        output.finish().map(drop).map_err(failed)
    };
    write()
        .and_then(|()| {
            vfs.rename(&unfinished, path)
                .and_then(|()| vfs.sync_directory(directory))
                .map_err(|error| io_error("rename", &unfinished, &error))
        })
        .inspect_err(|_| {
            // Remove the partial copy: on a full disk it would keep the server from starting. Report the
            // original error.
            let _ = vfs.remove(&unfinished);
        })
}

pub(crate) fn error_with_causes(error: impl std::error::Error) -> CommandError {
    CommandError::error(kvorum_go::format_error_chain(&error))
}

/// Holds the member's directories and locks them, as a running server does. The lock lasts as long as the returned file.
pub(crate) fn lock_member_directory(
    member: &Path,
    wal: &Path,
) -> Result<(HistoryFiles<OsVfs>, File), CommandError> {
    let failed = |error| io_error("open", member, &error);
    let mut files = HistoryFiles {
        vfs: OsVfs::default(),
        member: member.to_owned(),
        wal: wal.to_owned(),
    };
    files.vfs = OsVfs::holding(SyncMode::Dsync, files.directories_to_hold()).map_err(failed)?;
    let file = files
        .vfs
        .open_file(member, OpenMode::Read)
        .map_err(failed)?;
    match file.try_lock() {
        Ok(()) => Ok((files, file)),
        Err(TryLockError::WouldBlock) => Err(file_error(
            member,
            &"data directory is in use by another process",
        )),
        Err(TryLockError::Error(error)) => Err(io_error("lock", member, &error)),
    }
}

pub(crate) fn verify_checksum(path: &Path) -> Result<Checksum, CheckError> {
    kvorum_snapshot::verify_checksum(&OsVfs::default(), path)
}
