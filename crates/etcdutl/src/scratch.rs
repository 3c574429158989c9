//! Disk space for plaintext, of which a killed process leaves nothing behind.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, process};
use kvorum_member::apply::Apply;
use kvorum_storage::checkpoint::CheckpointDir;
use kvorum_storage::vfs::{BufferedFileWriter, DIRECTORY_MODE, OsVfs, ScratchVfs, Vfs as _};
use rustix::fs::{AtFlags, CWD, linkat};
use tempfile::TempDir;

use crate::files::io_error;

/// Takes the values of a state that is being read.
pub(crate) type Scratch = CheckpointDir<ScratchVfs>;

/// Uses `$TMPDIR`.
pub(crate) fn temporary_scratch() -> Result<Scratch, CommandError> {
    scratch_in(&std::env::temp_dir())
}

fn scratch_in(folder: &Path) -> Result<Scratch, CommandError> {
    std::fs::metadata(folder).map_err(|error| io_error("open", folder, &error))?;
    Scratch::scratch(folder).map_err(|error| io_error("create a file in", folder, &error))
}

/// A snapshot file, which gets its name only once it is complete.
pub(crate) struct SnapshotOutput<'a> {
    path: &'a Path,
    folder: PathBuf,
    /// On the same disk.
    pub(crate) scratch: Scratch,
}

impl<'a> SnapshotOutput<'a> {
    pub(crate) fn open(path: &'a Path) -> Result<Self, CommandError> {
        let is_other = path.as_os_str() == "-" || (path.exists() && !path.is_file());
        if is_other || path.file_name().is_none() {
            return refuse("--output must name a regular file");
        }
        let mut folder = Path::new(".").join(path);
        folder.pop();
        let scratch = scratch_in(&folder)?;
        Ok(Self {
            path,
            folder,
            scratch,
        })
    }

    pub(crate) fn save(&self, state: &Apply) -> Result<(), CommandError> {
        let written = self.write(state);
        written.map_err(|error| io_error("write", self.path, &error))
    }

    fn write(&self, state: &Apply) -> io::Result<()> {
        let (vfs, path) = (OsVfs::default(), Path::new(".").join(self.path));
        let Some((file, link)) = create_linkable_file(&self.folder) else {
            let staging = self.create_staging_directory()?;
            return kvorum_snapshot::save(&vfs, state, &staging.path().join("snapshot"), &path);
        };
        let mut output = BufferedFileWriter::new(vfs.adopt(file.try_clone()?));
        kvorum_snapshot::write(state, &mut output)?;
        output.finish()?;
        let link_to = |name: &Path| linkat(CWD, &link, CWD, name, AtFlags::SYMLINK_FOLLOW);
        // Only a rename replaces an existing file.
        if link_to(&path).is_err() {
            let staging = self.create_staging_directory()?;
            let finished = staging.path().join("snapshot");
            link_to(&finished)?;
            vfs.rename(&finished, &path)?;
        }
        vfs.sync_directory(&self.folder)
    }

    /// It goes away on Ctrl-C too.
    fn create_staging_directory(&self) -> io::Result<TempDir> {
        let directory = tempfile::Builder::new()
            .prefix("kvorum-scratch-")
            .permissions(Permissions::from_mode(DIRECTORY_MODE))
            .tempdir_in(&self.folder)?;
        process::remove_when_interrupted(directory.path())?;
        Ok(directory)
    }
}

/// Creates a file without a name, and returns the path through which it can get one. NFS has no such files.
#[cfg(target_os = "linux")]
fn create_linkable_file(folder: &Path) -> Option<(File, PathBuf)> {
    use rustix::fs::{Mode, OFlags, open};
    use std::os::fd::AsRawFd as _;

    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    let file = open(folder, flags, Mode::RUSR | Mode::WUSR).ok()?;
    let link = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
    link.exists().then(|| (file.into(), link))
}

#[cfg(not(target_os = "linux"))]
fn create_linkable_file(_: &Path) -> Option<(File, PathBuf)> {
    None
}
