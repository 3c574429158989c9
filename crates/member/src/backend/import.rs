//! Reads a member's state from etcd's database file.
//!
//! [`BackendMetadata::read`] loads everything except the keys. [`KeyBucketReader`] streams the key history, which may not
//! fit in memory. Files from etcd 3.4 to 3.7 are supported; older ones only lack fields (the term before 3.5,
//! the storage version before 3.6).
//!
//! The file is untrusted. [`bolt`] validates its pages, and this module rejects content that etcd would not
//! write, reporting its position.
//!
//! [`bolt`]: kvorum_storage::bolt

use std::sync::Arc;

use bytes::Bytes;
use kvorum_mvcc::{NEVER_COMPACTED, PairRef, REVISION_FIRST, Revision};
use kvorum_proto::etcdserverpb::AlarmMember;
use kvorum_proto::ids::{LogIndex, MemberId, Term};
use kvorum_proto::leasepb;
use kvorum_proto::progress::Progress;
use kvorum_storage::bolt::schema::{self, RevisionKey, SchemaError};
use kvorum_storage::bolt::{BoltReadError, BoltReader, PairCursor, ReadAt};
use prost::{DecodeError, Message as _};
use serde::Deserialize;

use crate::auth;
use crate::cluster::{ClusterMember, MembershipChange};
use crate::read_view::ClusterState;

/// Reasons a database file cannot be imported.
#[derive(Debug, thiserror::Error)]
pub enum BackendImportError {
    /// The database file is corrupt or cannot be read.
    #[error(transparent)]
    File(#[from] BoltReadError),
    /// A required bucket is missing.
    #[error("the database has no bucket {0:?}: this is not the database of an etcd server")]
    NoBucket(String),
    /// A key-value pair is invalid.
    #[error(
        "invalid key-value pair {number} of bucket {bucket:?}, on the page at offset {offset}: {damage}"
    )]
    Pair {
        /// Name of the bucket.
        bucket: String,
        /// The pair's zero-based position in its database bucket.
        number: u64,
        /// Byte offset of the page in the database file.
        offset: u64,
        /// Why the pair is invalid.
        damage: InvalidPair,
    },
}

/// Reasons a key-value pair in a bucket is invalid.
#[derive(Debug, thiserror::Error)]
pub enum InvalidPair {
    /// A revision, ID or number in the etcd database has an invalid binary encoding.
    #[error(transparent)]
    Schema(#[from] SchemaError),
    /// A value in the etcd database is not valid protobuf.
    #[error(transparent)]
    Message(#[from] DecodeError),
    /// A value in the etcd database is not valid JSON.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// A string in the etcd database is not UTF-8.
    #[error("database value {0:?} is not valid UTF-8")]
    NotUtf8(String),
    /// The stored cluster version cannot be parsed.
    #[error("cluster version {0:?} is not in major.minor.patch format")]
    ClusterVersion(String),
    /// A database record contradicts itself or another record.
    #[error("{0}")]
    Contradiction(&'static str),
}

/// The contents of a database file, except for the keys.
#[derive(Clone, Debug, PartialEq)]
pub struct BackendMetadata {
    /// The last log index applied to the database; 0 if its server never applied an entry.
    pub applied: LogIndex,
    /// The term of the last applied entry; 0 before etcd 3.5.
    pub term: Term,
    /// The database's storage version, such as `3.7.0`; `None` before etcd 3.6.
    pub storage_version: Option<String>,
    /// The last scheduled compaction, or -1. Its records may still be in the file.
    pub scheduled_compact: i64,
    /// The revision of the last finished compaction, or -1.
    pub finished_compact: i64,
    /// The leases, in database file order.
    pub leases: Vec<leasepb::Lease>,
    /// The database's membership, alarms, cluster version, users and roles.
    pub cluster: ClusterState,
}

impl Default for BackendMetadata {
    /// The metadata of an empty database file.
    fn default() -> Self {
        Self {
            applied: LogIndex(0),
            term: Term(0),
            storage_version: None,
            scheduled_compact: NEVER_COMPACTED,
            finished_compact: NEVER_COMPACTED,
            leases: Vec::new(),
            cluster: ClusterState::default(),
        }
    }
}

impl BackendMetadata {
    /// Reads everything in a database file except the key history.
    ///
    /// # Errors
    ///
    /// [`BackendImportError`].
    pub fn read<S: ReadAt>(file: &BoltReader<S>) -> Result<Self, BackendImportError> {
        let mut imported = Self::default();
        for bucket in [schema::KEY, schema::META] {
            if file.bucket(bucket)?.is_none() {
                return Err(BackendImportError::NoBucket(display_name(bucket)));
            }
        }
        for bucket in schema::BUCKETS {
            // The key history may not fit in memory, so `KeyBucketReader` streams it instead.
            if bucket != schema::KEY {
                for_each_pair(file, bucket, |key, value| {
                    imported.import_pair(bucket, key, value)
                })?;
            }
        }
        Ok(imported)
    }

    /// The compacted revision, or -1. A scheduled compaction counts, because etcd finishes it on startup.
    pub fn compact_revision(&self) -> i64 {
        self.scheduled_compact.max(self.finished_compact)
    }

    /// The store revision, given the revision of the file's last record (0 if none). A compaction may have
    /// removed newer records.
    pub fn current_revision(&self, last_change: i64) -> i64 {
        last_change.max(self.compact_revision()).max(REVISION_FIRST)
    }

    /// Imports a pair from any bucket except `key`.
    pub(crate) fn import_pair(
        &mut self,
        bucket: &[u8],
        key: &[u8],
        value: &[u8],
    ) -> Result<(), InvalidPair> {
        match bucket {
            schema::META => self.import_meta_pair(key, value),
            schema::LEASE => self.import_lease(key, value),
            schema::CLUSTER => self.import_cluster_pair(key, value),
            schema::AUTH => self.import_auth_status(key, value),
            schema::ALARM => {
                let alarm = AlarmMember::decode(key)?;
                let member = MemberId(alarm.member_id);
                self.cluster.alarms.activate(member, alarm.alarm);
                Ok(())
            }
            schema::MEMBERS => {
                let member: ClusterMember = serde_json::from_slice(value)?;
                if schema::decode_member_key(key)? != member.id() {
                    return Err(InvalidPair::Contradiction(
                        "member ID does not match its key in the database",
                    ));
                }
                self.cluster.membership.apply(MembershipChange::Add(member));
                Ok(())
            }
            schema::MEMBERS_REMOVED => {
                let id = schema::decode_member_key(key)?;
                // `snapshot restore` of 3.4 keeps the removed IDs, and may give one of them to a new member.
                if self.cluster.membership.member(id).is_none() {
                    self.cluster.membership.apply(MembershipChange::Remove(id));
                }
                Ok(())
            }
            schema::AUTH_USERS => Ok(self
                .auth_store_mut()
                .import_user(Bytes::copy_from_slice(key), value)?),
            schema::AUTH_ROLES => Ok(self
                .auth_store_mut()
                .import_role(Bytes::copy_from_slice(key), value)?),
            _ => Ok(()),
        }
    }

    fn import_meta_pair(&mut self, key: &[u8], value: &[u8]) -> Result<(), InvalidPair> {
        use schema::meta;
        match key {
            meta::CONSISTENT_INDEX => self.applied = LogIndex(schema::decode_number(value)?),
            meta::TERM => self.term = Term(schema::decode_number(value)?),
            meta::SCHEDULED_COMPACT => self.scheduled_compact = RevisionKey::decode(value)?.main,
            meta::FINISHED_COMPACT => self.finished_compact = RevisionKey::decode(value)?.main,
            meta::STORAGE_VERSION => self.storage_version = Some(decode_utf8(value)?),
            // `confState` is ignored: it is stale after a restore, and the membership gives the voters.
            _ => {}
        }
        Ok(())
    }

    fn import_lease(&mut self, key: &[u8], value: &[u8]) -> Result<(), InvalidPair> {
        let lease = leasepb::Lease::decode(value)?;
        if schema::decode_lease_key(key)?.0 != lease.id {
            return Err(InvalidPair::Contradiction(
                "lease ID does not match its key in the database",
            ));
        }
        self.leases.push(lease);
        Ok(())
    }

    fn import_cluster_pair(&mut self, key: &[u8], value: &[u8]) -> Result<(), InvalidPair> {
        match key {
            schema::cluster::CLUSTER_VERSION => {
                let text = decode_utf8(value)?;
                let version = text
                    .parse()
                    .map_err(|_| InvalidPair::ClusterVersion(text))?;
                self.cluster.version = Some(version);
            }
            schema::cluster::DOWNGRADE => {
                let downgrade: ImportedDowngradeInfo = serde_json::from_slice(value)?;
                self.cluster.downgrade.target =
                    downgrade.enabled.then_some(downgrade.target_version);
            }
            _ => {}
        }
        Ok(())
    }

    fn auth_store_mut(&mut self) -> &mut auth::AuthStore {
        Arc::make_mut(&mut self.cluster.auth)
    }

    fn import_auth_status(&mut self, key: &[u8], value: &[u8]) -> Result<(), InvalidPair> {
        let auth::AuthStatus { enabled, revision } = &mut self.auth_store_mut().status;
        match key {
            schema::auth::ENABLED => *enabled = value == schema::auth::ON,
            schema::auth::REVISION => *revision = schema::decode_number(value)?,
            _ => {}
        }
        Ok(())
    }
}

/// Source: etcd v3.7.1, `server/etcdserver/version/downgrade.go` (`DowngradeInfo`).
#[derive(Deserialize)]
struct ImportedDowngradeInfo {
    #[serde(rename = "target-version", default)]
    target_version: String,
    #[serde(default)]
    enabled: bool,
}

/// A record of the `key` bucket, borrowed from its page.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ImportedRecord<'a> {
    /// The revision of the change.
    pub revision: Revision,
    /// Whether the key was deleted.
    pub is_tombstone: bool,
    /// The key-value pair; only the key for a tombstone. Empty in the marker record written by `snapshot
    /// restore --bump-revision`.
    pub pair: PairRef<'a>,
    /// The encoded pair, as stored in the file.
    pub stored: &'a [u8],
    /// The encoded revision, under which the file has the pair.
    pub stored_revision: &'a [u8],
}

/// Reads the key history in revision order, including records of an unfinished compaction.
#[derive(Debug)]
pub struct KeyBucketReader<'r, S> {
    pairs: PairCursor<'r, S>,
    number: u64,
    last: Option<Revision>,
    progress: Progress,
}

impl<'r, S: ReadAt> KeyBucketReader<'r, S> {
    /// Creates a reader positioned at the oldest record of the `key` bucket. Its progress is shown as `step`.
    ///
    /// # Errors
    ///
    /// [`BackendImportError`].
    pub fn new(file: &'r BoltReader<S>, step: &'static str) -> Result<Self, BackendImportError> {
        let bucket = file
            .bucket(schema::KEY)?
            .ok_or_else(|| BackendImportError::NoBucket(display_name(schema::KEY)))?;
        Ok(Self {
            pairs: file.pairs(&bucket)?,
            number: 0,
            last: None,
            progress: Progress::bytes(step, 0),
        })
    }

    /// Returns the next record of the key history, or `None` at the end.
    ///
    /// # Errors
    ///
    /// [`BackendImportError`]. The reader must not be used afterwards.
    #[expect(
        clippy::should_implement_trait,
        reason = "each step may fail, which for loops would hide"
    )]
    pub fn next(&mut self) -> Result<Option<ImportedRecord<'_>>, BackendImportError> {
        match self.pairs.advance()? {
            true => self.read_current().map(Some),
            false => Ok(None),
        }
    }

    /// Like [`Self::next`], but skips the records whose key is not wanted, without checking their values. A record that
    /// does not begin with a key is never skipped. Also returns where [`ImportedRecord::stored`] is in the file; see
    /// [`PairCursor::value_offset`].
    ///
    /// # Errors
    ///
    /// [`BackendImportError`]. The reader must not be used afterwards.
    pub fn next_wanted(
        &mut self,
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<Option<(ImportedRecord<'_>, Option<u64>)>, BackendImportError> {
        while self.pairs.advance()? {
            let (key, value) = self.pairs.current();
            match (leading_key(value), RevisionKey::decode(key)) {
                (Some(name), Ok(RevisionKey { main, sub, .. })) if !is_wanted(name) => {
                    self.progress.add(value.len());
                    (self.last, self.number) = (Some(Revision { main, sub }), self.number + 1);
                }
                _ => {
                    let offset = self.pairs.value_offset();
                    return Ok(Some((self.read_current()?, offset)));
                }
            }
        }
        Ok(None)
    }

    fn read_current(&mut self) -> Result<ImportedRecord<'_>, BackendImportError> {
        let (key, value) = self.pairs.current();
        self.progress.add(value.len());
        let record =
            decode_record(key, value, self.last).map_err(|damage| BackendImportError::Pair {
                bucket: display_name(schema::KEY),
                number: self.number,
                offset: self.pairs.page_offset(),
                damage,
            })?;
        (self.last, self.number) = (Some(record.revision), self.number + 1);
        Ok(record)
    }

    /// The revision of the last record that was returned or skipped, or 0 before the first.
    #[must_use]
    pub fn last_revision(&self) -> i64 {
        self.last.map_or(0, |revision| revision.main)
    }
}

/// The key of an encoded pair, if it is the first field. Every encoder puts it there.
fn leading_key(pair: &[u8]) -> Option<&[u8]> {
    const KEY_TAG: u8 = 0x0a;
    let mut rest = pair.strip_prefix(&[KEY_TAG])?;
    let length = prost::decode_length_delimiter(&mut rest).ok()?;
    rest.get(..length)
}

fn decode_record<'a>(
    key: &'a [u8],
    stored: &'a [u8],
    last: Option<Revision>,
) -> Result<ImportedRecord<'a>, InvalidPair> {
    let RevisionKey {
        main,
        sub,
        tombstone,
    } = RevisionKey::decode(key)?;
    let revision = Revision { main, sub };
    let pair = PairRef::decode(stored)?;
    // Bucket order is already checked, but a put and a tombstone could still share a revision.
    if last.is_some_and(|last| last >= revision) {
        return Err(InvalidPair::Contradiction(
            "two records in the database's key bucket have the same revision",
        ));
    }
    // `snapshot restore --bump-revision` writes an empty record, which has no key or revisions to check.
    let raises_revision = stored.is_empty() && !tombstone;
    if pair.key.is_empty() && !raises_revision {
        return Err(InvalidPair::Contradiction(
            "key-value record has an empty key",
        ));
    }
    if !tombstone && !raises_revision {
        if pair.mod_revision != main {
            return Err(InvalidPair::Contradiction(
                "mod revision does not match the record's key in the database",
            ));
        }
        if pair.version < 1 || !(0..=main).contains(&pair.create_revision) {
            return Err(InvalidPair::Contradiction(
                "key-value record has an invalid version or create revision",
            ));
        }
    }
    Ok(ImportedRecord {
        revision,
        is_tombstone: tombstone,
        pair,
        stored,
        stored_revision: key,
    })
}

/// Visits each pair of a database bucket. A missing bucket is treated as empty.
fn for_each_pair<S: ReadAt>(
    file: &BoltReader<S>,
    bucket_name: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), InvalidPair>,
) -> Result<(), BackendImportError> {
    let Some(bucket) = file.bucket(bucket_name)? else {
        return Ok(());
    };
    let mut pairs = file.pairs(&bucket)?;
    let mut number = 0;
    loop {
        let result = match pairs.next()? {
            Some((key, value)) => visit(key, value),
            None => return Ok(()),
        };
        result.map_err(|damage| BackendImportError::Pair {
            bucket: display_name(bucket_name),
            number,
            offset: pairs.page_offset(),
            damage,
        })?;
        number += 1;
    }
}

fn display_name(bucket: &[u8]) -> String {
    String::from_utf8_lossy(bucket).into_owned()
}

fn decode_utf8(bytes: &[u8]) -> Result<String, InvalidPair> {
    let text = String::from_utf8(bytes.to_vec());
    text.map_err(|_| InvalidPair::NotUtf8(String::from_utf8_lossy(bytes).into_owned()))
}
