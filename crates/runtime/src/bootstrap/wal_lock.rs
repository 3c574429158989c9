//! Opens and locks the WAL at startup.

use std::path::Path;
use std::time::Duration;

use kvorum_config::Config;
use kvorum_member::history::HistoryFiles;
use kvorum_storage::vfs::OsVfs;
use kvorum_storage::wal::{self, WalError};
use tracing::warn;

use super::settings::wal_options;
use crate::disk::data_directory::has_official_backend;
use crate::memory::MemoryPlan;

/// Retry interval while another process holds the WAL lock.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(100);
const LOCK_RETRIES_PER_WARNING: u32 = 100;

/// Opens the WAL. Like etcd, waits and logs warnings while another process holds the lock.
pub(super) fn open_wal_waiting_for_lock(
    config: &Config,
    files: &HistoryFiles<OsVfs>,
) -> Result<wal::OpenWal<OsVfs>, WalError> {
    let mut tries: u32 = 0;
    loop {
        let copied_bytes_max = copied_bytes_max(config, files);
        match wal::open_copying(
            &files.vfs,
            &files.wal,
            wal_options(config),
            copied_bytes_max,
        ) {
            Err(WalError::Locked { file }) if !kvorum_threads::has_failed() => {
                if tries.is_multiple_of(LOCK_RETRIES_PER_WARNING) {
                    warn_wal_locked(&file);
                }
                tries += 1;
                // There is no notification when the WAL lock is released, so poll.
                std::thread::sleep(LOCK_RETRY_INTERVAL);
            }
            other => return other.inspect(warn_if_tail_was_torn),
        }
    }
}

/// The core keeps its entries for long, so any log that the member can have written under its limit is copied. A
/// takeover drops the committed ones.
fn copied_bytes_max(config: &Config, files: &HistoryFiles<OsVfs>) -> u64 {
    match has_official_backend(files) {
        true => wal::COPIED_BYTES_MAX,
        false => 2 * MemoryPlan::new(config).replay_bytes_max(),
    }
}

fn warn_wal_locked(file: &Path) {
    warn!(
        file = %file.display(),
        "the write-ahead log is locked by another process; waiting for it to exit"
    );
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
