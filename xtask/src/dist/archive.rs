//! Writes reproducible tar archives.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use chrono::{DateTime, Utc};
use flate2::Compression;
use flate2::write::GzEncoder;
use tar::{Builder, EntryType, Header};

#[derive(Clone)]
pub(super) struct Entry {
    path: PathBuf,
    mode: u32,
    content: Content,
}

#[derive(Clone)]
enum Content {
    File(PathBuf),
    Bytes(Vec<u8>),
    Symlink(PathBuf),
    Directory,
}

impl Entry {
    pub(super) fn file(path: impl Into<PathBuf>, source: impl Into<PathBuf>, mode: u32) -> Self {
        Self::new(path.into(), mode, Content::File(source.into()))
    }

    pub(super) fn bytes(path: impl Into<PathBuf>, bytes: impl Into<Vec<u8>>) -> Self {
        Self::new(path.into(), 0o644, Content::Bytes(bytes.into()))
    }

    pub(super) fn symlink(path: impl Into<PathBuf>, target: &str) -> Self {
        Self::new(path.into(), 0o777, Content::Symlink(target.into()))
    }

    pub(super) fn directory(path: impl Into<PathBuf>, mode: u32) -> Self {
        Self::new(path.into(), mode, Content::Directory)
    }

    fn new(path: PathBuf, mode: u32, content: Content) -> Self {
        Self {
            path,
            mode,
            content,
        }
    }
}

pub(super) fn write_tar_gz(
    path: &Path,
    entries: Vec<Entry>,
    mtime: DateTime<Utc>,
    level: Compression,
) -> Result<()> {
    write_tar(GzEncoder::new(File::create(path)?, level), entries, mtime)?.finish()?;
    Ok(())
}

/// Writes `entries` and their parent directories, sorted by path and owned by root.
pub(super) fn write_tar<W: Write>(
    writer: W,
    entries: Vec<Entry>,
    mtime: DateTime<Utc>,
) -> Result<W> {
    let mut sorted = BTreeMap::new();
    for entry in entries {
        for parent in entry.path.ancestors().skip(1) {
            sorted
                .entry(parent.to_owned())
                .or_insert_with(|| Entry::directory(parent, 0o755));
        }
        sorted.insert(entry.path.clone(), entry);
    }
    sorted.remove(Path::new(""));
    let mut archive = Builder::new(writer);
    for (path, entry) in sorted {
        let mut header = Header::new_gnu();
        let (kind, bytes) = match entry.content {
            Content::File(source) => {
                let bytes = fs::read(&source)
                    .with_context(|| format!("cannot read {}", source.display()))?;
                (EntryType::Regular, bytes)
            }
            Content::Bytes(bytes) => (EntryType::Regular, bytes),
            Content::Symlink(target) => {
                header.set_link_name(target)?;
                (EntryType::Symlink, Vec::new())
            }
            Content::Directory => (EntryType::Directory, Vec::new()),
        };
        header.set_entry_type(kind);
        header.set_size(bytes.len() as u64);
        header.set_mode(entry.mode);
        header.set_mtime(mtime.timestamp().try_into()?);
        header.set_uid(0);
        header.set_gid(0);
        archive.append_data(&mut header, path, bytes.as_slice())?;
    }
    Ok(archive.into_inner()?)
}
