//! Receives a native snapshot stream.

use bytes::{Buf as _, Bytes, BytesMut};
use kvorum_proto::ids::LogIndex;
use kvorum_storage::checkpoint::{CheckpointFileError, ListedSegment, Manifest};
use kvorum_storage::segment::{Segment, SegmentId};
use kvorum_storage::vfs::Vfs;

use super::super::executor::StateJobExecutor;
use super::super::open::{CheckpointDecodeError, decode_checkpoint};
use super::super::receive::{
    ReceiveError, SEGMENT_IDS_PER_INDEX, first_snapshot_segment_id, is_snapshot_needed,
    snapshot_segment_ids,
};
use super::{
    CHUNK_BYTES_MAX, CHUNK_HEADER_BYTES, ChunkKind, FORM, HEADER_BYTES, MAGIC, MANIFEST_BYTES_MAX,
    SnapshotStreamError, extend_checksum,
};
use crate::apply::{Apply, LocalIdentity};
use crate::disk_space;

/// Size of each direct write; a segment is synced once, at its end. With buffered writes, syncing a 64 MiB
/// segment stalled the WAL for 33 ms, and syncing after each MiB tripled the total time.
const WRITE_BYTES: usize = 1 << 20;

/// Writes the segments of an incoming snapshot stream to disk. Only one may be active per directory.
///
/// After an error or a broken stream, call [`SnapshotStreamDecoder::abort`] to remove the files. After a crash, the
/// next startup removes them.
#[derive(Debug)]
pub struct SnapshotStreamDecoder<V: Vfs> {
    executor: StateJobExecutor<V>,
    expected_index: LogIndex,
    /// Received bytes that do not form a whole chunk yet.
    buffer: BytesMut,
    /// Running checksum of the snapshot stream.
    checksum: u32,
    has_begun: bool,
    has_ended: bool,
    segments: Vec<Segment>,
    /// The segment being received, created on the first write.
    file: Option<V::File>,
    /// Bytes written to the current segment file.
    offset: u64,
    /// The bytes written to all segments so far.
    stored_bytes: u64,
    /// Received bytes buffered for the next write to the segment file.
    unwritten: BytesMut,
    manifest: BytesMut,
}

impl<V: Vfs> SnapshotStreamDecoder<V> {
    /// Starts receiving a snapshot announced at `expected_index`, removing leftovers of earlier attempts.
    /// Returns `None` if the current checkpoint is at least as new.
    ///
    /// # Errors
    ///
    /// [`ReceiveError::State`]; the process must stop.
    pub fn begin(
        executor: &StateJobExecutor<V>,
        expected_index: LogIndex,
    ) -> Result<Option<Self>, ReceiveError> {
        if !is_snapshot_needed(executor, expected_index)? {
            return Ok(None);
        }
        let decoder = SnapshotStreamDecoder {
            executor: executor.clone(),
            expected_index,
            buffer: BytesMut::new(),
            checksum: 0,
            has_begun: false,
            has_ended: false,
            segments: Vec::new(),
            file: None,
            offset: 0,
            stored_bytes: 0,
            unwritten: BytesMut::new(),
            manifest: BytesMut::new(),
        };
        decoder.remove_segment_files()?;
        Ok(Some(decoder))
    }

    /// Consumes the next bytes of the snapshot stream, which may be split anywhere.
    ///
    /// # Errors
    ///
    /// After [`ReceiveError::State`] the process must stop. After any other error, abort the transfer.
    pub fn push_bytes(&mut self, bytes: &[u8]) -> Result<(), ReceiveError> {
        self.buffer.extend_from_slice(bytes);
        if !self.has_begun {
            if self.buffer.len() < HEADER_BYTES {
                return Ok(());
            }
            let head = self.buffer.split_to(HEADER_BYTES);
            self.parse_header(&head)?;
        }
        while let Some((kind, chunk)) = self.next_chunk()? {
            self.store_segment_or_manifest_chunk(kind, chunk)?;
        }
        Ok(())
    }

    /// Returns the received state, which must then be passed to `persist_snapshot`.
    ///
    /// # Errors
    ///
    /// As for [`SnapshotStreamDecoder::push_bytes`]. The files are removed unless the error is fatal.
    pub fn finish(mut self, local: LocalIdentity) -> Result<Apply, ReceiveError> {
        let finished = self.verify_manifest_and_restore_state(local);
        if matches!(&finished, Err(error) if !error.is_fatal_disk_error()) {
            self.abort()?;
        }
        finished
    }

    /// Abandons the snapshot and deletes the segment files received so far.
    ///
    /// # Errors
    ///
    /// [`ReceiveError::State`]; the process must stop.
    pub fn abort(self) -> Result<(), ReceiveError> {
        Ok(self.remove_segment_files()?)
    }

    fn remove_segment_files(&self) -> Result<(), CheckpointFileError> {
        let directory = self.executor.directory();
        directory.remove_segments(snapshot_segment_ids(self.expected_index))
    }

    fn parse_header(&mut self, header: &[u8]) -> Result<(), SnapshotStreamError> {
        let (magic, mut version) = header.split_at(MAGIC.len());
        let version = version.get_u32_le();
        if magic != MAGIC {
            return Err(SnapshotStreamError::Magic);
        }
        if version > FORM {
            return Err(SnapshotStreamError::UnsupportedVersion { found: version });
        }
        self.checksum = crc32c::crc32c(header);
        self.has_begun = true;
        Ok(())
    }

    fn next_chunk(&mut self) -> Result<Option<(ChunkKind, Bytes)>, SnapshotStreamError> {
        if self.has_ended && !self.buffer.is_empty() {
            return Err(SnapshotStreamError::TrailingBytes);
        }
        let Some(mut head) = self.buffer.get(..CHUNK_HEADER_BYTES) else {
            return Ok(None);
        };
        let (byte, length, expected) = (head.get_u8(), head.get_u32_le(), head.get_u32_le());
        let (length, limit) = (length as usize, CHUNK_BYTES_MAX);
        // The length is checked before its bytes are awaited, or a damaged one could make the buffer grow without
        // limit.
        if length > limit {
            return Err(SnapshotStreamError::Length { length, limit });
        }
        if self.buffer.len() < CHUNK_HEADER_BYTES + length {
            return Ok(None);
        }
        self.buffer.advance(CHUNK_HEADER_BYTES);
        let bytes = self.buffer.split_to(length).freeze();
        let actual = extend_checksum(self.checksum, byte, &bytes);
        if actual != expected {
            return Err(SnapshotStreamError::Checksum { expected, actual });
        }
        self.checksum = actual;
        let kind = ChunkKind::from_byte(byte).ok_or(SnapshotStreamError::Kind(byte))?;
        Ok(Some((kind, bytes)))
    }

    fn store_segment_or_manifest_chunk(
        &mut self,
        kind: ChunkKind,
        bytes: Bytes,
    ) -> Result<(), ReceiveError> {
        match kind {
            // The manifest comes last, and never within a segment.
            ChunkKind::Segment | ChunkKind::SegmentEnd if !self.manifest.is_empty() => {
                Err(SnapshotStreamError::Kind(kind as u8).into())
            }
            ChunkKind::Segment => self.append_to_segment(&bytes),
            ChunkKind::SegmentEnd => {
                self.append_to_segment(&bytes)?;
                self.finish_segment_file()
            }
            ChunkKind::Manifest | ChunkKind::ManifestEnd if self.is_in_segment() => {
                Err(SnapshotStreamError::Kind(kind as u8).into())
            }
            ChunkKind::Manifest | ChunkKind::ManifestEnd => {
                let (length, limit) = (self.manifest.len() + bytes.len(), MANIFEST_BYTES_MAX);
                if length > limit {
                    return Err(SnapshotStreamError::Length { length, limit }.into());
                }
                self.manifest.extend_from_slice(&bytes);
                self.has_ended = kind == ChunkKind::ManifestEnd;
                Ok(())
            }
        }
    }

    fn current_segment_id(&self) -> Result<SegmentId, SnapshotStreamError> {
        let count = self.segments.len();
        // One more segment would get an ID that belongs to a snapshot at the next index.
        if count as u64 >= SEGMENT_IDS_PER_INDEX {
            let limit = SEGMENT_IDS_PER_INDEX as usize;
            return Err(SnapshotStreamError::Length {
                length: count,
                limit,
            });
        }
        Ok(SegmentId(
            first_snapshot_segment_id(self.expected_index.0).0 + count as u64,
        ))
    }

    /// Whether a segment is partly received.
    fn is_in_segment(&self) -> bool {
        self.offset > 0 || !self.unwritten.is_empty()
    }

    fn append_to_segment(&mut self, bytes: &[u8]) -> Result<(), ReceiveError> {
        self.unwritten.extend_from_slice(bytes);
        while self.unwritten.len() >= WRITE_BYTES {
            self.write_buffered_bytes(WRITE_BYTES)?;
        }
        Ok(())
    }

    fn write_buffered_bytes(&mut self, length: usize) -> Result<(), ReceiveError> {
        let id = self.current_segment_id()?;
        let directory = self.executor.directory();
        // The stream does not announce its size, so the free space is checked before each write.
        disk_space::check_space_for_snapshot(
            directory.disk_space()?,
            self.stored_bytes,
            length as u64,
        )?;
        let mut file = match self.file.take() {
            Some(file) => file,
            None => directory
                .create_segment(id)
                .map_err(SnapshotStreamError::Write)?,
        };
        let bytes = self.unwritten.split_to(length);
        let written = directory.write_segment_chunk_uncached(id, &mut file, self.offset, &bytes);
        written.map_err(SnapshotStreamError::Write)?;
        self.offset += bytes.len() as u64;
        self.stored_bytes += bytes.len() as u64;
        self.file = Some(file);
        Ok(())
    }

    fn finish_segment_file(&mut self) -> Result<(), ReceiveError> {
        if !self.is_in_segment() {
            return Err(SnapshotStreamError::Kind(ChunkKind::SegmentEnd as u8).into());
        }
        if !self.unwritten.is_empty() {
            self.write_buffered_bytes(self.unwritten.len())?;
        }
        let number = self.segments.len() as u64;
        let id = self.current_segment_id()?;
        self.file = None;
        self.offset = 0;
        match self.executor.directory().sync_and_open_segment(id) {
            Ok(segment) => self.segments.push(segment),
            // The bytes have come from the peer, so the fault lies with the snapshot, and this member need not stop.
            Err(CheckpointFileError::Segment { damage, .. }) => {
                return Err(SnapshotStreamError::Segment { number, damage }.into());
            }
            // A full disk is not fatal here: the partial segment will be deleted, so its content does not
            // matter.
            Err(error) if error.is_disk_full() => {
                return Err(SnapshotStreamError::Write(error).into());
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    fn verify_manifest_and_restore_state(
        &mut self,
        local: LocalIdentity,
    ) -> Result<Apply, ReceiveError> {
        if !self.has_ended {
            return Err(SnapshotStreamError::Truncated.into());
        }
        let manifest = Manifest::decode(&self.manifest.split().freeze());
        let mut manifest = manifest
            .map_err(|(offset, damage)| SnapshotStreamError::Manifest { offset, damage })?;
        let (found, named) = (manifest.index, self.expected_index);
        if found != named {
            return Err(ReceiveError::IndexMismatch { found, named });
        }
        let count = self.segments.len() as u64;
        let first = first_snapshot_segment_id(named.0);
        let counted = manifest.next_segment.0.wrapping_sub(first.0);
        // The receiver numbers and lists the segments itself. The sender's manifest only says how many there are.
        if counted != count || !manifest.segments.is_empty() {
            return Err(SnapshotStreamError::Count {
                found: count,
                counted,
            }
            .into());
        }
        let segments = std::mem::take(&mut self.segments);
        manifest.segments = segments.iter().map(ListedSegment::from_segment).collect();
        let loaded = decode_checkpoint(manifest, segments).map_err(|error| match error {
            CheckpointDecodeError::Body(error) => SnapshotStreamError::Body(error),
            CheckpointDecodeError::Store(error) => SnapshotStreamError::History(error),
        })?;
        let state = loaded.into_state(local);
        // The manifest's body has its own copy of the index, and the state takes that one.
        let found = state.applied_index();
        if found != named {
            return Err(ReceiveError::IndexMismatch { found, named });
        }
        self.executor.directory().sync_directory()?;
        Ok(state)
    }
}
