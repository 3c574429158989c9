//! Stops a member whose paths no longer lead to the directories that it has locked.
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

impl DataDirectory {
    /// Makes the member's threads fail as soon as a directory is swapped, whether it is starting or serving.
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
}

fn fail_if_swapped(vfs: &OsVfs, threads: &ThreadGroup) {
    if let Some(path) = vfs.find_swapped_directory() {
        threads.fail(Arc::new(SwappedDirectory(path)));
    }
}
