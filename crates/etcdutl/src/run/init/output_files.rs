//! Collects the files of one run, so that every check precedes the first write.

use std::fs::{File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use kvorum_cli::CommandError;
use tempfile::NamedTempFile;

use crate::files::{create_directories, io_error};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileKind {
    /// Only its owner can read it, and it never replaces a file.
    Key,
    /// Replaces an earlier version.
    Public,
    /// Settings that may have credentials. Only their owner can read them, unless an earlier version had another mode.
    Private,
}

#[derive(Default)]
pub(crate) struct OutputFiles(Vec<(PathBuf, FileKind, Vec<u8>)>);

impl OutputFiles {
    pub(crate) fn add(&mut self, path: PathBuf, kind: FileKind, content: impl Into<Vec<u8>>) {
        self.0.push((path, kind, content.into()));
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = &Path> {
        self.0.iter().map(|(path, ..)| path.as_path())
    }

    /// Writes the files in order. Each appears at once, because a running member may be reading it.
    pub(crate) fn write(&self) -> Result<(), CommandError> {
        for (path, kind, content) in &self.0 {
            write_file(path, *kind, content).map_err(|error| io_error("write", path, &error))?;
        }
        Ok(())
    }
}

fn write_file(path: &Path, kind: FileKind, content: &[u8]) -> io::Result<()> {
    let directory = path.parent().unwrap_or(Path::new("."));
    create_directories(directory)?;
    let mut file = NamedTempFile::new_in(directory)?;
    file.write_all(content)?;
    file.as_file().sync_all()?;
    match kind {
        FileKind::Key => file.persist_noclobber(path)?,
        FileKind::Private => {
            if let Ok(earlier) = path.metadata() {
                file.as_file().set_permissions(earlier.permissions())?;
            }
            file.persist(path)?
        }
        FileKind::Public => {
            file.as_file()
                .set_permissions(Permissions::from_mode(0o644))?;
            file.persist(path)?
        }
    };
    File::open(directory)?.sync_all()
}
