//! An in-memory disk with fault injection.
//!
//! It tracks what the process sees (`current`) and what is guaranteed to survive a power loss (`durable`).
//! Bytes, lengths and directory entries become durable no earlier than [`kvorum_storage::vfs`] promises. As
//! on Linux, bytes whose sync failed are not covered by later syncs until they are rewritten.
//!
//! A crash keeps or loses each unsynced 512-byte sector at random, leaves each file with a length between its
//! durable and its current one, and keeps a prefix of each directory's unsynced changes.
//!
//! Faults are scheduled by call number ([`Disk::call_count`]). After a crash, every call fails until
//! [`Disk::restart`].

mod content;
mod names;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use kvorum_storage::vfs::{OpenMode, Vfs, VfsFile};

use crate::random::SimRng;
use content::{Inode, InodeTable};
use names::DirectoryTree;

/// A fault injected into one disk call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// Power is lost before the call takes effect.
    CrashBefore,
    /// Power is lost after the call takes effect, but before it returns.
    CrashAfter,
    /// The call fails with an I/O error and makes nothing durable.
    IoError,
    /// The call is refused because the disk is full.
    Full,
}

/// Number of injected faults, by kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FaultCounts {
    /// The number of simulated power losses.
    pub crashes: u64,
    /// File or directory reads that failed with an I/O error.
    pub failed_reads: u64,
    /// Syncs that failed with an I/O error.
    pub failed_syncs: u64,
    /// Disk calls other than reads and syncs that failed with an I/O error.
    pub failed_writes: u64,
    /// Syncs that were acknowledged and made nothing durable.
    pub ignored_syncs: u64,
    /// Calls refused because the disk was full.
    pub full: u64,
    /// Sectors whose unsynced bytes were lost in a crash.
    pub sectors_lost: u64,
    /// Sectors whose unsynced bytes survived a crash.
    pub sectors_kept: u64,
    /// Files in which a crash kept some unsynced sectors and lost others.
    pub files_torn: u64,
    /// Directory changes lost in a crash.
    pub names_lost: u64,
    /// The number of bits flipped in stored files.
    pub bits_flipped: u64,
}

/// A simulated disk; clones share it.
#[derive(Clone)]
pub struct Disk {
    state: Arc<Mutex<DiskState>>,
}

#[derive(Clone)]
struct DiskState {
    content: InodeTable,
    names: DirectoryTree,
    random: SimRng,
    calls: u64,
    scheduled_faults: Vec<(u64, DiskFault)>,
    capacity_bytes: u64,
    crashed: bool,
    /// Whether the disk acknowledges syncs without making anything durable.
    ignores_syncs: bool,
    /// Incremented at each restart to invalidate the old process's handles.
    boot: u64,
    next_handle: u64,
    counts: FaultCounts,
    /// One line per disk call; `None` while tracing is off.
    trace: Option<Vec<String>>,
}

impl Disk {
    /// Creates an empty disk of unlimited size. `random` decides what survives a crash.
    #[must_use]
    pub fn new(random: SimRng) -> Self {
        let state = DiskState {
            content: InodeTable::default(),
            names: DirectoryTree::default(),
            random,
            calls: 0,
            scheduled_faults: Vec::new(),
            capacity_bytes: u64::MAX,
            crashed: false,
            ignores_syncs: false,
            boot: 0,
            next_handle: 0,
            counts: FaultCounts::default(),
            trace: None,
        };
        Self {
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Returns an independent disk with the same contents and no open files.
    #[must_use]
    pub fn deep_copy(&self) -> Self {
        let mut state = self.lock().clone();
        state.boot += 1;
        state.content.close_all();
        Self {
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Disk calls made so far, failed ones included.
    #[must_use]
    pub fn call_count(&self) -> u64 {
        self.lock().calls
    }

    /// Injects `fault` into the disk call with this zero-based number.
    pub fn schedule_fault(&self, call: u64, fault: DiskFault) {
        self.lock().scheduled_faults.push((call, fault));
    }

    /// Cancels all pending faults.
    pub fn clear_scheduled_faults(&self) {
        self.lock().scheduled_faults.clear();
    }

    /// Sets the size of the disk; `u64::MAX` means without limit.
    pub fn set_capacity(&self, bytes: u64) {
        self.lock().capacity_bytes = bytes;
    }

    /// From now on every sync is acknowledged and makes nothing durable.
    pub fn start_ignoring_syncs(&self) {
        self.lock().ignores_syncs = true;
    }

    /// Whether syncs succeed without making anything durable.
    #[must_use]
    pub fn ignores_syncs(&self) -> bool {
        self.lock().ignores_syncs
    }

    /// Bytes currently allocated to files.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.lock().used_bytes()
    }

    /// Whether the disk has lost power and has not been restarted.
    #[must_use]
    pub fn is_crashed(&self) -> bool {
        self.lock().crashed
    }

    /// Simulates a power loss.
    pub fn crash(&self) {
        self.lock().crash();
    }

    /// Ends the process without a power loss: all it wrote is still in the page cache.
    pub fn kill_process(&self) {
        let mut state = self.lock();
        state.boot += 1;
        state.content.close_all();
    }

    /// Restores power and releases all handles and locks.
    pub fn restart(&self) {
        let mut state = self.lock();
        state.crashed = false;
        state.boot += 1;
        state.content.close_all();
    }

    /// Returns the number of faults injected so far.
    #[must_use]
    pub fn fault_counts(&self) -> FaultCounts {
        self.lock().counts
    }

    /// Names of all files, with their current lengths.
    #[must_use]
    pub fn files(&self) -> Vec<(PathBuf, u64)> {
        let state = self.lock();
        let lengths = state.names.files().map(|(path, inode)| {
            (
                path.to_owned(),
                state.content.inode(inode).current.len() as u64,
            )
        });
        lengths.collect()
    }

    /// Flips one bit of a file at rest, on disk and in the page cache.
    ///
    /// # Panics
    ///
    /// If the file or byte does not exist.
    pub fn flip_bit(&self, path: &Path, byte: u64, bit: u8) {
        let mut state = self.lock();
        let inode = state
            .names
            .lookup_inode(path)
            .expect("the file to damage must exist on the simulated disk");
        state.content.flip_bit(inode, byte as usize, bit);
        state.counts.bits_flipped += 1;
    }

    /// Enables tracing, and returns one line per disk call since the trace was last taken.
    #[must_use]
    pub fn take_trace(&self) -> Vec<String> {
        self.lock().trace.replace(Vec::new()).unwrap_or_default()
    }

    fn lock(&self) -> MutexGuard<'_, DiskState> {
        self.state
            .lock()
            .expect("the simulated disk's mutex is poisoned")
    }
}

fn power_loss_error() -> io::Error {
    io::Error::other("simulated power loss")
}

impl DiskState {
    /// Counts a call and injects its fault, if any. `Ok(true)` means crash after the call.
    fn begin_call(&mut self, operation: &str, path: &Path) -> io::Result<bool> {
        if self.crashed {
            return Err(power_loss_error());
        }
        let number = self.calls;
        self.calls += 1;
        if let Some(trace) = &mut self.trace {
            trace.push(format!("{number} {operation} {}", path.display()));
        }
        let Some(position) = self
            .scheduled_faults
            .iter()
            .position(|(call, _)| *call == number)
        else {
            return Ok(false);
        };
        match self.scheduled_faults.swap_remove(position).1 {
            DiskFault::CrashBefore => {
                self.crash();
                Err(power_loss_error())
            }
            DiskFault::CrashAfter => Ok(true),
            DiskFault::IoError => {
                *match operation {
                    "read" | "list" | "exists" | "length" | "open" => &mut self.counts.failed_reads,
                    "sync" | "sync range" | "sync directory" => &mut self.counts.failed_syncs,
                    _ => &mut self.counts.failed_writes,
                } += 1;
                Err(io::Error::other("simulated input/output error"))
            }
            DiskFault::Full => {
                self.counts.full += 1;
                Err(io::ErrorKind::StorageFull.into())
            }
        }
    }

    fn crash(&mut self) {
        if self.crashed {
            return;
        }
        self.crashed = true;
        self.counts.crashes += 1;
        self.names.crash(&mut self.random, &mut self.counts);
        let alive: Vec<u64> = self.names.files().map(|(_, inode)| inode).collect();
        self.content
            .crash(&alive, &mut self.random, &mut self.counts);
    }

    /// Bytes allocated to files. Ignores unlinked files, which see few writes.
    fn used_bytes(&self) -> u64 {
        self.names
            .files()
            .map(|(_, inode)| self.content.inode(inode).allocated_bytes())
            .sum()
    }

    /// Returns whether the disk ignores this sync, and counts it if so.
    fn check_and_count_ignored_sync(&mut self) -> bool {
        self.counts.ignored_syncs += u64::from(self.ignores_syncs);
        self.ignores_syncs
    }

    fn check_free_space(&mut self, more_bytes: u64) -> io::Result<()> {
        if self.capacity_bytes == u64::MAX {
            return Ok(());
        }
        if self.used_bytes().saturating_add(more_bytes) > self.capacity_bytes {
            self.counts.full += 1;
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }
}

impl Disk {
    fn call_with_faults<T>(
        &self,
        operation: &str,
        path: &Path,
        action: impl FnOnce(&mut DiskState) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut state = self.lock();
        let crash_after = state.begin_call(operation, path)?;
        let result = action(&mut state);
        if !crash_after {
            return result;
        }
        state.crash();
        // Dropping a newly opened file takes the lock, so release it first.
        drop(state);
        drop(result);
        Err(power_loss_error())
    }
}

impl Vfs for Disk {
    type File = DiskFile;

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<DiskFile> {
        self.call_with_faults("open", path, |state| {
            let inode = match mode {
                OpenMode::Read | OpenMode::ReadWrite => state.names.lookup_inode(path)?,
                OpenMode::CreateNew { .. } => {
                    let inode = state.content.create_inode();
                    state.names.create_file(path, inode)?;
                    inode
                }
            };
            state.next_handle += 1;
            state.content.inode_mut(inode).handles += 1;
            Ok(DiskFile {
                disk: self.clone(),
                path: path.to_owned(),
                inode,
                handle: state.next_handle,
                boot: state.boot,
            })
        })
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        self.call_with_faults("list", directory, |state| state.names.list(directory))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.call_with_faults("exists", path, |state| Ok(state.names.exists(path)))
    }

    fn create_directory(&self, path: &Path, _mode: u32) -> io::Result<()> {
        self.call_with_faults("create directory", path, |state| {
            state.names.create_directory(path)
        })
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.call_with_faults("rename", from, |state| state.names.rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.call_with_faults("remove", path, |state| state.names.remove_file(path))
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        self.call_with_faults("remove directory", path, |state| {
            state.names.remove_directory(path)
        })
    }

    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        self.call_with_faults("sync directory", directory, |state| {
            if !state.check_and_count_ignored_sync() && state.names.sync(directory) {
                // Free unlinked files, or a long run keeps every file that it ever had in memory.
                state
                    .content
                    .free_unreferenced(&state.names.linked_inodes());
            }
            Ok(())
        })
    }
}

/// An open file of a simulated disk.
pub struct DiskFile {
    disk: Disk,
    path: PathBuf,
    inode: u64,
    handle: u64,
    boot: u64,
}

impl DiskFile {
    fn call_with_faults<T>(
        &self,
        operation: &str,
        action: impl FnOnce(&mut DiskState, &Self) -> io::Result<T>,
    ) -> io::Result<T> {
        self.disk.call_with_faults(operation, &self.path, |state| {
            if state.boot != self.boot {
                return Err(io::Error::other(
                    "this file handle was opened before the last simulated process kill or restart",
                ));
            }
            action(state, self)
        })
    }

    /// If the sync failed, excludes its bytes from later syncs.
    fn mark_sectors_if_sync_failed(&self, synced: io::Result<()>) -> io::Result<()> {
        if synced.is_err() {
            let mut state = self.disk.lock();
            if !state.crashed && state.boot == self.boot {
                state.content.inode_mut(self.inode).mark_sync_failed();
            }
        }
        synced
    }

    fn check_space_to_grow(state: &mut DiskState, inode: u64, end: u64) -> io::Result<()> {
        let taken = state.content.inode(inode).allocated_bytes();
        state.check_free_space(end.saturating_sub(taken))
    }
}

impl VfsFile for DiskFile {
    fn length(&self) -> io::Result<u64> {
        self.call_with_faults("length", |state, file| {
            Ok(state.content.inode(file.inode).current.len() as u64)
        })
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.call_with_faults("read", |state, file| {
            let current = &state.content.inode(file.inode).current;
            let start = (offset as usize).min(current.len());
            let count = buffer.len().min(current.len() - start);
            buffer[..count].copy_from_slice(&current[start..start + count]);
            Ok(count)
        })
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.call_with_faults("write", |state, file| {
            Self::check_space_to_grow(state, file.inode, offset + bytes.len() as u64)?;
            state
                .content
                .inode_mut(file.inode)
                .write(offset as usize, bytes);
            Ok(())
        })
    }

    fn write_through(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        // Write and sync are separate calls, so that a fault between them can tear a group commit.
        self.write_at(offset, bytes)?;
        let synced = self.call_with_faults("sync range", |state, file| {
            let end = offset as usize + bytes.len();
            if !state.check_and_count_ignored_sync() {
                let inode = state.content.inode_mut(file.inode);
                inode.sync_range(offset as usize, end);
            }
            Ok(())
        });
        self.mark_sectors_if_sync_failed(synced)
    }

    fn reserve(&mut self, length: u64) -> io::Result<()> {
        self.call_with_faults("reserve", |state, file| {
            Self::check_space_to_grow(state, file.inode, length)?;
            state.content.inode_mut(file.inode).reserve(length);
            Ok(())
        })
    }

    fn set_length(&mut self, length: u64) -> io::Result<()> {
        self.call_with_faults("set length", |state, file| {
            Self::check_space_to_grow(state, file.inode, length)?;
            state
                .content
                .inode_mut(file.inode)
                .set_length(length as usize);
            Ok(())
        })
    }

    fn sync(&mut self) -> io::Result<()> {
        let synced = self.call_with_faults("sync", |state, file| {
            if !state.check_and_count_ignored_sync() {
                state.content.inode_mut(file.inode).sync();
            }
            Ok(())
        });
        self.mark_sectors_if_sync_failed(synced)
    }

    fn try_lock(&mut self) -> io::Result<bool> {
        self.call_with_faults("lock", |state, file| {
            let inode: &mut Inode = state.content.inode_mut(file.inode);
            Ok(*inode.locked_by.get_or_insert(file.handle) == file.handle)
        })
    }
}

impl Drop for DiskFile {
    fn drop(&mut self) {
        let mut state = self.disk.lock();
        // After a crash the file may be gone, and its lock with it.
        if state.boot == self.boot && !state.crashed {
            let inode = state.content.inode_mut(self.inode);
            inode.handles -= 1;
            if inode.locked_by == Some(self.handle) {
                inode.locked_by = None;
            }
        }
    }
}

#[cfg(test)]
mod tests;
