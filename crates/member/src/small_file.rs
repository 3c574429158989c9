//! Small files that are read whole and replaced atomically, and the directories that they are in.

use std::io;
use std::path::Path;

use kvorum_storage::vfs::{DIRECTORY_MODE, FILE_MODE, OpenMode, Vfs, VfsFile as _};

/// Returns `None` if there is no such file.
pub(crate) fn read(vfs: &impl Vfs, path: &Path) -> io::Result<Option<Vec<u8>>> {
    let file = match vfs.open(path, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let mut bytes = vec![0; file.length()? as usize];
    file.read_at(0, &mut bytes)?;
    Ok(Some(bytes))
}

/// Durably replaces the file `name` in `directory`, by way of the file `temporary`.
pub(crate) fn replace(
    vfs: &impl Vfs,
    directory: &Path,
    (name, temporary): (&str, &str),
    bytes: &[u8],
) -> io::Result<()> {
    let temporary = directory.join(temporary);
    // An interrupted call may have left the temporary file, and creating it anew would then fail.
    remove_if_present(vfs, &temporary)?;
    let mut file = vfs.open(&temporary, OpenMode::CreateNew { mode: FILE_MODE })?;
    file.write_through(0, bytes)?;
    vfs.rename(&temporary, &directory.join(name))?;
    vfs.sync_directory(directory)
}

pub(crate) fn remove_if_present(vfs: &impl Vfs, path: &Path) -> io::Result<()> {
    match vfs.remove(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Durably creates a directory and its parents, unless they exist.
pub(crate) fn create_directory(vfs: &impl Vfs, path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|it| *it != Path::new(""));
    if !vfs.exists(path)? {
        parent.map_or(Ok(()), |it| create_directory(vfs, it))?;
        vfs.create_directory(path, DIRECTORY_MODE)?;
    }
    // Also if it exists: a killed process may not have synced it.
    vfs.sync_directory(parent.unwrap_or(Path::new(".")))
}

/// Durably creates the empty file `name` in `directory`, unless it exists.
pub(crate) fn create_empty(vfs: &impl Vfs, directory: &Path, name: &str) -> io::Result<()> {
    let path = directory.join(name);
    if !vfs.exists(&path)? {
        vfs.open(&path, OpenMode::CreateNew { mode: FILE_MODE })?;
    }
    vfs.sync_directory(directory)
}
