//! The operating system's file system.

use std::fs::{DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{AtFlags, Dir, Mode, OFlags, RawMode, Stat, StatVfs};
use rustix::io::retry_on_intr;

use super::append_samples::AppendSamples;
use super::held::{HOLD_FLAGS, HeldDirectories};
use super::watched::WatchedFiles;
#[cfg(target_os = "linux")]
use super::{DIRECT_BYTES_MIN, direct::DirectWriter, last_block::LastBlock};
use super::{DiskSpace, FILE_MODE, InodeCounts, MappedFile, OpenMode, Vfs, VfsFile, map};

/// How writes are made durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SyncMode {
    /// `write_through` is one write with `RWF_DSYNC`, falling back to [`SyncMode::Fdatasync`] if that is
    /// unsupported. Large writes use direct I/O if possible, followed by `fdatasync`.
    #[default]
    Dsync,
    /// `write_through` is a write and an `fdatasync`.
    Fdatasync,
    /// Nothing is ever synced: `--unsafe-no-fsync`. A crash of the machine loses data.
    Never,
}

/// The real file system.
#[derive(Clone, Debug, Default)]
pub struct OsVfs {
    sync: SyncMode,
    held: Arc<HeldDirectories>,
    watched: Arc<WatchedFiles>,
    has_creation_failed: Arc<AtomicBool>,
    never_overlaps: bool,
}

impl OsVfs {
    /// Creates a handle with the given sync mode. It follows each path to wherever that leads at the moment.
    #[must_use]
    pub fn new(sync: SyncMode) -> Self {
        Self::default().with_sync(sync)
    }

    /// Creates a handle for which these paths keep leading to the same directories, whatever is mounted or moved
    /// there later. A missing directory is held from its first use.
    ///
    /// # Errors
    /// A directory cannot be opened.
    pub fn holding(sync: SyncMode, directories: Vec<PathBuf>) -> io::Result<Self> {
        let mut vfs = Self::new(sync);
        vfs.held = Arc::new(HeldDirectories::open(directories)?);
        Ok(vfs)
    }

    /// A handle for the same directories with another sync mode.
    #[must_use]
    pub fn with_sync(&self, sync: SyncMode) -> Self {
        let mut vfs = self.clone();
        vfs.sync = sync;
        vfs
    }

    /// A handle whose [`Vfs::overlap`] runs one task after the other, which takes less memory.
    #[must_use]
    pub fn without_overlap(mut self) -> Self {
        self.never_overlaps = true;
        self
    }

    /// Whether the disk was too full for a new file or directory since the last call, in any clone of this handle.
    pub fn take_failed_creation(&self) -> bool {
        self.has_creation_failed.swap(false, Ordering::Relaxed)
    }

    fn note_failure(&self, error: rustix::io::Errno) -> io::Error {
        if super::is_disk_full(&error.into()) {
            self.has_creation_failed.store(true, Ordering::Relaxed);
        }
        error.into()
    }

    /// The path of a held directory that leads elsewhere, or nowhere, for everyone else.
    #[must_use]
    pub fn find_swapped_directory(&self) -> Option<PathBuf> {
        self.held.find_swapped()
    }

    /// The path of a [watched](Vfs::watch_file) file that another program has replaced, renamed or deleted.
    #[must_use]
    pub fn find_replaced_file(&self) -> Option<PathBuf> {
        let mut replaced = self.watched.find_replaced(&self.held).into_iter();
        replaced.next().map(|(path, _)| path)
    }

    /// The path of a watched file that lacks bytes which were [appended](VfsFile::append_through) to it.
    #[must_use]
    pub fn find_overwritten_file(&self) -> Option<PathBuf> {
        self.watched.find_overwritten()
    }

    /// Durably copies each replaced file back to its path. The file that has taken its place gets the suffix `.replaced`. Call
    /// it after the last write.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn put_replaced_files_back(&self) -> io::Result<()> {
        for (path, file) in self.watched.find_replaced(&self.held) {
            let temporary = path.with_added_extension("copy");
            let mut copy = self.create_file(&temporary)?;
            // All other access names its offset, so the file's position is still at its start.
            let copied = io::copy(&mut &*file, &mut copy).and_then(|_| copy.sync_data());
            copied.inspect_err(|_| _ = self.remove(&temporary))?;
            if self.exists(&path)? {
                self.rename(&path, &path.with_added_extension("replaced"))?;
            }
            self.rename(&temporary, &path)?;
            self.sync_directory(path.parent().unwrap_or(Path::new(".")))?;
        }
        Ok(())
    }

    /// Lets go of a path that this handle is about to rename, replace or remove.
    fn release(&self, path: &Path) {
        self.watched.release(path);
        self.held.release(path);
    }

    /// Like [`Vfs::open`], for code that needs the standard library's file. It also opens a directory for reading.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn open_file(&self, path: &Path, mode: OpenMode) -> io::Result<File> {
        match mode {
            OpenMode::Read => self.open_with(path, OFlags::RDONLY, 0),
            OpenMode::ReadWrite => self.open_with(path, OFlags::RDWR, 0),
            OpenMode::CreateNew { mode } => {
                self.open_with(path, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL, mode)
            }
        }
    }

    /// Takes a file that was opened in another way, such as one without a name.
    #[must_use]
    pub fn adopt(&self, file: File) -> OsFile {
        OsFile {
            file: Arc::new(file),
            watcher: None,
            sync: self.sync,
            #[cfg(target_os = "linux")]
            direct: DirectWriter::default(),
            #[cfg(target_os = "linux")]
            last_block: LastBlock::default(),
        }
    }

    /// Creates a private file for writing, or truncates an existing one.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn create_file(&self, path: &Path) -> io::Result<File> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC;
        self.open_with(path, flags, FILE_MODE)
    }

    /// The attributes of a file or directory.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn stat(&self, path: &Path) -> io::Result<Stat> {
        let at = self.held.locate(path)?;
        Ok(rustix::fs::statat(
            at.directory(),
            at.path,
            AtFlags::empty(),
        )?)
    }

    fn open_with(&self, path: &Path, flags: OFlags, mode: u32) -> io::Result<File> {
        let (at, flags) = (self.held.locate(path)?, flags | OFlags::CLOEXEC);
        let mode = Mode::from_raw_mode(mode as RawMode);
        let opened = retry_on_intr(|| rustix::fs::openat(at.directory(), at.path, flags, mode));
        Ok(opened.map_err(|error| self.note_failure(error))?.into())
    }

    fn unlink(&self, path: &Path, flags: AtFlags) -> io::Result<()> {
        // A held directory's path may be a link.
        self.release(path);
        let at = self.held.locate_entry(path)?;
        Ok(rustix::fs::unlinkat(at.directory(), at.path, flags)?)
    }

    fn stat_file_system(&self, directory: &Path) -> io::Result<StatVfs> {
        Ok(match self.held.locate(directory)?.as_held() {
            // This works even when the process is out of descriptors.
            Some(held) => rustix::fs::fstatvfs(held)?,
            None => rustix::fs::fstatvfs(self.open_with(directory, HOLD_FLAGS, 0)?)?,
        })
    }
}

impl Vfs for OsVfs {
    type File = OsFile;

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<OsFile> {
        Ok(self.adopt(self.open_file(path, mode)?))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in Dir::new(self.open_with(directory, OFlags::DIRECTORY, 0)?)? {
            // Neither Kvorum nor etcd creates names that are not UTF-8.
            match entry?.file_name().to_str() {
                Ok("." | "..") | Err(_) => {}
                Ok(name) => names.push(name.to_owned()),
            }
        }
        Ok(names)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        match self.stat(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            found => found.map(|_| true),
        }
    }

    fn create_directory(&self, path: &Path, mode: u32) -> io::Result<()> {
        let at = self.held.locate_entry(path)?;
        let bits = Mode::from_raw_mode(mode as RawMode);
        let Err(error) = rustix::fs::mkdirat(at.directory(), at.path, bits) else {
            return Ok(());
        };
        match std::fs::read_link(path) {
            // A dangling symlink: create its target.
            Ok(target) if !self.exists(path)? => {
                let target = path.parent().unwrap_or(Path::new(".")).join(target);
                DirBuilder::new().mode(mode).recursive(true).create(target)
            }
            _ => Err(self.note_failure(error)),
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.release(from);
        self.release(to);
        let (from, to) = (self.held.locate_entry(from)?, self.held.locate_entry(to)?);
        Ok(rustix::fs::renameat(
            from.directory(),
            from.path,
            to.directory(),
            to.path,
        )?)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.unlink(path, AtFlags::empty())
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        self.unlink(path, AtFlags::REMOVEDIR)
    }

    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        match self.sync {
            SyncMode::Dsync | SyncMode::Fdatasync => {
                self.open_file(directory, OpenMode::Read)?.sync_all()
            }
            SyncMode::Never => Ok(()),
        }
    }

    fn watch_file(&self, path: &Path, file: &mut OsFile) {
        file.watcher = Some((self.clone(), self.watched.add(path, &file.file)));
    }

    fn overlap<A: Send, B>(
        &self,
        writing: impl FnOnce() -> A + Send,
        other: impl FnOnce() -> B,
    ) -> (A, B) {
        if self.never_overlaps {
            return (writing(), other());
        }
        std::thread::scope(|scope| {
            let (writer, other) = (scope.spawn(writing), other());
            let written = writer.join();
            (
                written.unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
                other,
            )
        })
    }

    fn disk_space(&self, directory: &Path) -> io::Result<DiskSpace> {
        let disk = self.stat_file_system(directory)?;
        Ok(DiskSpace {
            free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
            total_bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
        })
    }

    fn inode_counts(&self, directory: &Path) -> io::Result<InodeCounts> {
        let disk = self.stat_file_system(directory)?;
        // File systems that allocate inodes dynamically report a total of zero inodes.
        if disk.f_files == 0 {
            return Ok(InodeCounts::UNBOUNDED);
        }
        Ok(InodeCounts {
            free: disk.f_favail,
            total: disk.f_files,
        })
    }
}

/// An open file on the real file system.
#[derive(Debug)]
pub struct OsFile {
    file: Arc<File>,
    /// The handle that watches the file, if any, and the appends that it will look for.
    watcher: Option<(OsVfs, Arc<AppendSamples>)>,
    sync: SyncMode,
    #[cfg(target_os = "linux")]
    direct: DirectWriter,
    #[cfg(target_os = "linux")]
    last_block: LastBlock,
}

impl Drop for OsFile {
    fn drop(&mut self) {
        if let Some((vfs, _)) = &self.watcher {
            vfs.watched.close(&vfs.held, &self.file);
        }
    }
}

impl VfsFile for OsFile {
    fn length(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut read = 0;
        while read < buffer.len() {
            match self.file.read_at(&mut buffer[read..], offset + read as u64) {
                Ok(0) => break,
                Ok(count) => read += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(read)
    }

    fn map(&self) -> io::Result<MappedFile> {
        map::map_file(&self.file)
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn write_uncached(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        if self.sync != SyncMode::Never && self.direct.try_write(&self.file, offset, bytes)? {
            return Ok(());
        }
        self.write_at(offset, bytes)
    }

    fn write_through(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        // Direct I/O bypasses the page cache but not the disk's own cache, so a sync must follow.
        #[cfg(target_os = "linux")]
        if self.sync != SyncMode::Never && self.direct.try_write(&self.file, offset, bytes)? {
            return self.sync();
        }
        if self.sync == SyncMode::Dsync {
            if write_all_dsync(&self.file, offset, bytes)? {
                return Ok(());
            }
            // `RWF_DSYNC` is unsupported here, so later writes to this file do not try it again.
            self.sync = SyncMode::Fdatasync;
        }
        self.write_at(offset, bytes)?;
        self.sync()
    }

    #[cfg(not(target_os = "linux"))]
    fn append_through(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_through(offset, bytes)?;
        if let Some((_, samples)) = &self.watcher {
            samples.record(offset, bytes);
        }
        Ok(())
    }

    #[cfg(target_os = "linux")]
    fn append_through(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let before = self.last_block.bytes_before(offset);
        let start = offset - before.map_or(0, <[u8]>::len) as u64;
        let is_large = bytes.len() >= DIRECT_BYTES_MIN && self.sync != SyncMode::Never;
        // Direct I/O writes whole blocks, so it is possible only if the earlier bytes of the first
        // block are known.
        self.last_block.is_uncached = match before {
            Some(before)
                if is_large
                    && self
                        .direct
                        .try_write_blocks(&self.file, start, before, bytes)? =>
            {
                self.sync()?;
                true
            }
            // The last block is not in the page cache. Writing it from its start spares the kernel
            // from reading it from the disk first.
            Some(before) if self.last_block.is_uncached => {
                self.write_through(start, &[before, bytes].concat())?;
                false
            }
            _ => {
                self.write_through(offset, bytes)?;
                false
            }
        };
        self.last_block.record_append(offset, bytes);
        if let Some((_, samples)) = &self.watcher {
            samples.record(offset, bytes);
        }
        Ok(())
    }

    #[cfg(target_os = "linux")]
    fn evict_from_cache(&self, length: u64) {
        // Without syncs the pages are dirty, and evicting them would write them out.
        if self.sync != SyncMode::Never
            && let Some(length) = std::num::NonZeroU64::new(length)
        {
            let _ = rustix::fs::fadvise(&self.file, 0, Some(length), rustix::fs::Advice::DontNeed);
        }
    }

    #[cfg(target_os = "linux")]
    fn start_writeback(&self, offset: u64) {
        // Linux starts to write the dirty pages, and evicts only clean ones. `sync_file_range` has no safe wrapper here.
        if self.sync != SyncMode::Never {
            let _ = rustix::fs::fadvise(&self.file, offset, None, rustix::fs::Advice::DontNeed);
        }
    }

    fn reserve(&mut self, length: u64) -> io::Result<()> {
        reserve(&self.file, length)
    }

    fn set_length(&mut self, length: u64) -> io::Result<()> {
        self.file.set_len(length)
    }

    fn sync(&mut self) -> io::Result<()> {
        match self.sync {
            SyncMode::Dsync | SyncMode::Fdatasync => self.file.sync_data(),
            SyncMode::Never => Ok(()),
        }
    }

    fn try_lock(&mut self) -> io::Result<bool> {
        try_lock(&self.file)
    }
}

/// Takes an open file description lock on the whole file, as etcd does on Linux; `flock` would not exclude
/// etcd. Unlike a classic `fcntl` lock, it belongs to the open file instead of the process.
///
/// Source: etcd v3.7.1, `client/pkg/fileutil/lock_linux.go`, `ofdTryLockFile`.
#[cfg(target_os = "linux")]
fn try_lock(file: &File) -> io::Result<bool> {
    use nix::errno::Errno;
    use nix::fcntl::{FcntlArg, fcntl};
    use nix::libc;

    let whole_file = libc::flock {
        l_type: libc::F_WRLCK as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    };
    match fcntl(file, FcntlArg::F_OFD_SETLK(&whole_file)) {
        Ok(_) => Ok(true),
        Err(Errno::EAGAIN | Errno::EACCES) => Ok(false),
        // OFD locks are unsupported. etcd also falls back to `flock`.
        Err(Errno::EINVAL) => try_flock(file),
        Err(error) => Err(error.into()),
    }
}

/// On other platforms etcd locks files with `flock`.
#[cfg(not(target_os = "linux"))]
fn try_lock(file: &File) -> io::Result<bool> {
    try_flock(file)
}

fn try_flock(file: &File) -> io::Result<bool> {
    match file.try_lock() {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Writes all bytes durably with `RWF_DSYNC`. Returns `false` if that flag is unsupported.
///
/// `O_DSYNC` would need a second file handle, and thus a second lock.
#[cfg(target_os = "linux")]
fn write_all_dsync(file: &File, offset: u64, bytes: &[u8]) -> io::Result<bool> {
    use rustix::io::{Errno, ReadWriteFlags};

    let mut written = 0;
    while written < bytes.len() {
        let rest = [io::IoSlice::new(&bytes[written..])];
        let at = offset + written as u64;
        match rustix::io::pwritev2(file, &rest, at, ReadWriteFlags::DSYNC) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(count) => written += count,
            Err(Errno::INTR) => {}
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => return Ok(false),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(true)
}

#[cfg(not(target_os = "linux"))]
fn write_all_dsync(_file: &File, _offset: u64, _bytes: &[u8]) -> io::Result<bool> {
    Ok(false)
}

#[cfg(target_os = "linux")]
fn reserve(file: &File, length: u64) -> io::Result<()> {
    use rustix::fs::FallocateFlags;
    use rustix::io::Errno;

    loop {
        match rustix::fs::fallocate(file, FallocateFlags::KEEP_SIZE, 0, length) {
            Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS) => return Ok(()),
            Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

#[cfg(not(target_os = "linux"))]
fn reserve(_file: &File, _length: u64) -> io::Result<()> {
    Ok(())
}

#[cfg(test)]
pub(super) mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;
    use crate::vfs::{AppendBuffer, DIRECTORY_MODE, padded_append_end};

    /// A temporary directory that is removed on drop.
    pub(crate) struct TestDir(pub(crate) PathBuf);

    impl TestDir {
        pub(crate) fn new() -> Self {
            static NUMBER: AtomicU32 = AtomicU32::new(0);
            let number = NUMBER.fetch_add(1, Ordering::Relaxed);
            let name = format!("kvorum-vfs-{}-{number}", std::process::id());
            let dir = Self(std::env::temp_dir().join(name));
            OsVfs::default()
                .create_directory(&dir.0, DIRECTORY_MODE)
                .unwrap();
            dir
        }

        fn file_path(&self) -> PathBuf {
            self.0.join("file")
        }
    }

    impl Drop for TestDir {
        fn drop(&mut self) {
            let _ = std::fs::remove_dir_all(&self.0);
        }
    }

    const CREATE: OpenMode = OpenMode::CreateNew { mode: FILE_MODE };

    #[test]
    fn overlap_spawns_a_thread_unless_disabled() {
        let thread = || std::thread::current().id();
        let (writer, other) = OsVfs::default().overlap(thread, thread);
        assert!(writer != thread() && other == thread());
        let frugal = OsVfs::default()
            .without_overlap()
            .with_sync(SyncMode::Never);
        assert_eq!(frugal.overlap(thread, thread), (thread(), thread()));
    }

    #[test]
    fn writes_round_trip_in_every_sync_mode() {
        for sync in [SyncMode::Dsync, SyncMode::Fdatasync, SyncMode::Never] {
            let dir = TestDir::new();
            let disk = OsVfs::new(sync);
            let mut file = disk.open(&dir.file_path(), CREATE).unwrap();
            file.reserve(1 << 16).unwrap();
            assert_eq!(
                file.length().unwrap(),
                0,
                "preallocation must not change the length"
            );
            file.write_through(4, b"durable").unwrap();
            file.write_at(0, b"page").unwrap();
            file.start_writeback(0);
            file.sync().unwrap();
            disk.sync_directory(&dir.0).unwrap();
            let mut buffer = [0; 32];
            let read = disk.open(&dir.file_path(), OpenMode::Read).unwrap();
            assert_eq!(read.read_at(0, &mut buffer).unwrap(), 11, "{sync:?}");
            assert_eq!(&buffer[..11], b"pagedurable");
            file.set_length(2).unwrap();
            assert_eq!(read.read_at(1, &mut buffer).unwrap(), 1);
            assert_eq!(read.read_at(9, &mut buffer).unwrap(), 0);
        }
    }

    #[test]
    fn large_unaligned_writes_round_trip() {
        for sync in [SyncMode::Dsync, SyncMode::Fdatasync, SyncMode::Never] {
            let dir = TestDir::new();
            let disk = OsVfs::new(sync);
            let mut file = disk.open(&dir.file_path(), CREATE).unwrap();
            file.reserve(8 << 20).unwrap();
            let mut expected = Vec::new();
            for (number, length) in [300, 200_000, 4096, 1 << 20, 131_072, 3_000_008, 8]
                .into_iter()
                .enumerate()
            {
                let bytes: Vec<u8> = (0..length).map(|at| (at * 7 + number) as u8).collect();
                file.write_through(expected.len() as u64, &bytes).unwrap();
                expected.extend_from_slice(&bytes);
                let mut found = vec![0; expected.len() + 1];
                let read = disk.open(&dir.file_path(), OpenMode::Read).unwrap();
                assert_eq!(read.read_at(0, &mut found).unwrap(), expected.len());
                assert!(found[..expected.len()] == expected, "{sync:?} {length}");
            }
        }
    }

    #[test]
    fn append_preserves_earlier_data_and_pads_with_zeros() {
        let lengths = [
            8, 100_000, 200_008, 16, 24, 90_000, 81_912, 5000, 3_000_008, 4096, 131_072, 8, 300_000,
        ];
        let cases = [0, 56, 4096].map(|offset| [(offset, true), (offset, false)]);
        for (first_offset, is_aligned) in cases.concat() {
            let dir = TestDir::new();
            let disk = OsVfs::default();
            let mut file = disk.open(&dir.file_path(), CREATE).unwrap();
            let mut expected = vec![9; first_offset];
            file.write_through(0, &expected).unwrap();
            let mut length_max = 0;
            for (number, length) in lengths.into_iter().enumerate() {
                let bytes: Vec<u8> = (0..length).map(|at| (at % 251 + number) as u8).collect();
                let offset = expected.len() as u64;
                let mut buffer = AppendBuffer::default();
                buffer.restart_at(offset + u64::from(!is_aligned));
                buffer.extend(&[&bytes]);
                file.append_through(offset, &buffer).unwrap();
                expected.extend_from_slice(&bytes);
                length_max = padded_append_end(offset, length).max(length_max);
                assert!(file.length().unwrap() <= length_max, "append {number}");
            }
            let found = std::fs::read(dir.file_path()).unwrap();
            let (records, padding) = found.split_at(expected.len());
            assert!(records == expected, "from {first_offset}");
            assert!(padding.iter().all(|byte| *byte == 0));
            #[cfg(target_os = "linux")]
            assert_eq!(padding.is_empty(), file.direct.is_unsupported());
        }
    }

    #[test]
    fn uncached_writes_are_visible_through_mmap() {
        for sync in [SyncMode::Dsync, SyncMode::Fdatasync, SyncMode::Never] {
            let dir = TestDir::new();
            let disk = OsVfs::new(sync);
            let mut file = disk.open(&dir.file_path(), CREATE).unwrap();
            let mut expected = Vec::new();
            for (number, length) in [1 << 20, 1 << 20, 300_004, 17, 262_144]
                .into_iter()
                .enumerate()
            {
                let bytes: Vec<u8> = (0..length).map(|at| (at * 11 + number) as u8).collect();
                file.write_uncached(expected.len() as u64, &bytes).unwrap();
                expected.extend_from_slice(&bytes);
            }
            file.sync().unwrap();
            let map = disk.open(&dir.file_path(), OpenMode::Read).unwrap().map();
            assert!(map.unwrap().bytes() == &expected, "{sync:?}");
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn large_writes_use_direct_io_if_supported() {
        let dir = TestDir::new();
        let mut file = OsVfs::default().open(&dir.file_path(), CREATE).unwrap();
        // Misaligned bytes are copied, which shows that direct I/O was used.
        let mut buffer = AppendBuffer::default();
        buffer.restart_at(8);
        buffer.extend(&[&vec![7; 1 << 20]]);
        file.write_uncached(0, &buffer).unwrap();
        assert_ne!(file.direct.has_copied(), file.direct.is_unsupported());
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn direct_io_copies_only_unaligned_buffers() {
        let [aligned, misaligned] = [0, 8].map(|shift| {
            let dir = TestDir::new();
            let mut file = OsVfs::default().open(&dir.file_path(), CREATE).unwrap();
            let mut offset = 0;
            // The appends have a partial last block, both a partial first and last, only a first, and neither.
            for length in [100_000, 100_000, 127_680, 131_072] {
                let mut buffer = AppendBuffer::default();
                buffer.restart_at(offset + shift);
                buffer.extend(&[&vec![7; length]]);
                file.append_through(offset, &buffer).unwrap();
                offset += length as u64;
            }
            std::mem::take(&mut file.direct)
        });
        assert!(!aligned.has_copied());
        assert_ne!(misaligned.has_copied(), misaligned.is_unsupported());
        // A wrongly aligned write would be taken for missing support, and be repeated through the page cache.
        assert_eq!(aligned.is_unsupported(), misaligned.is_unsupported());
    }

    #[test]
    fn mmap_works_for_empty_and_deleted_files() {
        let dir = TestDir::new();
        let disk = OsVfs::default();
        let mut file = disk.open(&dir.file_path(), CREATE).unwrap();
        assert_eq!(file.map().unwrap().bytes(), "");
        file.write_at(0, b"bytes").unwrap();
        let map = file.map().unwrap();
        drop(file);
        disk.remove(&dir.file_path()).unwrap();
        map.prefetch(2..usize::MAX);
        map.prefetch(9..12);
        assert_eq!(map.bytes(), "bytes");
    }

    #[test]
    fn every_overlapping_block_is_prefetched_once() {
        const BLOCK: usize = 256 << 10;
        let dir = TestDir::new();
        let mut file = OsVfs::default().open(&dir.file_path(), CREATE).unwrap();
        file.set_length(4 * BLOCK as u64).unwrap();
        let map = file.map().unwrap();
        let blocks = [
            0..BLOCK,
            9..10,
            BLOCK - 1..2 * BLOCK + 1,
            3 * BLOCK..5 * BLOCK,
        ]
        .map(|range| map.prefetch_blocks_unless_recent(range) / BLOCK);
        assert_eq!(blocks, [1, 0, 2, 1]);
    }

    #[test]
    fn files_and_directories_are_owner_only() {
        let dir = TestDir::new();
        drop(OsVfs::default().open(&dir.file_path(), CREATE).unwrap());
        let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&dir.0), mode(&dir.file_path())), (0o700, 0o600));
    }

    #[test]
    fn file_lock_is_exclusive_until_file_is_closed() {
        let dir = TestDir::new();
        let disk = OsVfs::default();
        let mut first = disk.open(&dir.file_path(), CREATE).unwrap();
        let mut second = disk.open(&dir.file_path(), OpenMode::ReadWrite).unwrap();
        assert!(first.try_lock().unwrap());
        assert!(first.try_lock().unwrap(), "the holder can lock again");
        assert!(!second.try_lock().unwrap());
        // A classic lock of this process would be lost when any handle of the file is closed.
        drop(disk.open(&dir.file_path(), OpenMode::Read).unwrap());
        assert!(!second.try_lock().unwrap());
        drop(first);
        assert!(second.try_lock().unwrap());
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn lock_conflicts_with_etcd_ofd_lock() {
        use nix::fcntl::{FcntlArg, fcntl};
        use nix::libc;

        let dir = TestDir::new();
        let disk = OsVfs::default();
        let mut ours = disk.open(&dir.file_path(), CREATE).unwrap();
        let theirs = disk.open(&dir.file_path(), OpenMode::ReadWrite).unwrap();
        let request = libc::flock {
            l_type: libc::F_WRLCK as libc::c_short,
            l_whence: libc::SEEK_SET as libc::c_short,
            l_start: 0,
            l_len: 0,
            l_pid: 0,
        };
        let is_locked = || {
            let mut found = request;
            fcntl(&theirs.file, FcntlArg::F_OFD_GETLK(&mut found)).unwrap();
            i32::from(found.l_type) != libc::F_UNLCK
        };
        assert!(!is_locked());
        assert!(ours.try_lock().unwrap());
        assert!(is_locked());
        theirs
            .file
            .try_lock()
            .expect("flock is independent of OFD locks");
        drop(ours);
        fcntl(&theirs.file, FcntlArg::F_OFD_SETLK(&request)).unwrap();
        let mut ours = disk.open(&dir.file_path(), OpenMode::ReadWrite).unwrap();
        assert!(!ours.try_lock().unwrap());
    }

    #[test]
    fn create_directory_follows_dangling_symlink() {
        let dir = TestDir::new();
        let disk = OsVfs::default();
        let link = dir.0.join("link");
        std::os::unix::fs::symlink("volume/wal", &link).unwrap();
        assert!(!disk.exists(&link).unwrap());
        disk.create_directory(&link, DIRECTORY_MODE).unwrap();
        assert!(dir.0.join("volume/wal").is_dir());
        let again = disk.create_directory(&link, DIRECTORY_MODE);
        assert_eq!(again.unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        let inodes = disk.inode_counts(&link).unwrap();
        assert!(inodes.free <= inodes.total && inodes.total > 0);
    }

    #[test]
    fn exclusive_create_rejects_existing_file_and_rename_moves_it() {
        let dir = TestDir::new();
        let disk = OsVfs::default();
        drop(disk.open(&dir.file_path(), CREATE).unwrap());
        let again = disk.open(&dir.file_path(), CREATE).map(drop);
        assert_eq!(again.unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        disk.rename(&dir.file_path(), &dir.0.join("moved")).unwrap();
        assert_eq!(disk.list(&dir.0).unwrap(), ["moved"]);
        assert!(!disk.exists(&dir.file_path()).unwrap());
        disk.remove(&dir.0.join("moved")).unwrap();
        disk.remove_directory(&dir.0).unwrap();
    }
}
