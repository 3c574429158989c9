//! Locks and reads the WAL at startup, and loads the checkpoint meanwhile.

use kvorum_config::Config;
use kvorum_member::history::HistoryFiles;
use kvorum_member::start::{Refusal, Start};
use kvorum_member::{checkpoint, official};
use kvorum_storage::vfs::OsVfs;
use kvorum_storage::wal::{self, WalError};
use tracing::warn;

use super::settings::wal_options;
use crate::disk::data_directory::LockWait;
use crate::disk::defects::unix_seconds;
use crate::memory::MemoryPlan;

/// Carries out [`Step::ReadData`](kvorum_member::start::Step::ReadData).
///
/// # Errors
/// Leftover files cannot be removed.
pub fn read_data(config: &Config, start: &mut Start<OsVfs>) -> Result<(), Refusal> {
    // With many keys, the two take about equally long.
    let (files, directory) = (&start.files, start.files.state_directory());
    let (wal, preloaded) = std::thread::scope(|scope| {
        let wal = scope.spawn(|| open_wal_waiting_for_lock(config, files));
        let preloaded = checkpoint::preload_checkpoint(&directory);
        (wal.join(), preloaded)
    });
    let wal = wal.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    start.read_data(wal, preloaded, unix_seconds())
}

/// Opens the WAL. Like etcd, waits and logs warnings while another process holds the lock.
fn open_wal_waiting_for_lock(
    config: &Config,
    files: &HistoryFiles<OsVfs>,
) -> Result<wal::OpenWal<OsVfs>, WalError> {
    let mut wait = LockWait::default();
    loop {
        let bytes_max = copied_bytes_max(config, files);
        match wal::open_copying(&files.vfs, &files.wal, wal_options(config), bytes_max) {
            // The lock may be held forever, so the wait ends once another thread of the member has
            // failed.
            Err(WalError::Locked { file }) if !kvorum_threads::has_failed() => wait.pause(|| {
                warn!(
                    file = %file.display(),
                    "the write-ahead log is locked by another process; waiting for it to exit"
                );
            }),
            other => return other.inspect(warn_if_tail_was_torn),
        }
    }
}

/// The core keeps its entries for long, so any log that the member can have written under its limit is copied. A
/// takeover drops the committed ones.
fn copied_bytes_max(config: &Config, files: &HistoryFiles<OsVfs>) -> u64 {
    match official::has_etcd_database(&files.vfs, &files.member).unwrap_or(true) {
        true => wal::COPIED_BYTES_MAX,
        false => 2 * MemoryPlan::new(config).replay_bytes_max(),
    }
}

fn warn_if_tail_was_torn(opened: &wal::OpenWal<OsVfs>) {
    if let Some(repair) = &opened.repair {
        warn!(
            file = %repair.file.display(),
            offset = repair.offset,
            bytes_cut = repair.bytes_cut,
            copy = %repair.copy.display(),
            "repaired the write-ahead log: truncated an incomplete last write that was never \
             acknowledged"
        );
    }
}
