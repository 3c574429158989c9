//! Reads keys from a database file in place.
//!
//! The file is ordered by revision, so one pass has to visit every record. It notes where those of the wanted keys are,
//! and their values are read when they are asked for.

use std::collections::BTreeSet;
use std::fs::{File, TryLockError};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use kvorum_cli::CommandError;
use kvorum_member::backend::import::{BackendImportError, BackendMetadata, KeyBucketReader};
use kvorum_mvcc::Interval;
use kvorum_proto::etcdserverpb::{RangeRequest, RangeResponse};
use kvorum_proto::ids::MemberId;
use kvorum_proto::mvccpb::KeyValue;
use kvorum_snapshot::FileVersion;
use kvorum_storage::bolt::{BoltReader, ReadAt};
use kvorum_storage::vfs::OsVfs;
use prost::Message as _;

use crate::files;

/// The wanted keys of a database.
pub(super) struct DatabaseKeys {
    path: PathBuf,
    /// Its lock keeps etcd from starting on the file.
    file: File,
    version: FileVersion,
    /// Ordered by key, and then by revision.
    records: Vec<Record>,
    pub(super) compacted: i64,
    pub(super) revision: i64,
    pub(super) members: BTreeSet<MemberId>,
}

/// One put or delete.
pub(super) struct Record {
    pub(super) key: Box<[u8]>,
    pub(super) revision: i64,
    content: Content,
}

enum Content {
    Deleted,
    /// The encoded pair is at this offset of the file.
    At {
        offset: u64,
        bytes: u32,
    },
    /// A database with so few records that they have no page of their own.
    Inline(Box<Bytes>),
}

impl Record {
    pub(super) fn is_delete(&self) -> bool {
        matches!(self.content, Content::Deleted)
    }
}

/// etcd holds the exclusive lock for as long as it runs, and rewrites the pages that we would read.
pub(super) fn lock_against_etcd(path: &Path) -> Result<File, CommandError> {
    let file = File::open(path).map_err(|error| files::io_error("open", path, &error))?;
    match file.try_lock_shared() {
        Err(TryLockError::WouldBlock) => Err(files::file_error(
            path,
            &"the database is in use by another process; leave out --from to ask the running member",
        )),
        // A file system without locks has no running etcd either.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(file),
    }
}

impl DatabaseKeys {
    /// Checks the file's checksum, if it has one, while it looks for the keys.
    pub(super) fn open(path: &Path, wanted: &Interval) -> Result<Self, CommandError> {
        let version = FileVersion::of(&OsVfs::default(), path);
        let file = lock_against_etcd(path)?;
        let (checked, scanned) = kvorum_snapshot::verify_while_reading(path, || {
            scan(&files::open_database(path)?, wanted)
                .map_err(|error| files::file_error(path, &error))
        });
        // A wrong checksum explains any damage that the scan has met.
        checked.map_err(|error| files::file_error(path, &error))?;
        let (records, metadata, revision) = scanned?;
        let keys = Self {
            path: path.to_owned(),
            file,
            version,
            records,
            compacted: metadata.compact_revision(),
            revision,
            members: metadata
                .cluster
                .membership
                .members()
                .map(|it| it.id())
                .collect(),
        };
        keys.check_unchanged().map_err(CommandError::error)?;
        Ok(keys)
    }

    /// The history of each key in an interval, oldest change first.
    pub(super) fn histories<'a>(
        &'a self,
        interval: &'a Interval,
    ) -> impl Iterator<Item = &'a [Record]> {
        let start = self.records.partition_point(|it| *it.key < *interval.start);
        let histories = self.records[start..].chunk_by(|one, next| one.key == next.key);
        histories.take_while(|history| interval.contains(&history[0].key))
    }

    /// The revision of the request must be in the file. The page ends once it has `bytes_max`.
    pub(super) fn range(
        &self,
        request: &RangeRequest,
        bytes_max: usize,
    ) -> Result<RangeResponse, String> {
        let interval = Interval::from_wire(request.key.clone(), request.range_end.clone());
        let revision = if request.revision > 0 {
            request.revision
        } else {
            self.revision
        };
        let live = self.histories(&interval).filter_map(|history| {
            let newest = history[..history.partition_point(|it| it.revision <= revision)].last();
            newest.filter(|it| !it.is_delete())
        });
        let (mut response, mut bytes) = (RangeResponse::default(), 0);
        for record in live {
            if !request.count_only {
                response.more =
                    bytes >= bytes_max || (request.limit > 0 && response.count == request.limit);
                if response.more {
                    break;
                }
                let mut pair = self.read(record)?;
                if request.keys_only {
                    // The key is a slice of the record, and would keep the value in memory.
                    (pair.key, pair.value) = (Bytes::copy_from_slice(&record.key), Bytes::new());
                }
                bytes += pair.encoded_len();
                response.kvs.push(pair);
            }
            response.count += 1;
        }
        self.check_unchanged()?;
        Ok(response)
    }

    /// Returns the pair as a watch event would have it.
    pub(super) fn read(&self, record: &Record) -> Result<KeyValue, String> {
        let stored = match &record.content {
            Content::Deleted => {
                return Ok(KeyValue {
                    key: Bytes::copy_from_slice(&record.key),
                    mod_revision: record.revision,
                    ..KeyValue::default()
                });
            }
            Content::Inline(stored) => Bytes::clone(stored),
            Content::At { offset, bytes } => {
                let mut stored = vec![0; *bytes as usize];
                let read = self.file.read_exact_at(&mut stored, *offset);
                read.map_err(|error| self.describe(&error))?;
                stored.into()
            }
        };
        KeyValue::decode(stored).map_err(|error| self.describe(&error))
    }

    /// The checksum vouches for later reads only if nothing has written to the file since.
    pub(super) fn check_unchanged(&self) -> Result<(), String> {
        let checked = self.version.check_unchanged(&OsVfs::default(), &self.path);
        checked.map_err(|error| self.describe(&error))
    }

    fn describe(&self, error: &dyn std::error::Error) -> String {
        format!("{}: {error}", kvorum_cli::input::display_path(&self.path))
    }
}

/// Returns the records of the wanted keys, the compacted revision and the newest one.
fn scan<S: ReadAt>(
    file: &BoltReader<S>,
    wanted: &Interval,
) -> Result<(Vec<Record>, BackendMetadata, i64), BackendImportError> {
    let metadata = BackendMetadata::read(file)?;
    let (mut reader, mut records) = (KeyBucketReader::new(file, "Reading the keys")?, Vec::new());
    // The record without a key only raises the revision.
    let is_wanted = |key: &[u8]| !key.is_empty() && wanted.contains(key);
    while let Some((found, offset)) = reader.next_wanted(is_wanted)? {
        if !is_wanted(found.pair.key) {
            continue;
        }
        records.push(Record {
            key: found.pair.key.into(),
            revision: found.revision.main,
            content: match offset {
                _ if found.is_tombstone => Content::Deleted,
                Some(offset) => Content::At {
                    offset,
                    bytes: found.stored.len() as u32,
                },
                None => Content::Inline(Box::new(Bytes::copy_from_slice(found.stored))),
            },
        });
    }
    // The sort is stable, so the changes of a key stay in their order.
    records.sort_by(|one, other| one.key.cmp(&other.key));
    let revision = metadata.current_revision(reader.last_revision());
    Ok((records, metadata, revision))
}
