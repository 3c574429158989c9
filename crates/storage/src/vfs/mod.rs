//! The file system abstraction.
//!
//! The core crates access files only through it. Each method is one disk operation, so a simulated disk can
//! fail, delay or crash at any of them. Only the following is guaranteed to survive a crash:
//!
//! - bytes passed to [`VfsFile::write_through`] once it has returned, and bytes written or lengths
//!   set before a [`VfsFile::sync`] that has returned;
//! - names created, renamed or removed in a directory before a [`Vfs::sync_directory`] on it that
//!   has returned. A file's bytes may be durable while its name is not.
//!
//! Anything else may survive fully, in 512-byte sectors, or not at all. `write_through` covers only its own
//! range, not earlier `write_at` calls on the same file.

mod append_buffer;
mod append_samples;
#[cfg(test)]
pub(crate) mod crash_disk;
#[cfg(target_os = "linux")]
mod direct;
mod held;
#[cfg(target_os = "linux")]
mod last_block;
mod map;
pub mod mounts;
mod os;
mod output;
mod recent_prefetches;
mod scratch;
mod watched;

use std::io;
use std::path::Path;

use bytes::Bytes;

pub use append_buffer::AppendBuffer;
pub use map::MappedFile;
pub use os::{OsFile, OsVfs, SyncMode};
pub use output::BufferedFileWriter;
pub use scratch::{ScratchFile, ScratchVfs};

/// Owner-only directory permissions, as in etcd.
pub const DIRECTORY_MODE: u32 = 0o700;
/// Owner-only file permissions, as in etcd.
pub const FILE_MODE: u32 = 0o600;
/// The unit of atomic writes: after a crash a sector holds either its old or its new bytes.
pub const SECTOR_BYTES: usize = 512;

/// Alignment of a direct write's offset, length and buffer.
const BLOCK_BYTES: usize = 4096;
/// Minimum size of a direct I/O write. Shorter writes are not worth the extra system calls.
const DIRECT_BYTES_MIN: usize = 80 << 10;

/// The offset up to which [`VfsFile::append_through`] may write when it appends `length` bytes at `offset`.
#[must_use]
pub fn padded_append_end(offset: u64, length: usize) -> u64 {
    let end = offset + length as u64;
    match length {
        ..DIRECT_BYTES_MIN => end,
        _ => end.next_multiple_of(BLOCK_BYTES as u64),
    }
}

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Opens an existing file read-only.
    Read,
    /// Opens an existing file for reading and writing.
    ReadWrite,
    /// Creates a file for reading and writing. Fails if it exists.
    CreateNew {
        /// Permission bits such as [`FILE_MODE`].
        mode: u32,
    },
}

/// Free and total space of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// Space available to this process.
    pub free_bytes: u64,
    /// Size of the file system.
    pub total_bytes: u64,
}

/// Inode counts. Some file systems run out of inodes long before they run out of space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InodeCounts {
    /// Free inodes; `u64::MAX` if unlimited.
    pub free: u64,
    /// Total inodes; `u64::MAX` if unlimited.
    pub total: u64,
}

impl InodeCounts {
    /// Unlimited inode counts, for file systems that allocate inodes dynamically.
    pub const UNBOUNDED: Self = Self {
        free: u64::MAX,
        total: u64::MAX,
    };
}

/// A file system. Clones share the same disk.
///
/// # Errors
///
/// I/O errors keep their [`io::ErrorKind`], such as `StorageFull` and `NotFound`.
pub trait Vfs: Clone + Send + 'static {
    /// An open file of this file system.
    type File: VfsFile;

    /// Opens a file.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Self::File>;
    /// Names in a directory, in no particular order, without `.` and `..`.
    fn list(&self, directory: &Path) -> io::Result<Vec<String>>;
    /// Whether a file or directory of that name exists.
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Creates one directory; its parent must exist and the name must be free.
    fn create_directory(&self, path: &Path, mode: u32) -> io::Result<()>;
    /// Renames a file or a directory; a file at the target is replaced.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Unlinks a file. Open handles stay usable.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Removes an empty directory.
    fn remove_directory(&self, path: &Path) -> io::Result<()>;
    /// Makes a directory's entries durable.
    fn sync_directory(&self, directory: &Path) -> io::Result<()>;
    /// Says that `path` must lead to `file` for as long as that is open; see [`OsVfs::find_replaced_file`].
    fn watch_file(&self, _path: &Path, _file: &mut Self::File) {}
    /// Runs `writing` and `other`, which must not depend on each other. A real disk gets a thread for `writing`, and a
    /// simulated one runs it first.
    fn overlap<A: Send, B>(
        &self,
        writing: impl FnOnce() -> A + Send,
        other: impl FnOnce() -> B,
    ) -> (A, B) {
        (writing(), other())
    }

    /// Returns the space on the directory's file system. Unlimited by default.
    fn disk_space(&self, directory: &Path) -> io::Result<DiskSpace> {
        let _ = directory;
        Ok(DiskSpace {
            free_bytes: u64::MAX,
            total_bytes: u64::MAX,
        })
    }
    /// Returns the inode counts of the directory's file system.
    fn inode_counts(&self, directory: &Path) -> io::Result<InodeCounts> {
        let _ = directory;
        Ok(InodeCounts::UNBOUNDED)
    }
}

/// An open file. Dropping it closes it and releases its lock.
///
/// # Errors
///
/// As for [`Vfs`]. After a failed write or sync the contents are undefined; do not retry.
pub trait VfsFile: Send + 'static {
    /// The file's length in bytes.
    fn length(&self) -> io::Result<u64>;
    /// Reads up to `buffer.len()` bytes; fewer only at the end of the file, 0 beyond it.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize>;
    /// Maps a file that no longer changes. The bytes may be loaded lazily, and stay readable after the file
    /// is removed.
    fn map(&self) -> io::Result<MappedFile> {
        Ok(read_whole_file(self)?.into())
    }
    /// Writes all bytes to the page cache; a gap before `offset` reads as zeros.
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Like [`VfsFile::write_at`], but bypasses the page cache if possible. For bulk data that is not read
    /// soon. Does not sync.
    fn write_uncached(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_at(offset, bytes)
    }
    /// Writes all bytes; they and the length that makes them readable are durable on return.
    fn write_through(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Like [`VfsFile::write_through`], for a log that has only zeros after `offset`. It may rewrite the end of
    /// the previous append, which must not have changed, and add zeros up to [`padded_append_end`].
    fn append_through(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        // Padding here as well lets simulated disks find code that does not expect it.
        let mut padded = bytes.to_vec();
        padded.resize(
            (padded_append_end(offset, bytes.len()) - offset) as usize,
            0,
        );
        self.write_through(offset, &padded)
    }
    /// Preallocates the first `length` bytes without changing the file's length. Succeeds if preallocation is
    /// unsupported, and fails with `StorageFull` on a full disk.
    fn reserve(&mut self, length: u64) -> io::Result<()>;

    /// Hints that the first `length` bytes will not be read soon and need not stay in the page cache.
    fn evict_from_cache(&self, _length: u64) {}
    /// Hints that the bytes from `offset` on will be synced, so that the disk can begin now. Makes nothing durable.
    fn start_writeback(&self, _offset: u64) {}
    /// Truncates the file or extends it with zeros.
    fn set_length(&mut self, length: u64) -> io::Result<()>;
    /// Makes bytes and length durable.
    fn sync(&mut self) -> io::Result<()>;
    /// Locks the whole file exclusively without waiting. Returns `false` if another open file, in any
    /// process, holds the lock. The file must be open for writing. etcd uses the same kind of lock, so the
    /// two exclude each other.
    fn try_lock(&mut self) -> io::Result<bool>;
}

/// Whether the disk is full or the user's quota is exceeded.
#[must_use]
pub fn is_disk_full(error: &io::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded)
}

pub(crate) fn read_whole_file(file: &(impl VfsFile + ?Sized)) -> io::Result<Bytes> {
    let length = usize::try_from(file.length()?).map_err(io::Error::other)?;
    let mut bytes = vec![0; length];
    let read = file.read_at(0, &mut bytes)?;
    bytes.truncate(read);
    Ok(bytes.into())
}

/// Whether the process or the system has too many open files.
pub(crate) fn lacks_descriptors(error: &io::Error) -> bool {
    use rustix::io::Errno;
    matches!(
        Errno::from_io_error(error),
        Some(Errno::MFILE | Errno::NFILE)
    )
}
