//! The record of one put or delete, kept in protobuf form so that it is encoded only once.
//!
//! A record's `KeyValue` is encoded when the put or delete is applied. Ranges, watch events, previous pairs,
//! snapshots and hashes all use those bytes, and key and value are slices of them. Once the record is in a
//! segment, the buffer is a slice of the mapped file.
//!
//! A tombstone has two encodings. The database file and the hash use a `KeyValue` with only the key
//! ([`KvRecord::storage_encoding`]). A DELETE event appends the revision ([`KvRecord::encoded`]).

use std::fmt;
use std::ops::Range;

use bytes::{BufMut, Bytes};
use kvorum_proto::FieldBuffer;
use kvorum_proto::ids::LeaseId;
use kvorum_proto::mvccpb::KeyValue;
use kvorum_storage::segment::SegmentEntry;
use prost::encoding::{WireType, encoded_len_varint};

use crate::btree::KeyRef;
use crate::pair_ref::{TAG_BYTES, field, take_varint};
use crate::record_arena::RecordArena;
use crate::{ChangeMeta, PairRef, Revision};

/// One change of one key. Cheap to clone: one reference count.
///
/// Frequently used fields are cached; the others are decoded on demand.
#[derive(Clone, PartialEq, Eq)]
pub struct KvRecord {
    encoded: Bytes,
    mod_revision: Revision,
    /// Length of the key, which is the first field in `encoded`.
    key_bytes: u32,
    is_tombstone: bool,
}

/// The fields that follow the key in an encoded record.
#[derive(Debug, Default)]
struct DecodedFields {
    create_revision: i64,
    mod_revision: i64,
    /// The key's version; 0 marks a tombstone.
    version: i64,
    /// Position of the value in the encoded record.
    value: Range<usize>,
    lease: i64,
}

impl DecodedFields {
    #[inline]
    fn of_valid_record(encoded: &[u8], key_end: usize) -> Self {
        if encoded.is_empty() {
            return DecodedFields {
                version: 1,
                ..DecodedFields::default()
            };
        }
        let fields = DecodedFields::parse(encoded, key_end);
        fields.expect("a key-value record must decode, as it was validated when created")
    }

    /// Parses [`KvRecord::encoded`] from `key_end` on. Returns `None` if it is malformed.
    fn parse(encoded: &[u8], key_end: usize) -> Option<Self> {
        let mut rest = encoded.get(key_end..)?;
        let number = |field, rest: &mut &[u8]| take_varint(field, WireType::Varint, rest);
        let create_revision = number(field::CREATE_REVISION, &mut rest)? as i64;
        let mod_revision = number(field::MOD_REVISION, &mut rest)? as i64;
        let version = number(field::VERSION, &mut rest)? as i64;
        let value_bytes = take_varint(field::VALUE, WireType::LengthDelimited, &mut rest)?;
        let value_start = encoded.len() - rest.len();
        rest = rest.get(usize::try_from(value_bytes).ok()?..)?;
        let value = value_start..encoded.len() - rest.len();
        let lease = number(field::LEASE, &mut rest)? as i64;
        rest.is_empty().then_some(DecodedFields {
            create_revision,
            mod_revision,
            version,
            value,
            lease,
        })
    }
}

impl KvRecord {
    /// Encodes the record of a put. `version` is 1 for the put that creates the key.
    pub(crate) fn new_put(
        key: KeyRef<'_>,
        value: &[u8],
        lease: LeaseId,
        create_revision: i64,
        mod_revision: Revision,
        version: i64,
        arena: &mut RecordArena,
    ) -> Self {
        assert!(
            version > 0,
            "a key-value record that is not a tombstone must have a positive version"
        );
        let pair = PairRef {
            key: &[],
            create_revision,
            mod_revision: mod_revision.main,
            version,
            value,
            lease: lease.0,
        };
        let encoded = put_parts(key, &pair, |parts| arena.concat(parts));
        KvRecord {
            encoded,
            mod_revision,
            key_bytes: length_as_u32(key.len()),
            is_tombstone: false,
        }
    }

    pub(crate) fn tombstone(key: &[u8], mod_revision: Revision, arena: &mut RecordArena) -> Self {
        let encoded = tombstone_parts(key, mod_revision.main, |parts| arena.concat(parts));
        KvRecord {
            encoded,
            mod_revision,
            key_bytes: length_as_u32(key.len()),
            is_tombstone: true,
        }
    }

    /// Builds a pair for a `keys_only` range from the index.
    pub(crate) fn without_value(key: KeyRef<'_>, change: &ChangeMeta) -> Self {
        let mut encoded = Vec::with_capacity(KvRecord::len_without_value(key, change));
        KvRecord::encode_without_value(key, change, &mut encoded);
        KvRecord {
            encoded: encoded.into(),
            mod_revision: change.mod_revision(),
            key_bytes: length_as_u32(key.len()),
            is_tombstone: false,
        }
    }

    /// Appends the encoding of [`KvRecord::without_value`].
    pub(crate) fn encode_without_value(
        key: KeyRef<'_>,
        change: &ChangeMeta,
        out: &mut impl BufMut,
    ) {
        let mut after_key = FieldBuffer::default();
        after_key.put_nonzero_varint(field::CREATE_REVISION, change.create_revision() as u64);
        after_key.put_nonzero_varint(field::MOD_REVISION, change.mod_revision().main as u64);
        after_key.put_nonzero_varint(field::VERSION, change.version() as u64);
        after_key.put_nonzero_varint(field::LEASE, change.lease().0 as u64);
        let [key_start, key_end] = key.parts();
        out.put_slice(&key_prefix(key.len()));
        out.put_slice(key_start);
        out.put_slice(key_end);
        out.put_slice(&after_key);
    }

    /// The encoded length of [`KvRecord::without_value`].
    pub(crate) fn len_without_value(key: KeyRef<'_>, change: &ChangeMeta) -> usize {
        let numbers = [
            key.len() as i64,
            change.create_revision(),
            change.mod_revision().main,
            change.version(),
            change.lease().0,
        ];
        let written = numbers.into_iter().filter(|number| *number != 0);
        let lengths = written.map(|number| TAG_BYTES + encoded_len_varint(number as u64));
        key.len() + lengths.sum::<usize>()
    }

    /// A change that only bumps the revision of a restored member. It has the empty key, which no request can
    /// name, and encodes to zero bytes.
    ///
    /// Source: etcd v3.7.1, `etcdutl/snapshot/v3_snapshot.go` (`unsafeBumpBucketsRevision`).
    pub(crate) fn revision_bump(mod_revision: Revision) -> Self {
        KvRecord {
            encoded: Bytes::new(),
            mod_revision,
            key_bytes: 0,
            is_tombstone: false,
        }
    }

    /// Parses [`KvRecord::encoded`]. Returns `None` if it is malformed.
    pub(crate) fn decode(mod_revision: Revision, encoded: Bytes) -> Option<Self> {
        if encoded.is_empty() {
            return Some(KvRecord::revision_bump(mod_revision));
        }
        let (key_bytes, fields) = KvRecord::validate(mod_revision, &encoded)?;
        Some(KvRecord {
            mod_revision,
            key_bytes,
            is_tombstone: fields.version == 0,
            encoded,
        })
    }

    /// Whether `encoded` is the record of a put or delete at `mod_revision`.
    pub(crate) fn is_valid(mod_revision: Revision, encoded: &[u8]) -> bool {
        KvRecord::validate(mod_revision, encoded).is_some()
    }

    /// Returns the length of the key and the other fields, or `None` if the record is malformed.
    fn validate(mod_revision: Revision, encoded: &[u8]) -> Option<(u32, DecodedFields)> {
        let (key, rest) = split_key_field(encoded)?;
        let key_bytes = u32::try_from(key.len()).ok()?;
        let key_end = encoded.len() - rest.len();
        let fields = DecodedFields::parse(encoded, key_end)?;
        let fits =
            key_end == bytes_field_len(key.len()) && fields.mod_revision == mod_revision.main;
        fits.then_some((key_bytes, fields))
    }

    fn key_byte_range(&self) -> Range<usize> {
        let length = self.key_bytes as usize;
        let end = bytes_field_len(length);
        end - length..end
    }

    fn decode_fields(&self) -> DecodedFields {
        DecodedFields::of_valid_record(&self.encoded, self.key_byte_range().end)
    }

    /// The key that was changed.
    pub fn key(&self) -> &[u8] {
        &self.encoded[self.key_byte_range()]
    }

    /// The key as a shared slice of the record's buffer.
    pub fn key_bytes(&self) -> Bytes {
        self.encoded.slice(self.key_byte_range())
    }

    /// The value; empty for a tombstone.
    pub fn value(&self) -> &[u8] {
        &self.encoded[self.decode_fields().value]
    }

    /// The value as a shared slice of the record's buffer.
    pub fn value_bytes(&self) -> Bytes {
        self.encoded.slice(self.decode_fields().value)
    }

    /// The revision at which the key was last created; 0 for a tombstone.
    pub fn create_revision(&self) -> i64 {
        self.decode_fields().create_revision
    }

    /// The revision of the change. Its `main` is `mod_revision` on the wire.
    pub fn mod_revision(&self) -> Revision {
        self.mod_revision
    }

    /// Number of puts since the key was last created; 0 for a tombstone.
    pub fn version(&self) -> i64 {
        self.decode_fields().version
    }

    /// The lease that the key is attached to; 0 for none.
    pub fn lease(&self) -> LeaseId {
        LeaseId(self.decode_fields().lease)
    }

    pub(crate) fn change_meta(&self) -> ChangeMeta {
        let fields = self.decode_fields();
        ChangeMeta::new(
            self.mod_revision,
            fields.create_revision,
            fields.version,
            LeaseId(fields.lease),
            length_as_u32(self.storage_encoding().len()),
        )
    }

    /// Whether the change is a delete.
    pub fn is_tombstone(&self) -> bool {
        self.is_tombstone
    }

    /// The `mvccpb.KeyValue` bytes as clients see them: the pair of a put; key and revision of a
    /// delete.
    pub fn encoded(&self) -> &Bytes {
        &self.encoded
    }

    /// The `mvccpb.KeyValue` bytes as etcd stores them: the same for a put; the key alone for a
    /// delete.
    pub fn storage_encoding(&self) -> &[u8] {
        if self.is_tombstone {
            &self.encoded[..self.key_byte_range().end]
        } else {
            &self.encoded
        }
    }

    pub(crate) fn summary(&self) -> RecordSummary<'_> {
        RecordSummary {
            key: self.key(),
            is_tombstone: self.is_tombstone(),
            stored: self.storage_encoding(),
        }
    }

    /// Converts the record to a protobuf `KeyValue`; key and value share the record's buffer.
    pub fn to_key_value(&self) -> KeyValue {
        let fields = self.decode_fields();
        KeyValue {
            key: self.key_bytes(),
            create_revision: fields.create_revision,
            mod_revision: self.mod_revision.main,
            version: fields.version,
            value: self.encoded.slice(fields.value),
            lease: fields.lease,
        }
    }
}

impl fmt::Debug for KvRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_tombstone() { "delete" } else { "put" };
        write!(f, "{kind} {:?}@{}", self.key_bytes(), self.mod_revision)?;
        if !self.is_tombstone() {
            let (create, version) = (self.create_revision(), self.version());
            write!(
                f,
                " create {create} version {version} value {:?}",
                self.value_bytes()
            )?;
        }
        Ok(())
    }
}

/// Hands the encoding of a put to `join`. The key of `pair` is ignored, because the index has keys in two parts.
#[inline]
pub(crate) fn put_parts<T>(
    key: KeyRef<'_>,
    pair: &PairRef<'_>,
    join: impl FnOnce(&[&[u8]]) -> T,
) -> T {
    let before_key = key_prefix(key.len());
    let mut before_value = FieldBuffer::default();
    before_value.put_nonzero_varint(field::CREATE_REVISION, pair.create_revision as u64);
    before_value.put_nonzero_varint(field::MOD_REVISION, pair.mod_revision as u64);
    before_value.put_nonzero_varint(field::VERSION, pair.version as u64);
    before_value.put_nonzero_length_prefix(field::VALUE, pair.value.len());
    let mut after_value = FieldBuffer::default();
    after_value.put_nonzero_varint(field::LEASE, pair.lease as u64);
    let [key_start, key_end] = key.parts();
    join(&[
        &before_key,
        key_start,
        key_end,
        &before_value,
        pair.value,
        &after_value,
    ])
}

/// Hands the encoding of a delete to `join`.
#[inline]
pub(crate) fn tombstone_parts<T>(key: &[u8], revision: i64, join: impl FnOnce(&[&[u8]]) -> T) -> T {
    let mut after_key = FieldBuffer::default();
    after_key.put_nonzero_varint(field::MOD_REVISION, revision as u64);
    join(&[&key_prefix(key.len()), key, &after_key])
}

/// Describes a valid [`KvRecord::encoded`] to a segment's encoder.
pub(crate) fn segment_entry(
    revision: Revision,
    encoded: &[u8],
    frees_bytes: u64,
) -> SegmentEntry<'_> {
    let (key, rest) = split_key_field(encoded).unwrap_or_default();
    let key_end = encoded.len() - rest.len();
    let fields = DecodedFields::of_valid_record(encoded, key_end);
    let stored_bytes = if fields.version == 0 {
        key_end
    } else {
        encoded.len()
    };
    SegmentEntry {
        revision,
        key,
        create_revision: fields.create_revision,
        version: fields.version,
        lease: fields.lease,
        stored_bytes: length_as_u32(stored_bytes),
        frees_bytes,
        encoded,
    }
}

/// The parts of an encoded record that can be read without decoding all of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordSummary<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) is_tombstone: bool,
    /// The record as etcd stores it; see [`KvRecord::storage_encoding`].
    pub(crate) stored: &'a [u8],
}

impl<'a> RecordSummary<'a> {
    /// Parses the start of [`KvRecord::encoded`]. Returns `None` if it is malformed.
    #[inline]
    pub(crate) fn parse(encoded: &'a [u8]) -> Option<Self> {
        if encoded.is_empty() {
            return Some(RecordSummary {
                key: &[],
                is_tombstone: false,
                stored: &[],
            });
        }
        let (key, mut rest) = split_key_field(encoded)?;
        let key_end = encoded.len() - rest.len();
        // Fields are in field-number order, and only a put has a version.
        take_varint(field::CREATE_REVISION, WireType::Varint, &mut rest)?;
        take_varint(field::MOD_REVISION, WireType::Varint, &mut rest)?;
        let is_tombstone = rest.is_empty();
        if !is_tombstone && take_varint(field::VERSION, WireType::Varint, &mut rest)? == 0 {
            return None;
        }
        let stored_bytes = if is_tombstone { key_end } else { encoded.len() };
        let stored = &encoded[..stored_bytes];
        Some(RecordSummary {
            key,
            is_tombstone,
            stored,
        })
    }
}

/// Splits an encoded record into its key and the bytes after it.
#[inline]
fn split_key_field(encoded: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut rest = encoded;
    let length = take_varint(field::KEY, WireType::LengthDelimited, &mut rest)?;
    rest.split_at_checked(usize::try_from(length).ok().filter(|it| *it > 0)?)
}

fn key_prefix(key_bytes: usize) -> FieldBuffer {
    let mut prefix = FieldBuffer::default();
    prefix.put_nonzero_length_prefix(field::KEY, key_bytes);
    prefix
}

pub(crate) fn bytes_field_len(length: usize) -> usize {
    if length == 0 {
        return 0;
    }
    TAG_BYTES + encoded_len_varint(length as u64) + length
}

pub(crate) fn length_as_u32(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("a gRPC message length must fit in u32")
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    fn test_revision(main: i64) -> Revision {
        Revision { main, sub: 3 }
    }

    fn assert_summary_matches(record: &KvRecord) {
        assert_eq!(
            RecordSummary::parse(record.encoded()),
            Some(record.summary())
        );
    }

    #[test]
    fn record_encoding_matches_protobuf() {
        for (key, value, lease) in [
            (&b"k"[..], &b"value"[..], 0),
            (b"k", b"", 0),
            (b"a longer key", &[7; 300], 0x0568_a1fb_6884_c187),
            (b"k", b"", -1),
        ] {
            let record = KvRecord::new_put(
                KeyRef::from_slice(key),
                value,
                LeaseId(lease),
                13,
                test_revision(1300),
                5,
                &mut RecordArena::default(),
            );
            let message = record.to_key_value();
            assert_eq!(record.encoded().as_ref(), message.encode_to_vec());
            assert_eq!(record.storage_encoding(), message.encode_to_vec());
            assert_eq!((record.key(), record.value()), (key, value));
            let bare = KeyValue {
                value: Bytes::new(),
                ..message
            };
            let shown = KvRecord::without_value(KeyRef::from_slice(key), &record.change_meta());
            assert_eq!(shown.encoded().as_ref(), bare.encode_to_vec());
            let read = KvRecord::decode(record.mod_revision(), record.encoded().clone());
            assert_eq!(read.as_ref(), Some(&record));
            assert_summary_matches(&record);
            let elsewhere = test_revision(1301);
            assert_eq!(KvRecord::decode(elsewhere, record.encoded().clone()), None);
            let cut = record.encoded().slice(..record.encoded().len() - 1);
            assert_eq!(KvRecord::decode(record.mod_revision(), cut), None);
        }
    }

    #[test]
    fn tombstone_has_revision_in_events_but_not_storage() {
        let record = KvRecord::tombstone(
            b"ml/568a1fb6884c105",
            test_revision(3),
            &mut RecordArena::default(),
        );
        let stored = KeyValue {
            key: record.key_bytes(),
            ..Default::default()
        };
        assert_eq!(record.storage_encoding(), stored.encode_to_vec());
        let seen = KeyValue {
            mod_revision: 3,
            ..stored
        };
        assert_eq!(record.encoded().as_ref(), seen.encode_to_vec());
        assert_eq!(record.to_key_value(), seen);
        assert!(record.is_tombstone());
        assert_summary_matches(&record);
        let read = KvRecord::decode(record.mod_revision(), record.encoded().clone());
        assert_eq!(read, Some(record));
    }

    #[test]
    fn revision_bump_record_encodes_to_zero_bytes() {
        let record = KvRecord::revision_bump(test_revision(9));
        assert_eq!(
            (record.storage_encoding(), record.key()),
            (&b""[..], &b""[..])
        );
        assert!(!record.is_tombstone());
        assert_summary_matches(&record);
        assert_eq!(
            KvRecord::decode(test_revision(9), Bytes::new()),
            Some(record)
        );
    }

    #[test]
    fn put_encoding_matches_etcd_database_sample() {
        let record = KvRecord::new_put(
            KeyRef::from_slice(b"a"),
            b"b",
            LeaseId(0),
            13,
            Revision::start_of(13),
            1,
            &mut RecordArena::default(),
        );
        assert_eq!(
            record.storage_encoding(),
            b"\x0a\x01a\x10\x0d\x18\x0d\x20\x01\x2a\x01b"
        );
    }
}
