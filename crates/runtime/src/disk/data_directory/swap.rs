//! Stops a member whose paths no longer lead to the directories that it has locked, or whose open WAL file another
//! program has replaced, deleted or overwritten.
//!
//! Its files stay in the right directories, but its next start would not find them. Until it stops, it also hides the
//! data at those paths from clients, and takes writes that only the hidden directories get.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kvorum_storage::vfs::OsVfs;
use kvorum_threads::ThreadGroup;

use super::DataDirectory;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The path of one of a member's directories leads elsewhere, or nowhere.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "{} is no longer the directory that this member started with: a volume was mounted or unmounted there, or the \
     directory was moved, replaced or deleted. The member has written its data only to the original directory. \
     Make the path lead to this member's data before you start it again",
    .0.display()
)]
pub struct SwappedDirectory(PathBuf);

/// Another program has taken the name of the WAL file that the member writes.
#[derive(Debug, thiserror::Error)]
#[error(
    "{} was replaced, renamed or deleted while this member was writing to it; keep programs that sync, restore or \
     clean up files away from a running member's directories",
    .0.display()
)]
struct ReplacedWalFile(PathBuf);

/// Another program has destroyed records of the WAL file that the member writes. No file has them any more.
#[derive(Debug, thiserror::Error)]
#[error(
    "{} was overwritten, or deleted with its directory, while this member was writing to it; keep programs that sync, \
     restore or clean up files away from a running member's directories",
    .0.display()
)]
pub struct DestroyedWalFile(PathBuf);

impl DataDirectory {
    /// Makes the member's threads fail as soon as a directory or the WAL file is swapped, whether it is starting or serving.
    ///
    /// # Errors
    /// A thread cannot be started.
    pub fn watch_for_swap(&self, threads: &ThreadGroup) -> io::Result<()> {
        let (vfs, threads) = (self.files.vfs.clone(), threads.clone());
        let watch = move || {
            while !kvorum_threads::is_stopping() {
                fail_if_swapped(&vfs, &threads);
                kvorum_threads::sleep(CHECK_INTERVAL);
            }
        };
        kvorum_threads::spawn("directories", watch).map(drop)
    }

    /// Makes the member's threads fail if a directory is swapped now.
    pub fn check_for_swap(&self, threads: &ThreadGroup) {
        fail_if_swapped(&self.files.vfs, threads);
    }

    /// The WAL file whose records cannot be [put back](Self::put_wal_files_back), if there is one.
    #[must_use]
    pub fn find_destroyed_wal_file(&self) -> Option<DestroyedWalFile> {
        let vfs = &self.files.vfs;
        let is_deleted = || vfs.find_swapped_directory().and(vfs.find_replaced_file());
        (vfs.find_overwritten_file().or_else(is_deleted)).map(DestroyedWalFile)
    }

    /// Saves the writes that the member has made to WAL files without a name, and returns what to tell the operator, if
    /// there were such files. Call it after the last write.
    #[must_use]
    pub fn put_wal_files_back(&self) -> Option<String> {
        let vfs = &self.files.vfs;
        // If the whole directory was deleted, no single file is put back.
        if vfs.find_swapped_directory().is_some() {
            return None;
        }
        let error = ReplacedWalFile(vfs.find_replaced_file()?);
        Some(match vfs.put_replaced_files_back() {
            Ok(()) => format!(
                "{error}. The member has put its own file back and has lost no write; start it again"
            ),
            Err(cause) => format!(
                "{error}. The member cannot put its own file back ({cause}), and may have lost writes; replace it, or \
                 restore it from a snapshot or backup if it has no peers"
            ),
        })
    }
}

fn fail_if_swapped(vfs: &OsVfs, threads: &ThreadGroup) {
    if let Some(path) = vfs.find_swapped_directory() {
        threads.fail(Arc::new(SwappedDirectory(path)));
    } else if let Some(path) = vfs.find_replaced_file() {
        threads.fail(Arc::new(ReplacedWalFile(path)));
    } else if let Some(path) = vfs.find_overwritten_file() {
        threads.fail(Arc::new(DestroyedWalFile(path)));
    }
}
