//! Reloads certificates and CA bundles when their files change.
//!
//! Tools replace a certificate and its key one after the other, and a handshake may happen in between. If the new files
//! cannot be used, the last good version stays in use and a warning is logged.
//!
//! The first half of a file with several certificates or revocation lists is a valid file too. So a file that ends
//! inside a block is unusable, and one that has lost blocks in place counts only once it has been left alone.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tracing::warn;

use super::error::FileError;
use super::pem::PemFile;
use super::read::read_key_file;
use crate::Problem;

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
    /// The files that `value` was loaded from.
    outlines: Vec<Option<FileOutline>>,
}

/// What shows whether a file is still being written.
#[derive(Clone, Copy)]
struct FileOutline {
    version: FileVersion,
    blocks: usize,
    ends_inside_block: bool,
}

/// A file that has lost blocks in place counts once it has not changed for this long.
const SETTLING_TIME: Duration = Duration::from_secs(3);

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
        let versions = read_file_versions(&files);
        let outlines = read_outlines(&files, &versions);
        let loaded_from = versions_if_old_enough(versions);
        let value = Arc::new(load()?);
        Ok(Self {
            files,
            load: Box::new(load),
            current: Mutex::new(LoadedValue {
                value,
                loaded_from,
                reported: Vec::new(),
                outlines,
            }),
        })
    }

    /// Returns the value, reloaded if its files have changed. If they are unusable, returns the last valid
    /// value.
    pub fn get_or_reload(&self) -> Arc<T> {
        self.get_or_reload_at(SystemTime::now())
    }

    fn get_or_reload_at(&self, time: SystemTime) -> Arc<T> {
        // The value behind a poisoned lock is still a good one.
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        // The TLS files are small and in the page cache, so this thread may read them. Others need the same
        // value and wait.
        let now = read_file_versions(&self.files);
        if current.loaded_from.as_ref() != Some(&now) {
            // A failed reload is retried at each call: its cause may be something else than these files.
            let outlines = read_outlines(&self.files, &now);
            let loaded = self.load_if_complete(&current.outlines, &outlines, time);
            match loaded {
                // A file that has changed meanwhile may have been read halfway.
                Ok(Some(value)) if read_file_versions(&self.files) == now => {
                    current.value = Arc::new(value);
                    current.outlines = outlines;
                    current.loaded_from = versions_if_old_enough(now);
                }
                Err(error) if current.reported != now => {
                    warn!(%error, "cannot load changed TLS files, keeping the previous ones");
                    current.reported = now;
                }
                Ok(_) | Err(_) => {}
            }
        }
        Arc::clone(&current.value)
    }

    /// Returns `None` while a file may still be growing.
    fn load_if_complete(
        &self,
        before: &[Option<FileOutline>],
        after: &[Option<FileOutline>],
        time: SystemTime,
    ) -> Result<Option<T>, FileError> {
        let value = (self.load)()?;
        for (file, outlines) in self.files.iter().zip(before.iter().zip(after)) {
            let (Some(before), Some(after)) = outlines else {
                continue;
            };
            if after.ends_inside_block && !before.ends_inside_block {
                let problem = Problem::new("the file ends inside a PEM block", "write all of it");
                return Err(FileError::invalid(file, problem));
            }
            let is_in_place = after.version.inode == before.version.inode;
            if is_in_place && after.blocks < before.blocks && !after.version.has_settled(time) {
                return Ok(None);
            }
        }
        Ok(Some(value))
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

impl FileVersion {
    fn has_settled(self, time: SystemTime) -> bool {
        let changed = Duration::new(self.changed.0.max(0) as u64, self.changed.1 as u32);
        // The clock of a file server may be ahead, which must not hold back the file for long.
        let time = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        time.abs_diff(changed) >= SETTLING_TIME
    }
}

fn read_outlines(files: &[PathBuf], versions: &[Option<FileVersion>]) -> Vec<Option<FileOutline>> {
    let outline = |(file, version): (&PathBuf, &Option<FileVersion>)| {
        let version = (*version)?;
        let content = PemFile::parse(&read_key_file(file).ok()?);
        Some(FileOutline {
            version,
            blocks: content.blocks.len(),
            ends_inside_block: content.ends_inside_block,
        })
    };
    files.iter().zip(versions).map(outline).collect()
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

    use super::{FileError, PemFile, Reloadable, SETTLING_TIME, SystemTime};
    use crate::Problem;

    /// Guards against a bundle that locks out the holders of its second CA while it is being written.
    #[test]
    fn half_written_bundle_is_not_used() {
        const BLOCK: &str = "-----BEGIN A-----\nAAAA\n-----END A-----\n";
        let file = std::env::temp_dir().join(format!("kvorum-bundle-{}", std::process::id()));
        let path = file.clone();
        let load = move || Ok(PemFile::parse(&fs::read(&path).unwrap()).blocks.len());
        fs::write(&file, BLOCK.repeat(3)).unwrap();
        let blocks = Reloadable::new(vec![file.clone()], load).unwrap();
        // The number of blocks in use right after a write, and once the file has been left alone.
        let write = |text: String| {
            fs::write(&file, text).unwrap();
            let written: SystemTime = fs::metadata(&file).unwrap().modified().unwrap();
            [written, written + 2 * SETTLING_TIME].map(|time| *blocks.get_or_reload_at(time))
        };
        assert_eq!(write(BLOCK.repeat(2) + &BLOCK[..20]), [3, 3]);
        assert_eq!(write(BLOCK.repeat(2)), [3, 2]);
        assert_eq!(write(BLOCK.repeat(4)), [4, 4]);
        fs::write(file.with_extension("new"), BLOCK).unwrap();
        fs::rename(file.with_extension("new"), &file).unwrap();
        assert_eq!(*blocks.get_or_reload(), 1);
        fs::remove_file(file).unwrap();
    }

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
