//! The contents of objects, before compression and encryption. See `docs/formats/backup.md`.

use std::fmt::Display;
use std::io::{self, Read};

use bytes::{Buf as _, BufMut as _, Bytes};
use kvorum_member::apply::AppliedEntry;
use kvorum_member::divergence::{DIGEST_SCHEME, EntryChecksums};
use kvorum_proto::ids::{LogIndex, Term};
use kvorum_proto::raftpb::Entry;
use prost::Message as _;

use crate::name::{Object, ObjectName, Position, WallTime};
use crate::redaction::redact;
use crate::stamps::Stamp;

/// The format that this release writes. It also reads all older ones.
pub const VERSION: u32 = 2;

const MAGIC: [u8; 8] = *b"KVORUMbk";

/// Why an object cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    /// Reading, decrypting or decompressing failed.
    #[error(transparent)]
    Read(#[from] io::Error),
    /// A newer release wrote the object.
    #[error("backup format {0} is newer than format {VERSION} of this release; upgrade etcdutl")]
    Version(u32),
    /// The object was renamed, or overwritten with another one.
    #[error("it has the content of another object, {0:?}")]
    Name(String),
    /// The bytes are not those that were written.
    #[error("it is damaged: {0}")]
    Damaged(&'static str),
}

/// An entry of a log object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The entry and its result.
    pub applied: AppliedEntry,
    /// Its times.
    pub stamp: Stamp,
}

impl Record {
    /// The state after the entry.
    pub fn position(&self) -> Position {
        position_after(&self.applied, self.stamp.time)
    }

    /// See [`LogRange::sum`](crate::LogRange::sum).
    pub fn sum(&self) -> u32 {
        crc32c::crc32c(self.applied.entry.data())
    }
}

/// A decoded log object.
#[derive(Debug)]
pub struct LogContent {
    /// Whether this release computes digests as the writer did.
    pub has_current_digests: bool,
    /// Exactly the entries that the name promises.
    pub records: Vec<Record>,
}

/// The first bytes of every object. In a base, a snapshot stream follows, and in a marker nothing.
pub fn encode_header(name: &impl Display) -> Vec<u8> {
    let name = name.to_string();
    let mut header = MAGIC.to_vec();
    header.put_u32_le(VERSION);
    header.put_u32_le(DIGEST_SCHEME);
    header.put_u16_le(name.len() as u16);
    header.put_slice(name.as_bytes());
    header
}

/// The parts of a log object, for the records of an [`Action::PutLog`](crate::Action::PutLog).
pub fn encode_log(name: &ObjectName, records: Bytes) -> [Bytes; 3] {
    let header = encode_header(name);
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&header), &records);
    [
        header.into(),
        records,
        checksum.to_le_bytes().to_vec().into(),
    ]
}

/// Decodes a log object.
///
/// # Errors
/// The content is damaged, too new, or does not match `name`.
pub fn decode_log(name: &ObjectName, content: &Bytes) -> Result<LogContent, FormatError> {
    let mut rest = &content[..];
    let (version, scheme) = read_header(name, &mut rest)?;
    let (records, checksum) = rest
        .split_last_chunk()
        .ok_or(FormatError::Damaged("truncated"))?;
    if crc32c::crc32c(&content[..content.len() - checksum.len()]) != u32::from_le_bytes(*checksum) {
        return Err(FormatError::Damaged("wrong checksum"));
    }
    let records = decode_records(content.slice_ref(records), version)
        .ok_or(FormatError::Damaged("invalid record"))?;
    let indexes = records.iter().map(|record| record.applied.entry.index());
    let run = name.object.end().run;
    let end = (records.last()).map(|last| {
        (
            Position {
                run,
                ..last.position()
            },
            last.sum(),
        )
    });
    match name.object {
        Object::Log(range)
            if indexes.eq(range.first.0..=range.last.index.0)
                && end == Some((range.last, range.sum)) =>
        {
            Ok(LogContent {
                has_current_digests: scheme == DIGEST_SCHEME,
                records,
            })
        }
        _ => Err(FormatError::Damaged("the entries do not match the name")),
    }
}

/// Checks an object's header and returns the versions of its format and its digest.
pub(crate) fn read_header(
    name: &ObjectName,
    input: &mut impl Read,
) -> Result<(u32, u32), FormatError> {
    if read_array(input)? != MAGIC {
        return Err(FormatError::Damaged("wrong magic number"));
    }
    let version = u32::from_le_bytes(read_array(input)?);
    if version > VERSION {
        return Err(FormatError::Version(version));
    }
    let scheme = u32::from_le_bytes(read_array(input)?);
    let mut found = vec![0; u16::from_le_bytes(read_array(input)?).into()];
    input.read_exact(&mut found)?;
    if found != name.to_string().as_bytes() {
        return Err(FormatError::Name(String::from_utf8_lossy(&found).into()));
    }
    Ok((version, scheme))
}

fn read_array<const N: usize>(input: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes).map(|()| bytes)
}

pub(crate) fn position_after(applied: &AppliedEntry, time: WallTime) -> Position {
    Position {
        index: LogIndex(applied.entry.index()),
        term: Term(applied.entry.term()),
        revision: applied.revision,
        time,
        ..Position::default()
    }
}

/// Appends one record of a log object, without the secret of a login.
pub fn encode_record(applied: &AppliedEntry, stamp: Stamp, output: &mut Vec<u8>) {
    output.put_u64_le(stamp.time.0);
    output.put_u64_le(stamp.time.0.saturating_sub(stamp.earliest.0));
    output.put_i64_le(applied.revision);
    output.put_u32_le(applied.checksums.log);
    output.put_u32_le(applied.checksums.state);
    output.put_u32_le(applied.entry.encoded_len() as u32);
    applied.entry.encode_raw(output);
    // An entry ends with its data.
    let data_start = output.len() - applied.entry.data().len();
    redact(&mut output[data_start..]);
}

pub(crate) fn decode_records(mut bytes: Bytes, version: u32) -> Option<Vec<Record>> {
    let mut records = Vec::new();
    while !bytes.is_empty() {
        let time = WallTime(bytes.try_get_u64_le().ok()?);
        let lateness = match version {
            ..2 => 0,
            _ => bytes.try_get_u64_le().ok()?,
        };
        let earliest = WallTime(time.0.saturating_sub(lateness));
        let revision = bytes.try_get_i64_le().ok()?;
        let checksums = EntryChecksums {
            log: bytes.try_get_u32_le().ok()?,
            state: bytes.try_get_u32_le().ok()?,
        };
        let length = bytes.try_get_u32_le().ok()? as usize;
        let entry = Entry::decode((length <= bytes.len()).then(|| bytes.split_to(length))?).ok()?;
        records.push(Record {
            applied: AppliedEntry {
                entry,
                revision,
                checksums,
            },
            stamp: Stamp { time, earliest },
        });
    }
    Some(records)
}
