//! Disk jobs for segments and manifests, and their executor.

use kvorum_mvcc::{SegmentImage, StoreJob};
use kvorum_proto::ids::LogIndex;
use kvorum_storage::checkpoint::{Directory, Manifest, StateError};
use kvorum_storage::segment::{Damage, MergeStep, Segment, SegmentId};
use kvorum_storage::vfs::Vfs;

/// Bytes of a segment to encode or write per step.
const STEP_BYTES: usize = 256 << 10;
/// Segments are synced incrementally, because one sync of tens of megabytes would stall WAL writes.
const UNSYNCED_BYTES_MAX: usize = 1 << 20;

/// A disk job. The jobs of a lane run in order, and a failure stops the process.
#[derive(Debug)]
pub enum Job {
    /// Write or remove segments.
    Store(StoreJob),
    /// A background segment merge.
    Copy(StoreJob),
    /// Replace the manifest.
    Manifest(Box<Manifest>),
    /// Replace the current checkpoint with the received snapshot.
    Adopt,
}

/// The result of a finished job.
#[derive(Debug)]
pub enum Done {
    /// A segment and its directory entry are durable.
    Written {
        /// The segment's ID.
        id: SegmentId,
        /// The open segment; `None` if it turned out empty.
        segment: Option<Segment>,
    },
    /// Segments were removed.
    Removed,
    /// The manifest of the state at this entry is durable.
    Manifest(LogIndex),
    /// The received snapshot is now the current checkpoint.
    Adopted,
}

/// The queue that a job runs on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Jobs that a checkpoint may wait for.
    State,
    /// Background segment merges.
    Copier,
}

impl Job {
    /// The lane for this job. Lanes run independently of each other.
    #[must_use]
    pub fn lane(&self) -> Lane {
        match self {
            Job::Copy(_) => Lane::Copier,
            Job::Store(_) | Job::Manifest(_) | Job::Adopt => Lane::State,
        }
    }
}

/// Callbacks from a running job. Both may block.
pub trait Progress {
    /// Called after each step of a segment; `bytes` is 0 if the step only read.
    fn wrote(&mut self, bytes: usize);
    /// Called when a file cannot be created. Returning false fails the job.
    fn no_new_file(&mut self, error: &StateError) -> bool;
}

/// Throttles a job and never retries.
struct Paced<F>(F);

impl<F: FnMut(usize)> Progress for Paced<F> {
    fn wrote(&mut self, bytes: usize) {
        (self.0)(bytes);
    }

    fn no_new_file(&mut self, _: &StateError) -> bool {
        false
    }
}

/// Runs the jobs of one lane.
#[derive(Clone, Debug)]
pub struct Executor<V> {
    directory: Directory<V>,
}

impl<V: Vfs> Executor<V> {
    /// Creates an executor for a state directory.
    pub fn new(directory: Directory<V>) -> Self {
        Executor { directory }
    }

    pub(super) fn directory(&self) -> &Directory<V> {
        &self.directory
    }

    pub(super) fn damaged(&self, damage: Damage) -> StateError {
        self.directory.damaged(damage)
    }

    /// Runs a job. `pace` is called with the bytes written by each step, and may block to throttle it.
    ///
    /// # Errors
    ///
    /// [`StateError`]. Nothing is retried.
    pub fn run(&self, job: Job, pace: impl FnMut(usize)) -> Result<Done, StateError> {
        self.run_with(job, &mut Paced(pace))
    }

    /// Runs a job, retrying failed file creation for as long as `observer` asks.
    ///
    /// # Errors
    ///
    /// [`StateError`]. Other failures are not retried.
    pub fn run_with(&self, job: Job, observer: &mut impl Progress) -> Result<Done, StateError> {
        match job {
            Job::Store(job) | Job::Copy(job) => match job {
                StoreJob::Write(image) => self.write(image, observer),
                StoreJob::Remove(ids) => {
                    for id in ids {
                        self.directory.remove_segment(id)?;
                    }
                    Ok(Done::Removed)
                }
            },
            Job::Manifest(manifest) => {
                until_created(observer, || self.directory.replace_manifest(&manifest))?;
                Ok(Done::Manifest(manifest.index))
            }
            Job::Adopt => {
                self.directory.adopt_received()?;
                Ok(Done::Adopted)
            }
        }
    }

    fn write(
        &self,
        mut image: SegmentImage,
        observer: &mut impl Progress,
    ) -> Result<Done, StateError> {
        let id = image.id();
        let (mut offset, mut unsynced) = (0, 0);
        loop {
            let step = image.step(STEP_BYTES);
            let step = step.map_err(|damage| self.directory.damaged(damage))?;
            let (bytes, is_last) = match step {
                MergeStep::Chunk(bytes) => (bytes, false),
                MergeStep::Last(bytes) => (bytes, true),
                MergeStep::Empty => return Ok(Done::Written { id, segment: None }),
            };
            for chunk in bytes.chunks(STEP_BYTES) {
                until_created(observer, || self.directory.write_segment(id, offset, chunk))?;
                offset += chunk.len() as u64;
                unsynced += chunk.len();
                if unsynced >= UNSYNCED_BYTES_MAX {
                    self.directory.sync_segment(id)?;
                    unsynced = 0;
                }
                observer.wrote(chunk.len());
            }
            if bytes.is_empty() {
                observer.wrote(0);
            }
            if is_last {
                break;
            }
        }
        let segment = self.directory.finish_segment(id)?;
        self.directory.sync_names()?;
        Ok(Done::Written {
            id,
            segment: Some(segment),
        })
    }
}

fn until_created(
    observer: &mut impl Progress,
    mut write: impl FnMut() -> Result<(), StateError>,
) -> Result<(), StateError> {
    loop {
        match write() {
            Err(error) if error.takes_no_file() && observer.no_new_file(&error) => {}
            done => return done,
        }
    }
}
