//! Disk jobs for segments and manifests, and their executor.

use kvorum_mvcc::{SavedHashes, SegmentEncoder, StoreJob};
use kvorum_proto::ids::LogIndex;
use kvorum_storage::checkpoint::{CheckpointDir, CheckpointFileError, Manifest};
use kvorum_storage::segment::{HISTORY_SEGMENT_BYTES, Segment, SegmentChunk, SegmentId};
use kvorum_storage::vfs::Vfs;

use crate::history::{HistoryError, HistoryFiles, HistoryRecord, StartMarks};
use crate::start_marker::StartMarker;

/// Bytes of a segment to encode or write per step.
const STEP_BYTES: usize = 256 << 10;
/// Segments are synced incrementally, because one sync of tens of megabytes would stall WAL writes.
const UNSYNCED_BYTES_MAX: usize = 1 << 20;
/// The same where a sync is slow whatever its size. Apply can be no faster than these writes.
const UNSYNCED_BYTES_MAX_IF_SLOW: u64 = 2 * HISTORY_SEGMENT_BYTES;

/// A disk job. The jobs of a lane run in order, and a failure stops the process.
#[derive(Debug)]
pub enum StateJob {
    /// Write or remove segments.
    Store(StoreJob),
    /// A background segment merge.
    Merge(StoreJob),
    /// Save the store's block hashes.
    Hashes(SavedHashes),
    /// Replace the manifest.
    Manifest(Box<Manifest>),
    /// Replace the current checkpoint with the received snapshot.
    AdoptSnapshot,
    /// Save the member's history. Sharing a lane puts this before any checkpoint that covers the first request.
    History(HistoryRecord),
    /// Save the marks of the members' latest starts.
    StartMarks(StartMarks),
    /// Record that this member has been removed from its cluster.
    Removal,
}

/// The result of a finished segment or manifest job.
#[derive(Debug)]
pub enum StateJobDone {
    /// A segment and its directory entry are durable.
    Written {
        /// The segment's ID.
        id: SegmentId,
        /// The open segment; `None` if it turned out empty.
        segment: Option<Segment>,
    },
    /// The job finished deleting segment files.
    Removed,
    /// The hashes were saved, as far as possible.
    Hashes,
    /// The checkpoint manifest for this log index is durable.
    Manifest(LogIndex),
    /// The received snapshot is now the current checkpoint.
    Adopted,
    /// The marks or the removal were saved, as far as possible.
    Noted,
    /// The history job is done.
    History {
        /// False if the disk was full.
        is_saved: bool,
    },
}

/// The queue that a segment or manifest job runs on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateLane {
    /// The queue for disk jobs that a checkpoint may wait for.
    State,
    /// Background segment merges, and saving hashes.
    Merge,
}

impl StateJob {
    /// The queue (lane) for this disk job. Lanes run independently of each other.
    #[must_use]
    pub fn lane(&self) -> StateLane {
        match self {
            StateJob::Merge(_) | StateJob::Hashes(_) => StateLane::Merge,
            StateJob::Store(_)
            | StateJob::Manifest(_)
            | StateJob::AdoptSnapshot
            | StateJob::History(_)
            | StateJob::StartMarks(_)
            | StateJob::Removal => StateLane::State,
        }
    }
}

/// Callbacks that throttle a segment or manifest write and decide on retries. Both may block.
pub trait JobObserver {
    /// Called after each step of writing a segment; `bytes` is 0 if the step only read.
    fn on_bytes_written(&mut self, bytes: usize);
    /// Called when a file cannot be opened or written for lack of space or descriptors. Returning false fails the job.
    fn should_retry_write(&mut self, error: &CheckpointFileError) -> bool;
    /// Whether the syncs of this job take so long that it should make fewer.
    fn has_slow_syncs(&self) -> bool {
        false
    }
}

/// Throttles a disk job and never waits for disk space.
struct ThrottlingObserver<F>(F);

impl<F: FnMut(usize)> JobObserver for ThrottlingObserver<F> {
    fn on_bytes_written(&mut self, bytes: usize) {
        (self.0)(bytes);
    }

    fn should_retry_write(&mut self, _: &CheckpointFileError) -> bool {
        false
    }
}

/// Runs the segment and manifest jobs of one queue.
#[derive(Clone, Debug)]
pub struct StateJobExecutor<V> {
    directory: CheckpointDir<V>,
    history: Option<HistoryFiles<V>>,
    /// Whether no WAL is being written, so that one sync per segment delays nobody.
    pub(super) is_offline: bool,
}

impl<V: Vfs> StateJobExecutor<V> {
    /// Creates an executor for a state directory.
    pub fn new(directory: CheckpointDir<V>) -> Self {
        StateJobExecutor {
            directory,
            history: None,
            is_offline: false,
        }
    }

    /// Enables [`StateJob::History`], [`StateJob::StartMarks`] and [`StateJob::Removal`].
    #[must_use]
    pub fn with_history(mut self, files: HistoryFiles<V>) -> Self {
        self.history = Some(files);
        self
    }

    pub(super) fn directory(&self) -> &CheckpointDir<V> {
        &self.directory
    }

    /// Runs a job. `pace` is called with the bytes written by each step, and may block to throttle it.
    ///
    /// # Errors
    ///
    /// [`CheckpointFileError`]. Nothing is retried.
    pub fn run(
        &self,
        job: StateJob,
        pace: impl FnMut(usize),
    ) -> Result<StateJobDone, CheckpointFileError> {
        self.run_with_observer(job, &mut ThrottlingObserver(pace))
    }

    /// Runs a job, retrying steps that lack disk space or descriptors for as long as `observer` asks.
    ///
    /// # Errors
    ///
    /// [`CheckpointFileError`]. Other failures are not retried.
    pub fn run_with_observer(
        &self,
        job: StateJob,
        observer: &mut impl JobObserver,
    ) -> Result<StateJobDone, CheckpointFileError> {
        match job {
            StateJob::Store(job) | StateJob::Merge(job) => match job {
                StoreJob::Write(image) => self.write_segment(image, observer),
                StoreJob::Remove(ids) => {
                    for id in ids {
                        self.directory.remove_segment(id)?;
                    }
                    Ok(StateJobDone::Removed)
                }
            },
            StateJob::Hashes(hashes) => {
                let pace = |part: &Vec<u8>| observer.on_bytes_written(part.len());
                let parts = hashes.encode(None).inspect(pace);
                // They only save time, and waiting for space would hold up the merges that free it.
                if let Err(error) = self.directory.save_hashes(parts) {
                    tracing::info!(?error, "cannot save the hashes for compactions");
                }
                Ok(StateJobDone::Hashes)
            }
            StateJob::Manifest(manifest) => {
                retry_while_short(observer, || self.directory.replace_manifest(&manifest))?;
                Ok(StateJobDone::Manifest(manifest.index))
            }
            StateJob::AdoptSnapshot => {
                self.directory.install_received_manifest()?;
                Ok(StateJobDone::Adopted)
            }
            StateJob::History(record) => retry_while_short(observer, || self.save_history(&record)),
            StateJob::StartMarks(marks) => {
                // The peers have the marks too, and waiting for space would hold up the checkpoints that free it.
                if let Some(Err(error)) =
                    self.history.as_ref().map(|it| it.save_start_marks(&marks))
                {
                    tracing::info!(%error, "cannot save the marks of the members' starts");
                }
                Ok(StateJobDone::Noted)
            }
            StateJob::Removal => {
                let record = |files| StartMarker::Removed.create(files);
                // The member is stopping anyway, and its exit status has to say that it was removed.
                if let Some(Err(error)) = self.history.as_ref().map(record) {
                    tracing::warn!(%error, "cannot record that this member was removed; do not start it again");
                }
                Ok(StateJobDone::Noted)
            }
        }
    }

    fn save_history(&self, record: &HistoryRecord) -> Result<StateJobDone, CheckpointFileError> {
        let files = self.history.as_ref();
        let files = files.expect("the executor of a member with a history must know its files");
        let saved = files.save_if_changed(record);
        let is_saved = saved.map_err(|error| {
            let (file, source) = match error {
                HistoryError::Disk(_, file, source) => (file, source),
                other @ HistoryError::Newer(..) => {
                    (files.member.clone(), std::io::Error::other(other))
                }
            };
            CheckpointFileError::Disk {
                file,
                operation: "saving the member's history",
                source,
            }
        })?;
        Ok(StateJobDone::History { is_saved })
    }

    fn write_segment(
        &self,
        image: SegmentEncoder,
        observer: &mut impl JobObserver,
    ) -> Result<StateJobDone, CheckpointFileError> {
        let id = image.id();
        if !self.write_file(image, observer)? {
            return Ok(StateJobDone::Written { id, segment: None });
        }
        let segment = retry_while_short(observer, || self.directory.sync_and_open_segment(id))?;
        // A manifest may list the segment as soon as this job is reported, so its name must be durable too.
        retry_while_short(observer, || self.directory.sync_directory())?;
        Ok(StateJobDone::Written {
            id,
            segment: Some(segment),
        })
    }

    /// Returns false if there is no file, because the segment turned out empty.
    fn write_file(
        &self,
        mut image: SegmentEncoder,
        observer: &mut impl JobObserver,
    ) -> Result<bool, CheckpointFileError> {
        let id = image.id();
        let (mut offset, mut unsynced, mut synced_offset) = (0, 0, 0);
        loop {
            let step = image.next_chunk(STEP_BYTES);
            let step = step.map_err(|damage| self.directory.damaged_segment_error(damage))?;
            let (bytes, is_last) = match step {
                SegmentChunk::Chunk(bytes) => (bytes, false),
                SegmentChunk::Last(bytes) => (bytes, true),
                SegmentChunk::Empty => return Ok(false),
            };
            for chunk in bytes.chunks(STEP_BYTES) {
                let mut is_retry = false;
                retry_while_short(observer, || {
                    if std::mem::replace(&mut is_retry, true) && offset == 0 {
                        // The failed attempt may have created the file.
                        self.directory.remove_segments(id..SegmentId(id.0 + 1))?;
                    }
                    self.directory.write_segment_chunk(id, offset, chunk)
                })?;
                offset += chunk.len() as u64;
                unsynced += chunk.len();
                if unsynced >= UNSYNCED_BYTES_MAX {
                    // Without a WAL to protect, or with slow syncs, the disk only has to keep busy. The sync at the end
                    // makes the file durable.
                    let may_skip_sync = self.is_offline
                        || observer.has_slow_syncs()
                            && offset - synced_offset < UNSYNCED_BYTES_MAX_IF_SLOW;
                    retry_while_short(observer, || match may_skip_sync {
                        true => self.directory.start_writeback(id, offset - unsynced as u64),
                        false => self.directory.sync_segment(id),
                    })?;
                    if !may_skip_sync {
                        synced_offset = offset;
                    }
                    unsynced = 0;
                }
                observer.on_bytes_written(chunk.len());
            }
            if bytes.is_empty() {
                // The step has only skipped dead records. That takes time too, so the observer gets its chance to
                // throttle.
                observer.on_bytes_written(0);
            }
            if is_last {
                return Ok(true);
            }
        }
    }
}

fn retry_while_short<T>(
    observer: &mut impl JobObserver,
    mut write: impl FnMut() -> Result<T, CheckpointFileError>,
) -> Result<T, CheckpointFileError> {
    loop {
        match write() {
            Err(error) if error.is_shortage() && observer.should_retry_write(&error) => {}
            done => return done,
        }
    }
}
