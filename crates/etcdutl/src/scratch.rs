//! A private directory for plaintext data, which goes away on Ctrl-C too.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use kvorum_cli::{CommandError, process};
use kvorum_storage::vfs::DIRECTORY_MODE;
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

    /// Creates the directory beside `output`, which is to become a regular file. Returns that with its directory.
    pub(crate) fn beside(output: &Path) -> Result<(Self, std::path::PathBuf), CommandError> {
        let is_other = output.as_os_str() == "-" || (output.exists() && !output.is_file());
        let path = Path::new(".").join(output);
        match path
            .parent()
            .filter(|_| !is_other && output.file_name().is_some())
        {
            Some(folder) => Ok((Self::create(folder)?, path)),
            None => Err(CommandError::bad_arguments(
                "--output must name a regular file",
            )),
        }
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }
}
