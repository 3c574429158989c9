//! Tells what a path or URL in `--from` is.

use std::path::{Path, PathBuf};

use kvorum_cli::{CommandError, input};

use crate::files;

pub(super) enum Source {
    /// A snapshot, or a copy of etcd's `member/snap/db`.
    Database(PathBuf),
    /// The folder `member` of a data directory.
    Member(PathBuf),
    Backup,
}

impl Source {
    pub(super) fn find(source: &[u8]) -> Result<Self, CommandError> {
        let path = input::bytes_to_path(source.strip_prefix(b"file://").unwrap_or(source));
        let is_member = |path: &Path| {
            ["wal", "snap", "state"]
                .iter()
                .any(|it| path.join(it).is_dir())
        };
        if let Some(member) = [path.join("member"), path.to_owned()]
            .into_iter()
            .find(|it| is_member(it))
        {
            return Ok(Self::Member(member));
        }
        if path.is_file() {
            return Ok(Self::Database(path.to_owned()));
        }
        if !source.windows(3).any(|it| it == b"://") {
            files::require_exists(path)?;
            // A data directory is private to its user, and must not be mistaken for an empty backup by another.
            std::fs::read_dir(path).map_err(|error| files::io_error("open", path, &error))?;
        }
        Ok(Self::Backup)
    }
}
