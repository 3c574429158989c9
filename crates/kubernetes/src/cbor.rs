//! Reads the CBOR in which newer API servers may store custom resources.
//!
//! Kubernetes writes its strings as byte strings, and marks real bytes with a tag that asks for base64.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use ciborium::Value as Item;
use ciborium::de::Error;

use crate::error::{DecodeError, NESTING_MAX};
use crate::value::Value;

/// The tag "self-described CBOR", with which every stored object begins.
pub(crate) const MAGIC: &[u8] = b"\xd9\xd9\xf7";
const EXPECTS_BASE64: u64 = 22;

/// `depth` is that of the place where the document stands.
pub(crate) fn decode(bytes: &[u8], depth: usize) -> Result<Value<'static>, DecodeError> {
    let mut rest = bytes.strip_prefix(MAGIC).unwrap_or(bytes);
    let levels = NESTING_MAX.saturating_sub(depth);
    let item = ciborium::de::from_reader_with_recursion_limit(&mut rest, levels);
    let item = item.map_err(|error| match error {
        Error::RecursionLimitExceeded => DecodeError::TooDeep,
        Error::Io(_) => damaged("it ends early"),
        Error::Syntax(_) | Error::Semantic(..) => damaged("an item is malformed"),
    })?;
    match rest.is_empty() {
        true => convert(item),
        false => Err(damaged("bytes follow its end")),
    }
}

fn convert(item: Item) -> Result<Value<'static>, DecodeError> {
    Ok(match item {
        Item::Null => Value::Null,
        Item::Bool(value) => Value::Bool(value),
        Item::Integer(value) => {
            i64::try_from(value).map_or(Value::Float(i128::from(value) as f64), Value::Int)
        }
        Item::Float(value) => Value::Float(value),
        Item::Text(text) => text.into(),
        Item::Bytes(bytes) => String::from_utf8_lossy(&bytes).into_owned().into(),
        Item::Tag(tag, inner) => match *inner {
            Item::Bytes(bytes) if tag == EXPECTS_BASE64 => BASE64_STANDARD.encode(bytes).into(),
            inner => convert(inner)?,
        },
        Item::Array(items) => {
            Value::List(items.into_iter().map(convert).collect::<Result<_, _>>()?)
        }
        Item::Map(entries) => {
            let fields = entries
                .into_iter()
                .map(|(name, value)| match convert(name)? {
                    Value::Text(name) => Ok((name, convert(value)?)),
                    _ => Err(damaged("the name of a field is no string")),
                });
            Value::map(fields.collect::<Result<_, _>>()?)
        }
        _ => return Err(damaged("an item has no meaning in an object")),
    })
}

fn damaged(cause: &str) -> DecodeError {
    DecodeError::Damaged {
        format: "CBOR",
        cause: cause.to_owned(),
    }
}
