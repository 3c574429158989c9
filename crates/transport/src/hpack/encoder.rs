//! Encodes response headers with HPACK.
//!
//! Only three fields repeat: the content type and the two trailers of a successful call. They are indexed on
//! first use and take one byte afterwards. Nothing else is indexed, so a large enough table never evicts, and
//! indexes follow from the insertion order.
//!
//! The client may resize the table at any time. The next block acknowledges this with the smallest size since
//! the previous block, so that both sides evict the same entries, followed by the current size.
//! Source: RFC 7541, section 4.2.

use super::{ENTRY_OVERHEAD_BYTES, TABLE_BYTES_MAX, write_integer, write_string};

/// Indexes in the HPACK static table.
const STATUS_200: usize = 8;
const STATUS: usize = 8;
const CONTENT_TYPE: usize = 31;
/// HPACK index of the newest entry of the dynamic table.
const NEWEST: usize = 62;

/// Response headers kept in the dynamic table: static index of the name (or 0), name and value.
const INDEXED_FIELDS: [(usize, &str, &str); 3] = [
    (CONTENT_TYPE, "content-type", "application/grpc"),
    (0, "grpc-status", "0"),
    (0, "grpc-message", ""),
];

/// Dynamic table size needed to hold all of [`INDEXED_FIELDS`].
const TABLE_BYTES_NEEDED: usize = {
    let mut bytes = 0;
    let mut index = 0;
    while index < INDEXED_FIELDS.len() {
        bytes +=
            INDEXED_FIELDS[index].1.len() + INDEXED_FIELDS[index].2.len() + ENTRY_OVERHEAD_BYTES;
        index += 1;
    }
    bytes
};
const _: () = assert!(TABLE_BYTES_NEEDED <= TABLE_BYTES_MAX);

/// The HPACK encoder of one connection.
#[derive(Debug)]
pub(crate) struct HpackEncoder {
    /// The value of `count` when each of [`INDEXED_FIELDS`] was inserted.
    inserted_at: [Option<usize>; INDEXED_FIELDS.len()],
    count: usize,
    /// The HPACK dynamic table size last announced to the client.
    table_bytes: usize,
    pending_resize: Option<PendingTableResize>,
}

/// HPACK table size limits that the client has set since the previous block.
#[derive(Clone, Copy, Debug)]
struct PendingTableResize {
    smallest: usize,
    last: usize,
}

impl Default for HpackEncoder {
    fn default() -> Self {
        Self {
            inserted_at: [None; INDEXED_FIELDS.len()],
            count: 0,
            table_bytes: TABLE_BYTES_MAX,
            pending_resize: None,
        }
    }
}

impl HpackEncoder {
    /// Applies the client's `SETTINGS_HEADER_TABLE_SIZE`.
    pub(crate) fn set_table_size_limit(&mut self, bytes: usize) {
        let smallest = self.pending_resize.map_or(bytes, |before| before.smallest);
        self.pending_resize = Some(PendingTableResize {
            smallest: smallest.min(bytes),
            last: bytes,
        });
    }

    pub(crate) fn write_grpc_headers(&mut self, block: &mut Vec<u8>) {
        self.write_pending_size_updates(block);
        write_integer(0x80, 7, STATUS_200, block);
        self.write_field_by_index_or_insert(0, block);
    }

    pub(crate) fn write_grpc_gzip_headers(&mut self, block: &mut Vec<u8>) {
        self.write_grpc_headers(block);
        write_unindexed_field("grpc-encoding", "gzip", block);
    }

    pub(crate) fn write_ok_trailers(&mut self, block: &mut Vec<u8>) {
        self.write_pending_size_updates(block);
        self.write_field_by_index_or_insert(1, block);
        self.write_field_by_index_or_insert(2, block);
    }

    /// Encodes the trailers of a failed call. `message` must be percent-encoded.
    pub(crate) fn write_error_trailers(&mut self, code: u8, message: &str, block: &mut Vec<u8>) {
        self.write_pending_size_updates(block);
        self.write_grpc_status(code, message, block);
    }

    /// Headers and trailers in one, for a call that failed before its first message.
    pub(crate) fn write_trailers_only_error(
        &mut self,
        http_status: u16,
        code: u8,
        message: &str,
        block: &mut Vec<u8>,
    ) {
        self.write_pending_size_updates(block);
        self.write_http_status(http_status, block);
        self.write_field_by_index_or_insert(0, block);
        self.write_grpc_status(code, message, block);
    }

    pub(crate) fn write_http_response_headers(
        &mut self,
        http_status: u16,
        headers: &[(&'static str, String)],
        block: &mut Vec<u8>,
    ) {
        self.write_pending_size_updates(block);
        self.write_http_status(http_status, block);
        for (name, value) in headers {
            // HTTP/2 does not allow the `connection` header.
            if !name.eq_ignore_ascii_case("connection") {
                write_unindexed_field(&name.to_ascii_lowercase(), value, block);
            }
        }
    }

    fn write_pending_size_updates(&mut self, block: &mut Vec<u8>) {
        let Some(PendingTableResize { smallest, last }) = self.pending_resize.take() else {
            return;
        };
        if smallest < self.table_bytes {
            self.write_size_update(smallest, block);
        }
        let last = last.min(TABLE_BYTES_MAX);
        if last != self.table_bytes {
            self.write_size_update(last, block);
        }
    }

    fn write_size_update(&mut self, bytes: usize, block: &mut Vec<u8>) {
        write_integer(0x20, 5, bytes, block);
        self.table_bytes = bytes;
        if !self.table_fits_indexed_fields() {
            // Some dynamic table entries were evicted. Any survivors are evicted first when the table
            // refills.
            self.inserted_at = [None; INDEXED_FIELDS.len()];
        }
    }

    fn table_fits_indexed_fields(&self) -> bool {
        self.table_bytes >= TABLE_BYTES_NEEDED
    }

    fn write_http_status(&mut self, http_status: u16, block: &mut Vec<u8>) {
        if http_status == 200 {
            return write_integer(0x80, 7, STATUS_200, block);
        }
        write_integer(0, 4, STATUS, block);
        write_string(http_status.to_string().as_bytes(), block);
    }

    fn write_grpc_status(&mut self, code: u8, message: &str, block: &mut Vec<u8>) {
        for (name, value) in [
            ("grpc-status", code.to_string().as_str()),
            ("grpc-message", message),
        ] {
            write_unindexed_field(name, value, block);
        }
    }

    fn write_field_by_index_or_insert(&mut self, field: usize, block: &mut Vec<u8>) {
        if let Some(inserted_at) = self.inserted_at[field] {
            return write_integer(0x80, 7, NEWEST + self.count - 1 - inserted_at, block);
        }
        let (index, name, value) = INDEXED_FIELDS[field];
        let (mark, bits) = if self.table_fits_indexed_fields() {
            (0x40, 6)
        } else {
            (0, 4)
        };
        write_integer(mark, bits, index, block);
        if index == 0 {
            write_string(name.as_bytes(), block);
        }
        write_string(value.as_bytes(), block);
        if self.table_fits_indexed_fields() {
            self.inserted_at[field] = Some(self.count);
            self.count += 1;
        }
    }
}

/// Writes a header field without adding it to the dynamic table.
fn write_unindexed_field(name: &str, value: &str, block: &mut Vec<u8>) {
    write_integer(0, 4, 0, block);
    write_string(name.as_bytes(), block);
    write_string(value.as_bytes(), block);
}

#[cfg(test)]
mod tests {
    use super::super::HpackDecoder;
    use super::HpackEncoder;

    fn decode_to_string(decoder: &mut HpackDecoder, block: &[u8]) -> String {
        let fields = decoder.decode(block).unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let lines = fields
            .list
            .iter()
            .map(|(name, value)| format!("{}={}", text(name), text(value)));
        lines.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn header_blocks_round_trip_and_repeated_fields_are_indexed() {
        type EncodeFn = fn(&mut HpackEncoder, &mut Vec<u8>);
        let kinds: [(EncodeFn, &str); 5] = [
            (
                |encoder, block| encoder.write_grpc_headers(block),
                ":status=200 content-type=application/grpc",
            ),
            (
                |encoder, block| encoder.write_ok_trailers(block),
                "grpc-status=0 grpc-message=",
            ),
            (
                |encoder, block| encoder.write_error_trailers(14, "gone", block),
                "grpc-status=14 grpc-message=gone",
            ),
            (
                |encoder, block| encoder.write_trailers_only_error(415, 3, "bad", block),
                ":status=415 content-type=application/grpc grpc-status=3 grpc-message=bad",
            ),
            (
                |encoder, block| encoder.write_http_response_headers(431, &[], block),
                ":status=431",
            ),
        ];
        // Pairs of block number and the table size limit set before that block.
        let limits: [&[(u32, usize)]; 7] = [
            &[],
            &[(2, 100)],
            &[(2, 65536)],
            &[(2, 0), (2, 4096)],
            &[(1, 100), (2, 200), (3, 120)],
            &[(2, 4096), (2, 60), (2, 3000)],
            &[(1, 150), (3, 0), (3, 70), (4, 148)],
        ];
        for order in 0..3125_usize {
            for limits in limits {
                let (mut encoder, mut decoder) = (HpackEncoder::default(), HpackDecoder::new(1000));
                for step in 0..5_u32 {
                    for (_, limit) in limits.iter().filter(|(before, _)| *before == step) {
                        encoder.set_table_size_limit(*limit);
                    }
                    let (write, expected) = kinds[order / 5_usize.pow(step) % 5];
                    let mut block = Vec::new();
                    write(&mut encoder, &mut block);
                    assert_eq!(decode_to_string(&mut decoder, &block), expected);
                }
            }
        }
        let mut encoder = HpackEncoder::default();
        for _ in 0..2 {
            encoder.write_grpc_headers(&mut Vec::new());
            encoder.write_ok_trailers(&mut Vec::new());
        }
        let mut block = Vec::new();
        encoder.write_grpc_headers(&mut block);
        encoder.write_ok_trailers(&mut block);
        assert_eq!(block, [0x88, 0xc0, 0xbf, 0xbe]);
    }
    /// Source: RFC 7541, section 4.2.
    #[test]
    fn header_block_announces_smallest_and_latest_hpack_table_size() {
        // Each case has table size limits, and the bytes expected before `:status` 200 in the next header
        // block.
        let cases: [(&[usize], &[u8]); 10] = [
            (&[], b""),
            (&[4096], b""),
            (&[65536], b""),
            (&[0], b"\x20"),
            (&[100], b"\x3f\x45"),
            (&[256], b"\x3f\xe1\x01"),
            (&[100, 0, 100], b"\x20\x3f\x45"),
            (&[0, 4096], b"\x20\x3f\xe1\x1f"),
            (&[0, 65536], b"\x20\x3f\xe1\x1f"),
            (&[65536, 100, 4096, 256], b"\x3f\x45\x3f\xe1\x01"),
        ];
        for (limits, expected) in cases {
            let mut encoder = HpackEncoder::default();
            limits
                .iter()
                .for_each(|limit| encoder.set_table_size_limit(*limit));
            for expected in [expected, b""] {
                let mut block = Vec::new();
                encoder.write_http_response_headers(200, &[], &mut block);
                assert_eq!(block, [expected, b"\x88"].concat(), "{limits:?}");
            }
        }
    }
}
