//! Encoding and decoding of WAL frames and records; see `docs/formats/wal.md`.
//!
//! Records are hand-encoded directly into the group's buffer, because this is on the path of every put. The
//! decoder accepts a frame only if its length field, padding and record agree.

use kvorum_proto::FieldBuffer;
use kvorum_proto::etcdserverpb;
use kvorum_proto::ids::{ClusterId, MemberId};
use kvorum_proto::raftpb::{Entry, HardState};
use kvorum_proto::walpb::Snapshot;
use prost::Message;

use super::error::WalDamage;
use crate::vfs::AppendBuffer;

/// Every WAL frame begins at a file offset that is a multiple of this.
pub(super) const ALIGNMENT_BYTES: usize = 8;
/// Bytes of the length field before each record.
pub(super) const LENGTH_BYTES: usize = 8;
/// Low bits of the length field that hold the record's size.
const SIZE_BITS: u32 = 56;

const TAG_KIND: u8 = 1 << 3;
const TAG_CRC: u8 = 2 << 3;
const TAG_DATA: u8 = 3 << 3 | 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WalRecordType {
    Metadata = 1,
    Entry = 2,
    State = 3,
    Crc = 4,
    Snapshot = 5,
}

impl WalRecordType {
    fn from_wire(kind: u64) -> Option<Self> {
        [
            Self::Metadata,
            Self::Entry,
            Self::State,
            Self::Crc,
            Self::Snapshot,
        ]
        .into_iter()
        .find(|known| *known as u64 == kind)
    }
}

/// Identifies the member and cluster that a WAL belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalMetadata {
    /// The member that writes the WAL.
    pub node: MemberId,
    /// The cluster that the member belongs to.
    pub cluster: ClusterId,
}

/// Appends records to a buffer and carries the running checksum from one to the next.
#[derive(Clone, Debug)]
pub(super) struct WalEncoder {
    bytes: AppendBuffer,
    crc: u32,
}

impl WalEncoder {
    /// Creates a WAL record encoder. `crc` is the previous record's checksum; 0 for a new WAL.
    pub(super) fn new(crc: u32) -> Self {
        Self {
            bytes: AppendBuffer::default(),
            crc,
        }
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The checksum of the last record.
    pub(super) fn crc(&self) -> u32 {
        self.crc
    }

    /// Empties the buffer but keeps the running checksum.
    pub(super) fn take_bytes(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.bytes).to_vec()
    }

    /// Like `take_bytes`, but continues in `buffer`, which must be empty.
    pub(super) fn swap_buffer(&mut self, buffer: AppendBuffer) -> AppendBuffer {
        debug_assert!(
            buffer.is_empty(),
            "the WAL encoder's replacement buffer must be empty"
        );
        std::mem::replace(&mut self.bytes, buffer)
    }

    /// Starts a group that will be written at `offset`. The buffer must be empty.
    pub(super) fn start_group(&mut self, offset: u64) {
        self.bytes.restart_at(offset);
        self.write_crc_record();
    }

    /// Writes a record that repeats the running checksum. Every WAL file and every group commit starts with
    /// one.
    pub(super) fn write_crc_record(&mut self) {
        self.write_record(WalRecordType::Crc, &[], &[]);
    }

    pub(super) fn write_metadata(&mut self, metadata: &WalMetadata) {
        let mut head = FieldBuffer::default();
        head.put_varint(1, metadata.node.0);
        head.put_varint(2, metadata.cluster.0);
        self.write_record(WalRecordType::Metadata, &head, &[]);
    }

    pub(super) fn write_entry(&mut self, entry: &Entry) {
        let mut head = FieldBuffer::default();
        // Protobuf sign-extends negative enum values, although no entry type is negative.
        head.put_varint(1, i64::from(entry.r#type.unwrap_or(0)) as u64);
        head.put_varint(2, entry.term.unwrap_or(0));
        head.put_varint(3, entry.index.unwrap_or(0));
        match &entry.data {
            Some(data) => {
                head.put_length_prefix(4, data.len());
                self.write_record(WalRecordType::Entry, &head, data);
            }
            None => self.write_record(WalRecordType::Entry, &head, &[]),
        }
    }

    pub(super) fn write_hard_state(&mut self, state: &HardState) {
        let mut head = FieldBuffer::default();
        head.put_varint(1, state.term.unwrap_or(0));
        head.put_varint(2, state.vote.unwrap_or(0));
        head.put_varint(3, state.commit.unwrap_or(0));
        self.write_record(WalRecordType::State, &head, &[]);
    }

    pub(super) fn write_snapshot(&mut self, snapshot: &Snapshot) {
        // Snapshot records are rare enough for the generic protobuf encoder. Index and term are written even
        // if zero.
        let whole = Snapshot {
            index: Some(snapshot.index.unwrap_or(0)),
            term: Some(snapshot.term.unwrap_or(0)),
            conf_state: snapshot.conf_state.clone(),
        };
        self.write_record(WalRecordType::Snapshot, &whole.encode_to_vec(), &[]);
    }

    /// Writes one frame whose data is `fields` followed by `payload`.
    fn write_record(&mut self, kind: WalRecordType, fields: &[u8], payload: &[u8]) {
        self.crc = crc32c::crc32c_append(crc32c::crc32c_append(self.crc, fields), payload);
        let data_bytes = fields.len() + payload.len();
        let mut head = FieldBuffer::default();
        head.put_varint(1, kind as u64);
        head.put_varint(2, self.crc.into());
        if kind != WalRecordType::Crc {
            head.put_length_prefix(3, data_bytes);
        }
        let size = head.len() + data_bytes;
        let length = encode_length_field(size).to_le_bytes();
        let padding = &[0; ALIGNMENT_BYTES][..padding_len(size)];
        self.bytes
            .extend(&[&length, &head, fields, payload, padding]);
    }
}

fn padding_len(size: usize) -> usize {
    size.wrapping_neg() % ALIGNMENT_BYTES
}

fn encode_length_field(size: usize) -> u64 {
    let padding = padding_len(size) as u64;
    let flag = if padding == 0 { 0 } else { 0x80 | padding };
    size as u64 | flag << SIZE_BITS
}

/// Decodes a WAL frame's length field into the record size, or `None` if the field is invalid.
pub(super) fn decode_length_field(field: u64) -> Option<usize> {
    let size = usize::try_from(field & ((1 << SIZE_BITS) - 1)).ok()?;
    // No checksum covers the length field, but its padding bits follow from the size, so encoding it again finds some
    // damage.
    (size != 0 && encode_length_field(size) == field).then_some(size)
}

/// Returns the size of the WAL frame for a record, including the length field and padding.
pub(super) fn frame_len_for_record(size: usize) -> usize {
    LENGTH_BYTES
        .saturating_add(size)
        .saturating_add(padding_len(size))
}

/// The length of the frame at the start of `bytes`, as far as they tell.
pub(super) fn frame_len_at_start(bytes: &[u8]) -> usize {
    let field = bytes
        .first_chunk::<LENGTH_BYTES>()
        .map(|it| u64::from_le_bytes(*it));
    field
        .and_then(decode_length_field)
        .map_or(LENGTH_BYTES, frame_len_for_record)
}

/// A record whose data is not decoded yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RawWalRecord<'a> {
    pub(super) kind: WalRecordType,
    pub(super) crc: u32,
    /// The record's payload; empty only in checksum records.
    pub(super) data: &'a [u8],
}

impl RawWalRecord<'_> {
    /// Verifies the record against the running checksum, and returns the new one. The first checksum record replaces 0.
    pub(super) fn continue_checksum(&self, crc: u32) -> Result<u32, WalDamage> {
        let expected = match self.kind {
            // Replay may begin in any file, whose first record supplies the checksum of the files before it.
            WalRecordType::Crc if crc == 0 => self.crc,
            WalRecordType::Crc => crc,
            WalRecordType::Metadata
            | WalRecordType::Entry
            | WalRecordType::State
            | WalRecordType::Snapshot => crc32c::crc32c_append(crc, self.data),
        };
        match self.crc == expected {
            true => Ok(expected),
            false => Err(WalDamage::Checksum {
                expected,
                found: self.crc,
            }),
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum FrameReadResult<'a> {
    /// A well-formed frame. Its checksum has not been verified.
    Record {
        record: RawWalRecord<'a>,
        end: usize,
    },
    /// No more WAL frames: a length field of zero, or the end of the file.
    End,
    Damaged(WalDamage),
}

/// Reads the frame at `offset`, which is a multiple of [`ALIGNMENT_BYTES`] within the file.
pub(super) fn read_frame(file: &[u8], offset: usize) -> FrameReadResult<'_> {
    let rest = &file[offset..];
    let Some((field, body)) = rest.split_first_chunk::<LENGTH_BYTES>() else {
        // A preallocated file may end in fewer zeros than a length field has.
        return match rest.iter().all(|byte| *byte == 0) {
            true => FrameReadResult::End,
            false => FrameReadResult::Damaged(WalDamage::Truncated {
                frame: LENGTH_BYTES as u64,
                left: rest.len() as u64,
            }),
        };
    };
    let field = u64::from_le_bytes(*field);
    if field == 0 {
        return FrameReadResult::End;
    }
    let Some(size) = decode_length_field(field) else {
        return FrameReadResult::Damaged(WalDamage::Length(field));
    };
    let frame = frame_len_for_record(size);
    if frame > rest.len() {
        let (frame, left) = (frame as u64, rest.len() as u64);
        return FrameReadResult::Damaged(WalDamage::Truncated { frame, left });
    }
    let (body, padding) = body[..frame - LENGTH_BYTES].split_at(size);
    if padding.iter().any(|byte| *byte != 0) {
        return FrameReadResult::Damaged(WalDamage::Padding);
    }
    match parse_possibly_partial_record(body, size) {
        Ok(record) => FrameReadResult::Record {
            record,
            end: offset + frame,
        },
        Err(damage) => FrameReadResult::Damaged(damage.unwrap_or(WalDamage::Record)),
    }
}

/// Parses a record of `size` bytes from a prefix of it.
///
/// This distinguishes a torn record from one with a corrupt length field.
///
/// # Errors
///
/// The damage if `bytes` cannot be the start of a record of that size, and `None` if they are valid but incomplete.
pub(super) fn parse_possibly_partial_record(
    bytes: &[u8],
    size: usize,
) -> Result<RawWalRecord<'_>, Option<WalDamage>> {
    let mut cursor = PartialRecordReader { bytes, at: 0, size };
    cursor.expect_tag(TAG_KIND)?;
    let kind = cursor.read_varint()?;
    let kind = WalRecordType::from_wire(kind).ok_or(WalDamage::Kind(kind))?;
    cursor.expect_tag(TAG_CRC)?;
    let crc = u32::try_from(cursor.read_varint()?).map_err(|_| WalDamage::Record)?;
    let mut length = 0;
    if kind != WalRecordType::Crc {
        cursor.expect_tag(TAG_DATA)?;
        length = cursor.read_varint()?;
    }
    if length != (size - cursor.at) as u64 {
        return Err(Some(WalDamage::Record));
    }
    let data = bytes.get(cursor.at..size).ok_or(None)?;
    Ok(RawWalRecord { kind, crc, data })
}

/// Reads from `bytes`, which is a prefix of a record of `size` bytes.
struct PartialRecordReader<'a> {
    bytes: &'a [u8],
    at: usize,
    size: usize,
}

impl PartialRecordReader<'_> {
    /// Reads the next byte of a partial WAL record. Fails with `None` past the available bytes, and with damage
    /// past the record's end.
    fn read_byte(&mut self) -> Result<u8, Option<WalDamage>> {
        if self.at >= self.size {
            return Err(Some(WalDamage::Record));
        }
        let byte = self.bytes.get(self.at).copied();
        self.at += 1;
        byte.ok_or(None)
    }

    fn expect_tag(&mut self, tag: u8) -> Result<(), Option<WalDamage>> {
        let is_tag = self.read_byte()? == tag;
        is_tag.then_some(()).ok_or(Some(WalDamage::Record))
    }

    fn read_varint(&mut self) -> Result<u64, Option<WalDamage>> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.read_byte()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(Some(WalDamage::Record))
    }
}

pub(super) fn decode_metadata(data: &[u8]) -> Result<WalMetadata, WalDamage> {
    let message =
        decode_rejecting_unknown_fields(data, "metadata", |message: &etcdserverpb::Metadata| {
            // The WAL includes zero fields, which prost omits.
            let zeros = usize::from(message.node_id == 0) + usize::from(message.cluster_id == 0);
            message.encoded_len() + 2 * zeros
        })?;
    Ok(WalMetadata {
        node: MemberId(message.node_id),
        cluster: ClusterId(message.cluster_id),
    })
}

/// Decodes a Raft entry from a WAL record. Copies the entry's data, so that it does not keep the file's
/// buffer alive.
pub(super) fn decode_entry(data: &[u8]) -> Result<Entry, WalDamage> {
    let entry: Entry = decode_rejecting_unknown_fields(data, "entry", Entry::encoded_len)?;
    // Reject a configuration change without data: it may be a hard state whose WAL record type is corrupt.
    match (entry.r#type.unwrap_or(0), &entry.data) {
        (0, _) | (1 | 2, Some(_)) => Ok(entry),
        _ => Err(WalDamage::Message("entry")),
    }
}

pub(super) fn decode_hard_state(data: &[u8]) -> Result<HardState, WalDamage> {
    decode_rejecting_unknown_fields(data, "state", HardState::encoded_len)
}

pub(super) fn decode_snapshot(data: &[u8]) -> Result<Snapshot, WalDamage> {
    decode_rejecting_unknown_fields(data, "snapshot", Snapshot::encoded_len)
}

/// Decodes a WAL record's payload and rejects unknown protobuf fields. They indicate a corrupt record type,
/// which the checksum does not cover.
fn decode_rejecting_unknown_fields<M: Message + Default>(
    data: &[u8],
    name: &'static str,
    length: impl Fn(&M) -> usize,
) -> Result<M, WalDamage> {
    match M::decode(data) {
        Ok(message) if length(&message) == data.len() => Ok(message),
        Ok(_) | Err(_) => Err(WalDamage::Message(name)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The member and cluster IDs of the worked example in `docs/formats/wal.md`.
    const METADATA: WalMetadata = WalMetadata {
        node: MemberId(0x8e9e_05c5_2164_694d),
        cluster: ClusterId(0xcdf8_1819_4e3a_8c32),
    };
    const HEAD: &str = "0400000000000084 0804100000000000\
        2000000000000000 080110bb81c7fc051a1608cdd2918bd2b881cf8e0110b298eaf1948386fccd01\
        0e00000000000082 080510 94bbc7ed0e 1a04 08001000 0000";
    const TAIL: &str = "1900000000000087 080310 9b98d6c308 1a0f 080110cdd2918bd2b881cf8e011801\
        00000000000000 0e00000000000082 080510 b8e0e0e106 1a04 08011001 0000";
    /// The running checksum after the entry of the example.
    const CRC_BEFORE_TAIL: u32 = 0xb2a4_b742;

    fn from_hex(hex: &str) -> Vec<u8> {
        let digits: Vec<char> = hex
            .chars()
            .filter(|digit| digit.is_ascii_hexdigit())
            .collect();
        let byte = |pair: &[char]| u8::from_str_radix(&String::from_iter(pair), 16).unwrap();
        digits.chunks(2).map(byte).collect()
    }

    fn sample_hard_state() -> HardState {
        HardState {
            term: Some(1),
            vote: Some(METADATA.node.0),
            commit: Some(1),
        }
    }

    fn snapshot_at(index: u64, term: u64) -> Snapshot {
        Snapshot {
            index: Some(index),
            term: Some(term),
            conf_state: None,
        }
    }

    #[test]
    fn wal_encoder_output_matches_documented_example() {
        let mut head = WalEncoder::new(0);
        head.write_crc_record();
        head.write_metadata(&METADATA);
        head.write_snapshot(&Snapshot::default());
        assert_eq!(head.take_bytes(), from_hex(HEAD));

        let mut tail = WalEncoder::new(CRC_BEFORE_TAIL);
        tail.write_hard_state(&sample_hard_state());
        tail.write_snapshot(&snapshot_at(1, 1));
        assert_eq!(tail.take_bytes(), from_hex(TAIL));
    }

    #[test]
    fn wal_decoder_reads_documented_example() {
        let file = from_hex(HEAD);
        let mut seen = Vec::new();
        let mut at = 0;
        while let FrameReadResult::Record { record, end } = read_frame(&file, at) {
            seen.push((at, record.kind, record.crc));
            at = end;
        }
        assert_eq!(read_frame(&file, at), FrameReadResult::End);
        assert_eq!(
            seen,
            [
                (0, WalRecordType::Crc, 0),
                (16, WalRecordType::Metadata, 0x5f91_c0bb),
                (56, WalRecordType::Snapshot, 0xedb1_dd94)
            ]
        );
        let FrameReadResult::Record { record, .. } = read_frame(&file, 16) else {
            panic!("metadata")
        };
        assert_eq!(decode_metadata(record.data), Ok(METADATA));

        let file = from_hex(TAIL);
        let FrameReadResult::Record { record, end } = read_frame(&file, 0) else {
            panic!("state")
        };
        assert_eq!(hard_state_from_record(record), Ok(sample_hard_state()));
        let FrameReadResult::Record { record, .. } = read_frame(&file, end) else {
            panic!("snapshot")
        };
        assert_eq!(decode_snapshot(record.data), Ok(snapshot_at(1, 1)));
    }

    fn hard_state_from_record(record: RawWalRecord<'_>) -> Result<HardState, WalDamage> {
        decode_hard_state(record.data)
    }

    #[test]
    fn wal_entry_encoding_matches_prost() {
        for data in [None, Some(vec![]), Some(vec![7; 300])] {
            let entry = Entry {
                r#type: Some(0),
                term: Some(u64::MAX),
                index: Some(0),
                data: data.map(Into::into),
            };
            let mut encoder = WalEncoder::new(0);
            encoder.write_entry(&entry);
            let file = encoder.take_bytes();
            let FrameReadResult::Record { record, end } = read_frame(&file, 0) else {
                panic!("entry")
            };
            assert_eq!(record.data, entry.encode_to_vec());
            assert_eq!(end, file.len());
            assert_eq!(decode_entry(record.data), Ok(entry));
        }
    }

    #[test]
    fn wal_frame_length_with_wrong_padding_bits_is_rejected() {
        for (field, size) in [
            (0x8400_0000_0000_0004, Some(4)),
            (8, Some(8)),
            (0x8400_0000_0000_0005, None),
            (4, None),
            (0x8000_0000_0000_0008, None),
            (0x0400_0000_0000_0004, None),
        ] {
            assert_eq!(decode_length_field(field), size, "{field:#x}");
        }
    }
}
