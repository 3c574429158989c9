//! Converts the key history of etcd's database into segments, one run at a time.

use kvorum_mvcc::{
    PairRef, RecordImportError, Revision, SegmentEncoder, Store, StoreImage, StoreImporter,
    StoreJob, StoreRestoreError,
};
use kvorum_proto::walpb;
use kvorum_storage::bolt::{BoltReader, ReadAt};
use kvorum_storage::checkpoint::{CheckpointDir, CheckpointFileError, ListedSegment, Manifest};
use kvorum_storage::segment::{HISTORY_SEGMENT_BYTES, Segment, SegmentId};
use kvorum_storage::vfs::Vfs;

use super::body::encode_body;
use super::executor::{StateJob, StateJobDone, StateJobExecutor};
use super::offline::{OfflineState, RUN_RECORDS_MAX};
use crate::apply::{Apply, LocalIdentity};
use crate::backend::BackendExport;
use crate::backend::import::{BackendImportError, BackendMetadata, KeyBucketReader};
use crate::disk_space::{self, NoSpaceForSnapshot};

/// Reasons a database cannot be imported.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ImportError {
    #[error(transparent)]
    State(#[from] CheckpointFileError),
    #[error(transparent)]
    File(#[from] BackendImportError),
    #[error(transparent)]
    History(#[from] RecordImportError),
    #[error(transparent)]
    NoSpace(#[from] NoSpaceForSnapshot),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ImportOptions {
    pub(crate) first_segment: SegmentId,
    pub(crate) run_bytes: u64,
    /// Raises the revision by this much and compacts everything below; 0 to disable.
    pub(crate) bump_revision: i64,
    /// Whether each segment has to leave disk space and disk time for a running member.
    pub(crate) is_member_running: bool,
}

impl Default for ImportOptions {
    fn default() -> Self {
        Self {
            first_segment: SegmentId(1),
            run_bytes: HISTORY_SEGMENT_BYTES,
            bump_revision: 0,
            is_member_running: false,
        }
    }
}

/// A database whose key history is in durable segments. It has no index yet.
pub(crate) struct ImportedDatabase<V> {
    directory: CheckpointDir<V>,
    metadata: BackendMetadata,
    image: StoreImage,
    segments: Vec<Segment>,
    /// The number of records in the file.
    pub(crate) records: u64,
}

impl<V: Vfs> ImportedDatabase<V> {
    /// Imports the key history of `file`, whose other buckets are in `metadata`.
    pub(crate) fn import<S: ReadAt>(
        directory: CheckpointDir<V>,
        (file, metadata): (&BoltReader<S>, BackendMetadata),
        options: ImportOptions,
    ) -> Result<Self, ImportError> {
        // A bump compacts all records, and only the last one tells at which revision.
        let mut compacted = metadata.compact_revision();
        let is_bumped = options.bump_revision > 0;
        let mut importer = StoreImporter::new(
            if is_bumped { i64::MAX } else { compacted },
            options.first_segment,
            (options.run_bytes, RUN_RECORDS_MAX),
        );
        let mut writer = SegmentWriter::new(directory.clone(), options);
        let (mut reader, mut records) = (KeyBucketReader::new(file, "Importing the database")?, 0);
        let mut read_run = || loop {
            if let Some(run) = importer.take_segment() {
                return Ok::<_, ImportError>(Some(run));
            }
            let Some(record) = reader.next()? else {
                return Ok(None);
            };
            importer.push(record.revision, record.is_tombstone, &record.pair)?;
            records += 1;
        };
        let mut next = read_run()?;
        while let Some(run) = next {
            // A running member has memory for only one run.
            next = if options.is_member_running {
                writer.write(run)?;
                read_run()?
            } else {
                let (written, next) = directory.vfs().overlap(|| writer.write(run), &mut read_run);
                written.and(next)?
            };
        }
        if is_bumped {
            let raised = reader.last_revision().saturating_add(options.bump_revision);
            importer.push(Revision::start_of(raised), false, &PairRef::default())?;
            compacted = compacted.max(raised);
        }
        let (last, image) = importer.finish(compacted);
        for run in last {
            writer.write(run)?;
        }
        Ok(Self {
            directory,
            metadata,
            image,
            segments: writer.segments,
            records,
        })
    }

    /// Builds the index.
    pub(crate) fn into_state(
        self,
        local: LocalIdentity,
    ) -> Result<OfflineState<V>, CheckpointFileError> {
        let files = Vec::from_iter(self.segments.iter().map(ListedSegment::from_segment));
        let store = match Store::restore(&self.image, self.segments) {
            Ok(store) => store,
            Err(StoreRestoreError::Damaged(damage)) => {
                return Err(self.directory.damaged_segment_error(damage));
            }
            Err(error) => panic!("an import's image must describe its segments: {error}"),
        };
        let apply = Apply::restore(local, self.metadata, store, files);
        Ok(OfflineState::new(apply, self.directory))
    }

    /// Makes the database the directory's checkpoint, which needs no index. Returns the WAL's record of it.
    pub(crate) fn into_checkpoint(
        self,
        local: LocalIdentity,
    ) -> Result<walpb::Snapshot, CheckpointFileError> {
        // A manifest lists the leases, but not their keys.
        let keyless = StoreImage {
            segments: Vec::new(),
            sizes: Default::default(),
            ..self.image.clone()
        };
        let store =
            Store::restore(&keyless, Vec::new()).expect("an empty store has the default size");
        let (index, term) = (self.metadata.applied, self.metadata.term);
        let apply = Apply::restore(local, self.metadata, store, Vec::new());
        self.directory.replace_manifest(&Manifest {
            index,
            term,
            next_segment: self.image.next_segment,
            segments: self
                .segments
                .iter()
                .map(ListedSegment::from_segment)
                .collect(),
            body: encode_body(&BackendExport::new(&apply), &self.image),
        })?;
        Ok(apply.snapshot_record())
    }
}

/// Makes one segment after the other durable.
struct SegmentWriter<V> {
    executor: StateJobExecutor<V>,
    options: ImportOptions,
    segments: Vec<Segment>,
}

impl<V: Vfs> SegmentWriter<V> {
    fn new(directory: CheckpointDir<V>, options: ImportOptions) -> Self {
        let mut executor = StateJobExecutor::new(directory);
        executor.is_offline = !options.is_member_running;
        Self {
            executor,
            options,
            segments: Vec::new(),
        }
    }

    fn write(&mut self, encoder: SegmentEncoder) -> Result<(), ImportError> {
        if self.options.is_member_running {
            let run_bytes = self.options.run_bytes;
            let stored_bytes = self.segments.len() as u64 * run_bytes;
            let space = self.executor.directory().disk_space()?;
            disk_space::check_space_for_snapshot(space, stored_bytes, run_bytes)?;
        }
        let job = StateJob::Store(StoreJob::Write(encoder));
        if let StateJobDone::Written { segment, .. } = self.executor.run(job, |_| ())? {
            self.segments.extend(segment);
        }
        Ok(())
    }
}
