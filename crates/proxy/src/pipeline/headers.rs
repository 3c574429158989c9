//! HPACK without dynamic tables, so that equal header blocks always have the same meaning and both sides can cache them.
//!
//! Source: RFC 7541.

use bytes::Bytes;
use kvorum_net::hpack::{HpackDecoder, write_string};
use kvorum_proto::grpc::decode_status_message;
use kvorum_transport::{Code, Metadata, Status};

use crate::upstream::FORWARDED_HEADERS;

pub(super) fn write_request_headers(
    scheme: &str,
    authority: &str,
    path: &str,
    metadata: &Metadata,
    block: &mut Vec<u8>,
) {
    // From the static table: `:method: POST`, the scheme, and the names `:path`, `:authority` and `content-type`.
    block.extend_from_slice(&[0x83, if scheme == "https" { 0x87 } else { 0x86 }, 0x04]);
    write_string(path.as_bytes(), block);
    block.push(0x01);
    write_string(authority.as_bytes(), block);
    block.extend_from_slice(b"\x0f\x10\x10application/grpc\0\x02te\x08trailers");
    for name in FORWARDED_HEADERS {
        if let Some(value) = metadata.get_bytes(name) {
            block.push(0);
            write_string(name.as_bytes(), block);
            write_string(value, block);
        }
    }
}

/// Parses the gRPC status in a call's trailers. Returns `None` if they are malformed or have no status.
pub(super) fn parse_trailers(block: &[u8]) -> Option<Result<(), Status>> {
    let (mut code, mut message) = (None, Bytes::new());
    let decoded = HpackDecoder::new(usize::MAX).for_each_field(block, |field| {
        let (name, value) = field.into_owned();
        match &name[..] {
            b"grpc-status" => code = String::from_utf8_lossy(&value).parse::<usize>().ok(),
            b"grpc-message" => message = value,
            _ => {}
        }
    });
    decoded.ok()?;
    Some(match code? {
        0 => Ok(()),
        code => Err(Status::new(
            Code::from_number(code),
            decode_status_message(&message),
        )),
    })
}
