//! Manifest encoding; see `docs/formats/checkpoint.md`.

use bytes::{Buf, BufMut, Bytes};
use kvorum_proto::ids::{LogIndex, Term};

use super::ManifestDamage;
use crate::segment::{ChangeRevision, Segment, SegmentId};

const MAGIC: [u8; 8] = *b"KVORUMmf";
/// The manifest format version that is written, and the newest that can be read.
const VERSION: u32 = 1;
/// Size of the manifest header: magic, version, number of segments, index, term, next segment, length of the
/// body.
const HEAD_BYTES: usize = 48;
/// Size of a segment entry: ID, length, checksum, first revision, last revision.
const SEGMENT_ENTRY_BYTES: usize = 44;
const CHECKSUM_BYTES: usize = 4;

/// Describes a checkpoint: the member's state at one log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The last applied log entry.
    pub index: LogIndex,
    /// The term of the last applied log entry.
    pub term: Term,
    /// The next unused segment ID.
    pub next_segment: SegmentId,
    /// The segments, in revision order. May be empty.
    pub segments: Vec<ListedSegment>,
    /// The state that is not in segments. Opaque to this crate.
    pub body: Bytes,
}

/// The manifest's entry for one segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedSegment {
    /// Segment ID.
    pub id: SegmentId,
    /// Length of the segment file.
    pub file_bytes: u64,
    /// Checksum of the segment's tables.
    pub checksum: u32,
    /// The segment's first revision.
    pub first: ChangeRevision,
    /// The segment's last revision.
    pub last: ChangeRevision,
}

impl ListedSegment {
    /// Builds the manifest entry for an open segment.
    #[must_use]
    pub fn from_segment(segment: &Segment) -> Self {
        ListedSegment {
            id: segment.id(),
            file_bytes: segment.file_bytes(),
            checksum: segment.checksum(),
            first: segment.first_revision(),
            last: segment.last_revision(),
        }
    }
}

impl Manifest {
    /// Encodes the manifest file.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let list_bytes = self.segments.len() * SEGMENT_ENTRY_BYTES;
        let length = HEAD_BYTES + list_bytes + self.body.len() + 2 * CHECKSUM_BYTES;
        let mut out = Vec::with_capacity(length);
        out.put_slice(&MAGIC);
        out.put_u32_le(VERSION);
        out.put_u32_le(self.segments.len() as u32);
        out.put_u64_le(self.index.0);
        out.put_u64_le(self.term.0);
        out.put_u64_le(self.next_segment.0);
        out.put_u64_le(self.body.len() as u64);
        for listed in &self.segments {
            out.put_u64_le(listed.id.0);
            out.put_u64_le(listed.file_bytes);
            out.put_u32_le(listed.checksum);
            encode_revision(listed.first, &mut out);
            encode_revision(listed.last, &mut out);
        }
        out.put_u32_le(crc32c::crc32c(&out));
        out.put_slice(&self.body);
        out.put_u32_le(crc32c::crc32c(&self.body));
        out
    }

    /// Decodes a manifest file.
    ///
    /// # Errors
    ///
    /// The offset and kind of the corruption.
    pub fn decode(file: &Bytes) -> Result<Self, (u64, ManifestDamage)> {
        let length = file.len() as u64;
        let wrong_length = (length, ManifestDamage::Length { length });
        if !file.starts_with(&MAGIC) {
            // A file that ends within the magic bytes was cut short, and is not a file of another kind.
            let damage = if MAGIC.starts_with(file) {
                ManifestDamage::Length { length }
            } else {
                ManifestDamage::Magic
            };
            return Err((0, damage));
        }
        if file.len() < HEAD_BYTES {
            return Err(wrong_length);
        }
        let mut head = file.slice(MAGIC.len()..HEAD_BYTES);
        let (found, known) = (head.get_u32_le(), VERSION);
        // A newer format may put its checksums elsewhere, so the version is judged before them.
        if found > known {
            return Err((8, ManifestDamage::Newer { found, known }));
        }
        let count = head.get_u32_le() as usize;
        let list_end = HEAD_BYTES + count * SEGMENT_ENTRY_BYTES;
        let body_start = list_end + CHECKSUM_BYTES;
        // The count is not verified yet, so it is checked against the file before anything is sliced.
        if file.len() < body_start + CHECKSUM_BYTES {
            return Err(wrong_length);
        }
        verify_checksum(&file[..list_end], &file[list_end..body_start])
            .map_err(|damage| (0, damage))?;
        let index = LogIndex(head.get_u64_le());
        let term = Term(head.get_u64_le());
        let next_segment = SegmentId(head.get_u64_le());
        let body_end = file.len() - CHECKSUM_BYTES;
        if head.get_u64_le() != (body_end - body_start) as u64 {
            return Err(wrong_length);
        }
        let body = file.slice(body_start..body_end);
        verify_checksum(&body, &file[body_end..]).map_err(|damage| (body_start as u64, damage))?;
        let mut list = &file[HEAD_BYTES..list_end];
        let segments: Vec<ListedSegment> = (0..count)
            .map(|_| decode_listed_segment(&mut list))
            .collect();
        let mut pairs = segments.iter().zip(segments.iter().skip(1));
        let ordered = segments.iter().all(|listed| listed.first <= listed.last)
            && pairs.all(|(a, b)| a.last < b.first);
        if !ordered {
            return Err((HEAD_BYTES as u64, ManifestDamage::Order));
        }
        Ok(Manifest {
            index,
            term,
            next_segment,
            segments,
            body,
        })
    }
}

fn verify_checksum(bytes: &[u8], mut checksum: &[u8]) -> Result<(), ManifestDamage> {
    let expected = checksum.get_u32_le();
    let actual = crc32c::crc32c(bytes);
    if actual == expected {
        Ok(())
    } else {
        Err(ManifestDamage::Checksum { expected, actual })
    }
}

fn encode_revision(revision: ChangeRevision, out: &mut Vec<u8>) {
    out.put_i64_le(revision.main);
    out.put_u32_le(u32::try_from(revision.sub).expect("a sub revision must fit in u32"));
}

fn decode_revision(list: &mut &[u8]) -> ChangeRevision {
    ChangeRevision {
        main: list.get_i64_le(),
        sub: i64::from(list.get_u32_le()),
    }
}

fn decode_listed_segment(list: &mut &[u8]) -> ListedSegment {
    ListedSegment {
        id: SegmentId(list.get_u64_le()),
        file_bytes: list.get_u64_le(),
        checksum: list.get_u32_le(),
        first: decode_revision(list),
        last: decode_revision(list),
    }
}
