//! Frame headers and constants from RFC 9113.

/// Bytes of a frame header.
pub(crate) const HEADER_BYTES: usize = 9;
/// The default maximum frame size, which this client always uses.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 16_384;
/// The client connection preface.
pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Initial flow-control window of streams and connections.
pub(crate) const WINDOW_BYTES: i64 = 65_535;
/// Maximum flow-control window.
pub(crate) const WINDOW_BYTES_MAX: i64 = (1 << 31) - 1;

pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const RST_STREAM: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
pub(crate) const PING: u8 = 6;
pub(crate) const GOAWAY: u8 = 7;
pub(crate) const WINDOW_UPDATE: u8 = 8;

/// The HTTP/2 error code of a graceful stream reset.
pub(crate) const NO_ERROR: u32 = 0;

/// Flag that acknowledges a SETTINGS or PING frame.
pub(crate) const ACK: u8 = 1;
/// Flag on the last DATA or HEADERS frame of a stream.
pub(crate) const END_STREAM: u8 = 1;
/// Flag on a HEADERS frame that no CONTINUATION follows.
pub(crate) const END_HEADERS: u8 = 4;
/// Flag on a DATA or HEADERS frame that has padding.
pub(crate) const PADDED: u8 = 8;
/// Flag on a HEADERS frame that has priority fields.
pub(crate) const PRIORITY: u8 = 32;

pub(crate) const SETTING_HEADER_TABLE_SIZE: u16 = 1;
pub(crate) const SETTING_ENABLE_PUSH: u16 = 2;
pub(crate) const SETTING_MAX_CONCURRENT_STREAMS: u16 = 3;
pub(crate) const SETTING_INITIAL_WINDOW_SIZE: u16 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Http2FrameHeader {
    pub(crate) payload_bytes: usize,
    pub(crate) kind: u8,
    pub(crate) flags: u8,
    /// The stream ID; 0 means the connection itself.
    pub(crate) stream: u32,
}

impl Http2FrameHeader {
    /// Parses the header at the start of `bytes`, or returns `None` if it is incomplete.
    pub(crate) fn read(bytes: &[u8]) -> Option<Self> {
        let header: &[u8; HEADER_BYTES] = bytes.first_chunk()?;
        let [a, b, c, kind, flags, stream @ ..] = *header;
        Some(Self {
            payload_bytes: u32::from_be_bytes([0, a, b, c]) as usize,
            kind,
            flags,
            // The highest bit of the stream ID is reserved.
            stream: u32::from_be_bytes(stream) & (u32::MAX >> 1),
        })
    }

    pub(crate) fn write(self, out: &mut Vec<u8>) {
        let [_, length @ ..] = (self.payload_bytes as u32).to_be_bytes();
        out.extend_from_slice(&length);
        out.extend_from_slice(&[self.kind, self.flags]);
        out.extend_from_slice(&self.stream.to_be_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::{DATA, END_STREAM, Http2FrameHeader};

    #[test]
    fn frame_header_round_trips() {
        let header = Http2FrameHeader {
            payload_bytes: 0x01_0203,
            kind: DATA,
            flags: END_STREAM,
            stream: 0x7fff_fffd,
        };
        let mut bytes = Vec::new();
        header.write(&mut bytes);
        assert_eq!(bytes, [1, 2, 3, 0, 1, 0x7f, 0xff, 0xff, 0xfd]);
        assert_eq!(Http2FrameHeader::read(&bytes), Some(header));
        assert_eq!(Http2FrameHeader::read(&bytes[..8]), None);
    }
}
