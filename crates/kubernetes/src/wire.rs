//! Splits a protobuf message into its fields, without knowing their meaning.

use kvorum_proto::split_varint;

use crate::error::DecodeError;

/// Protobuf's own limit on the number of a field.
const NUMBER_MAX: u64 = (1 << 29) - 1;

/// One stored occurrence of a field.
#[derive(Clone, Copy)]
pub(crate) enum Item<'a> {
    Varint(u64),
    Fixed(u64),
    Bytes(&'a [u8]),
}

impl<'a> Item<'a> {
    pub(crate) fn bytes(self) -> Result<&'a [u8], DecodeError> {
        match self {
            Self::Bytes(bytes) => Ok(bytes),
            _ => Err(DecodeError::protobuf("a number stands in place of bytes")),
        }
    }

    pub(crate) fn number(self) -> Result<u64, DecodeError> {
        match self {
            Self::Varint(number) | Self::Fixed(number) => Ok(number),
            Self::Bytes(_) => Err(DecodeError::protobuf("bytes stand in place of a number")),
        }
    }
}

/// The unread part of a message.
pub(crate) struct Fields<'a>(pub(crate) &'a [u8]);

impl<'a> Fields<'a> {
    /// Returns the next field with its number, or `None` at the end.
    #[inline]
    pub(crate) fn read(&mut self) -> Result<Option<(u32, Item<'a>)>, DecodeError> {
        if self.0.is_empty() {
            return Ok(None);
        }
        let tag = self.varint()?;
        let item = match (tag >> 3, tag & 7) {
            (1..=NUMBER_MAX, 0) => Item::Varint(self.varint()?),
            (1..=NUMBER_MAX, 1) => Item::Fixed(self.fixed(8)?),
            (1..=NUMBER_MAX, 2) => {
                let length = self.varint()?;
                Item::Bytes(self.take(length)?)
            }
            (1..=NUMBER_MAX, 5) => Item::Fixed(self.fixed(4)?),
            _ => return Err(DecodeError::protobuf("a field has an invalid tag")),
        };
        Ok(Some(((tag >> 3) as u32, item)))
    }

    pub(crate) fn varint(&mut self) -> Result<u64, DecodeError> {
        let number;
        (number, self.0) =
            split_varint(self.0).ok_or_else(|| DecodeError::protobuf("a number has no end"))?;
        Ok(number)
    }

    fn fixed(&mut self, length: u64) -> Result<u64, DecodeError> {
        let bytes = self.take(length)?.iter().rev();
        Ok(bytes.fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn take(&mut self, length: u64) -> Result<&'a [u8], DecodeError> {
        let taken = usize::try_from(length).ok();
        let taken = taken.and_then(|length| self.0.split_off(..length));
        taken.ok_or_else(|| DecodeError::protobuf("a field is cut short"))
    }
}

/// Returns the fields 1 to `N` of a message whose layout cannot change, such as a time or the entry of a map.
pub(crate) fn first_fields<const N: usize>(
    message: &[u8],
) -> Result<[Option<Item<'_>>; N], DecodeError> {
    let (mut fields, mut found) = (Fields(message), [None; N]);
    while let Some((number, item)) = fields.read()? {
        if let Some(slot) = found.get_mut(number as usize - 1) {
            *slot = Some(item);
        }
    }
    Ok(found)
}

/// The bytes of a field, which are empty if it is absent.
pub(crate) fn bytes_of(field: Option<Item<'_>>) -> Result<&[u8], DecodeError> {
    field.map_or(Ok(&[]), Item::bytes)
}

/// The integer in a field, which is zero if it is absent.
pub(crate) fn integer_of(field: Option<Item<'_>>) -> Result<i64, DecodeError> {
    Ok(field.map_or(Ok(0), Item::number)? as i64)
}
