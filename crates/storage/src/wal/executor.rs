//! Runs WAL jobs with blocking I/O. The shell chooses the thread for each lane.

use std::path::{Path, PathBuf};

use super::allocated_bytes;
use super::error::WalError;
use super::job::{Job, Work};
use super::segment::{SegmentName, Spare};
use crate::vfs::{FILE_MODE, OpenMode, Vfs, VfsFile};

/// Zeros are written in chunks of this size.
const ZEROS: &[u8] = &[0; 64 << 10];

/// Write counters for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Bytes of groups and file heads, excluding zero-fill.
    pub bytes_written: u64,
    /// Groups written and made durable.
    pub groups: u64,
    /// Number of file rotations.
    pub cuts: u64,
}

/// Runs foreground jobs, and holds the lock of the current file.
#[derive(Debug)]
pub struct Executor<V: Vfs> {
    vfs: V,
    directory: PathBuf,
    current: (SegmentName, V::File),
    segment_bytes: u64,
    counts: Counts,
}

impl<V: Vfs> Executor<V> {
    pub(super) fn new(
        vfs: V,
        directory: PathBuf,
        current: (SegmentName, V::File),
        segment_bytes: u64,
    ) -> Self {
        Self {
            vfs,
            directory,
            current,
            segment_bytes,
            counts: Counts::default(),
        }
    }

    /// Runs a foreground job. Its effects are durable on return.
    ///
    /// # Errors
    ///
    /// Any I/O error. The process must stop instead of retrying.
    ///
    /// # Panics
    ///
    /// If the job is a background job or belongs to another WAL.
    pub fn run(&mut self, job: &Job) -> Result<(), WalError> {
        match &job.work {
            Work::Write {
                segment,
                offset,
                bytes,
            } => self.write(*segment, *offset, bytes),
            Work::Cut {
                full,
                used,
                next,
                head,
                spare,
                prepared,
            } => {
                self.end_current(*full, *used)?;
                self.begin(*next, head, *spare, *prepared)
            }
            Work::ZeroAhead { .. } | Work::Prepare { .. } | Work::Remove { .. } => {
                panic!("foreground WAL executor received a background job")
            }
        }
    }

    /// Returns the write counters.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.counts
    }

    fn write(&mut self, segment: SegmentName, offset: u64, bytes: &[u8]) -> Result<(), WalError> {
        let (name, file) = &mut self.current;
        assert_eq!(*name, segment, "groups go to the current file");
        file.write_through(offset, bytes).map_err(|source| {
            WalError::disk(
                &self.directory.join(name.to_string()),
                "writing records",
                source,
            )
        })?;
        self.counts.bytes_written += bytes.len() as u64;
        self.counts.groups += 1;
        Ok(())
    }

    /// Needs no sync: the groups are durable, and a lost truncation only leaves trailing zeros.
    fn end_current(&mut self, full: SegmentName, used: u64) -> Result<(), WalError> {
        let (name, file) = &mut self.current;
        assert_eq!(*name, full, "only the current file can be rotated");
        file.set_length(used).map_err(|source| {
            WalError::disk(
                &self.directory.join(name.to_string()),
                "truncating a full file",
                source,
            )
        })
    }

    /// Locks the file and syncs its head before giving it its final name.
    fn begin(
        &mut self,
        next: SegmentName,
        head: &[u8],
        spare: Spare,
        prepared: bool,
    ) -> Result<(), WalError> {
        let temp_path = self.directory.join(spare.name());
        let final_path = self.directory.join(next.to_string());
        let spare_exists = prepared
            && self
                .vfs
                .exists(&temp_path)
                .map_err(|source| WalError::disk(&temp_path, "looking for the next file", source))?;
        let mut file = if spare_exists {
            self.vfs
                .open(&temp_path, OpenMode::ReadWrite)
                .map_err(|source| WalError::disk(&temp_path, "opening the next file", source))?
        } else {
            create_spare(&self.vfs, &temp_path, self.segment_bytes)?
        };
        match file.try_lock() {
            Ok(true) => {}
            Ok(false) => return Err(WalError::Locked { file: temp_path }),
            Err(source) => return Err(WalError::disk(&temp_path, "locking the next file", source)),
        }
        file.write_through(0, head)
            .map_err(|source| WalError::disk(&temp_path, "writing the next file's header", source))?;
        self.vfs
            .rename(&temp_path, &final_path)
            .and_then(|()| self.vfs.sync_directory(&self.directory))
            .map_err(|source| WalError::disk(&final_path, "renaming the next file", source))?;
        self.current = (next, file);
        self.counts.bytes_written += head.len() as u64;
        self.counts.cuts += 1;
        Ok(())
    }
}

/// Runs background jobs; it may live on another thread than the [`Executor`].
#[derive(Debug)]
pub struct BackgroundExecutor<V: Vfs> {
    vfs: V,
    directory: PathBuf,
    segment_bytes: u64,
    /// Keeps the file open between zero-fill jobs.
    filling: Option<(SegmentName, V::File)>,
}

impl<V: Vfs> BackgroundExecutor<V> {
    pub(super) fn new(vfs: V, directory: PathBuf, segment_bytes: u64) -> Self {
        Self {
            vfs,
            directory,
            segment_bytes,
            filling: None,
        }
    }

    /// Runs a background job. Its effects are durable on return.
    ///
    /// A full disk is not an error, since preallocation is optional and space may be freed before it is
    /// needed.
    ///
    /// # Errors
    ///
    /// Any other I/O error. The job must not be retried.
    ///
    /// # Panics
    ///
    /// If the job is a foreground job.
    pub fn run(&mut self, job: &Job) -> Result<(), WalError> {
        match &job.work {
            Work::ZeroAhead {
                segment,
                offset,
                length,
            } => self.zero_ahead(*segment, *offset, *length),
            Work::Prepare { spare, zeros } => self.prepare(*spare, *zeros),
            Work::Remove { segment } => self.remove(*segment),
            Work::Write { .. } | Work::Cut { .. } => {
                panic!("background WAL executor received a foreground job")
            }
        }
    }

    fn zero_ahead(
        &mut self,
        segment: SegmentName,
        offset: u64,
        length: u64,
    ) -> Result<(), WalError> {
        let path = self.directory.join(segment.to_string());
        let failed = |source| WalError::disk(&path, "filling a file with zeros", source);
        let file = match &mut self.filling {
            Some((open, file)) if *open == segment => file,
            filling => {
                let file = self.vfs.open(&path, OpenMode::ReadWrite).map_err(failed)?;
                &mut filling.insert((segment, file)).1
            }
        };
        let end = offset + length;
        let is_first_use = allocated_bytes(offset, self.segment_bytes) < self.segment_bytes;
        if is_first_use && allocated_bytes(end, self.segment_bytes) == self.segment_bytes {
            reserve(file, self.segment_bytes).map_err(failed)?;
        }
        write_zeros(file, offset, length)
            .and_then(|()| file.sync())
            .map_err(failed)
    }

    fn prepare(&mut self, spare: Spare, zeros: u64) -> Result<(), WalError> {
        let path = self.directory.join(spare.name());
        let mut file = match create_spare(&self.vfs, &path, self.segment_bytes) {
            Err(WalError::DiskFull { .. }) => return Ok(()),
            created => created?,
        };
        write_zeros(&mut file, 0, zeros)
            .and_then(|()| file.sync())
            .map_err(|source| WalError::disk(&path, "preparing the next file", source))
    }

    fn remove(&mut self, segment: SegmentName) -> Result<(), WalError> {
        let path = self.directory.join(segment.to_string());
        self.filling.take_if(|(open, _)| *open == segment);
        self.vfs
            .remove(&path)
            .and_then(|()| self.vfs.sync_directory(&self.directory))
            .map_err(|source| WalError::disk(&path, "removing an old file", source))
    }
}

/// On a full disk, the file simply allocates as it grows.
pub(super) fn reserve(file: &mut impl VfsFile, bytes: u64) -> std::io::Result<()> {
    unless_full(file.reserve(bytes))
}

fn unless_full(result: std::io::Result<()>) -> std::io::Result<()> {
    use std::io::ErrorKind::{QuotaExceeded, StorageFull};
    match result {
        Err(error) if matches!(error.kind(), StorageFull | QuotaExceeded) => Ok(()),
        result => result,
    }
}

/// Replaces any leftover file at `path`.
pub(super) fn create_spare<V: Vfs>(
    vfs: &V,
    path: &Path,
    segment_bytes: u64,
) -> Result<V::File, WalError> {
    let create = || -> std::io::Result<V::File> {
        if vfs.exists(path)? {
            vfs.remove(path)?;
        }
        let mut file = vfs.open(path, OpenMode::CreateNew { mode: FILE_MODE })?;
        reserve(&mut file, segment_bytes)?;
        Ok(file)
    };
    create().map_err(|source| WalError::disk(path, "preparing the next file", source))
}

/// Stops silently on a full disk, since the unwritten part reads as zeros anyway.
fn write_zeros(file: &mut impl VfsFile, offset: u64, length: u64) -> std::io::Result<()> {
    let end = offset + length;
    let mut at = offset;
    let mut fill = || -> std::io::Result<()> {
        while at < end {
            let chunk = (end - at).min(ZEROS.len() as u64) as usize;
            file.write_at(at, &ZEROS[..chunk])?;
            at += chunk as u64;
        }
        Ok(())
    };
    unless_full(fill())
}
