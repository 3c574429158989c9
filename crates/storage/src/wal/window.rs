//! Reads a WAL file in small parts. A whole file of etcd would take half the memory of a small container.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::error::{WalDamage, WalError};
use super::frame::{self, LENGTH_BYTES};
use crate::vfs::{OpenMode, SECTOR_BYTES, Vfs, VfsFile};

const READ_BYTES: usize = 1 << 20;
/// The size of [`FileWindow::chunk_at`]. Each chunk may cost a sync.
const CHUNK_BYTES: usize = 4 << 20;

/// A file, and the part of it that was read last.
pub(super) struct FileWindow<F> {
    file: F,
    path: PathBuf,
    length: usize,
    /// The offset of `buffer` in the file, at a sector boundary.
    start: usize,
    buffer: Vec<u8>,
    mapped: Option<Bytes>,
}

impl<F: VfsFile> FileWindow<F> {
    pub(super) fn open(vfs: &impl Vfs<File = F>, path: &Path) -> Result<Self, WalError> {
        let open = || {
            let file = vfs.open(path, OpenMode::Read)?;
            Ok(Self {
                length: usize::try_from(file.length()?).map_err(io::Error::other)?,
                file,
                path: path.to_owned(),
                start: 0,
                buffer: Vec::new(),
                mapped: None,
            })
        };
        open().map_err(|source| read_error(path, source))
    }

    /// The bytes from `offset` on: at least `needed`, unless the file ends before.
    pub(super) fn bytes_at(&mut self, offset: usize, needed: usize) -> Result<&[u8], WalError> {
        let end = offset.saturating_add(needed).min(self.length);
        if offset < self.start || end > self.start + self.buffer.len() {
            self.move_to(offset / SECTOR_BYTES * SECTOR_BYTES, end)
                .map_err(|source| read_error(&self.path, source))?;
        }
        Ok(self.buffer.get(offset - self.start..).unwrap_or_default())
    }

    /// The bytes from `offset` on, with all that the file has of the frame there.
    pub(super) fn frame_at(&mut self, offset: usize) -> Result<&[u8], WalError> {
        let needed = frame::frame_len_at_start(self.bytes_at(offset, LENGTH_BYTES)?);
        self.bytes_at(offset, needed)
    }

    /// The next bytes from `offset` up to `end`; none if the file ends there.
    pub(super) fn chunk_at(&mut self, offset: usize, end: usize) -> Result<&[u8], WalError> {
        let needed = CHUNK_BYTES.min(end - offset);
        let bytes = self.bytes_at(offset, needed)?;
        Ok(&bytes[..needed.min(bytes.len())])
    }

    pub(super) fn is_zero_from(&mut self, mut offset: usize) -> Result<bool, WalError> {
        loop {
            match self.bytes_at(offset, 1)? {
                [] => return Ok(true),
                bytes if bytes.iter().any(|byte| *byte != 0) => return Ok(false),
                bytes => offset += bytes.len(),
            }
        }
    }

    /// Maps the file. Only verified records may be read from it: the rest can still change, or be cut off.
    pub(super) fn mapped(&mut self) -> Result<Bytes, WalError> {
        if self.mapped.is_none() {
            let mapped = self.file.map();
            let mapped = mapped.map_err(|source| read_error(&self.path, source))?;
            self.mapped = Some(mapped.into_sequential_bytes());
        }
        Ok(self.mapped.clone().unwrap_or_default())
    }

    pub(super) fn damaged_at(&self, offset: usize, damage: WalDamage) -> WalError {
        WalError::Damaged {
            file: self.path.clone(),
            offset: offset as u64,
            damage,
        }
    }

    /// Keeps the bytes that it has: a running member may have completed a record that was torn in them.
    fn move_to(&mut self, start: usize, end: usize) -> io::Result<()> {
        let passed = start.checked_sub(self.start).unwrap_or(usize::MAX);
        self.buffer.drain(..passed.min(self.buffer.len()));
        self.start = start;
        let kept = self.buffer.len();
        let wanted = end.max(start + READ_BYTES).min(self.length) - start;
        // The size may come from a damaged length field, so a failed allocation is an error and not an abort.
        self.buffer.try_reserve_exact(wanted - kept)?;
        self.buffer.resize(wanted, 0);
        let read = self
            .file
            .read_at((start + kept) as u64, &mut self.buffer[kept..])?;
        if kept + read < wanted {
            // A running member has truncated the file.
            self.buffer.truncate(kept + read);
            self.length = start + kept + read;
        }
        Ok(())
    }
}

fn read_error(path: &Path, source: io::Error) -> WalError {
    WalError::from_io(path, "reading the WAL", source)
}
