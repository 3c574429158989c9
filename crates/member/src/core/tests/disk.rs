//! An in-memory disk that loses unsynced data on a crash. Directory entries are durable immediately.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use kvorum_storage::vfs::{DiskSpace, OpenMode, Vfs, VfsFile};

#[derive(Clone, Debug, Default)]
struct FileContents {
    cached: Vec<u8>,
    durable: Vec<u8>,
}

type SharedFileContents = Arc<Mutex<FileContents>>;

/// An in-memory disk; clones share its files.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemoryDisk {
    files: Arc<Mutex<BTreeMap<PathBuf, SharedFileContents>>>,
    /// The reported disk capacity, which is not enforced. `None` is unlimited.
    total_bytes: Arc<Mutex<Option<u64>>>,
    /// Number of syncs that succeed before one fails with a full disk. `None` never fails.
    syncs_left: SyncsLeft,
}

type SyncsLeft = Arc<Mutex<Option<usize>>>;

#[derive(Debug)]
pub(crate) struct MemoryFile {
    contents: SharedFileContents,
    syncs_left: SyncsLeft,
}

impl MemoryDisk {
    pub(super) fn flip_bit(&self, file: &Path, offset: usize) {
        let files = lock_mutex(&self.files);
        lock_mutex(&files[file]).cached[offset] ^= 4;
    }

    pub(super) fn set_capacity(&self, bytes: u64) {
        *lock_mutex(&self.total_bytes) = Some(bytes);
    }

    pub(super) fn fail_with_full_disk_after(&self, syncs: usize) {
        *lock_mutex(&self.syncs_left) = Some(syncs);
    }

    /// Cancels the injected disk-full fault. Returns true if it had not fired yet.
    pub(super) fn cancel_full_disk_fault(&self) -> bool {
        lock_mutex(&self.syncs_left).take().is_some()
    }

    /// Discards unsynced data.
    pub(super) fn crash(&self) {
        for contents in lock_mutex(&self.files).values() {
            let mut bytes = lock_mutex(contents);
            bytes.cached = bytes.durable.clone();
        }
    }
}

fn lock_mutex<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("the mutex is not poisoned")
}

fn not_found_error() -> io::Error {
    io::ErrorKind::NotFound.into()
}

impl Vfs for MemoryDisk {
    type File = MemoryFile;

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<MemoryFile> {
        let mut files = lock_mutex(&self.files);
        if let OpenMode::CreateNew { .. } = mode {
            files.insert(path.to_owned(), SharedFileContents::default());
        }
        let file = |contents| MemoryFile {
            contents,
            syncs_left: Arc::clone(&self.syncs_left),
        };
        files
            .get(path)
            .cloned()
            .map(file)
            .ok_or_else(not_found_error)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        let files = lock_mutex(&self.files);
        let inside = files
            .keys()
            .filter_map(|path| path.strip_prefix(directory).ok());
        let names: Vec<_> = inside
            .map(|name| name.to_string_lossy().into_owned())
            .collect();
        if names.is_empty() {
            Err(not_found_error())
        } else {
            Ok(names)
        }
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        Ok(lock_mutex(&self.files)
            .keys()
            .any(|name| name.starts_with(path)))
    }

    fn create_directory(&self, _: &Path, _: u32) -> io::Result<()> {
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut files = lock_mutex(&self.files);
        let moved: Vec<_> = files
            .keys()
            .filter(|path| path.starts_with(from))
            .cloned()
            .collect();
        for path in moved {
            let rest = path.strip_prefix(from).expect("filtered by this prefix");
            let target = if rest.as_os_str().is_empty() {
                to.to_owned()
            } else {
                to.join(rest)
            };
            let contents = files.remove(&path).ok_or_else(not_found_error)?;
            files.insert(target, contents);
        }
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        lock_mutex(&self.files)
            .remove(path)
            .map(drop)
            .ok_or_else(not_found_error)
    }

    fn remove_directory(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn sync_directory(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn disk_space(&self, _: &Path) -> io::Result<DiskSpace> {
        let files = lock_mutex(&self.files);
        let used: usize = files
            .values()
            .map(|file| lock_mutex(file).cached.len())
            .sum();
        let total_bytes = lock_mutex(&self.total_bytes).unwrap_or(u64::MAX);
        Ok(DiskSpace {
            free_bytes: total_bytes.saturating_sub(used as u64),
            total_bytes,
        })
    }
}

impl MemoryFile {
    fn trigger_full_disk_fault_if_due(&self) -> io::Result<()> {
        let mut left = lock_mutex(&self.syncs_left);
        match *left {
            Some(0) => {
                *left = None;
                return Err(io::ErrorKind::StorageFull.into());
            }
            Some(syncs) => *left = Some(syncs - 1),
            None => {}
        }
        Ok(())
    }
}

impl VfsFile for MemoryFile {
    fn length(&self) -> io::Result<u64> {
        Ok(lock_mutex(&self.contents).cached.len() as u64)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = lock_mutex(&self.contents);
        let rest = bytes.cached.get(offset as usize..).unwrap_or_default();
        let count = rest.len().min(buffer.len());
        buffer[..count].copy_from_slice(&rest[..count]);
        Ok(count)
    }

    fn write_at(&mut self, offset: u64, new: &[u8]) -> io::Result<()> {
        write_at_offset(&mut lock_mutex(&self.contents).cached, offset, new);
        Ok(())
    }

    fn write_through(&mut self, offset: u64, new: &[u8]) -> io::Result<()> {
        self.trigger_full_disk_fault_if_due()?;
        let mut bytes = lock_mutex(&self.contents);
        write_at_offset(&mut bytes.cached, offset, new);
        write_at_offset(&mut bytes.durable, offset, new);
        Ok(())
    }

    fn reserve(&mut self, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn set_length(&mut self, length: u64) -> io::Result<()> {
        lock_mutex(&self.contents).cached.resize(length as usize, 0);
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.trigger_full_disk_fault_if_due()?;
        let mut bytes = lock_mutex(&self.contents);
        bytes.durable = bytes.cached.clone();
        Ok(())
    }

    fn try_lock(&mut self) -> io::Result<bool> {
        Ok(true)
    }
}

fn write_at_offset(bytes: &mut Vec<u8>, offset: u64, new: &[u8]) {
    let end = offset as usize + new.len();
    if bytes.len() < end {
        bytes.resize(end, 0);
    }
    bytes[offset as usize..end].copy_from_slice(new);
}
