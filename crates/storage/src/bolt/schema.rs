//! The bucket names, keys and encodings of etcd's backend file.
//!
//! Numbers are big-endian, so keys sort numerically. The values of `members` and of the meta key `confState`
//! are JSON. The values of `key`, `lease`, `authUsers` and `authRoles` and the keys of `alarm` are protobuf
//! messages. Callers decode those.
//!
//! Source: etcd v3.7.1, `server/storage/schema` (`bucket.go`, `cindex.go`, `lease.go`, `auth.go`,
//! `membership.go`) and `server/storage/mvcc/revision.go`.

use kvorum_proto::ids::{LeaseId, MemberId};

/// Bucket of all changes of keys: [`RevisionKey`] to `mvccpb.KeyValue`.
pub const KEY: &[u8] = b"key";
/// Bucket of file metadata; see [`meta`].
pub const META: &[u8] = b"meta";
/// Bucket of leases: [`lease_key`] to `leasepb.Lease`.
pub const LEASE: &[u8] = b"lease";
/// Bucket of active alarms: `etcdserverpb.AlarmMember` as the key, and an empty value.
pub const ALARM: &[u8] = b"alarm";
/// Bucket of cluster-wide settings; see [`cluster`].
pub const CLUSTER: &[u8] = b"cluster";
/// Bucket of members: [`member_key`] to JSON.
pub const MEMBERS: &[u8] = b"members";
/// Bucket of members that were removed: [`member_key`] to [`REMOVED`].
pub const MEMBERS_REMOVED: &[u8] = b"members_removed";
/// Bucket of the state of authentication, see [`auth`].
pub const AUTH: &[u8] = b"auth";
/// Bucket of users: name to `authpb.User`.
pub const AUTH_USERS: &[u8] = b"authUsers";
/// Bucket of roles: name to `authpb.Role`.
pub const AUTH_ROLES: &[u8] = b"authRoles";

/// All buckets, in file order. etcd always creates all of them.
pub const BUCKETS: [&[u8]; 10] = [
    ALARM,
    AUTH,
    AUTH_ROLES,
    AUTH_USERS,
    CLUSTER,
    KEY,
    LEASE,
    MEMBERS,
    MEMBERS_REMOVED,
    META,
];

/// The value of every key in bucket [`MEMBERS_REMOVED`].
pub const REMOVED: &[u8] = b"removed";

/// Keys of bucket [`META`].
pub mod meta {
    /// Index of the last log entry applied to the database, encoded with [`super::encode_number`].
    pub const CONSISTENT_INDEX: &[u8] = b"consistent_index";
    /// Raft term of the last applied entry, encoded with [`super::encode_number`]. Missing before 3.5.
    pub const TERM: &[u8] = b"term";
    /// JSON of the voters and learners as of the last applied entry. Missing before 3.5.
    pub const CONF_STATE: &[u8] = b"confState";
    /// Revision of the last compaction started, a [`super::RevisionKey`] with sub revision 0.
    pub const SCHEDULED_COMPACT: &[u8] = b"scheduledCompactRev";
    /// Revision of the last compaction finished, a [`super::RevisionKey`] with sub revision 0.
    pub const FINISHED_COMPACT: &[u8] = b"finishedCompactRev";
    /// The database's storage version as text, such as `3.6.0`. Missing before 3.6.
    pub const STORAGE_VERSION: &[u8] = b"storageVersion";
}

/// Keys of bucket [`CLUSTER`].
pub mod cluster {
    /// Version of the cluster as text, such as `3.5.0`.
    pub const CLUSTER_VERSION: &[u8] = b"clusterVersion";
    /// JSON of the downgrade in progress.
    pub const DOWNGRADE: &[u8] = b"downgrade";
}

/// Keys of bucket [`AUTH`].
pub mod auth {
    /// Whether authentication is enabled: [`ON`] or [`OFF`]; missing means off.
    pub const ENABLED: &[u8] = b"authEnabled";
    /// Revision of users and roles, a [`super::encode_number`].
    pub const REVISION: &[u8] = b"authRevision";
    /// Value of [`ENABLED`] when authentication is on.
    pub const ON: &[u8] = &[1];
    /// Value of [`ENABLED`] when authentication is off.
    pub const OFF: &[u8] = &[0];
}

/// A key or value has an invalid encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SchemaError {
    /// Not a revision key.
    #[error(
        "invalid revision key: wrong length, separator or tombstone marker, or negative revision"
    )]
    Revision,
    /// Not a number of eight bytes.
    #[error("invalid integer in the database file: {0} bytes instead of 8")]
    Number(usize),
    /// Not a hexadecimal member ID.
    #[error("invalid hexadecimal member ID in the database file")]
    Member,
}

/// Length of a revision key without the tombstone marker.
const REVISION_BYTES: usize = 17;
/// Offset of the byte between main and sub revision.
const SEPARATOR_AT: usize = 8;
const SEPARATOR: u8 = b'_';
/// Appended to the revision key of a delete.
const TOMBSTONE: u8 = b't';

/// A revision, as etcd uses it for the keys of bucket [`KEY`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RevisionKey {
    /// Main revision, not negative.
    pub main: i64,
    /// Number of the change within its request, counted from 0.
    pub sub: i64,
    /// Whether the key was deleted.
    pub tombstone: bool,
}

impl RevisionKey {
    /// Length of the encoded revision key, in bytes.
    #[must_use]
    pub fn encoded_len(self) -> usize {
        Self::encoded_len_for(self.tombstone)
    }

    /// Length of any revision key, with or without the tombstone marker.
    #[must_use]
    pub fn encoded_len_for(tombstone: bool) -> usize {
        REVISION_BYTES + usize::from(tombstone)
    }

    /// Encodes the revision key as etcd stores it.
    #[must_use]
    pub fn encode(self) -> Vec<u8> {
        let (bytes, length) = self.encode_to_array();
        bytes[..length].to_vec()
    }

    /// Encodes without allocating. Returns the array and its used length.
    #[must_use]
    pub fn encode_to_array(self) -> ([u8; REVISION_BYTES + 1], usize) {
        let mut bytes = [0; REVISION_BYTES + 1];
        bytes[..SEPARATOR_AT].copy_from_slice(&self.main.to_be_bytes());
        bytes[SEPARATOR_AT] = SEPARATOR;
        bytes[SEPARATOR_AT + 1..REVISION_BYTES].copy_from_slice(&self.sub.to_be_bytes());
        bytes[REVISION_BYTES] = TOMBSTONE;
        (bytes, self.encoded_len())
    }

    /// Decodes a revision key.
    ///
    /// # Errors
    ///
    /// [`SchemaError::Revision`].
    pub fn decode(bytes: &[u8]) -> Result<Self, SchemaError> {
        let (main, rest) = bytes
            .split_first_chunk::<SEPARATOR_AT>()
            .ok_or(SchemaError::Revision)?;
        let (sub, tombstone) = match rest {
            [SEPARATOR, sub @ ..] if sub.len() == 8 => (sub, false),
            [SEPARATOR, sub @ .., TOMBSTONE] if sub.len() == 8 => (sub, true),
            _ => return Err(SchemaError::Revision),
        };
        let sub: [u8; 8] = sub.try_into().map_err(|_| SchemaError::Revision)?;
        let (main, sub) = (i64::from_be_bytes(*main), i64::from_be_bytes(sub));
        if main < 0 || sub < 0 {
            return Err(SchemaError::Revision);
        }
        Ok(Self {
            main,
            sub,
            tombstone,
        })
    }
}

/// Encodes an index, a term or the revision of authentication.
#[must_use]
pub fn encode_number(value: u64) -> [u8; 8] {
    value.to_be_bytes()
}

/// Decodes what [`encode_number`] encodes.
///
/// # Errors
///
/// [`SchemaError::Number`].
pub fn decode_number(bytes: &[u8]) -> Result<u64, SchemaError> {
    let number = bytes
        .try_into()
        .map_err(|_| SchemaError::Number(bytes.len()))?;
    Ok(u64::from_be_bytes(number))
}

/// Encodes a lease ID as a key of bucket [`LEASE`].
#[must_use]
pub fn lease_key(lease: LeaseId) -> [u8; 8] {
    lease.0.to_be_bytes()
}

/// Decodes what [`lease_key`] encodes.
///
/// # Errors
///
/// [`SchemaError::Number`].
pub fn decode_lease_key(bytes: &[u8]) -> Result<LeaseId, SchemaError> {
    decode_number(bytes).map(|number| LeaseId(number.cast_signed()))
}

/// Key of buckets [`MEMBERS`] and [`MEMBERS_REMOVED`]: lower-case hexadecimal without leading
/// zeros.
#[must_use]
pub fn member_key(member: MemberId) -> String {
    format!("{:x}", member.0)
}

/// Decodes what [`member_key`] encodes.
///
/// # Errors
///
/// [`SchemaError::Member`].
pub fn decode_member_key(bytes: &[u8]) -> Result<MemberId, SchemaError> {
    let text = std::str::from_utf8(bytes).map_err(|_| SchemaError::Member)?;
    let id = u64::from_str_radix(text, 16).map_err(|_| SchemaError::Member)?;
    let member = MemberId(id);
    // Accept only the canonical form of a member ID: no sign, leading zero or capital letter.
    if member_key(member) == text {
        Ok(member)
    } else {
        Err(SchemaError::Member)
    }
}
