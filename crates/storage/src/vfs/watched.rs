//! Open files whose names must keep leading to them.
//!
//! If another program replaces or deletes a file, writes through an open descriptor still succeed, and vanish when it is
//! closed. Checking the name at every write would cost a system call each time. Instead it is checked now and then, and
//! always before the file is closed. A file that has lost its name stays open, so that its bytes can be saved.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustix::fs::{AtFlags, fstat, statat};
use rustix::io::Errno;

use super::held::{HeldDirectories, is_same};

/// The files with their paths. The lock is held during a check, so that the owner's own renames never look like another
/// program's, and so that no check keeps a file open and locked after its owner has closed it.
#[derive(Debug, Default)]
pub(super) struct WatchedFiles(Mutex<Vec<(PathBuf, Arc<File>)>>);

impl WatchedFiles {
    pub(super) fn add(&self, path: &Path, file: &Arc<File>) {
        self.lock().push((path.to_owned(), Arc::clone(file)));
    }

    /// Forgets the files at or below a path that their owner is about to rename, replace or remove.
    pub(super) fn release(&self, path: &Path) {
        self.lock().retain(|(own, _)| !own.starts_with(path));
    }

    /// Forgets a file that its owner closes, unless it has lost its name.
    pub(super) fn close(&self, held: &HeldDirectories, closed: &Arc<File>) {
        let is_kept = |(path, file): &(PathBuf, Arc<File>)| {
            !Arc::ptr_eq(file, closed) || has_lost_name(held, path, file)
        };
        self.lock().retain(is_kept);
    }

    /// The files that have lost their names.
    pub(super) fn find_replaced(&self, held: &HeldDirectories) -> Vec<(PathBuf, Arc<File>)> {
        let files = self.lock();
        let replaced = (files.iter()).filter(|(path, file)| has_lost_name(held, path, file));
        replaced.cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<(PathBuf, Arc<File>)>> {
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
