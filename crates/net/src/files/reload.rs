//! Reloads certificates and CA bundles when their files change.
//!
//! Tools replace a certificate and its key one after the other, and a handshake may happen in between. If the new files
//! cannot be used, the last good version stays in use and a warning is logged.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tracing::warn;

use super::error::FileError;

/// A value that is loaded from files, and loaded again when they change.
pub struct Reloadable<T> {
    files: Vec<PathBuf>,
    load: Box<dyn Fn() -> Result<T, FileError> + Send + Sync>,
    current: Mutex<LoadedValue<T>>,
}

struct LoadedValue<T> {
    value: Arc<T>,
    /// The versions of the files that `value` was loaded from; `None` if they were too new to detect the next
    /// change.
    loaded_from: Option<Vec<Option<FileVersion>>>,
    /// The versions of the unusable files that were last logged, so that each failure is logged once.
    reported: Vec<Option<FileVersion>>,
}

/// A file changed within this time may change again and keep its time stamp: some kernels count in steps of 10 ms.
const TIMESTAMP_GRANULARITY: Duration = Duration::from_millis(50);

/// File metadata that changes whenever the file is modified or replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileVersion {
    device: u64,
    inode: u64,
    bytes: u64,
    changed: (i64, i64),
}

impl<T> Reloadable<T> {
    /// Loads the value for the first time. `load` reads `files`.
    ///
    /// # Errors
    /// The error of `load`.
    pub fn new(
        files: Vec<PathBuf>,
        load: impl Fn() -> Result<T, FileError> + Send + Sync + 'static,
    ) -> Result<Self, FileError> {
        let loaded_from = versions_if_old_enough(read_file_versions(&files));
        let value = Arc::new(load()?);
        Ok(Self {
            files,
            load: Box::new(load),
            current: Mutex::new(LoadedValue {
                value,
                loaded_from,
                reported: Vec::new(),
            }),
        })
    }

    /// Returns the value, reloaded if its files have changed. If they are unusable, returns the last valid
    /// value.
    pub fn get_or_reload(&self) -> Arc<T> {
        // The value behind a poisoned lock is still a good one.
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        // The TLS files are small and in the page cache, so this thread may read them. Others need the same
        // value and wait.
        let now = read_file_versions(&self.files);
        if current.loaded_from.as_ref() != Some(&now) {
            // A failed reload is retried at each call: its cause may be something else than these files.
            match (self.load)() {
                Ok(value) => {
                    current.value = Arc::new(value);
                    current.loaded_from = versions_if_old_enough(now);
                }
                Err(error) if current.reported != now => {
                    warn!(%error, "cannot load changed TLS files, keeping the previous ones");
                    current.reported = now;
                }
                Err(_) => {}
            }
        }
        Arc::clone(&current.value)
    }
}

impl<T> std::fmt::Debug for Reloadable<T> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("Reloadable")
            .field("files", &self.files)
            .finish_non_exhaustive()
    }
}

/// Returns `None` if a file is so new that another change could leave its timestamp the same.
fn versions_if_old_enough(stamps: Vec<Option<FileVersion>>) -> Option<Vec<Option<FileVersion>>> {
    let latest = SystemTime::now().checked_sub(TIMESTAMP_GRANULARITY)?;
    let latest = latest.duration_since(UNIX_EPOCH).ok()?;
    let latest = (latest.as_secs() as i64, i64::from(latest.subsec_nanos()));
    let is_reliable =
        |stamp: &Option<FileVersion>| stamp.is_none_or(|stamp| stamp.changed < latest);
    stamps.iter().all(is_reliable).then_some(stamps)
}

fn read_file_versions(files: &[PathBuf]) -> Vec<Option<FileVersion>> {
    let stamp = |file: &PathBuf| {
        // A pipe, as in `--cert <(command)`, can be read only once.
        let found = fs::metadata(file).ok().filter(fs::Metadata::is_file)?;
        Some(FileVersion {
            device: found.dev(),
            inode: found.ino(),
            bytes: found.len(),
            changed: (found.ctime(), found.ctime_nsec()),
        })
    };
    files.iter().map(stamp).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{FileError, Reloadable};
    use crate::Problem;

    #[test]
    fn changed_tls_file_is_reloaded_unless_invalid_or_missing() {
        let directory = std::env::temp_dir().join(format!("kvorum-reload-{}", std::process::id()));
        fs::create_dir_all(&directory).expect("create directory");
        let file = directory.join("number");
        let path = file.clone();
        let load = move || {
            let text = fs::read_to_string(&path).unwrap_or_default();
            text.parse::<u32>()
                .map_err(|error| FileError::invalid(&path, Problem::new(error.to_string(), "")))
        };
        assert!(Reloadable::new(vec![file.clone()], load.clone()).is_err());
        fs::write(&file, "1").expect("write file");
        let number = Reloadable::new(vec![file.clone()], load).expect("initial load");
        assert_eq!(*number.get_or_reload(), 1);
        fs::write(&file, "2").expect("write file");
        assert_eq!(*number.get_or_reload(), 2);
        fs::write(&file, "x").expect("write file");
        assert_eq!(*number.get_or_reload(), 2);
        fs::remove_file(&file).expect("remove file");
        assert_eq!(*number.get_or_reload(), 2);
        fs::write(&file, "3").expect("write file");
        assert_eq!(*number.get_or_reload(), 3);
        fs::remove_dir_all(directory).expect("remove directory");
    }
}
