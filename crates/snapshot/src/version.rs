//! Notices a snapshot that changes while it is restored.
//!
//! Its checksum and its import read the file separately, so the one vouches for the other only if the file has stayed the
//! same. A backup job may overwrite it at any time.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::SystemTime;

use kvorum_storage::vfs::{OpenMode, OsVfs};

/// The inode, length and modification time of a file; `None` if it cannot be opened, which its reader reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileVersion(Option<(u64, u64, SystemTime)>);

impl FileVersion {
    /// Call this before the first read.
    #[must_use]
    pub fn of(vfs: &OsVfs, path: &Path) -> Self {
        let read = || {
            let about = vfs.open_file(path, OpenMode::Read)?.metadata()?;
            io::Result::Ok((about.ino(), about.len(), about.modified()?))
        };
        Self(read().ok())
    }

    /// Call this after the last read.
    ///
    /// # Errors
    /// The file has been written to, replaced or removed.
    pub fn check_unchanged(self, vfs: &OsVfs, path: &Path) -> io::Result<()> {
        let text = "the snapshot has changed while it was read; use a copy that nothing writes to";
        let is_same = self == Self::of(vfs, path);
        is_same.then_some(()).ok_or_else(|| io::Error::other(text))
    }
}
