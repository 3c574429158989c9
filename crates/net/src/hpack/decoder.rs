//! Decodes HPACK header blocks.

use std::borrow::Cow;
use std::collections::VecDeque;

use bytes::Bytes;

use super::table::STATIC;
use super::{ENTRY_OVERHEAD_BYTES, STRING_PREFIX_BITS, TABLE_BYTES_MAX, huffman};

/// Maximum continuation bytes of an HPACK integer. Every valid length or index fits in 32 bits.
const INTEGER_BYTES_MAX: u32 = 4;

/// A header's name and value.
pub type HeaderField = (Bytes, Bytes);

/// An invalid HPACK block. Fatal for the connection, because the two dynamic tables are now out of sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MalformedBlock;

/// The decoded fields of a header block, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeaderList {
    /// The fields within the size limit.
    pub list: Vec<HeaderField>,
    /// The size of the decoded HTTP/2 header list: all names and values, plus [`ENTRY_OVERHEAD_BYTES`] per
    /// header.
    pub bytes: usize,
    /// The header list size limit was exceeded and `list` is truncated.
    pub too_large: bool,
}

/// The HPACK decoder of one connection.
///
/// Invariants: `table_bytes` is the size of `table` and at most `table_bytes_max`, which is at most
/// [`TABLE_BYTES_MAX`].
#[derive(Debug)]
pub struct HpackDecoder {
    /// The HPACK dynamic table, newest entry first.
    table: VecDeque<HeaderField>,
    table_bytes: usize,
    table_bytes_max: usize,
    /// Incremented on every change to the HPACK dynamic table.
    table_version: u64,
    /// Maximum total size of a header block's decoded fields.
    fields_bytes_max: usize,
}

impl HpackDecoder {
    /// Creates a decoder whose header lists are truncated at `fields_bytes_max`.
    pub fn new(fields_bytes_max: usize) -> Self {
        Self {
            table: VecDeque::new(),
            table_bytes: 0,
            table_bytes_max: TABLE_BYTES_MAX,
            table_version: 0,
            fields_bytes_max,
        }
    }

    /// Equal header blocks decode to equal fields as long as this value is unchanged.
    pub fn table_version(&self) -> u64 {
        self.table_version
    }

    /// Decodes a complete header block.
    ///
    /// # Errors
    /// The block is malformed.
    pub fn decode(&mut self, block: &[u8]) -> Result<HeaderList, MalformedBlock> {
        let mut fields = HeaderList::default();
        let bytes_max = self.fields_bytes_max;
        self.for_each_field(block, |field| {
            fields.bytes += entry_size(&field);
            fields.too_large |= fields.bytes > bytes_max;
            if !fields.too_large {
                fields.list.push(field.into_owned());
            }
        })?;
        Ok(fields)
    }

    /// Like [`decode`](Self::decode), but builds no list, so a fully indexed block allocates nothing.
    ///
    /// # Errors
    /// The block is malformed.
    pub fn for_each_field(
        &mut self,
        block: &[u8],
        mut visit: impl FnMut(Cow<'_, HeaderField>),
    ) -> Result<(), MalformedBlock> {
        let mut has_fields = false;
        let mut reader = HeaderBlockReader(block);
        while let Some(first) = reader.0.first() {
            match first.leading_zeros() {
                // An HPACK indexed field: name and value both come from a table.
                0 => {
                    let index = reader.read_integer(7)?;
                    visit(self.table_entry(index)?);
                }
                // An HPACK literal field that is also added to the dynamic table.
                1 => {
                    let field = self.read_literal(&mut reader, 6)?;
                    visit(Cow::Borrowed(&field));
                    self.insert_into_table(field);
                }
                // An HPACK dynamic table size update, allowed only at the start of a header block.
                2 => {
                    let size = reader.read_integer(5)?;
                    if size > TABLE_BYTES_MAX || has_fields {
                        return Err(MalformedBlock);
                    }
                    self.table_bytes_max = size;
                    self.table_version += 1;
                    self.evict(0);
                    continue;
                }
                // An HPACK literal field that is not added to the dynamic table.
                _ => {
                    let field = self.read_literal(&mut reader, 4)?;
                    visit(Cow::Owned(field));
                }
            }
            has_fields = true;
        }
        Ok(())
    }

    /// Looks up a header field by its HPACK index, which starts at 1.
    fn table_entry(&self, index: usize) -> Result<Cow<'_, HeaderField>, MalformedBlock> {
        let offset = index.checked_sub(1).ok_or(MalformedBlock)?;
        if let Some((name, value)) = STATIC.get(offset) {
            return Ok(Cow::Owned((
                Bytes::from_static(name.as_bytes()),
                Bytes::from_static(value.as_bytes()),
            )));
        }
        let entry = self.table.get(offset - STATIC.len());
        entry.map(Cow::Borrowed).ok_or(MalformedBlock)
    }

    fn read_literal(
        &self,
        reader: &mut HeaderBlockReader<'_>,
        name_bits: u32,
    ) -> Result<HeaderField, MalformedBlock> {
        let name = match reader.read_integer(name_bits)? {
            0 => reader.read_string()?,
            index => self.table_entry(index)?.0.clone(),
        };
        Ok((name, reader.read_string()?))
    }

    fn insert_into_table(&mut self, field: HeaderField) {
        self.table_version += 1;
        let bytes = entry_size(&field);
        self.evict(bytes);
        // An entry larger than the dynamic table leaves it empty.
        if bytes <= self.table_bytes_max {
            self.table_bytes += bytes;
            self.table.push_front(field);
        }
    }

    /// Evicts the oldest dynamic table entries until `needed_bytes` are free.
    fn evict(&mut self, needed_bytes: usize) {
        while self.table_bytes + needed_bytes > self.table_bytes_max
            && let Some(oldest) = self.table.pop_back()
        {
            self.table_bytes -= entry_size(&oldest);
        }
    }
}

fn entry_size((name, value): &HeaderField) -> usize {
    name.len() + value.len() + ENTRY_OVERHEAD_BYTES
}

/// The unread rest of a header block.
struct HeaderBlockReader<'a>(&'a [u8]);

impl HeaderBlockReader<'_> {
    fn read_byte(&mut self) -> Result<u8, MalformedBlock> {
        self.0.split_off_first().copied().ok_or(MalformedBlock)
    }

    /// Reads an HPACK integer that begins in the last `prefix_bits` of the next byte.
    fn read_integer(&mut self, prefix_bits: u32) -> Result<usize, MalformedBlock> {
        let prefix_max = (1 << prefix_bits) - 1;
        let mut value = usize::from(self.read_byte()?) & prefix_max;
        if value < prefix_max {
            return Ok(value);
        }
        for index in 0..INTEGER_BYTES_MAX {
            let byte = self.read_byte()?;
            value += usize::from(byte & 0x7f) << (7 * index);
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(MalformedBlock)
    }

    fn read_string(&mut self) -> Result<Bytes, MalformedBlock> {
        let first = self.0.first().ok_or(MalformedBlock)?;
        let is_huffman = first & 1 << STRING_PREFIX_BITS != 0;
        let length = self.read_integer(STRING_PREFIX_BITS)?;
        let bytes = self.0.split_off(..length).ok_or(MalformedBlock)?;
        if is_huffman {
            huffman::decode(bytes)
                .map(Bytes::from)
                .ok_or(MalformedBlock)
        } else {
            Ok(Bytes::copy_from_slice(bytes))
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};

    use super::super::{write_huffman, write_string};
    use super::{HeaderBlockReader, HpackDecoder, MalformedBlock};

    fn decode_to_strings(
        decoder: &mut HpackDecoder,
        block: &[u8],
    ) -> Result<Vec<String>, MalformedBlock> {
        let fields = decoder.decode(block)?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let line = |(name, value): &super::HeaderField| format!("{}={}", text(name), text(value));
        Ok(fields.list.iter().map(line).collect())
    }

    fn assert_blocks_decode_to(blocks: &[(&[u8], &[&str])]) -> HpackDecoder {
        let mut decoder = HpackDecoder::new(1000);
        for (block, expected) in blocks {
            let fields = decode_to_strings(&mut decoder, block).unwrap();
            assert_eq!(fields, *expected, "{}", block.escape_ascii());
        }
        decoder
    }

    #[test]
    fn decodes_rfc_7541_example_requests() {
        // Source: RFC 7541, appendix C.3 and C.4.
        let expected: [&[&str]; 3] = [
            &[
                ":method=GET",
                ":scheme=http",
                ":path=/",
                ":authority=www.example.com",
            ],
            &[
                ":method=GET",
                ":scheme=http",
                ":path=/",
                ":authority=www.example.com",
                "cache-control=no-cache",
            ],
            &[
                ":method=GET",
                ":scheme=https",
                ":path=/index.html",
                ":authority=www.example.com",
                "custom-key=custom-value",
            ],
        ];
        let plain: [&[u8]; 3] = [
            b"\x82\x86\x84\x41\x0fwww.example.com",
            b"\x82\x86\x84\xbe\x58\x08no-cache",
            b"\x82\x87\x85\xbf\x40\x0acustom-key\x0ccustom-value",
        ];
        let coded: [&[u8]; 3] = [
            b"\x82\x86\x84\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff",
            b"\x82\x86\x84\xbe\x58\x86\xa8\xeb\x10\x64\x9c\xbf",
            b"\x82\x87\x85\xbf\x40\x88\x25\xa8\x49\xe9\x5b\xa9\x7d\x7f\x89\x25\xa8\x49\xe9\x5b\xb8\xe8\xb4\xbf",
        ];
        for blocks in [plain, coded] {
            let cases: Vec<_> = blocks.into_iter().zip(expected).collect();
            let decoder = assert_blocks_decode_to(&cases);
            assert_eq!((decoder.table.len(), decoder.table_bytes), (3, 164));
        }
    }

    #[test]
    fn dynamic_table_evicts_oldest_entries() {
        let decoder = assert_blocks_decode_to(&[
            // Shrink the dynamic table to fit one entry, then insert two.
            (
                b"\x3f\x03\x40\x01a\x01b\x40\x01c\x01d\xbe",
                &["a=b", "c=d", "c=d"],
            ),
            // Unindexed literals that refer to an indexed name.
            (b"\x0f\x2f\x01e\x1f\x2f\x01f\xbe", &["c=e", "c=f", "c=d"]),
            // An entry larger than the dynamic table empties it.
            (b"\x40\x02gg\x02hh", &["gg=hh"]),
        ]);
        assert_eq!((decoder.table.len(), decoder.table_bytes), (0, 0));
        assert_eq!(
            decode_to_strings(&mut { decoder }, b"\xbe"),
            Err(MalformedBlock)
        );
    }

    #[test]
    fn hpack_table_version_changes_only_on_insert_or_resize() {
        let mut decoder = HpackDecoder::new(1000);
        let mut changes = Vec::new();
        for block in [
            &b"\x82"[..],
            b"\x01\x01a",
            b"\x11\x01a",
            b"\x41\x01a",
            b"\x20",
        ] {
            decode_to_strings(&mut decoder, block).unwrap();
            changes.push(decoder.table_version());
        }
        assert_eq!(changes, [0, 0, 0, 1, 2]);
    }

    #[test]
    fn malformed_hpack_blocks_are_rejected() {
        let cases: &[&[u8]] = &[
            // Malformed blocks: unknown index, index 0, size update after a field, size above the limit.
            b"\xbe",
            b"\x80",
            b"\x82\x20",
            b"\x3f\xe2\x1f",
            // Malformed blocks: truncated input, unterminated integers, invalid padding.
            b"\x41",
            b"\x41\x03a:",
            b"\x41\x7f\xff\xff\xff\xff\xff\xff",
            b"\xff\xff\xff\xff\xff\xff\xff",
            b"\x41\x81\xff",
        ];
        for block in cases {
            let refused = HpackDecoder::new(1000).decode(block);
            assert_eq!(refused, Err(MalformedBlock), "{}", block.escape_ascii());
        }
    }

    #[test]
    fn oversized_header_list_is_truncated_but_updates_table() {
        let mut decoder = HpackDecoder::new(1000);
        let mut block = b"\x40\x01a".to_vec();
        write_string(&[b'x'; 500], &mut block);
        block.extend_from_slice(&[0xbe; 10_000]);
        block.extend_from_slice(b"\x40\x01b\x01c");
        let fields = decoder.decode(&block).unwrap();
        assert!(fields.too_large && fields.list.len() < 3);
        assert_eq!(decode_to_strings(&mut decoder, b"\xbe").unwrap(), ["b=c"]);
    }

    proptest! {
        #[test]
        fn hpack_strings_round_trip(text in proptest::collection::vec(any::<u8>(), 0..400)) {
            let mut block = Vec::new();
            write_string(&text, &mut block);
            write_huffman(&text, &mut block);
            let mut reader = HeaderBlockReader(&block);
            for _ in 0..2 {
                assert_eq!(reader.read_string().unwrap(), text);
            }
            assert!(reader.0.is_empty());
        }

        #[test]
        fn random_header_blocks_never_panic(
            blocks in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..200), 1..5)
        ) {
            let mut decoder = HpackDecoder::new(1000);
            for block in blocks {
                let _ = decoder.decode(&block);
                assert!(decoder.table_bytes <= decoder.table_bytes_max);
            }
        }
    }
}
