//! Open files that no other program may replace, delete or overwrite.
//!
//! If another program replaces or deletes a file, writes through an open descriptor still succeed, and vanish when it is
//! closed. Checking the name at every write would cost a system call each time. Instead it is checked now and then, and
//! always before the file is closed. A file that has lost its name stays open, so that its bytes can be saved.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustix::fs::{AtFlags, fstat, statat};
use rustix::io::Errno;

use super::append_samples::AppendSamples;
use super::held::{HeldDirectories, is_same};

/// The lock is held during a check, so that the owner's own renames never look like another program's, and so that no check
/// keeps a file open and locked after its owner has closed it.
#[derive(Debug, Default)]
pub(super) struct WatchedFiles(Mutex<Vec<WatchedFile>>);

#[derive(Debug)]
struct WatchedFile {
    path: PathBuf,
    file: Arc<File>,
    samples: Arc<AppendSamples>,
}

impl WatchedFiles {
    /// Returns the place in which the owner records its appends.
    pub(super) fn add(&self, path: &Path, file: &Arc<File>) -> Arc<AppendSamples> {
        let samples = Arc::default();
        self.lock().push(WatchedFile {
            path: path.to_owned(),
            file: Arc::clone(file),
            samples: Arc::clone(&samples),
        });
        samples
    }

    /// Forgets the files at or below a path that their owner is about to rename, replace or remove.
    pub(super) fn release(&self, path: &Path) {
        self.lock().retain(|it| !it.path.starts_with(path));
    }

    /// Forgets a file that its owner closes, unless it has lost its name or is known to lack bytes.
    pub(super) fn close(&self, held: &HeldDirectories, closed: &Arc<File>) {
        self.lock().retain(|it| {
            !Arc::ptr_eq(&it.file, closed)
                || it.samples.has_missed_any()
                || has_lost_name(held, &it.path, &it.file)
        });
    }

    /// The files that have lost their names.
    pub(super) fn find_replaced(&self, held: &HeldDirectories) -> Vec<(PathBuf, Arc<File>)> {
        let files = self.lock();
        let replaced = (files.iter()).filter(|it| has_lost_name(held, &it.path, &it.file));
        Vec::from_iter(replaced.map(|it| (it.path.clone(), Arc::clone(&it.file))))
    }

    /// A file that lacks bytes which its owner has appended.
    pub(super) fn find_overwritten(&self) -> Option<PathBuf> {
        let files = self.lock();
        let found = files.iter().find(|it| it.samples.check(&it.file));
        found.map(|it| it.path.clone())
    }

    fn lock(&self) -> MutexGuard<'_, Vec<WatchedFile>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn has_lost_name(held: &HeldDirectories, path: &Path, file: &File) -> bool {
    let Ok(at) = held.locate(path) else {
        return false;
    };
    match (
        statat(at.directory(), at.path, AtFlags::empty()),
        fstat(file),
    ) {
        (Ok(found), Ok(own)) => !is_same(&found, &own),
        (Err(Errno::NOENT), _) => true,
        // A failing disk proves nothing.
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::os::tests::TestDir;
    use crate::vfs::{FILE_MODE, OpenMode, OsFile, OsVfs, Vfs as _, VfsFile as _};

    fn create_watched(vfs: &OsVfs, path: &std::path::Path) -> OsFile {
        let mut file = vfs
            .open(path, OpenMode::CreateNew { mode: FILE_MODE })
            .unwrap();
        assert!(file.try_lock().unwrap());
        vfs.watch_file(path, &mut file);
        file
    }

    /// The WAL may rotate between a replacement and the next check.
    #[test]
    fn file_that_was_closed_after_its_replacement_is_put_back() {
        let (dir, vfs) = (TestDir::new(), OsVfs::default());
        let [path, copy, kept] = ["file", "copy", "file.replaced"].map(|it| dir.0.join(it));
        let mut file = create_watched(&vfs, &path);
        assert_eq!(vfs.find_replaced_file(), None);
        fs::write(&copy, "other").unwrap();
        fs::rename(&copy, &path).unwrap();
        file.write_through(0, b"acknowledged").unwrap();
        drop(file);
        assert_eq!(vfs.find_replaced_file(), Some(path.clone()));
        vfs.put_replaced_files_back().unwrap();
        assert_eq!(vfs.find_replaced_file(), None);
        assert_eq!(
            [path, kept].map(|it| fs::read_to_string(it).unwrap()),
            ["acknowledged", "other"]
        );
    }

    #[test]
    fn file_that_its_owner_closes_renames_or_removes_is_forgotten() {
        let (dir, vfs) = (TestDir::new(), OsVfs::default());
        let [closed, renamed, removed] = ["a", "b", "c"].map(|it| dir.0.join(it));
        drop(create_watched(&vfs, &closed));
        assert!(
            vfs.open(&closed, OpenMode::ReadWrite)
                .unwrap()
                .try_lock()
                .unwrap()
        );
        fs::remove_file(closed).unwrap();
        let _open = [&renamed, &removed].map(|it| create_watched(&vfs, it));
        vfs.rename(&renamed, &dir.0.join("d")).unwrap();
        vfs.remove(&removed).unwrap();
        assert_eq!(vfs.find_replaced_file(), None);
    }
}
