//! etcd's database file as the source of a conversion.

use std::path::{Path, PathBuf};

use kvorum_proto::ids::{LogIndex, Term};
use kvorum_storage::bolt::{BoltReader, ReadAt};
use kvorum_storage::checkpoint::CheckpointDir;
use kvorum_storage::vfs::{OpenMode, Vfs};
use kvorum_storage::wal::RecoveredRaftState;

use super::{ConversionError, DATABASE, exists, snap};
use crate::backend::import::{
    BackendImportError, BackendMetadata, ImportedRecord, KeyBucketReader,
};
use crate::checkpoint::{ImportError, ImportOptions, ImportedDatabase};
use crate::cluster::{SERVER_VERSION, Version};
use crate::legacy_v2::has_v2_store;

/// An open etcd database and its metadata.
pub(crate) struct EtcdDatabase<F> {
    pub(super) path: PathBuf,
    pub(super) reader: BoltReader<F>,
    pub(super) imported: BackendMetadata,
    pub(super) version: Option<Version>,
    /// Releases before etcd 3.6 read the membership from the v2 store.
    pub(super) is_before_3_6: bool,
}

impl<F: kvorum_storage::vfs::VfsFile> EtcdDatabase<F> {
    pub(crate) fn open<V: Vfs<File = F>>(vfs: &V, snap: &Path) -> Result<Self, ConversionError> {
        Self::open_at(vfs, snap.join(DATABASE))
    }

    /// Switches to a snapshot from the leader that etcd had recorded in the WAL but not installed yet.
    ///
    /// Source: etcd v3.7.1, `server/storage/backend.go` (`RecoverSnapshotBackend`).
    pub(super) fn or_received_snapshot<V: Vfs<File = F>>(
        self,
        vfs: &V,
        recovered: &RecoveredRaftState,
    ) -> Result<Self, ConversionError> {
        let start = LogIndex(recovered.snapshot.index());
        let received = self
            .path
            .with_file_name(snap::received_database_name(start));
        if self.imported.applied < start && exists(vfs, &received)? {
            return Self::open_at(vfs, received);
        }
        Ok(self)
    }

    pub(super) fn open_at<V: Vfs<File = F>>(
        vfs: &V,
        path: PathBuf,
    ) -> Result<Self, ConversionError> {
        let file = vfs.open(&path, OpenMode::Read);
        let file = file.map_err(ConversionError::wrap_io_error(&path, "open"))?;
        let reader = BoltReader::open(file).map_err(BackendImportError::from);
        let reader = reader.map_err(ConversionError::wrap_import_error(&path))?;
        Self::from_reader(path, reader)
    }

    pub(super) fn from_reader(
        path: PathBuf,
        reader: BoltReader<F>,
    ) -> Result<Self, ConversionError> {
        let mut imported = match BackendMetadata::read(&reader) {
            // etcd leaves an empty database if it exits before applying anything.
            Err(BackendImportError::NoBucket(_)) => BackendMetadata::default(),
            read => read.map_err(ConversionError::wrap_import_error(&path))?,
        };
        // etcd 3.4 and 3.5 keep the storage version of a newer snapshot that they were restored from.
        let is_before_3_6 =
            imported.storage_version.is_none() || has_v2_store(imported.cluster.version);
        let written = imported.storage_version.as_deref();
        let version = written.and_then(|text| text.parse().ok());
        let version = version.or(imported.cluster.version);
        // After the takeover, our own storage version applies.
        imported.storage_version = None;
        Ok(Self {
            path,
            reader,
            imported,
            version,
            is_before_3_6,
        })
    }

    /// Returns the term of the last applied entry, which databases before 3.5 do not record.
    pub(super) fn check_version_and_wal_match(
        &self,
        recovered: &RecoveredRaftState,
    ) -> Result<Term, ConversionError> {
        let file = self.path.clone();
        for version in [self.version, self.imported.cluster.version] {
            let newer =
                version.filter(|found| found.without_patch() > SERVER_VERSION.without_patch());
            if let Some(version) = newer {
                return Err(ConversionError::Newer { file, version });
            }
        }
        let start = LogIndex(recovered.snapshot.index());
        let end = LogIndex(start.0 + recovered.entries.len() as u64);
        let applied = self.imported.applied;
        let stored_term = self.imported.term;
        // A database from before etcd 3.5 has no term to compare, so it is enough that the WAL has the entry.
        let term =
            term_at(recovered, applied).filter(|term| stored_term.0 == 0 || *term == stored_term);
        term.ok_or(ConversionError::WalMismatch {
            file,
            applied,
            start,
            end,
        })
    }

    /// The store's revision. Reads all records, and so finds any damage in them.
    pub(crate) fn scan_revision(&self) -> Result<i64, ConversionError> {
        let last = self.last_record_revision()?.unwrap_or(0);
        Ok(self.imported.current_revision(last))
    }

    /// Streams the key history into segments in `directory`. A positive `bump_revision`
    /// raises the revision and compacts everything below.
    pub(super) fn import<V: Vfs>(
        self,
        directory: CheckpointDir<V>,
        bump_revision: i64,
    ) -> Result<ImportedDatabase<V>, ConversionError> {
        let options = ImportOptions {
            bump_revision,
            ..ImportOptions::default()
        };
        let (file, database) = (self.path, (&self.reader, self.imported));
        ImportedDatabase::import(directory, database, options).map_err(|error| match error {
            ImportError::State(error) => error.into(),
            ImportError::File(error) => ConversionError::Database { file, error },
            ImportError::History(error) => ConversionError::History { file, error },
            ImportError::NoSpace(_) => unreachable!("a conversion checks the space beforehand"),
        })
    }

    /// Whether the database records neither an applied entry nor a key.
    pub(super) fn is_blank(&self) -> Result<bool, ConversionError> {
        Ok(self.imported.applied.0 == 0 && self.last_record_revision()?.is_none())
    }

    fn last_record_revision(&self) -> Result<Option<i64>, ConversionError> {
        let mut last = None;
        for_each_record(&self.path, &self.reader, |record| {
            last = Some(record.revision.main);
            Ok(())
        })?;
        Ok(last)
    }
}

/// The term of an entry of the log; none when the log does not have it.
pub(crate) fn term_at(recovered: &RecoveredRaftState, index: LogIndex) -> Option<Term> {
    let start = recovered.snapshot.index();
    match index.0.checked_sub(start)?.checked_sub(1) {
        // The index is that of the snapshot record, which holds the term in place of the entry.
        None => Some(Term(recovered.snapshot.term.unwrap_or_default())),
        Some(at) => {
            let entry = recovered.entries.get(usize::try_from(at).ok()?)?;
            Some(Term(entry.term()))
        }
    }
}

/// Calls `visit` with each record of the key history of the database at `path`, oldest first.
pub(super) fn for_each_record<S: ReadAt>(
    path: &Path,
    reader: &BoltReader<S>,
    mut visit: impl FnMut(ImportedRecord<'_>) -> Result<(), ConversionError>,
) -> Result<(), ConversionError> {
    let failed = ConversionError::wrap_import_error(path);
    let mut records = match KeyBucketReader::new(reader, "Reading the database") {
        Err(BackendImportError::NoBucket(_)) => return Ok(()),
        records => records.map_err(&failed)?,
    };
    while let Some(record) = records.next().map_err(&failed)? {
        visit(record)?;
    }
    Ok(())
}
