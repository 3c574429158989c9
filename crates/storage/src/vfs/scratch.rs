//! A directory of files that have no names on the disk.
//!
//! A tool that reads a backup or a stopped member needs space for the values, in plaintext. The kernel frees a file without
//! a name when its process ends, so not even `kill -9` leaves one behind.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{DiskSpace, MappedFile, OpenMode, OsFile, OsVfs, SyncMode, Vfs, VfsFile};

/// One directory without subdirectories, whose names exist only in this process. Nothing in it is durable.
#[derive(Clone, Debug)]
pub struct ScratchVfs {
    folder: PathBuf,
    files: Arc<Mutex<BTreeMap<PathBuf, ScratchFile>>>,
}

/// A file of a [`ScratchVfs`].
#[derive(Clone, Debug)]
pub struct ScratchFile(Arc<Mutex<Content>>);

#[derive(Debug)]
enum Content {
    Open(OsFile),
    /// The mapping keeps the file alive. A large store has more segments than a process may have descriptors.
    Mapped(MappedFile),
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ScratchVfs {
    /// Uses the disk of `folder`.
    ///
    /// # Errors
    /// No file can be created there. That shows at once, and not only after a long replay.
    pub fn open_in(folder: &Path) -> io::Result<Self> {
        tempfile::tempfile_in(folder)?;
        Ok(Self {
            folder: folder.to_owned(),
            files: Arc::default(),
        })
    }
}

impl Vfs for ScratchVfs {
    type File = ScratchFile;

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<ScratchFile> {
        let mut files = lock(&self.files);
        match (mode, files.get(path)) {
            (OpenMode::CreateNew { .. }, Some(_)) => Err(io::ErrorKind::AlreadyExists.into()),
            (OpenMode::CreateNew { .. }, None) => {
                let file = OsVfs::new(SyncMode::Never).adopt(tempfile::tempfile_in(&self.folder)?);
                let file = ScratchFile(Arc::new(Mutex::new(Content::Open(file))));
                files.insert(path.to_owned(), file.clone());
                Ok(file)
            }
            (_, found) => found.cloned().ok_or(io::ErrorKind::NotFound.into()),
        }
    }

    fn list(&self, _: &Path) -> io::Result<Vec<String>> {
        let name = |path: &PathBuf| Some(path.file_name()?.to_str()?.to_owned());
        Ok(lock(&self.files).keys().filter_map(name).collect())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        Ok(path == self.folder || lock(&self.files).contains_key(path))
    }

    fn create_directory(&self, _: &Path, _: u32) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut files = lock(&self.files);
        let file = files.remove(from).ok_or(io::ErrorKind::NotFound)?;
        files.insert(to.to_owned(), file);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let removed = lock(&self.files).remove(path);
        removed.map(drop).ok_or(io::ErrorKind::NotFound.into())
    }

    fn remove_directory(&self, _: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync_directory(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn disk_space(&self, _: &Path) -> io::Result<DiskSpace> {
        OsVfs::default().disk_space(&self.folder)
    }
}

impl ScratchFile {
    fn change(&self, change: impl FnOnce(&mut OsFile) -> io::Result<()>) -> io::Result<()> {
        match &mut *lock(&self.0) {
            Content::Open(file) => change(file),
            Content::Mapped(_) => Err(io::Error::other("a mapped file must not change")),
        }
    }
}

impl VfsFile for ScratchFile {
    fn length(&self) -> io::Result<u64> {
        match &*lock(&self.0) {
            Content::Open(file) => file.length(),
            Content::Mapped(map) => Ok(map.bytes().len() as u64),
        }
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        match &*lock(&self.0) {
            Content::Open(file) => file.read_at(offset, buffer),
            Content::Mapped(map) => {
                let mut rest = map.bytes().get(offset as usize..).unwrap_or_default();
                io::Read::read(&mut rest, buffer)
            }
        }
    }

    fn map(&self) -> io::Result<MappedFile> {
        let mut content = lock(&self.0);
        let map = match &*content {
            Content::Open(file) => file.map()?,
            Content::Mapped(map) => map.clone(),
        };
        *content = Content::Mapped(map.clone());
        Ok(map)
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.change(|file| file.write_at(offset, bytes))
    }

    fn write_through(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_at(offset, bytes)
    }

    fn reserve(&mut self, length: u64) -> io::Result<()> {
        self.change(|file| file.reserve(length))
    }

    fn set_length(&mut self, length: u64) -> io::Result<()> {
        self.change(|file| file.set_length(length))
    }

    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn try_lock(&mut self) -> io::Result<bool> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vfs::FILE_MODE;

    #[test]
    fn files_have_no_name_on_the_disk_and_no_descriptor_once_they_are_mapped() {
        let folder = tempfile::tempdir().unwrap();
        let descriptors = || {
            let links = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
            let targets = links.filter_map(|it| it.path().read_link().ok());
            targets.filter(|it| it.starts_with(folder.path())).count()
        };
        let vfs = ScratchVfs::open_in(folder.path()).unwrap();
        let [first, second] = ["first", "second"].map(|it| folder.path().join(it));
        let create = OpenMode::CreateNew { mode: FILE_MODE };
        vfs.open(&first, create)
            .unwrap()
            .write_at(0, b"secret")
            .unwrap();
        assert!(vfs.open(&first, create).is_err());
        vfs.rename(&first, &second).unwrap();
        assert_eq!(vfs.list(folder.path()).unwrap(), ["second"]);
        assert_eq!(
            (folder.path().read_dir().unwrap().count(), descriptors()),
            (0, 1)
        );

        let map = vfs.open(&second, OpenMode::Read).unwrap().map().unwrap();
        assert_eq!(descriptors(), 0);
        let (mut file, mut buffer) = (vfs.open(&second, OpenMode::ReadWrite).unwrap(), [0; 8]);
        assert_eq!(file.read_at(3, &mut buffer).unwrap(), 3);
        assert!(buffer.starts_with(b"ret") && file.write_at(0, b"x").is_err());
        vfs.remove(&second).unwrap();
        assert!(!vfs.exists(&second).unwrap() && map.bytes() == "secret");
    }
}
