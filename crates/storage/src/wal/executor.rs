//! Runs WAL jobs with blocking I/O. The caller chooses the threads for foreground and background jobs.

use std::path::{Path, PathBuf};

use super::error::WalError;
use super::file_name::{WalFileName, WalTempName};
use super::job::{WalDiskOp, WalJob};
use super::preallocation_bytes;
use super::reader::WalReader;
use crate::vfs::{FILE_MODE, OpenMode, Vfs, VfsFile};

/// Zeros are written in aligned chunks of this size. The page cache can hold such a chunk as one folio, which is
/// cheaper to overwrite and sync than several small ones.
const ZEROS: &[u8] = &[0; 64 << 10];

/// Write counters for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalCounters {
    /// Bytes of records written to the WAL, excluding zero-fill.
    pub bytes_written: u64,
    /// Number of durable WAL writes (group commits).
    pub groups: u64,
    /// Number of file rotations.
    pub rotations: u64,
}

/// Runs the WAL's writes and rotations, and holds the lock of the current WAL file.
#[derive(Debug)]
pub struct WalExecutor<V: Vfs> {
    vfs: V,
    directory: PathBuf,
    current: (WalFileName, V::File),
    segment_bytes: u64,
    counts: WalCounters,
}

impl<V: Vfs> WalExecutor<V> {
    pub(super) fn new(
        vfs: V,
        directory: PathBuf,
        current: (WalFileName, V::File),
        segment_bytes: u64,
    ) -> Self {
        Self {
            vfs,
            directory,
            current,
            segment_bytes,
            counts: WalCounters::default(),
        }
    }

    /// Runs a foreground job. Its effects are durable on return.
    ///
    /// # Errors
    ///
    /// Any I/O error. The process must stop instead of retrying, except after [`WalError::DiskFull`] or
    /// [`WalError::lacks_descriptors`].
    ///
    /// # Panics
    ///
    /// If the job is a background job or belongs to another WAL.
    pub fn run(&mut self, job: &WalJob) -> Result<(), WalError> {
        match &job.work {
            WalDiskOp::Write {
                segment,
                offset,
                bytes,
            } => self.write_records_durably(*segment, *offset, bytes),
            WalDiskOp::Rotate {
                full,
                used,
                next,
                head,
                spare,
                prepared,
            } => {
                // An earlier attempt may have lacked only a descriptor for the directory.
                if self.current.0 != *next {
                    self.truncate_full_file(*full, *used)?;
                    let bytes = new_file_allocation(job, self.segment_bytes);
                    self.start_next_file(*next, head, (*spare, *prepared), bytes)?;
                }
                let synced = self.vfs.sync_directory(&self.directory);
                synced
                    .map_err(|it| WalError::of_renaming(&self.directory.join(next.to_string()), it))
            }
            WalDiskOp::ZeroFill { .. }
            | WalDiskOp::PrepareNextFile { .. }
            | WalDiskOp::Remove { .. } => {
                panic!("foreground WAL executor received a background job")
            }
        }
    }

    /// Has the file system [watch](Vfs::watch_file) the current file. Each rotation does so for the next.
    pub fn watch_current_file(&mut self) {
        let (name, file) = &mut self.current;
        let path = self.directory.join(name.to_string());
        self.vfs.watch_file(&path, file);
    }

    /// Returns the write counters.
    #[must_use]
    pub fn counters(&self) -> WalCounters {
        self.counts
    }

    fn write_records_durably(
        &mut self,
        segment: WalFileName,
        offset: u64,
        bytes: &[u8],
    ) -> Result<(), WalError> {
        let (name, file) = &mut self.current;
        assert_eq!(*name, segment, "writes must go to the current WAL file");
        file.append_through(offset, bytes)
            .map_err(|source| self.current_file_error("writing WAL records", source))?;
        self.counts.bytes_written += bytes.len() as u64;
        self.counts.groups += 1;
        Ok(())
    }

    /// Truncates a full WAL file to its used length. Needs no sync: the records are durable, and a lost
    /// truncation only leaves trailing zeros.
    fn truncate_full_file(&mut self, full: WalFileName, used: u64) -> Result<(), WalError> {
        let (name, file) = &mut self.current;
        assert_eq!(*name, full, "only the current WAL file can be rotated");
        file.set_length(used)
            .map_err(|source| self.current_file_error("truncating a full WAL file", source))
    }

    fn current_file_error(&self, operation: &'static str, source: std::io::Error) -> WalError {
        let path = self.directory.join(self.current.0.to_string());
        WalError::from_io(&path, operation, source)
    }

    /// Locks the next WAL file and syncs its first records before giving it its final name.
    fn start_next_file(
        &mut self,
        next: WalFileName,
        head: &[u8],
        (spare, prepared): (WalTempName, bool),
        allocation_bytes: u64,
    ) -> Result<(), WalError> {
        let temp_path = self.directory.join(spare.name());
        let final_path = self.directory.join(next.to_string());
        // The preparation is skipped without an error when space or descriptors are short, so the file may be missing.
        let spare_exists = prepared
            && self.vfs.exists(&temp_path).map_err(WalError::during(
                &temp_path,
                "looking for the next WAL file",
            ))?;
        let mut file = if spare_exists {
            self.vfs
                .open(&temp_path, OpenMode::ReadWrite)
                .map_err(WalError::during(&temp_path, "opening the next WAL file"))?
        } else {
            create_preallocated_file(&self.vfs, &temp_path, allocation_bytes)?
        };
        super::lock_file(&mut file, &temp_path, "locking the next WAL file")?;
        file.write_through(0, head).map_err(WalError::during(
            &temp_path,
            "writing the next WAL file's header",
        ))?;
        self.vfs
            .rename(&temp_path, &final_path)
            .map_err(|it| WalError::of_renaming(&final_path, it))?;
        self.current = (next, file);
        self.watch_current_file();
        self.counts.bytes_written += head.len() as u64;
        self.counts.rotations += 1;
        Ok(())
    }
}

/// Runs background jobs; it may live on another thread than the [`WalExecutor`].
#[derive(Debug)]
pub struct BackgroundExecutor<V: Vfs> {
    vfs: V,
    directory: PathBuf,
    segment_bytes: u64,
    /// Keeps the file open between zero-fill jobs.
    filling: Option<(WalFileName, V::File)>,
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

    /// Returns a reader of the same WAL.
    pub fn reader(&self) -> WalReader<V> {
        WalReader {
            vfs: self.vfs.clone(),
            directory: self.directory.clone(),
        }
    }

    /// Runs a background job. Its effects are durable on return.
    ///
    /// Preallocation is optional, so it is left out while space or descriptors are short.
    ///
    /// # Errors
    ///
    /// Any other I/O error. The job may be retried only after [`WalError::lacks_descriptors`].
    ///
    /// # Panics
    ///
    /// If the job is a foreground job.
    pub fn run(&mut self, job: &WalJob) -> Result<(), WalError> {
        match &job.work {
            WalDiskOp::ZeroFill {
                segment,
                offset,
                length,
            } => self.zero_fill(*segment, *offset, *length, job.is_disk_space_low),
            WalDiskOp::PrepareNextFile { spare, zeros } => {
                self.prepare_next_file(*spare, *zeros, new_file_allocation(job, self.segment_bytes))
            }
            WalDiskOp::Remove { segment } => self.remove_file(*segment),
            WalDiskOp::Write { .. } | WalDiskOp::Rotate { .. } => {
                panic!("background WAL executor received a foreground job")
            }
        }
    }

    fn zero_fill(
        &mut self,
        segment: WalFileName,
        offset: u64,
        length: u64,
        is_disk_space_low: bool,
    ) -> Result<(), WalError> {
        let path = self.directory.join(segment.to_string());
        let failed = WalError::during(&path, "filling a WAL file with zeros");
        let file = match &mut self.filling {
            Some((open, file)) if *open == segment => file,
            filling => {
                let file = match self.vfs.open(&path, OpenMode::ReadWrite) {
                    // Zeros only make later writes faster, so the job counts as done without them.
                    Err(error) if crate::vfs::lacks_descriptors(&error) => return Ok(()),
                    opened => opened.map_err(failed)?,
                };
                &mut filling.insert((segment, file)).1
            }
        };
        let end = offset + length;
        let is_first_use = preallocation_bytes(offset, self.segment_bytes) < self.segment_bytes;
        // A new WAL has only a small allocation. It gets the rest when the zeros cross the threshold.
        let is_due =
            is_first_use && preallocation_bytes(end, self.segment_bytes) == self.segment_bytes;
        if is_due && !is_disk_space_low {
            preallocate_if_possible(file, self.segment_bytes).map_err(failed)?;
        }
        // Written entries are not read before the next start, so the zeros can reuse their pages.
        file.evict_from_cache(offset.saturating_sub(super::ZERO_FILL_AHEAD_BYTES));
        write_zeros(file, offset, length)
            .and_then(|()| file.sync())
            .map_err(failed)
    }

    fn prepare_next_file(
        &mut self,
        spare: WalTempName,
        zeros: u64,
        allocation_bytes: u64,
    ) -> Result<(), WalError> {
        let path = self.directory.join(spare.name());
        let mut file = match create_preallocated_file(&self.vfs, &path, allocation_bytes) {
            Err(WalError::DiskFull { .. }) => return Ok(()),
            Err(error) if error.lacks_descriptors() => return Ok(()),
            created => created?,
        };
        write_zeros(&mut file, 0, zeros)
            .and_then(|()| file.sync())
            .map_err(WalError::during(&path, "preparing the next WAL file"))
    }

    fn remove_file(&mut self, segment: WalFileName) -> Result<(), WalError> {
        let path = self.directory.join(segment.to_string());
        // An open descriptor would keep the file's space allocated.
        self.filling.take_if(|(open, _)| *open == segment);
        let removed = match self.vfs.remove(&path) {
            // An earlier attempt may have lacked only a descriptor for the directory.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        };
        removed
            .and_then(|()| self.vfs.sync_directory(&self.directory))
            .map_err(WalError::during(&path, "removing an old WAL file"))
    }
}

/// On a nearly full disk, a whole file would take the space that the member needs for checkpoints and snapshots.
fn new_file_allocation(job: &WalJob, segment_bytes: u64) -> u64 {
    match job.is_disk_space_low {
        true => preallocation_bytes(0, segment_bytes),
        false => segment_bytes,
    }
}

/// Preallocates a WAL file. On a full disk, the file simply allocates as it grows.
pub(super) fn preallocate_if_possible(file: &mut impl VfsFile, bytes: u64) -> std::io::Result<()> {
    ignore_disk_full(file.reserve(bytes))
}

fn ignore_disk_full(result: std::io::Result<()>) -> std::io::Result<()> {
    match result {
        Err(error) if crate::vfs::is_disk_full(&error) => Ok(()),
        result => result,
    }
}

/// Creates and preallocates a WAL file, replacing any leftover file at `path`.
pub(super) fn create_preallocated_file<V: Vfs>(
    vfs: &V,
    path: &Path,
    segment_bytes: u64,
) -> Result<V::File, WalError> {
    let create = || -> std::io::Result<V::File> {
        if vfs.exists(path)? {
            vfs.remove(path)?;
        }
        let mut file = vfs.open(path, OpenMode::CreateNew { mode: FILE_MODE })?;
        preallocate_if_possible(&mut file, segment_bytes)?;
        Ok(file)
    };
    create().map_err(WalError::during(path, "preparing the next WAL file"))
}

/// Zero-fills part of a WAL file. Stops silently on a full disk, since the unwritten part reads as zeros
/// anyway.
fn write_zeros(file: &mut impl VfsFile, offset: u64, length: u64) -> std::io::Result<()> {
    let mut chunks = aligned_chunks(offset, length);
    ignore_disk_full(chunks.try_for_each(|(at, bytes)| file.write_at(at, &ZEROS[..bytes])))
}

/// Splits a part of a file at the multiples of the length of [`ZEROS`]. Yields offsets and lengths.
fn aligned_chunks(offset: u64, length: u64) -> impl Iterator<Item = (u64, usize)> {
    let (mut at, end) = (offset, offset + length);
    std::iter::from_fn(move || {
        let start = at;
        at = end.min((start + 1).next_multiple_of(ZEROS.len() as u64));
        (start < end).then_some((start, (at - start) as usize))
    })
}

#[cfg(test)]
mod tests {
    use super::aligned_chunks;

    #[test]
    fn zeros_are_aligned_after_the_first_chunk() {
        let chunks = |offset, length| Vec::from_iter(aligned_chunks(offset, length));
        assert_eq!(
            chunks(100, 140_000),
            [(100, 65_436), (65_536, 65_536), (131_072, 9_028)]
        );
        assert_eq!(chunks(65_536, 65_536), [(65_536, 65_536)]);
        assert_eq!(chunks(100, 0), []);
    }
}
