//! Protobuf to JSON.
//!
//! The encoder keeps its own stack, so it can pause between any two fields at any depth, and within a large value: a list of a million keys is
//! sent chunk by chunk. It relies on the layout that our services write, where the elements of a list are adjacent
//! and no other field occurs twice.

use std::borrow::Cow;

use bytes::{Buf as _, Bytes};
use kvorum_transport::http_responses::json_string;
use prost::encoding::{WireType, decode_key, decode_varint};

use super::scalars::encode_base64;
use crate::schema::{Field, Kind, Label, Message};

/// A JSON chunk ends when it reaches this size. Only long keys and values are split for that.
pub(super) const CHUNK_BYTES: usize = 64 * 1024;

/// A longer key or value is split, so that a client that does not read holds no copy of it.
const UNSPLIT_BYTES_MAX: usize = 4 * 1024;

/// Extra JSON buffer capacity for field names and numbers, beyond the estimate from the protobuf size.
const EXTRA_BYTES: usize = 512;

/// The bytes are not a protobuf message of the given type.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot convert the gRPC reply to JSON: it is not a valid protobuf message")]
pub struct EncodeError;

/// Appends the JSON form of a protobuf message to `out`.
///
/// # Errors
/// See [`EncodeError`].
pub fn encode(
    message: &'static Message,
    bytes: &[u8],
    out: &mut Vec<u8>,
) -> Result<(), EncodeError> {
    out.reserve(bytes.len() / 2 * 3 + EXTRA_BYTES);
    let mut encoder = ProtobufToJson::new(message, bytes.len());
    encoder.transcode_fields(&sort_fields(bytes)?, out, usize::MAX)?;
    encoder.stack.is_empty().then_some(()).ok_or(EncodeError)
}

/// Sorts the outermost fields by number, the order in which etcd writes JSON. A service may have moved a large field
/// to the end, to send it without a copy.
fn sort_fields(message: &[u8]) -> Result<Cow<'_, [u8]>, EncodeError> {
    let (mut fields, mut rest) = (Vec::new(), message);
    while !rest.is_empty() {
        let start = rest;
        let (number, kind) = decode_key(&mut rest).map_err(|_| EncodeError)?;
        let value = decode_varint(&mut rest).map_err(|_| EncodeError)?;
        if kind == WireType::LengthDelimited {
            rest.split_off(..value as usize).ok_or(EncodeError)?;
        }
        fields.push((number, &start[..start.len() - rest.len()]));
    }
    if fields.is_sorted_by_key(|(number, _)| number) {
        return Ok(message.into());
    }
    fields.sort_by_key(|(number, _)| *number);
    let sorted: Vec<_> = fields.into_iter().map(|(_, bytes)| bytes).collect();
    Ok(sorted.concat().into())
}

/// The JSON form of a message, produced chunk by chunk from the chunks of its protobuf form.
pub(crate) struct ChunkedJsonEncoder<I> {
    encoder: ProtobufToJson,
    source: I,
    /// Protobuf bytes taken from `source` and not yet transcoded.
    input: Bytes,
}

impl<I: Iterator<Item = Bytes>> ChunkedJsonEncoder<I> {
    /// Creates a JSON encoder for a protobuf message of `length` bytes, which `source` yields in chunks.
    pub(crate) fn new(message: &'static Message, length: usize, source: I) -> Self {
        Self {
            encoder: ProtobufToJson::new(message, length),
            source,
            input: Bytes::new(),
        }
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.encoder.stack.is_empty()
    }

    /// The next JSON chunk, which may be empty if `source` yields an empty one.
    pub(crate) fn next_chunk(&mut self) -> Result<Bytes, EncodeError> {
        let expected = self.encoder.remaining.min(CHUNK_BYTES) / 2 * 3;
        let mut out = Vec::with_capacity(expected + EXTRA_BYTES);
        loop {
            let consumed = self
                .encoder
                .transcode_fields(&self.input, &mut out, CHUNK_BYTES)?;
            self.input.advance(consumed);
            if self.is_finished() || out.len() >= CHUNK_BYTES {
                return Ok(out.into());
            }
            let more = self.source.next().ok_or(EncodeError)?;
            if more.is_empty() {
                return Ok(out.into());
            }
            self.input = if self.input.is_empty() {
                more
            } else {
                [&self.input[..], &more[..]].concat().into()
            };
        }
    }
}

struct ProtobufToJson {
    /// The JSON objects that are not closed yet, outermost first.
    stack: Vec<OpenJsonObject>,
    /// Bytes of the whole message that are not yet transcoded.
    remaining: usize,
    /// The input begins with this many bytes of a value whose JSON string is not closed yet.
    open_value_bytes: usize,
}

impl ProtobufToJson {
    fn new(message: &'static Message, length: usize) -> Self {
        Self {
            stack: vec![OpenJsonObject::new(message, 0)],
            remaining: length,
            open_value_bytes: 0,
        }
    }

    /// Transcodes fields until `input` has no complete one or `out` reaches `out_bytes`. Returns the bytes consumed.
    fn transcode_fields(
        &mut self,
        input: &[u8],
        out: &mut Vec<u8>,
        out_bytes: usize,
    ) -> Result<usize, EncodeError> {
        let mut consumed = 0;
        while let Some(object) = self.stack.last_mut() {
            if self.open_value_bytes > 0 {
                let value = &input[consumed..][..self.open_value_bytes];
                let written = write_part_of_value(value, out, out_bytes);
                consumed += written;
                self.open_value_bytes -= written;
                if self.open_value_bytes > 0 {
                    break;
                }
            }
            if self.remaining == object.end {
                object.write_closing_brackets(out);
                self.stack.pop();
                continue;
            }
            if out.len() >= out_bytes {
                break;
            }
            let mut rest = &input[consumed..];
            // The second varint is the value of a numeric field, or the length of any other.
            let (Ok(key), Ok(number)) = (decode_varint(&mut rest), decode_varint(&mut rest)) else {
                break;
            };
            let Some(field) = object.fields.iter().find(|field| field.wire_key() == key) else {
                return Err(EncodeError);
            };
            let content = match field.kind {
                Kind::String | Kind::Bytes => rest.split_off(..number as usize),
                _ => Some(&[][..]),
            };
            let Some(content) = content else { break };
            let length = input.len() - consumed - rest.len();
            consumed += length;
            self.remaining = object.remaining_after(self.remaining, length)?;
            if number == 0 && field.omits_default() {
                continue;
            }
            object.write_separator_and_key(field, out);
            if let Kind::Message(inner) = field.kind {
                let end = object.remaining_after(self.remaining, number as usize)?;
                self.stack.push(OpenJsonObject::new(inner, end));
            } else if matches!(field.kind, Kind::Bytes) && content.len() > UNSPLIT_BYTES_MAX {
                out.push(b'"');
                consumed -= content.len();
                self.open_value_bytes = content.len();
            } else {
                write_scalar(field.kind, number, content, out);
            }
        }
        Ok(consumed)
    }
}

/// A protobuf message whose JSON object is not closed yet.
struct OpenJsonObject {
    fields: &'static [Field],
    /// The value of [`ProtobufToJson::remaining`] at which this message ends.
    end: usize,
    /// The field written last, or `None` until the opening brace is written.
    last_field: Option<&'static Field>,
}

impl OpenJsonObject {
    fn new(message: &'static Message, end: usize) -> Self {
        Self {
            fields: message.0,
            end,
            last_field: None,
        }
    }

    /// The protobuf bytes that remain after `length` more, which must lie within this object.
    fn remaining_after(&self, remaining: usize, length: usize) -> Result<usize, EncodeError> {
        remaining
            .checked_sub(length)
            .filter(|left| *left >= self.end)
            .ok_or(EncodeError)
    }

    /// Writes the JSON punctuation and key between the previous value and a value of `field`.
    fn write_separator_and_key(&mut self, field: &'static Field, out: &mut Vec<u8>) {
        match self.last_field.replace(field) {
            None => out.extend_from_slice(b"{\""),
            Some(last) if last.label != Label::Repeated => out.extend_from_slice(b",\""),
            Some(last) if last.number == field.number => return out.push(b','),
            Some(_) => out.extend_from_slice(b"],\""),
        }
        out.extend_from_slice(field.name.as_bytes());
        out.extend_from_slice(b"\":");
        if field.label == Label::Repeated {
            out.push(b'[');
        }
    }

    fn write_closing_brackets(&self, out: &mut Vec<u8>) {
        match self.last_field {
            None => out.push(b'{'),
            Some(last) if last.label == Label::Repeated => out.push(b']'),
            Some(_) => {}
        }
        out.push(b'}');
    }
}

/// Encodes the start of `value` until `out` has `out_bytes`, and closes the string at its end. Returns the bytes encoded.
fn write_part_of_value(value: &[u8], out: &mut Vec<u8>, out_bytes: usize) -> usize {
    // Base64 has no padding after a multiple of three bytes.
    let length = (out_bytes.saturating_sub(out.len()).div_ceil(4) * 3).min(value.len());
    encode_base64(&value[..length], out);
    if length == value.len() {
        out.push(b'"');
    }
    length
}

fn write_scalar(kind: Kind, number: u64, content: &[u8], out: &mut Vec<u8>) {
    let mut digits = itoa::Buffer::new();
    match kind {
        Kind::Bool if number == 0 => out.extend_from_slice(b"false"),
        Kind::Bool => out.extend_from_slice(b"true"),
        // 64-bit integers are strings, because JavaScript would round them.
        Kind::Int64 => write_quoted(digits.format(number.cast_signed()), out),
        Kind::Uint64 => write_quoted(digits.format(number), out),
        Kind::Uint32 => out.extend_from_slice(digits.format(number as u32).as_bytes()),
        Kind::Enum(values) => match values.iter().find(|(_, known)| *known == number as i32) {
            Some((name, _)) => write_quoted(name, out),
            None => out.extend_from_slice(digits.format(number as i32).as_bytes()),
        },
        Kind::String => {
            out.extend_from_slice(json_string(&String::from_utf8_lossy(content)).as_bytes());
        }
        Kind::Bytes => {
            out.push(b'"');
            encode_base64(content, out);
            out.push(b'"');
        }
        Kind::Message(_) => {
            unreachable!("a nested message must not reach the JSON encoder for scalars")
        }
    }
}

fn write_quoted(text: &str, out: &mut Vec<u8>) {
    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}
