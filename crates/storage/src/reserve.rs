//! Reserved disk space that lets a member keep working when the disk fills up.
//!
//! The reserve is an empty file with preallocated space. Releasing it removes the file, which needs no free
//! space. Any writer can then use that space, so `member::disk_space` starts rejecting costly requests first.

use std::io;
use std::path::{Path, PathBuf};

use crate::vfs::{FILE_MODE, OpenMode, Vfs, VfsFile, is_disk_full};

/// Name of the disk reserve file in the state directory.
pub const RESERVE_NAME: &str = "reserve";

/// The precision of [`DiskReserve::probe`].
const PROBE_STEP_BYTES: u64 = 4 << 20;

/// The file that reserves emergency disk space in a directory.
#[derive(Clone, Debug)]
pub struct DiskReserve<V> {
    vfs: V,
    directory: PathBuf,
}

impl<V: Vfs> DiskReserve<V> {
    /// Creates a handle for the disk reserve in `directory`, which must exist. Does no I/O.
    pub fn new(vfs: V, directory: &Path) -> Self {
        DiskReserve {
            vfs,
            directory: directory.to_owned(),
        }
    }

    fn path(&self) -> PathBuf {
        self.directory.join(RESERVE_NAME)
    }

    /// Whether the reserve file exists.
    ///
    /// # Errors
    ///
    /// Any I/O error.
    pub fn is_allocated(&self) -> io::Result<bool> {
        self.vfs.exists(&self.path())
    }

    /// Allocates the reserve, replacing any existing one. Returns `false` if the disk is too full.
    ///
    /// # Errors
    ///
    /// Any other I/O error.
    pub fn try_allocate(&self, bytes: u64) -> io::Result<bool> {
        self.release()?;
        let mode = OpenMode::CreateNew { mode: FILE_MODE };
        let taken = self
            .vfs
            .open(&self.path(), mode)
            .and_then(|mut file| file.reserve(bytes));
        match taken {
            Ok(()) => Ok(true),
            // A failed allocation may keep a part of the space, which the full disk needs.
            Err(error) if is_disk_full(&error) => self.release().map(|()| false),
            Err(error) => Err(error),
        }
    }

    /// Releases the reserve, and finds out how many of `bytes` the disk would grant.
    ///
    /// # Errors
    ///
    /// Any I/O error other than a full disk.
    pub fn probe(&self, bytes: u64) -> io::Result<u64> {
        self.release()?;
        let (mode, mut granted) = (OpenMode::CreateNew { mode: FILE_MODE }, 0);
        let taken = self.vfs.open(&self.path(), mode).and_then(|mut file| {
            while granted < bytes {
                let next = bytes.min(granted + PROBE_STEP_BYTES);
                file.reserve(next)?;
                granted = next;
            }
            Ok(())
        });
        self.release()?;
        match taken {
            Err(error) if !is_disk_full(&error) => Err(error),
            _ => Ok(granted),
        }
    }

    /// Frees the reserved space.
    ///
    /// # Errors
    ///
    /// When the file cannot be removed.
    pub fn release(&self) -> io::Result<()> {
        match self.vfs.remove(&self.path()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vfs::crash_disk::CrashDisk;

    #[test]
    fn disk_reserve_can_be_allocated_reallocated_and_released() {
        let reserve = DiskReserve::new(CrashDisk::new(), Path::new("/"));
        assert!(!reserve.is_allocated().unwrap());
        reserve.release().unwrap();
        assert!(reserve.try_allocate(1 << 20).unwrap());
        assert!(reserve.is_allocated().unwrap());
        assert!(
            reserve.try_allocate(1 << 10).unwrap(),
            "reallocation must succeed"
        );
        reserve.release().unwrap();
        assert!(!reserve.is_allocated().unwrap());
    }
}
