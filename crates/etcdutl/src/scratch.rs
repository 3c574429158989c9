//! A private directory for plaintext data, which goes away on Ctrl-C too.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, process};
use kvorum_member::apply::Apply;
use kvorum_storage::vfs::{DIRECTORY_MODE, OsVfs};
use tempfile::TempDir;

use crate::files::io_error;

/// A process has at most one at a time.
pub(crate) struct ScratchDirectory(TempDir);

impl ScratchDirectory {
    pub(crate) fn create(parent: &Path) -> Result<Self, CommandError> {
        std::fs::metadata(parent).map_err(|error| io_error("open", parent, &error))?;
        let create = || {
            let directory = tempfile::Builder::new()
                .prefix("kvorum-scratch-")
                .permissions(Permissions::from_mode(DIRECTORY_MODE))
                .tempdir_in(parent)?;
            process::remove_when_interrupted(directory.path())?;
            Ok(Self(directory))
        };
        create().map_err(|error| io_error("create a scratch directory in", parent, &error))
    }

    /// Creates the directory beside `output`, which is to become a regular file.
    pub(crate) fn beside(output: &Path) -> Result<Self, CommandError> {
        let is_other = output.as_os_str() == "-" || (output.exists() && !output.is_file());
        let path = Path::new(".").join(output);
        match path
            .parent()
            .filter(|_| !is_other && output.file_name().is_some())
        {
            Some(folder) => Self::create(folder),
            None => refuse("--output must name a regular file"),
        }
    }

    /// Writes a snapshot of `state`, and renames it to the `output` that this directory is [beside](Self::beside).
    pub(crate) fn save_snapshot(&self, state: &Apply, output: &Path) -> Result<(), CommandError> {
        let (unfinished, path) = (self.path().join("snapshot"), Path::new(".").join(output));
        kvorum_snapshot::save(&OsVfs::default(), state, &unfinished, &path)
            .map_err(|error| io_error("write", output, &error))
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }
}
