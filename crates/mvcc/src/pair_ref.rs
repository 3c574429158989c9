//! A `KeyValue` that borrows its key and value, so that reading a database file allocates nothing for a record.

use kvorum_proto::mvccpb::KeyValue;
use kvorum_proto::split_varint;
use prost::DecodeError;
use prost::encoding::{
    DecodeContext, WireType, check_wire_type, decode_key, decode_varint, skip_field,
};

/// All field numbers are below 16, so tags take one byte.
pub(crate) const TAG_BYTES: usize = 1;

/// Field numbers of `mvccpb.KeyValue`.
pub(crate) mod field {
    pub(crate) const KEY: u32 = 1;
    pub(crate) const CREATE_REVISION: u32 = 2;
    pub(crate) const MOD_REVISION: u32 = 3;
    pub(crate) const VERSION: u32 = 4;
    pub(crate) const VALUE: u32 = 5;
    pub(crate) const LEASE: u32 = 6;
}

/// The fields of a [`KeyValue`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PairRef<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The revision at which the key was last created.
    pub create_revision: i64,
    /// The revision of the change.
    pub mod_revision: i64,
    /// Number of puts since the key was last created.
    pub version: i64,
    /// The value.
    pub value: &'a [u8],
    /// The lease that the key is attached to; 0 for none.
    pub lease: i64,
}

impl<'a> PairRef<'a> {
    /// Decodes what [`KeyValue`] decodes.
    ///
    /// # Errors
    ///
    /// `encoded` is no valid protobuf.
    pub fn decode(mut encoded: &'a [u8]) -> Result<Self, DecodeError> {
        if let Some(pair) = Self::decode_in_order(encoded) {
            return Ok(pair);
        }
        let (mut pair, rest) = (Self::default(), &mut encoded);
        while !rest.is_empty() {
            match decode_key(rest)? {
                (field::KEY, wire) => pair.key = take_bytes(field::KEY, wire, rest)?,
                (field::CREATE_REVISION, wire) => pair.create_revision = take_number(wire, rest)?,
                (field::MOD_REVISION, wire) => pair.mod_revision = take_number(wire, rest)?,
                (field::VERSION, wire) => pair.version = take_number(wire, rest)?,
                (field::VALUE, wire) => pair.value = take_bytes(field::VALUE, wire, rest)?,
                (field::LEASE, wire) => pair.lease = take_number(wire, rest)?,
                (unknown, wire) => skip_field(wire, unknown, rest, DecodeContext::default())?,
            }
        }
        Ok(pair)
    }

    /// Decodes what every encoder writes: known fields, each at most once, in the order of their numbers.
    #[inline]
    fn decode_in_order(mut encoded: &'a [u8]) -> Option<Self> {
        let rest = &mut encoded;
        let number =
            |field, rest: &mut &[u8]| Some(take_varint(field, WireType::Varint, rest)? as i64);
        let bytes = |field, rest: &mut &'a [u8]| {
            let length = take_varint(field, WireType::LengthDelimited, rest)?;
            rest.split_off(..usize::try_from(length).ok()?)
        };
        let pair = Self {
            key: bytes(field::KEY, rest)?,
            create_revision: number(field::CREATE_REVISION, rest)?,
            mod_revision: number(field::MOD_REVISION, rest)?,
            version: number(field::VERSION, rest)?,
            value: bytes(field::VALUE, rest)?,
            lease: number(field::LEASE, rest)?,
        };
        rest.is_empty().then_some(pair)
    }
}

impl<'a> From<&'a KeyValue> for PairRef<'a> {
    fn from(pair: &'a KeyValue) -> Self {
        Self {
            key: &pair.key,
            create_revision: pair.create_revision,
            mod_revision: pair.mod_revision,
            version: pair.version,
            value: &pair.value,
            lease: pair.lease,
        }
    }
}

/// Consumes the tag of a field and the varint after it. Returns 0 if another field comes next, and `None` if the
/// varint is malformed.
#[inline]
pub(crate) fn take_varint(number: u32, wire: WireType, rest: &mut &[u8]) -> Option<u64> {
    if rest.first() != Some(&((number << 3) as u8 | wire as u8)) {
        return Some(0);
    }
    let value;
    (value, *rest) = split_varint(&rest[TAG_BYTES..])?;
    Some(value)
}

#[inline]
fn take_number(wire: WireType, rest: &mut &[u8]) -> Result<i64, DecodeError> {
    check_wire_type(WireType::Varint, wire)?;
    Ok(decode_varint(rest)? as i64)
}

#[inline]
fn take_bytes<'a>(
    number: u32,
    wire: WireType,
    rest: &mut &'a [u8],
) -> Result<&'a [u8], DecodeError> {
    check_wire_type(WireType::LengthDelimited, wire)?;
    let mut content = *rest;
    let length = decode_varint(&mut content)?;
    // This fails unless the input has that length.
    skip_field(wire, number, rest, DecodeContext::default())?;
    Ok(&content[..length as usize])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use prost::Message as _;

    use super::{KeyValue, PairRef};

    proptest! {
        /// Small numbers and the tags of known and unknown fields make many inputs valid, in any order of fields.
        #[test]
        fn any_bytes_decode_as_a_key_value_does(
            parts in prop::collection::vec(prop_oneof![
                8 => (prop::sample::select(&[0x10, 0x18, 0x20, 0x30, 0x38][..]), 0..128u8).prop_map(|(tag, it)| vec![tag, it]),
                8 => (prop::sample::select(&[0x0a, 0x2a, 0x3a][..]), any::<u8>()).prop_map(|(tag, it)| vec![tag, 1, it]),
                1 => prop::collection::vec(any::<u8>(), 1..4),
            ], 0..12),
            cut in 0..2usize,
        ) {
            let bytes = parts.concat();
            let bytes = &bytes[..bytes.len().saturating_sub(cut)];
            let expected = KeyValue::decode(bytes).ok();
            prop_assert_eq!(PairRef::decode(bytes).ok(), expected.as_ref().map(PairRef::from));
        }
    }
}
