//! The key table: index metadata for every change, in key order.
//!
//! Keys are prefix-compressed against their predecessor, which shrinks a typical table to a quarter. The
//! table is only read sequentially.

use std::cmp::Ordering;
use std::ops::{Range, RangeInclusive};

use kvorum_proto::{FieldBuffer, split_varint};

use super::error::{SegmentDamage, SegmentDamageKind};
use super::read_ahead::ReadAhead;
use super::{ChangeRevision, SegmentId};
use crate::vfs::MappedFile;

/// A row of the key table, without the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyTableRow {
    /// The revision of the change.
    pub revision: ChangeRevision,
    /// The revision at which the key was last created; 0 for a tombstone.
    pub create_revision: i64,
    /// Number of puts since the key was last created; 0 for a tombstone.
    pub version: i64,
    /// The lease that the key is attached to; 0 for none.
    pub lease: i64,
    /// Bytes of the pair as etcd stores it.
    pub stored_bytes: u32,
}

/// Encodes a segment's key table. Rows must be added in order of key, then revision.
#[derive(Debug)]
pub(super) struct KeyTableWriter {
    first_main: i64,
    last_key: Vec<u8>,
    bytes: Vec<u8>,
}

impl KeyTableWriter {
    /// Creates an empty key table. Its revisions are stored relative to `first_main`, the segment's first
    /// store revision.
    pub(super) fn new(first_main: i64) -> Self {
        KeyTableWriter {
            first_main,
            last_key: Vec::new(),
            bytes: Vec::new(),
        }
    }

    pub(super) fn push(&mut self, key: &[u8], row: &KeyTableRow) {
        let shared = common_prefix_len(&self.last_key, key);
        let mut before = FieldBuffer::default();
        before.push_varint(shared as u64);
        before.push_varint((key.len() - shared) as u64);
        let mut after = FieldBuffer::default();
        after.push_varint((row.revision.main - self.first_main) as u64);
        after.push_varint(row.revision.sub as u64);
        after.push_varint(row.version as u64);
        let mut last = FieldBuffer::default();
        // A tombstone has the version 0, and neither a creation nor a lease.
        if row.version != 0 {
            last.push_varint((row.revision.main - row.create_revision) as u64);
            last.push_varint(row.lease as u64);
        }
        last.push_varint(u64::from(row.stored_bytes));
        for part in [&before, &key[shared..], &after, &last] {
            self.bytes.extend_from_slice(part);
        }
        self.last_key.truncate(shared);
        self.last_key.extend_from_slice(&key[shared..]);
    }

    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the bytes encoded since the last call.
    pub(super) fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.bytes)
    }
}

/// Number of leading bytes that two keys share.
#[inline]
#[must_use]
pub fn common_prefix_len(a: &[u8], b: &[u8]) -> usize {
    let words = a.as_chunks::<8>().0.iter().zip(b.as_chunks::<8>().0);
    let matched = 8 * words.take_while(|(a, b)| a == b).count();
    let tails = a[matched..].iter().zip(&b[matched..]);
    matched + tails.take_while(|(a, b)| a == b).count()
}

/// Reads a key table in order of key, then revision.
#[derive(Clone, Debug)]
pub struct KeyTableCursor {
    segment: SegmentId,
    /// From the segment's first change to its last.
    revisions: RangeInclusive<ChangeRevision>,
    file: MappedFile,
    /// The part of the file with the rows that are still to be read.
    rest: Range<usize>,
    ahead: ReadAhead,
    key: Vec<u8>,
    row: Option<KeyTableRow>,
}

impl KeyTableCursor {
    pub(super) fn new(
        segment: SegmentId,
        revisions: RangeInclusive<ChangeRevision>,
        file: MappedFile,
        table: Range<usize>,
    ) -> Self {
        KeyTableCursor {
            segment,
            revisions,
            file,
            rest: table,
            ahead: ReadAhead::default(),
            key: Vec::new(),
            row: None,
        }
    }

    /// Returns the next row, or `None` at the end. [`KeyTableCursor::key`] then returns its key.
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] if the row is malformed, out of order, or outside the segment's revisions.
    pub fn advance(&mut self) -> Result<Option<KeyTableRow>, SegmentDamage> {
        let previous = self.row.take().map(|row| row.revision);
        if self.rest.is_empty() {
            return Ok(None);
        }
        if let Some(ahead) = self.ahead.advance_to(self.rest.start) {
            self.file.prefetch(ahead);
        }
        let mut rest = &self.file.bytes()[self.rest.clone()];
        let row = decode_row(
            &mut rest,
            &mut self.key,
            previous,
            self.revisions.start().main,
        );
        let Some(row) = row.filter(|row| self.revisions.contains(&row.revision)) else {
            return Err(SegmentDamage {
                segment: self.segment,
                offset: self.rest.start as u64,
                fault: SegmentDamageKind::KeyTable,
            });
        };
        self.rest.start = self.rest.end - rest.len();
        self.row = Some(row);
        Ok(self.row)
    }

    /// The current row's key.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// The key table row at the cursor.
    #[must_use]
    pub fn row(&self) -> Option<KeyTableRow> {
        self.row
    }
}

/// Decodes a prefix-compressed key table row. `key` holds the previous row's key and is updated in place.
/// `previous` is that row's revision.
fn decode_row(
    rest: &mut &[u8],
    key: &mut Vec<u8>,
    previous: Option<ChangeRevision>,
    first_main: i64,
) -> Option<KeyTableRow> {
    let shared = usize::try_from(read_varint(rest)?).ok()?;
    let suffix_len = usize::try_from(read_varint(rest)?).ok()?;
    if shared > key.len() {
        return None;
    }
    let (suffix, remainder) = rest.split_at_checked(suffix_len)?;
    let key_order = suffix.cmp(&key[shared..]);
    key.truncate(shared);
    key.extend_from_slice(suffix);
    *rest = remainder;
    let main = first_main.checked_add_unsigned(read_varint(rest)?)?;
    let sub = i64::from(u32::try_from(read_varint(rest)?).ok()?);
    let revision = ChangeRevision { main, sub };
    // Rows ascend by key and then by revision. Merging the tables relies on that, so any other order is damage.
    if key_order.then(Some(revision).cmp(&previous)) != Ordering::Greater {
        return None;
    }
    let version = i64::try_from(read_varint(rest)?).ok()?;
    let (create_revision, lease) = match version {
        0 => (0, 0),
        _ => (
            main.checked_sub_unsigned(read_varint(rest)?)?,
            read_varint(rest)? as i64,
        ),
    };
    Some(KeyTableRow {
        revision,
        create_revision,
        version,
        lease,
        stored_bytes: u32::try_from(read_varint(rest)?).ok()?,
    })
}

#[inline]
fn read_varint(rest: &mut &[u8]) -> Option<u64> {
    let number;
    (number, *rest) = split_varint(rest)?;
    Some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_readable(rows: [(&str, i64); 2]) -> bool {
        let mut writer = KeyTableWriter::new(1);
        for (key, main) in rows {
            let row = KeyTableRow {
                revision: ChangeRevision { main, sub: 0 },
                create_revision: 1,
                version: 1,
                lease: 0,
                stored_bytes: 9,
            };
            writer.push(key.as_bytes(), &row);
        }
        let (table, file) = (0..writer.len(), bytes::Bytes::from(writer.take()));
        let [first, last] = [1, 3].map(|main| ChangeRevision { main, sub: 0 });
        let mut cursor = KeyTableCursor::new(SegmentId(1), first..=last, file.into(), table);
        cursor.advance().and_then(|_| cursor.advance()).is_ok()
    }

    /// Guards against a panic in the index, which is loaded from these rows and asserts their order.
    #[test]
    fn key_table_rows_out_of_order_are_damage() {
        assert!(is_readable([("", 2), ("a", 1)]));
        assert!(is_readable([("a", 2), ("a", 3)]));
        assert!(is_readable([("a", 3), ("ab", 2)]));
        assert!(!is_readable([("a", 2), ("a", 2)]));
        assert!(!is_readable([("a", 3), ("a", 2)]));
        assert!(!is_readable([("ab", 2), ("a", 3)]));
        assert!(!is_readable([("b", 2), ("a", 3)]));
    }

    /// The index would point into another segment, or at a revision that the store has not reached.
    #[test]
    fn key_table_row_after_the_last_change_is_damage() {
        assert!(is_readable([("a", 1), ("b", 3)]));
        assert!(!is_readable([("a", 1), ("b", 4)]));
    }
}
