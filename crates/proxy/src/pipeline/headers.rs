//! HPACK without dynamic tables, so that equal header blocks always have the same meaning and both sides can cache them.
//!
//! Source: RFC 7541.

use bytes::Buf as _;
use httlib_huffman::DecoderSpeed;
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
pub(super) fn parse_trailers(mut block: &[u8]) -> Option<Result<(), Status>> {
    let (mut code, mut message) = (None, Vec::new());
    while let Some(first) = block.first() {
        let (prefix_bits, is_literal) = match first.leading_zeros() {
            0 => (7, false),
            1 => (6, true),
            2 => (5, false),
            _ => (4, true),
        };
        let index = read_integer(&mut block, prefix_bits)?;
        if !is_literal {
            continue;
        }
        // Headers with an indexed name can be ignored: the HPACK static table has no gRPC headers.
        let name = if index == 0 {
            read_string(&mut block)?
        } else {
            Vec::new()
        };
        let value = read_string(&mut block)?;
        match &name[..] {
            b"grpc-status" => code = str::from_utf8(&value).ok()?.parse::<usize>().ok(),
            b"grpc-message" => message = value,
            _ => {}
        }
    }
    Some(match code? {
        0 => Ok(()),
        code => Err(Status::new(
            *Code::ALL.get(code).unwrap_or(&Code::Unknown),
            decode_status_message(&message),
        )),
    })
}

/// Writes an HPACK string literal. After its prefix, the length continues like a protobuf varint.
fn write_string(text: &[u8], block: &mut Vec<u8>) {
    block.push(text.len().min(0x7f) as u8);
    if let Some(excess) = text.len().checked_sub(0x7f) {
        prost::encoding::encode_varint(excess as u64, block);
    }
    block.extend_from_slice(text);
}

fn read_integer(block: &mut &[u8], prefix_bits: u32) -> Option<usize> {
    let prefix_max = (1 << prefix_bits) - 1;
    let prefix = usize::from(block.try_get_u8().ok()?) & prefix_max;
    if prefix < prefix_max {
        return Some(prefix);
    }
    prefix.checked_add(prost::decode_length_delimiter(block).ok()?)
}

fn read_string(block: &mut &[u8]) -> Option<Vec<u8>> {
    let is_huffman = block.first()? & 0x80 != 0;
    let length = read_integer(block, 7)?;
    let bytes = block.split_off(..length)?;
    if !is_huffman {
        return Some(bytes.to_vec());
    }
    let mut text = Vec::new();
    httlib_huffman::decode(bytes, &mut text, DecoderSpeed::OneBit).ok()?;
    Some(text)
}
