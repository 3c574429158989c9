//! Layout, locking and format version of the data directory.
//!
//! ```text
//! <data-dir>/            0700; other modes only cause a warning
//!   member/              locked by the process that runs the member
//!     wal/               the write-ahead log, in etcd's format; locked separately
//!     snap/              holds no database, only a file that keeps etcd from starting
//!     state/             the checkpoint
//!       format           "kvorum-state N": the format of everything below `state`
//! ```
//!
//! [`detect_directory_kind`] only reads. [`DataDirectory::open`] creates and locks the directories, and rejects a newer
//! format, so that an older release never misreads it. The launch of the member writes the version.
//!
//! A member reaches its files only through [`DataDirectory::files`], which stay in the directories that it has locked
//! even if their paths come to lead elsewhere.
//!
//! Source: v3.7.1 `server/etcdmain/etcd.go` (`identifyDataDirOrDie`),
//! `client/pkg/fileutil/fileutil.go` (`TouchDirAll`, `CheckDirPermission`, `IsDirWriteable`).

mod access;
mod swap;

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kvorum_config::Config;
use kvorum_member::history::HistoryFiles;
use kvorum_storage::checkpoint::{FORMAT, FORMAT_NAME, FORMAT_WORD};
use kvorum_storage::vfs::{DIRECTORY_MODE, OpenMode, OsVfs, SyncMode, Vfs as _};

use kvorum_logging::LogLine;

use crate::memory::MemoryPlan;

/// Below this memory limit, an import writes on the thread that reads, because a second one raised its peak by up to 25 MiB.
const OVERLAP_MEMORY_BYTES_MIN: u64 = 500 << 20;

pub use access::find_access_problems;
pub use swap::{DestroyedWalFile, SwappedDirectory};

/// Retry interval while another process holds a lock.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Limits the warning of that to one every ten seconds.
const LOCK_RETRIES_PER_WARNING: u32 = 100;
const WRITE_PROBE_NAME: &str = ".touch";

/// Reasons a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// A file system operation failed.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// The failed operation, such as "create" or "lock".
        action: &'static str,
        /// The affected file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A directory is a link that leads nowhere.
    #[error("{} is a link to a directory that does not exist; check that its volume is mounted", path.display())]
    BrokenLink {
        /// Path of the link.
        path: PathBuf,
    },
    /// The data directory was used by a member and by a proxy.
    #[error("invalid datadir; both member and proxy directories exist")]
    Ambiguous,
    /// The data directory was used by a proxy of an old release.
    #[error("v2 http proxy has already been deprecated in 3.6")]
    Proxy,
    /// The data directory was written by a newer release.
    #[error(
        "version file {} says data format {found}, but this release reads formats up to \
         {FORMAT}: the data was written by a newer release; use that release",
        path.display()
    )]
    NewerFormat {
        /// Path of the format version file.
        path: PathBuf,
        /// The format version found in the file.
        found: u32,
    },
    /// The data directory's format version file is damaged.
    #[error("file {} has no valid format version: expected \"{FORMAT_WORD} N\"", path.display())]
    UnreadableFormat {
        /// Path of the format version file.
        path: PathBuf,
    },
}

/// Makes the checks of [`detect_directory_kind`] and [`DataDirectory::open`] that only read.
///
/// # Errors
/// As for those.
pub fn check_kind_and_format(config: &Config) -> Result<(), DirectoryError> {
    detect_directory_kind(config.data_dir.as_ref())?;
    check_links(config)?;
    check_format_version(&unlocked_files(config))
}

/// Creating the target of a broken link would give the member an empty store.
fn check_links(config: &Config) -> Result<(), DirectoryError> {
    let state = config.member_directory().join("state");
    let is_broken = |path: &&Path| path.is_symlink() && matches!(path.try_exists(), Ok(false));
    let broken = state.ancestors().find(is_broken).map(Path::to_owned);
    broken.map_or(Ok(()), |path| Err(DirectoryError::BrokenLink { path }))
}

/// The member's directories, only for reading them without a lock.
#[must_use]
pub fn unlocked_files(config: &Config) -> HistoryFiles<OsVfs> {
    HistoryFiles {
        vfs: OsVfs::default(),
        member: config.member_directory(),
        wal: config.wal_directory(),
    }
}

/// Inspects a data directory without changing it. Returns the lines to log.
///
/// # Errors
/// The directory cannot be listed, or does not belong to a member.
pub fn detect_directory_kind(directory: &Path) -> Result<Vec<LogLine>, DirectoryError> {
    let path_text = directory.display().to_string();
    let mut lines = Vec::new();
    let (mut member, mut proxy) = (false, false);
    for name in sorted_entry_names(directory)? {
        match name.as_str() {
            "member" => member = true,
            "proxy" => proxy = true,
            // A start that was killed may have left it. This start removes it.
            WRITE_PROBE_NAME => {}
            _ => lines.push(
                LogLine::warn("found invalid file under data directory")
                    .field("filename", name)
                    .field("data-dir", path_text.clone()),
            ),
        }
    }
    let (text, kind) = match (member, proxy) {
        (true, true) => return Err(DirectoryError::Ambiguous),
        (false, true) => return Err(DirectoryError::Proxy),
        (true, false) => ("server has already been initialized", "member"),
        (false, false) => ("Initialize and start etcd server", "empty"),
    };
    lines.push(
        LogLine::info(text)
            .field("data-dir", path_text)
            .field("dir-type", kind),
    );
    Ok(lines)
}

/// Returns an empty list if the directory does not exist.
fn sorted_entry_names(directory: &Path) -> Result<Vec<String>, DirectoryError> {
    let failed = io_error("list", directory);
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(failed(error)),
    };
    let mut names = Vec::new();
    for entry in entries {
        let name = entry.map_err(failed)?.file_name();
        names.push(name.to_string_lossy().into_owned());
    }
    names.sort();
    Ok(names)
}

/// What [`DataDirectory::open`] does while another process holds the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfLocked {
    /// Block, and log warnings.
    Wait,
    /// Return an error.
    Fail,
}

/// Counts the attempts to take a lock. There is no notification when one is released, so they poll.
#[derive(Default)]
pub(crate) struct LockWait(u32);

impl LockWait {
    /// Sleeps until the next attempt, and calls `warn` now and then.
    pub(crate) fn pause(&mut self, warn: impl FnOnce()) {
        if self.0.is_multiple_of(LOCK_RETRIES_PER_WARNING) {
            warn();
        }
        self.0 = self.0.wrapping_add(1);
        std::thread::sleep(LOCK_RETRY_INTERVAL);
    }
}

/// A data directory owned exclusively by this process.
///
/// Invariant: the member directory is locked for as long as this value lives.
#[derive(Debug)]
pub struct DataDirectory {
    files: HistoryFiles<OsVfs>,
    _lock: File,
}

impl DataDirectory {
    /// Creates missing directories, locks the member directory and checks the format version.
    ///
    /// # Errors
    /// The directory cannot be created, written or locked, or has an unknown format.
    pub fn open(config: &Config, if_locked: IfLocked) -> Result<Self, DirectoryError> {
        let data = Path::new(&config.data_dir);
        let mut files = unlocked_files(config);
        check_links(config)?;
        let created = DirBuilder::new()
            .recursive(true)
            .mode(DIRECTORY_MODE)
            .create(data);
        created.map_err(io_error("create", data))?;
        let sync = match config.unsafe_no_fsync {
            true => SyncMode::Never,
            false => SyncMode::Dsync,
        };
        let held = OsVfs::holding(sync, files.directories_to_hold());
        files.vfs = held.map_err(io_error("open the directories of", data))?;
        if MemoryPlan::new(config).percent(100) < OVERLAP_MEMORY_BYTES_MIN {
            files.vfs = files.vfs.without_overlap();
        }
        ensure_writable_directory(&files.vfs, data)?;
        ensure_writable_directory(&files.vfs, &files.member)?;
        let lock = lock_directory(&files, if_locked)?;
        check_format_version(&files)?;
        Ok(Self { files, _lock: lock })
    }

    /// The member's directories, and the only way to their files.
    #[must_use]
    pub fn files(&self) -> &HistoryFiles<OsVfs> {
        &self.files
    }
}

/// Creates the directory if it is missing, warns of a wrong mode, and checks that it is writable.
fn ensure_writable_directory(vfs: &OsVfs, directory: &Path) -> Result<(), DirectoryError> {
    match vfs.create_directory(directory, DIRECTORY_MODE) {
        // Whatever the error was, it does not matter if the directory is there. The probe below
        // shows whether it is usable.
        Err(_) if matches!(vfs.exists(directory), Ok(true)) => {}
        created => created.map_err(io_error("create", directory))?,
    }
    let found = vfs.stat(directory).map_err(io_error("stat", directory))?;
    let mode = found.st_mode & 0o777;
    if mode != DIRECTORY_MODE {
        let shown = format!("d{}", format_permission_bits(mode));
        let error = format!(
            "directory {directory:?} exist, but the permission is {shown:?}. The recommended \
             permission is \"-rwx------\" to prevent possible unprivileged access to the data"
        );
        LogLine::warn("check file permission")
            .field("error", error)
            .write();
    }
    let probe = directory.join(WRITE_PROBE_NAME);
    let touched = vfs.create_file(&probe).and_then(|_| vfs.remove(&probe));
    touched.map_err(io_error("write to", directory))
}

/// Permission bits as `rwxr-xr-x`.
fn format_permission_bits(mode: u32) -> String {
    "rwxrwxrwx"
        .chars()
        .zip((0..9).rev())
        .map(|(letter, bit)| if mode >> bit & 1 == 1 { letter } else { '-' })
        .collect()
}

fn lock_directory(
    files: &HistoryFiles<OsVfs>,
    if_locked: IfLocked,
) -> Result<File, DirectoryError> {
    let mut wait = LockWait::default();
    loop {
        if let Some(lock) = try_lock(files)? {
            return Ok(lock);
        } else if if_locked == IfLocked::Fail {
            let in_use = io::Error::new(io::ErrorKind::WouldBlock, "another member is using it");
            return Err(io_error("lock", &files.member)(in_use));
        }
        wait.pause(|| {
            LogLine::warn("data directory is locked by another process; waiting for it to exit")
                .display_field("path", files.member.display())
                .write();
        });
    }
}

/// Locks a directory unless another process, or another handle of this one, holds the lock.
fn try_lock(files: &HistoryFiles<OsVfs>) -> Result<Option<File>, DirectoryError> {
    let failed = io_error("lock", &files.member);
    let file = files.vfs.open_file(&files.member, OpenMode::Read);
    let file = file.map_err(failed)?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(failed(error)),
    }
}

/// A directory that no member has run on has no format file.
fn check_format_version(files: &HistoryFiles<OsVfs>) -> Result<(), DirectoryError> {
    let path = files.member.join("state").join(FORMAT_NAME);
    let file = files.vfs.open_file(&path, OpenMode::Read);
    let text = match file.and_then(io::read_to_string) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        text => text.map_err(io_error("read", &path))?,
    };
    let version = text
        .strip_suffix('\n')
        .and_then(|text| text.split_once(' '))
        .filter(|(word, _)| *word == FORMAT_WORD)
        .and_then(|(_, number)| number.parse().ok());
    match version {
        // Format versions start at 1.
        None | Some(0) => Err(DirectoryError::UnreadableFormat { path }),
        Some(found) if found > FORMAT => Err(DirectoryError::NewerFormat { path, found }),
        Some(_) => Ok(()),
    }
}

fn io_error(action: &'static str, path: &Path) -> impl Fn(io::Error) -> DirectoryError + Copy {
    move |source| DirectoryError::Io {
        action,
        path: path.to_owned(),
        source,
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::{
        DataDirectory, DirectoryError, detect_directory_kind, format_permission_bits, try_lock,
    };
    use tempfile::TempDir;

    fn open(data: &std::path::Path) -> Result<DataDirectory, DirectoryError> {
        let config = kvorum_config::Config {
            data_dir: data.into(),
            ..kvorum_config::Config::defaults()
        };
        DataDirectory::open(&config, super::IfLocked::Wait)
    }

    fn write_format_file(data: &std::path::Path) -> std::path::PathBuf {
        fs::create_dir_all(data.join("member/state")).expect("create directory");
        let path = data.join("member/state/format");
        fs::write(&path, kvorum_storage::checkpoint::format_file_contents()).expect("write file");
        path
    }

    #[test]
    fn new_data_directory_is_owner_only_and_empty() {
        let scratch = TempDir::new().expect("create temp directory");
        let path = scratch.path().join("a/b");
        let kind = || {
            let lines = detect_directory_kind(&path).expect("inspect directory");
            lines[0].field_value("dir-type").cloned()
        };
        assert_eq!(kind(), Some("empty".into()));
        open(&path).expect("open data directory");
        let mode = fs::metadata(&path)
            .expect("stat directory")
            .permissions()
            .mode()
            & 0o777;
        assert_eq!(mode, 0o700);
        assert_eq!(kind(), Some("member".into()));
    }

    #[test]
    fn unexpected_file_in_data_directory_logs_warning() {
        let scratch = TempDir::new().expect("create temp directory");
        fs::write(scratch.path().join("notes.txt"), "").expect("write file");
        let lines = detect_directory_kind(scratch.path()).expect("inspect directory");
        assert_eq!(
            lines[0].message(),
            "found invalid file under data directory"
        );
        assert_eq!(lines[0].field_value("filename"), Some(&"notes.txt".into()));
    }

    #[test]
    fn write_probe_of_a_killed_start_is_removed_without_a_warning() {
        let scratch = TempDir::new().expect("create temp directory");
        let probe = scratch.path().join(super::WRITE_PROBE_NAME);
        fs::write(&probe, "").expect("write file");
        let lines = detect_directory_kind(scratch.path()).expect("inspect directory");
        assert_eq!(lines[0].message(), "Initialize and start etcd server");
        open(scratch.path()).expect("open data directory");
        assert!(!probe.exists());
    }

    #[test]
    fn v2_proxy_directory_is_rejected() {
        let scratch = TempDir::new().expect("create temp directory");
        fs::create_dir(scratch.path().join("proxy")).expect("create directory");
        assert!(matches!(
            detect_directory_kind(scratch.path()),
            Err(DirectoryError::Proxy)
        ));
        fs::create_dir(scratch.path().join("member")).expect("create directory");
        assert!(matches!(
            detect_directory_kind(scratch.path()),
            Err(DirectoryError::Ambiguous)
        ));
    }

    #[test]
    fn data_directory_lock_is_exclusive() {
        let scratch = TempDir::new().expect("create temp directory");
        let directory = open(scratch.path()).expect("open data directory");
        let member = directory.files().clone();
        assert!(try_lock(&member).expect("try lock").is_none());
        drop(directory);
        assert!(try_lock(&member).expect("try lock").is_some());
    }

    #[test]
    fn newer_or_malformed_format_version_is_rejected() {
        let scratch = TempDir::new().expect("create temp directory");
        let format_file = write_format_file(scratch.path());
        open(scratch.path()).expect("open data directory");
        fs::write(&format_file, "kvorum-state 2\n").expect("write format file");
        let error = open(scratch.path())
            .expect_err("newer format must be rejected")
            .to_string();
        assert!(
            error.contains("says data format 2, but this release reads formats up to 1"),
            "{error}"
        );
        for damaged in [
            "",
            "kvorum-state",
            "kvorum-state x\n",
            "other 1\n",
            "kvorum-state 1",
        ] {
            fs::write(&format_file, damaged).expect("write format file");
            let error = open(scratch.path()).expect_err("malformed file must be rejected");
            assert!(
                matches!(error, DirectoryError::UnreadableFormat { .. }),
                "{damaged:?}"
            );
        }
    }

    #[test]
    fn format_file_bit_flips_are_reported_with_path() {
        let scratch = TempDir::new().expect("create temp directory");
        let format_file = write_format_file(scratch.path());
        let original = fs::read(&format_file).expect("read format file");
        for bit in 0..original.len() * 8 {
            let mut damaged = original.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            fs::write(&format_file, &damaged).expect("write format file");
            let opened = open(scratch.path());
            let Err(error) = opened else {
                panic!(
                    "damaged format file {:?} was accepted",
                    String::from_utf8_lossy(&damaged)
                );
            };
            let error = error.to_string();
            assert!(
                error.contains(&format_file.display().to_string()),
                "{error}"
            );
            assert_eq!(fs::read(&format_file).expect("read format file"), damaged);
        }
    }

    #[test]
    fn permission_bits_are_formatted_as_rwx() {
        assert_eq!(format_permission_bits(0o755), "rwxr-xr-x");
        assert_eq!(format_permission_bits(0o600), "rw-------");
    }
}
