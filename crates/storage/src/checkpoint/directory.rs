//! File operations on manifests and segments.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::error::CREATING;
use super::{
    CheckpointFileError, ListedSegment, MANIFEST_NAME, Manifest, NEXT_MANIFEST_NAME,
    NEXT_RECEIVED_MANIFEST_NAME, RECEIVED_MANIFEST_NAME, RECEIVING_NAME,
};
use crate::segment::{Segment, SegmentDamage, SegmentId};
use crate::vfs::{DiskSpace, FILE_MODE, OpenMode, ScratchVfs, Vfs, VfsFile as _, read_whole_file};

/// Maximum size of one write call.
const WRITE_BYTES: usize = 1 << 20;

/// File name of the hashes that save a compaction from reading the segments.
const HASHES_NAME: &str = "hashes";

/// The directory that holds the manifest and the segments.
#[derive(Clone, Debug)]
pub struct CheckpointDir<V> {
    vfs: V,
    path: PathBuf,
}

impl CheckpointDir<ScratchVfs> {
    /// An empty directory on the disk of `folder`, of which nothing outlasts the process.
    ///
    /// # Errors
    ///
    /// No file can be created in `folder`.
    pub fn scratch(folder: &Path) -> io::Result<Self> {
        Ok(Self::new(ScratchVfs::open_in(folder)?, folder.to_owned()))
    }
}

impl<V: Vfs> CheckpointDir<V> {
    /// Creates a handle for the checkpoint directory, which must exist. Does no I/O.
    pub fn new(vfs: V, path: PathBuf) -> Self {
        CheckpointDir { vfs, path }
    }

    /// The directory's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The file system that the directory is on.
    pub fn vfs(&self) -> &V {
        &self.vfs
    }

    /// Returns the free and total space of the directory's file system.
    ///
    /// # Errors
    ///
    /// [`CheckpointFileError`] on an I/O error.
    pub fn disk_space(&self) -> Result<DiskSpace, CheckpointFileError> {
        let space = self.vfs.disk_space(&self.path);
        space.map_err(|error| disk_error(&self.path, "reading free disk space", error))
    }

    /// Reads the manifest, if there is one.
    ///
    /// # Errors
    ///
    /// [`CheckpointFileError`] on an I/O error or a corrupt manifest.
    pub fn load_manifest(&self) -> Result<Option<Manifest>, CheckpointFileError> {
        self.read_manifest_file(MANIFEST_NAME)
    }

    /// The manifest's path.
    #[must_use]
    pub fn manifest_path(&self) -> PathBuf {
        self.path.join(MANIFEST_NAME)
    }

    fn read_manifest_file(&self, name: &str) -> Result<Option<Manifest>, CheckpointFileError> {
        let name = self.path.join(name);
        let file = match self.vfs.open(&name, OpenMode::Read) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(disk_error(&name, "opening", error)),
        };
        // Manifests are read instead of mapped, because they are replaced while the member runs.
        let bytes = read_whole_file(&file).map_err(|error| disk_error(&name, "reading", error))?;
        match Manifest::decode(&bytes) {
            Ok(manifest) => Ok(Some(manifest)),
            Err((offset, damage)) => Err(CheckpointFileError::Manifest {
                file: name,
                offset,
                damage,
            }),
        }
    }

    /// Reads the manifest of a received snapshot, if there is one.
    ///
    /// # Errors
    ///
    /// As for [`CheckpointDir::load_manifest`].
    pub fn load_received_manifest(&self) -> Result<Option<Manifest>, CheckpointFileError> {
        self.read_manifest_file(RECEIVED_MANIFEST_NAME)
    }

    /// Writes a received snapshot's manifest next to the current one. Its segments must be durable.
    ///
    /// # Errors
    ///
    /// As for [`CheckpointDir::replace_manifest`].
    pub fn write_received_manifest(&self, manifest: &Manifest) -> Result<(), CheckpointFileError> {
        self.write_manifest(
            NEXT_RECEIVED_MANIFEST_NAME,
            RECEIVED_MANIFEST_NAME,
            manifest,
        )
    }

    /// Makes the received snapshot's manifest the current one.
    ///
    /// # Errors
    ///
    /// [`CheckpointFileError`] on an I/O error. Either manifest may then be in place.
    pub fn install_received_manifest(&self) -> Result<(), CheckpointFileError> {
        let received = self.path.join(RECEIVED_MANIFEST_NAME);
        self.vfs
            .rename(&received, &self.manifest_path())
            .map_err(|error| disk_error(&received, "renaming", error))?;
        self.sync_directory()
    }

    /// Removes the received snapshot's manifest, but not its segments.
    ///
    /// # Errors
    ///
    /// [`CheckpointFileError`] on an I/O error.
    pub fn remove_received_manifest(&self) -> Result<(), CheckpointFileError> {
        self.remove_file(&self.path.join(RECEIVED_MANIFEST_NAME))?;
        self.sync_directory()
    }

    /// Adds the file path to a segment's corruption error.
    #[must_use]
    pub fn damaged_segment_error(&self, damage: SegmentDamage) -> CheckpointFileError {
        let file = self.segment_path(damage.segment);
        CheckpointFileError::Segment { file, damage }
    }

    /// Opens a segment that the manifest lists.
    ///
    /// # Errors
    ///
    /// [`CheckpointFileError`] on an I/O error, or if the file does not match its manifest entry.
    pub fn open_segment(&self, listed: &ListedSegment) -> Result<Segment, CheckpointFileError> {
        let segment = self.map_segment(listed.id)?;
        // A sound segment with this ID may still be another file, for example from another copy of the directory.
        if ListedSegment::from_segment(&segment) == *listed {
            Ok(segment)
        } else {
            let file = self.segment_path(listed.id);
            Err(CheckpointFileError::SegmentMismatch { file })
        }
    }

    /// Removes leftovers from an earlier run: unlisted segments, temporary manifests and partly received
    /// snapshots. Returns their names. The manifest must be known to be the newest. The removals are not
    /// synced, because the next start repeats them.
    ///
    /// # Errors
    ///
    /// [`CheckpointFileError`] on an I/O error.
    pub fn remove_leftover_files(
        &self,
        listed: &[ListedSegment],
    ) -> Result<Vec<String>, CheckpointFileError> {
        let names = self.list_names()?;
        let listed: BTreeSet<SegmentId> = listed.iter().map(|file| file.id).collect();
        let mut removed = Vec::new();
        for name in names {
            let unlisted = SegmentId::from_file_name(&name).is_some_and(|id| !listed.contains(&id));
            let temporary = [
                NEXT_MANIFEST_NAME,
                RECEIVED_MANIFEST_NAME,
                NEXT_RECEIVED_MANIFEST_NAME,
                RECEIVING_NAME,
            ];
            // Without segments, IDs may start over.
            let is_stale = name == HASHES_NAME && listed.is_empty();
            if unlisted || is_stale || temporary.contains(&&*name) {
                self.remove_file(&self.path.join(&name))?;
                removed.push(name);
            }
        }
        Ok(removed)
    }

    /// Writes a chunk of a new segment, without syncing. Offset 0 creates the file, which must not exist.
    ///
    /// # Errors
    ///
    /// [`CheckpointFileError`] on an I/O error.
    pub fn write_segment_chunk(
        &self,
        id: SegmentId,
        offset: u64,
        bytes: &[u8],
    ) -> Result<(), CheckpointFileError> {
        let name = self.segment_path(id);
        let mode = match offset {
            0 => OpenMode::CreateNew { mode: FILE_MODE },
            _ => OpenMode::ReadWrite,
        };
        self.open_and_write(&name, mode, offset, bytes).map(drop)
    }

    /// Creates a segment file for [`CheckpointDir::write_segment_chunk_uncached`]. It must not exist.
    ///
    /// # Errors
    ///
    /// [`CheckpointFileError`] on an I/O error.
    pub fn create_segment(&self, id: SegmentId) -> Result<V::File, CheckpointFileError> {
        let name = self.segment_path(id);
        self.open(&name, OpenMode::CreateNew { mode: FILE_MODE })
    }

    /// Writes a chunk of a new segment, with direct I/O if possible. It is durable only after
    /// [`CheckpointDir::sync_and_open_segment`].
    ///
    /// # Errors
    ///
    /// [`CheckpointFileError`] on an I/O error.
    pub fn write_segment_chunk_uncached(
        &self,
        id: SegmentId,
        file: &mut V::File,
        offset: u64,
        bytes: &[u8],
    ) -> Result<(), CheckpointFileError> {
        let written = file.write_uncached(offset, bytes);
        written.map_err(|error| disk_error(&self.segment_path(id), "writing", error))
    }

    /// Syncs a completely written segment and opens it. Its directory entry is durable after
    /// [`CheckpointDir::sync_directory`].
    ///
    /// # Errors
    ///
    /// [`CheckpointFileError`] on an I/O error, or if the file reads back corrupt.
    pub fn sync_and_open_segment(&self, id: SegmentId) -> Result<Segment, CheckpointFileError> {
        self.sync_segment(id)?;
        self.map_segment(id)
    }

    /// Syncs the data written to a segment so far.
    ///
    /// # Errors
    ///
    /// [`CheckpointFileError`] on an I/O error.
    pub fn sync_segment(&self, id: SegmentId) -> Result<(), CheckpointFileError> {
        let name = self.segment_path(id);
        let mut file = self.open(&name, OpenMode::ReadWrite)?;
        file.sync()
            .map_err(|error| disk_error(&name, "syncing", error))
    }

    /// Lets the disk begin to write a segment from `offset` on. Makes nothing durable.
    ///
    /// # Errors
    ///
    /// [`CheckpointFileError`] if the file cannot be opened.
    pub fn start_writeback(&self, id: SegmentId, offset: u64) -> Result<(), CheckpointFileError> {
        let file = self.open(&self.segment_path(id), OpenMode::ReadWrite);
        file.map(|it| it.start_writeback(offset))
    }

    /// Makes the directory entries durable.
    ///
    /// # Errors
    ///
    /// [`CheckpointFileError`] on an I/O error.
    pub fn sync_directory(&self) -> Result<(), CheckpointFileError> {
        self.vfs
            .sync_directory(&self.path)
            .map_err(|error| disk_error(&self.path, "syncing", error))
    }

    /// Atomically replaces the manifest. Its segments and their directory entries must be durable.
    ///
    /// # Errors
    ///
    /// [`CheckpointFileError`] on an I/O error. Either manifest may then be in place.
    pub fn replace_manifest(&self, manifest: &Manifest) -> Result<(), CheckpointFileError> {
        self.write_manifest(NEXT_MANIFEST_NAME, MANIFEST_NAME, manifest)
    }

    /// Writes a manifest atomically through a temporary file. Each manifest needs its own temporary name,
    /// because a checkpoint and a received snapshot can be written concurrently.
    fn write_manifest(
        &self,
        temp_name: &str,
        name: &str,
        manifest: &Manifest,
    ) -> Result<(), CheckpointFileError> {
        let (temp_name, name) = (self.path.join(temp_name), self.path.join(name));
        let mut file = self.recreate(&temp_name, &manifest.encode())?;
        // The contents are durable before the name is, so a crash leaves the old manifest or the whole new one.
        file.sync()
            .map_err(|error| disk_error(&temp_name, "syncing", error))?;
        self.vfs
            .rename(&temp_name, &name)
            .map_err(|error| disk_error(&temp_name, "renaming", error))?;
        self.sync_directory()
    }

    fn recreate(&self, name: &Path, bytes: &[u8]) -> Result<V::File, CheckpointFileError> {
        let exists = self.vfs.exists(name);
        if exists.map_err(|error| disk_error(name, "checking for existence", error))? {
            // A crash or a failed attempt may have left the file, and it may be longer than the new contents.
            self.remove_file(name)?;
        }
        self.open_and_write(name, OpenMode::CreateNew { mode: FILE_MODE }, 0, bytes)
    }

    /// Reads the saved hashes. They only save time, so an unreadable file counts as empty.
    #[must_use]
    pub fn load_hashes(&self) -> Bytes {
        let file = self.vfs.open(&self.path.join(HASHES_NAME), OpenMode::Read);
        file.and_then(|it| read_whole_file(&it)).unwrap_or_default()
    }

    /// Replaces the saved hashes. A crash may leave any part of them.
    ///
    /// # Errors
    ///
    /// [`CheckpointFileError`] on an I/O error.
    pub fn save_hashes(
        &self,
        parts: impl Iterator<Item = Vec<u8>>,
    ) -> Result<(), CheckpointFileError> {
        let name = self.path.join(HASHES_NAME);
        let failed = |error| disk_error(&name, "writing", error);
        let (mut file, mut offset) = (self.recreate(&name, &[])?, 0);
        for part in parts {
            file.write_at(offset as u64, &part).map_err(failed)?;
            offset += part.len();
            // Otherwise the kernel would write the whole file at once, and stall the WAL.
            if offset % WRITE_BYTES < part.len() {
                file.sync().map_err(failed)?;
            }
        }
        Ok(())
    }

    /// Removes a segment that no durable manifest lists. Open ones stay readable.
    ///
    /// # Errors
    ///
    /// [`CheckpointFileError`] on an I/O error.
    pub fn remove_segment(&self, id: SegmentId) -> Result<(), CheckpointFileError> {
        self.remove_file(&self.segment_path(id))
    }

    /// Removes all segments with an ID in this range, even incomplete ones. No manifest may list them.
    ///
    /// # Errors
    ///
    /// [`CheckpointFileError`] on an I/O error.
    pub fn remove_segments(&self, ids: Range<SegmentId>) -> Result<(), CheckpointFileError> {
        let names = self.list_names()?;
        let found = names
            .iter()
            .filter_map(|name| SegmentId::from_file_name(name));
        for id in found.filter(|id| ids.contains(id)) {
            self.remove_segment(id)?;
        }
        Ok(())
    }

    fn map_segment(&self, id: SegmentId) -> Result<Segment, CheckpointFileError> {
        let name = self.segment_path(id);
        let file = self.open(&name, OpenMode::Read)?;
        let map = file
            .map()
            .map_err(|error| disk_error(&name, "mapping", error))?;
        Segment::open_mapped(id, map)
            .map_err(|damage| CheckpointFileError::Segment { file: name, damage })
    }

    fn open_and_write(
        &self,
        name: &Path,
        mode: OpenMode,
        offset: u64,
        bytes: &[u8],
    ) -> Result<V::File, CheckpointFileError> {
        let operation = match mode {
            OpenMode::CreateNew { .. } => CREATING,
            OpenMode::Read | OpenMode::ReadWrite => "opening",
        };
        let mut file = self
            .vfs
            .open(name, mode)
            .map_err(|error| disk_error(name, operation, error))?;
        for (number, chunk) in bytes.chunks(WRITE_BYTES).enumerate() {
            let at = offset + (number * WRITE_BYTES) as u64;
            file.write_at(at, chunk)
                .map_err(|error| disk_error(name, "writing", error))?;
        }
        Ok(file)
    }

    /// A missing directory counts as empty.
    fn list_names(&self) -> Result<Vec<String>, CheckpointFileError> {
        match self.vfs.list(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            listed => listed.map_err(|error| disk_error(&self.path, "listing", error)),
        }
    }

    fn remove_file(&self, name: &Path) -> Result<(), CheckpointFileError> {
        self.vfs
            .remove(name)
            .map_err(|error| disk_error(name, "removing", error))
    }

    fn segment_path(&self, id: SegmentId) -> PathBuf {
        self.path.join(id.file_name())
    }

    fn open(&self, name: &Path, mode: OpenMode) -> Result<V::File, CheckpointFileError> {
        let file = self.vfs.open(name, mode);
        file.map_err(|error| disk_error(name, "opening", error))
    }
}

fn disk_error(file: &Path, operation: &'static str, source: io::Error) -> CheckpointFileError {
    CheckpointFileError::Disk {
        file: file.to_owned(),
        operation,
        source,
    }
}
