//! Reads and writes [`Value`]s as JSON, in which custom resources and the field sets of all objects are stored.

use std::borrow::Cow;
use std::cell::Cell;
use std::fmt;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde::{Serialize, Serializer};

use crate::error::{DecodeError, descend};
use crate::value::Value;

/// `depth` is that of the place where the document stands.
pub(crate) fn decode(text: &[u8], depth: usize) -> Result<Value<'_>, DecodeError> {
    let damaged = |cause: &dyn fmt::Display| DecodeError::Damaged {
        format: "JSON",
        cause: cause.to_string(),
    };
    // One check of all bytes is much faster than one for each string.
    let text = str::from_utf8(text).map_err(|error| damaged(&error))?;
    let (mut input, is_too_deep) = (serde_json::Deserializer::from_str(text), Cell::new(false));
    let reader = Reader {
        depth,
        is_too_deep: &is_too_deep,
    };
    let value = reader.deserialize(&mut input);
    let value = value.and_then(|value| input.end().map(|()| value));
    value.map_err(|error| match is_too_deep.get() {
        true => DecodeError::TooDeep,
        false => damaged(&error),
    })
}

#[derive(Clone, Copy)]
struct Reader<'r> {
    depth: usize,
    /// An error of serde keeps only its text.
    is_too_deep: &'r Cell<bool>,
}

impl Reader<'_> {
    fn descend<E: de::Error>(self) -> Result<Self, E> {
        let depth = descend(self.depth).inspect_err(|_| self.is_too_deep.set(true));
        let depth = depth.map_err(E::custom)?;
        Ok(Self { depth, ..self })
    }
}

impl<'a> DeserializeSeed<'a> for Reader<'_> {
    type Value = Value<'a>;

    fn deserialize<D: Deserializer<'a>>(self, input: D) -> Result<Value<'a>, D::Error> {
        input.deserialize_any(self)
    }
}

impl<'a> Visitor<'a> for Reader<'_> {
    type Value = Value<'a>;

    fn expecting(&self, output: &mut fmt::Formatter<'_>) -> fmt::Result {
        output.write_str("any value")
    }

    fn visit_unit<E>(self) -> Result<Value<'a>, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value<'a>, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value<'a>, E> {
        Ok(Value::Int(value))
    }

    /// Kubernetes too takes a number that is too large for an `int64` as a float.
    fn visit_u64<E>(self, value: u64) -> Result<Value<'a>, E> {
        Ok(i64::try_from(value).map_or(Value::Float(value as f64), Value::Int))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value<'a>, E> {
        Ok(Value::Float(value))
    }

    fn visit_borrowed_str<E>(self, text: &'a str) -> Result<Value<'a>, E> {
        Ok(text.into())
    }

    fn visit_str<E>(self, text: &str) -> Result<Value<'a>, E> {
        Ok(Value::Text(Cow::Owned(text.to_owned())))
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut input: A) -> Result<Value<'a>, A::Error> {
        let (inner, mut items) = (self.descend()?, Vec::new());
        while let Some(item) = input.next_element_seed(inner)? {
            items.push(item);
        }
        Ok(Value::List(items))
    }

    fn visit_map<A: MapAccess<'a>>(self, mut input: A) -> Result<Value<'a>, A::Error> {
        let (inner, mut fields) = (self.descend()?, Vec::new());
        // JSON has no names but strings.
        while let Some((Value::Text(name), value)) = input.next_entry_seed(inner, inner)? {
            fields.push((name, value));
        }
        Ok(Value::map(fields))
    }
}

impl Serialize for Value<'_> {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Null => output.serialize_unit(),
            Self::Bool(value) => output.serialize_bool(*value),
            Self::Int(value) => output.serialize_i64(*value),
            Self::Float(value) => output.serialize_f64(*value),
            Self::Text(text) => output.serialize_str(text),
            Self::Binary(bytes) => output.serialize_str(&BASE64_STANDARD.encode(bytes)),
            Self::List(items) => output.collect_seq(items),
            Self::Map(fields) => output.collect_map(fields.iter().map(|it| (&it.0, &it.1))),
        }
    }
}

/// One line of JSON.
impl fmt::Display for Value<'_> {
    fn fmt(&self, output: &mut fmt::Formatter<'_>) -> fmt::Result {
        output.write_str(&serde_json::to_string(self).map_err(|_| fmt::Error)?)
    }
}
