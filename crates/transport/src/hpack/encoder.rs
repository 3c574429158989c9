//! Writing the headers of answers.
//!
//! All that the server ever repeats are three fields: the content type and the two trailers of a call that went
//! well. They enter the client's table with their first use and are single bytes from then on. Everything else is
//! written out and enters no table, so nothing is evicted while the table is large enough, and the places are known by
//! counting.
//!
//! The client may change the size of its table at any time. The next block tells that the change is known: first the
//! smallest size since the last block, which evicts on both sides alike, then the present one.
//! Source: RFC 7541, section 4.2.

use super::{ENTRY_BYTES, TABLE_BYTES_MAX, write_integer, write_string};

/// Places in the static table.
const STATUS_200: usize = 8;
const STATUS: usize = 8;
const CONTENT_TYPE: usize = 31;
/// The place of the newest entry of the dynamic table.
const NEWEST: usize = 62;

/// The fields that enter the table: the place of the name in the static table or 0, name, value.
const REPEATED: [(usize, &str, &str); 3] = [
    (CONTENT_TYPE, "content-type", "application/grpc"),
    (0, "grpc-status", "0"),
    (0, "grpc-message", ""),
];

/// What all of [`REPEATED`] need in the table.
const TABLE_BYTES_NEEDED: usize = {
    let mut bytes = 0;
    let mut place = 0;
    while place < REPEATED.len() {
        bytes += REPEATED[place].1.len() + REPEATED[place].2.len() + ENTRY_BYTES;
        place += 1;
    }
    bytes
};
const _: () = assert!(TABLE_BYTES_NEEDED <= TABLE_BYTES_MAX);

/// The writing side of the compression of one connection.
#[derive(Debug)]
pub(crate) struct Encoder {
    /// How many fields were in the table when each of [`REPEATED`] entered it.
    entered: [Option<usize>; REPEATED.len()],
    count: usize,
    /// The size of the table as the client was told.
    table_bytes: usize,
    /// What the client has said since the last block.
    resized: Option<Resized>,
}

/// Limits of the table that the client has set one after another.
#[derive(Clone, Copy, Debug)]
struct Resized {
    smallest: usize,
    last: usize,
}

impl Default for Encoder {
    fn default() -> Self {
        Self {
            entered: [None; REPEATED.len()],
            count: 0,
            table_bytes: TABLE_BYTES_MAX,
            resized: None,
        }
    }
}

impl Encoder {
    /// The client said how large its table may be.
    pub(crate) fn limit_table(&mut self, bytes: usize) {
        let smallest = self.resized.map_or(bytes, |before| before.smallest);
        self.resized = Some(Resized {
            smallest: smallest.min(bytes),
            last: bytes,
        });
    }

    /// The headers before the first message of an answer.
    pub(crate) fn answer(&mut self, block: &mut Vec<u8>) {
        self.begin(block);
        write_integer(0x80, 7, STATUS_200, block);
        self.repeated(0, block);
    }

    /// The same for messages that may be compressed.
    pub(crate) fn gzip_answer(&mut self, block: &mut Vec<u8>) {
        self.answer(block);
        write_field("grpc-encoding", "gzip", block);
    }

    /// The trailers of a call that went well.
    pub(crate) fn ok(&mut self, block: &mut Vec<u8>) {
        self.begin(block);
        self.repeated(1, block);
        self.repeated(2, block);
    }

    /// The trailers of a call that failed; `message` is percent-encoded.
    pub(crate) fn failed(&mut self, code: u8, message: &str, block: &mut Vec<u8>) {
        self.begin(block);
        self.status(code, message, block);
    }

    /// Headers and trailers in one, for a call that failed before its first message.
    pub(crate) fn failure(
        &mut self,
        http_status: u16,
        code: u8,
        message: &str,
        block: &mut Vec<u8>,
    ) {
        self.begin(block);
        self.http_status(http_status, block);
        self.repeated(0, block);
        self.status(code, message, block);
    }

    /// The headers of an answer that is a number alone.
    pub(crate) fn bare(&mut self, http_status: u16, block: &mut Vec<u8>) {
        self.begin(block);
        self.http_status(http_status, block);
    }

    /// The headers of a page.
    pub(crate) fn page(
        &mut self,
        http_status: u16,
        headers: &[(&'static str, String)],
        block: &mut Vec<u8>,
    ) {
        self.begin(block);
        self.http_status(http_status, block);
        for (name, value) in headers {
            // HTTP/2 does not allow this header.
            if !name.eq_ignore_ascii_case("connection") {
                write_field(&name.to_ascii_lowercase(), value, block);
            }
        }
    }

    fn begin(&mut self, block: &mut Vec<u8>) {
        let Some(Resized { smallest, last }) = self.resized.take() else {
            return;
        };
        if smallest < self.table_bytes {
            self.resize(smallest, block);
        }
        let last = last.min(TABLE_BYTES_MAX);
        if last != self.table_bytes {
            self.resize(last, block);
        }
    }

    /// Tells the client the size of the table from here on.
    fn resize(&mut self, bytes: usize, block: &mut Vec<u8>) {
        write_integer(0x20, 5, bytes, block);
        self.table_bytes = bytes;
        if !self.has_table() {
            // Some of them are gone. Those that are left go first when the table fills again.
            self.entered = [None; REPEATED.len()];
        }
    }

    /// Whether the table holds all of [`REPEATED`].
    fn has_table(&self) -> bool {
        self.table_bytes >= TABLE_BYTES_NEEDED
    }

    fn http_status(&mut self, http_status: u16, block: &mut Vec<u8>) {
        if http_status == 200 {
            return write_integer(0x80, 7, STATUS_200, block);
        }
        write_integer(0, 4, STATUS, block);
        write_string(http_status.to_string().as_bytes(), block);
    }

    fn status(&mut self, code: u8, message: &str, block: &mut Vec<u8>) {
        for (name, value) in [
            ("grpc-status", code.to_string().as_str()),
            ("grpc-message", message),
        ] {
            write_field(name, value, block);
        }
    }

    fn repeated(&mut self, place: usize, block: &mut Vec<u8>) {
        if let Some(entered) = self.entered[place] {
            return write_integer(0x80, 7, NEWEST + self.count - 1 - entered, block);
        }
        let (index, name, value) = REPEATED[place];
        let (mark, bits) = if self.has_table() { (0x40, 6) } else { (0, 4) };
        write_integer(mark, bits, index, block);
        if index == 0 {
            write_string(name.as_bytes(), block);
        }
        write_string(value.as_bytes(), block);
        if self.has_table() {
            self.entered[place] = Some(self.count);
            self.count += 1;
        }
    }
}

/// Writes a field without adding it to the table.
fn write_field(name: &str, value: &str, block: &mut Vec<u8>) {
    write_integer(0, 4, 0, block);
    write_string(name.as_bytes(), block);
    write_string(value.as_bytes(), block);
}

#[cfg(test)]
mod tests {
    use super::super::Decoder;
    use super::Encoder;

    fn read(decoder: &mut Decoder, block: &[u8]) -> String {
        let fields = decoder.decode(block).unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let lines = fields
            .list
            .iter()
            .map(|(name, value)| format!("{}={}", text(name), text(value)));
        lines.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn blocks_are_read_back_in_any_order_and_repeat_in_few_bytes() {
        type Write = fn(&mut Encoder, &mut Vec<u8>);
        let kinds: [(Write, &str); 5] = [
            (
                |encoder, block| encoder.answer(block),
                ":status=200 content-type=application/grpc",
            ),
            (
                |encoder, block| encoder.ok(block),
                "grpc-status=0 grpc-message=",
            ),
            (
                |encoder, block| encoder.failed(14, "gone", block),
                "grpc-status=14 grpc-message=gone",
            ),
            (
                |encoder, block| encoder.failure(415, 3, "bad", block),
                ":status=415 content-type=application/grpc grpc-status=3 grpc-message=bad",
            ),
            (|encoder, block| encoder.bare(431, block), ":status=431"),
        ];
        // Before which block the client limits its table to how many bytes.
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
                let (mut encoder, mut decoder) = (Encoder::default(), Decoder::new(1000));
                for step in 0..5_u32 {
                    for (_, limit) in limits.iter().filter(|(before, _)| *before == step) {
                        encoder.limit_table(*limit);
                    }
                    let (write, expected) = kinds[order / 5_usize.pow(step) % 5];
                    let mut block = Vec::new();
                    write(&mut encoder, &mut block);
                    assert_eq!(read(&mut decoder, &block), expected);
                }
            }
        }
        let mut encoder = Encoder::default();
        for _ in 0..2 {
            encoder.answer(&mut Vec::new());
            encoder.ok(&mut Vec::new());
        }
        let mut block = Vec::new();
        encoder.answer(&mut block);
        encoder.ok(&mut block);
        assert_eq!(block, [0x88, 0xc0, 0xbf, 0xbe]);
    }
    /// Source: RFC 7541, section 4.2.
    #[test]
    fn next_block_tells_smallest_and_last_size_of_the_table() {
        // The bytes before `:status` 200 in blocks that follow these limits.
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
            let mut encoder = Encoder::default();
            limits.iter().for_each(|limit| encoder.limit_table(*limit));
            for expected in [expected, b""] {
                let mut block = Vec::new();
                encoder.bare(200, &mut block);
                assert_eq!(block, [expected, b"\x88"].concat(), "{limits:?}");
            }
        }
    }
}
