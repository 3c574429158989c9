//! Iterates over protobuf fields without copying.
//!
//! Validating a response needs only a few fields, and a full decode would cost more than sending the request.

use anyhow::{Context, Result, bail};

/// Protobuf wire types.
const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const BYTES: u64 = 2;
const FIXED_32: u64 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FieldValue<'a> {
    /// A varint, or a fixed number of 4 or 8 bytes.
    Number(u64),
    /// A length-delimited protobuf field: bytes, a string or a message.
    Bytes(&'a [u8]),
}

impl<'a> FieldValue<'a> {
    /// The protobuf field's numeric value; 0 for a length-delimited field.
    pub(crate) fn as_number(self) -> u64 {
        match self {
            Self::Number(number) => number,
            Self::Bytes(_) => 0,
        }
    }

    /// The protobuf field's bytes; empty for a numeric field.
    pub(crate) fn as_bytes(self) -> &'a [u8] {
        match self {
            Self::Number(_) => &[],
            Self::Bytes(bytes) => bytes,
        }
    }
}

/// Iterates over the fields of a protobuf message in order.
pub(crate) struct ProtobufFields<'a>(pub(crate) &'a [u8]);

impl<'a> ProtobufFields<'a> {
    /// The next field with its number; `None` at the end.
    pub(crate) fn next(&mut self) -> Result<Option<(u64, FieldValue<'a>)>> {
        if self.0.is_empty() {
            return Ok(None);
        }
        let key = self.read_varint()?;
        let value = match key & 7 {
            VARINT => FieldValue::Number(self.read_varint()?),
            BYTES => {
                let length = self.read_varint()?;
                FieldValue::Bytes(self.read_bytes(usize::try_from(length)?)?)
            }
            FIXED_64 => FieldValue::Number(little_endian(self.read_bytes(8)?)),
            FIXED_32 => FieldValue::Number(little_endian(self.read_bytes(4)?)),
            kind => {
                bail!("the server's response has a field of unsupported protobuf wire type {kind}")
            }
        };
        Ok(Some((key >> 3, value)))
    }

    fn read_varint(&mut self) -> Result<u64> {
        let mut value = 0;
        for (index, byte) in self.0.iter().enumerate().take(10) {
            value |= u64::from(byte & 0x7f) << (7 * index);
            if byte & 0x80 == 0 {
                self.0 = &self.0[index + 1..];
                return Ok(value);
            }
        }
        if self.0.len() < 10 {
            bail!("the server's response has a truncated protobuf varint");
        }
        bail!("the server's response has a protobuf varint longer than 10 bytes")
    }

    fn read_bytes(&mut self, bytes: usize) -> Result<&'a [u8]> {
        let (taken, rest) = self
            .0
            .split_at_checked(bytes)
            .context("the server's response has a truncated protobuf field")?;
        self.0 = rest;
        Ok(taken)
    }
}

/// Iterates over the fields of a message that arrives in chunks and is too large to reassemble cheaply.
#[derive(Default)]
pub(crate) struct ChunkedFields {
    /// The current field's key and the varint after it, as far as received.
    varints: Vec<u8>,
    /// The start of the current field's payload.
    kept: Vec<u8>,
    received_bytes: usize,
}

impl ChunkedFields {
    const KEPT_BYTES_MAX: usize = 128;

    /// Consumes `chunk` up to the end of the next field. Returns its number, its value truncated to
    /// `KEPT_BYTES_MAX` and its full payload length, or `None` if another chunk is needed.
    pub(crate) fn next(
        &mut self,
        chunk: &mut &[u8],
    ) -> Result<Option<(u64, FieldValue<'_>, usize)>> {
        while self.varints.iter().filter(|byte| **byte < 0x80).count() < 2 {
            let Some(byte) = chunk.split_off_first() else {
                return Ok(None);
            };
            self.varints.push(*byte);
            self.kept.clear();
            self.received_bytes = 0;
        }
        let mut varints = ProtobufFields(&self.varints);
        let (key, number) = (varints.read_varint()?, varints.read_varint()?);
        let (value, length) = match key & 7 {
            VARINT => (FieldValue::Number(number), 0),
            BYTES => {
                let length = usize::try_from(number)?;
                let bytes = chunk.len().min(length - self.received_bytes);
                let keep = bytes.min(Self::KEPT_BYTES_MAX - self.kept.len());
                self.kept.extend_from_slice(&chunk[..keep]);
                self.received_bytes += bytes;
                *chunk = &chunk[bytes..];
                (FieldValue::Bytes(&self.kept), length)
            }
            kind => {
                bail!("the server's response has a field of unsupported protobuf wire type {kind}")
            }
        };
        if self.received_bytes < length {
            return Ok(None);
        }
        self.varints.clear();
        Ok(Some((key >> 3, value, length)))
    }
}

fn little_endian(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .rev()
        .fold(0, |value, byte| (value << 8) | u64::from(*byte))
}

/// Returns the revision in an encoded `ResponseHeader`.
pub(crate) fn header_revision(header: FieldValue<'_>) -> Result<u64> {
    let mut fields = ProtobufFields(header.as_bytes());
    while let Some((number, value)) = fields.next()? {
        if number == 3 {
            return Ok(value.as_number());
        }
    }
    Ok(0)
}

#[cfg(test)]
mod tests {
    use kvorum_proto::etcdserverpb::{RangeResponse, ResponseHeader};
    use kvorum_proto::mvccpb::KeyValue;
    use prost::Message;

    use super::{ChunkedFields, ProtobufFields, header_revision};

    #[test]
    fn protobuf_reader_yields_all_fields_in_order() {
        let response = RangeResponse {
            header: Some(ResponseHeader {
                revision: 300,
                ..ResponseHeader::default()
            }),
            kvs: vec![KeyValue::default(), KeyValue::default()],
            more: true,
            count: 7,
        };
        let bytes = response.encode_to_vec();
        let mut fields = ProtobufFields(&bytes);
        let (number, header) = fields.next().unwrap().unwrap();
        assert_eq!((number, header_revision(header).unwrap()), (1, 300));
        let mut numbers = Vec::new();
        while let Some((number, value)) = fields.next().unwrap() {
            numbers.push((number, value.as_number()));
        }
        assert_eq!(numbers, [(2, 0), (2, 0), (3, 1), (4, 7)]);
    }

    #[test]
    fn incremental_protobuf_parser_yields_same_fields_for_any_chunk_size() {
        let message = KeyValue {
            key: vec![b'k'; 3].into(),
            value: vec![b'v'; 500].into(),
            lease: 300,
            ..KeyValue::default()
        }
        .encode_to_vec();
        for chunk_bytes in [1, 2, 7, 1000] {
            let (mut fields, mut seen) = (ChunkedFields::default(), Vec::new());
            for mut chunk in message.chunks(chunk_bytes) {
                while let Some((number, value, bytes)) =
                    fields.next(&mut chunk).expect("a valid message")
                {
                    seen.push((number, value.as_number(), value.as_bytes().len(), bytes));
                }
            }
            assert_eq!(seen, [(1, 0, 3, 3), (5, 0, 128, 500), (6, 300, 0, 0)]);
        }
    }

    #[test]
    fn truncated_protobuf_messages_are_rejected() {
        for bytes in [
            &[0x08][..],
            &[0x08, 0x80],
            &[0x0a, 2, 0],
            &[0x0d, 0],
            &[0x0b],
        ] {
            assert!(ProtobufFields(bytes).next().is_err(), "{bytes:?}");
        }
    }
}
