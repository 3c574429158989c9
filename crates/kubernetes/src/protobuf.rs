//! The one walker that turns any protobuf message of the [table](crate::table) into what Go's JSON encoder gives.
//!
//! Kubernetes stores every field that is no pointer, list or map, even if it is zero. So if such a field is missing, the
//! API server that wrote the object did not know it, and we leave it out as that server does.

use std::borrow::Cow;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use chrono::{DateTime, SecondsFormat};
use kvorum_go::GoDuration;

use crate::error::{DecodeError, descend};
use crate::table::{FieldType, Message, Rule, Shape, TABLE};
use crate::value::{Field, Value};
use crate::wire::{Fields, Item, bytes_of, first_fields, integer_of};
use crate::{cbor, json};

/// The name of a field that the table lacks is this, and then its number.
pub(crate) const UNKNOWN_FIELD: &str = "unknownField";

/// The start of the year 1, which is Go's zero time.
const ZERO_TIME_SECONDS: i64 = -62_135_596_800;

const NO_FIELDS: Message = Message {
    fields: Vec::new(),
    is_choice: false,
    is_partial: false,
};

type Numbered<'a> = (u32, Item<'a>);

/// `depth` is that of the place where the message stands.
pub(crate) fn decode<'a>(
    bytes: &'a [u8],
    message: &Message,
    depth: usize,
) -> Result<Value<'a>, DecodeError> {
    let mut fields = decode_fields(bytes, message, descend(depth)?)?;
    if message.is_choice {
        let chosen = fields.iter().rposition(|(_, value)| *value != Value::Null);
        return Ok(chosen.map_or(Value::Null, |at| fields.swap_remove(at).1));
    }
    Ok(Value::map(fields))
}

fn decode_fields<'a>(
    bytes: &'a [u8],
    message: &Message,
    depth: usize,
) -> Result<Vec<Field<'a>>, DecodeError> {
    let expected = message.fields.len().min(bytes.len() / 2);
    let (mut input, mut items) = (Fields(bytes), Vec::with_capacity(expected));
    while let Some(item) = input.read()? {
        items.push(item);
    }
    // The sort is stable, so the items of a list keep their order.
    items.sort_by_key(|(number, _)| *number);
    let mut fields = Vec::with_capacity(expected.min(items.len()));
    let mut known = message.fields.iter().peekable();
    for same in items.chunk_by(|one, other| one.0 == other.0) {
        let number = same[0].0;
        while let Some(absent) = known.next_if(|it| it.number < number) {
            fields.extend(absent_field(absent));
        }
        match known.next_if(|it| it.number == number) {
            Some(field) => add_field(&mut fields, field, same, depth)?,
            None if message.is_partial => {}
            None => fields.push((
                format!("{UNKNOWN_FIELD}{number}").into(),
                decode_unknown(same, depth),
            )),
        }
    }
    fields.extend(known.filter_map(absent_field));
    Ok(fields)
}

fn absent_field<'a>(field: &FieldType) -> Option<Field<'a>> {
    let can_be_nil = field.shape != Shape::Plain || field.rule == Rule::Bytes;
    let is_shown = can_be_nil && !field.omits_empty && !field.omits_zero && !field.name.is_empty();
    is_shown.then(|| (field.name.into(), Value::Null))
}

/// `items` has at least one.
fn add_field<'a>(
    fields: &mut Vec<Field<'a>>,
    field: &FieldType,
    items: &[Numbered<'a>],
    depth: usize,
) -> Result<(), DecodeError> {
    let value = match field.shape {
        Shape::Plain | Shape::Pointer => decode_item(items[items.len() - 1].1, field.rule, depth)?,
        Shape::List => decode_list(items, field.rule, descend(depth)?)?,
        Shape::Map => decode_map(items, field.rule, descend(depth)?)?,
    };
    match value {
        Value::Map(inner) if field.name.is_empty() => {
            // Each level numbers its fields from 1, so an unknown one of an embedded type needs both numbers.
            fields.extend(inner.into_iter().map(|(name, value)| {
                match name.strip_prefix(UNKNOWN_FIELD) {
                    Some(number) => (
                        format!("{UNKNOWN_FIELD}{}.{number}", field.number).into(),
                        value,
                    ),
                    None => (name, value),
                }
            }));
        }
        value if is_omitted(field, &value) => {}
        value => fields.push((field.name.into(), value)),
    }
    Ok(())
}

/// Go's rules for `omitempty` and `omitzero`.
fn is_omitted(field: &FieldType, value: &Value<'_>) -> bool {
    let is_struct = !matches!(
        field.rule,
        Rule::String | Rule::Bytes | Rule::Bool | Rule::Int | Rule::Float | Rule::Strings
    );
    match field.shape {
        Shape::Pointer => false,
        // Of the structs, only times have `omitzero`.
        Shape::Plain if is_struct => field.omits_zero && *value == Value::Null,
        _ => (field.omits_empty || field.omits_zero) && value.is_empty(),
    }
}

fn decode_list<'a>(
    items: &[Numbered<'a>],
    rule: Rule,
    depth: usize,
) -> Result<Value<'a>, DecodeError> {
    let mut list = Vec::with_capacity(items.len());
    for (_, item) in items {
        match (*item, rule) {
            (Item::Bytes(packed), Rule::Int | Rule::Bool) => {
                let mut numbers = Fields(packed);
                while !numbers.0.is_empty() {
                    list.push(decode_item(Item::Varint(numbers.varint()?), rule, depth)?);
                }
            }
            (item, _) => list.push(decode_item(item, rule, depth)?),
        }
    }
    Ok(Value::List(list))
}

fn decode_map<'a>(
    entries: &[Numbered<'a>],
    rule: Rule,
    depth: usize,
) -> Result<Value<'a>, DecodeError> {
    let mut fields = Vec::with_capacity(entries.len());
    for (_, entry) in entries {
        let [name, value] = first_fields(entry.bytes()?)?;
        let zero = match rule {
            Rule::Bool | Rule::Int | Rule::Float => Item::Varint(0),
            _ => Item::Bytes(&[]),
        };
        let value = decode_item(value.unwrap_or(zero), rule, depth)?;
        fields.push((String::from_utf8_lossy(bytes_of(name)?), value));
    }
    Ok(Value::map(fields))
}

fn decode_item(item: Item<'_>, rule: Rule, depth: usize) -> Result<Value<'_>, DecodeError> {
    Ok(match rule {
        Rule::String => text(item.bytes()?),
        Rule::Bytes => BASE64_STANDARD.encode(item.bytes()?).into(),
        Rule::Bool => Value::Bool(item.number()? != 0),
        Rule::Int => Value::Int(item.number()? as i64),
        Rule::Float => Value::Float(f64::from_bits(item.number()?)),
        Rule::Strings => decode_strings(item.bytes()?)?,
        Rule::Time => decode_time(item.bytes()?, SecondsFormat::Secs)?,
        Rule::MicroTime => decode_time(item.bytes()?, SecondsFormat::Micros)?,
        Rule::Duration => {
            let [nanoseconds] = first_fields(item.bytes()?)?;
            GoDuration::from_nanos(integer_of(nanoseconds)?)
                .to_string()
                .into()
        }
        Rule::Quantity => match first_fields(item.bytes()?)? {
            [Some(amount)] => text(amount.bytes()?),
            [None] => "0".into(),
        },
        Rule::IntOrString => {
            let [is_string, number, string] = first_fields(item.bytes()?)?;
            match integer_of(is_string)? {
                0 => Value::Int(integer_of(number)?),
                _ => text(bytes_of(string)?),
            }
        }
        Rule::Json => {
            let [document] = first_fields(item.bytes()?)?;
            decode_embedded(bytes_of(document)?, depth)?
        }
        Rule::Message(index) => decode(item.bytes()?, TABLE.message(index), depth)?,
    })
}

/// Go's JSON replaces invalid UTF-8 too.
fn text(bytes: &[u8]) -> Value<'_> {
    // The strict check has a fast path for ASCII.
    Value::Text(str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Cow::from))
}

fn decode_strings(message: &[u8]) -> Result<Value<'_>, DecodeError> {
    let (mut input, mut strings) = (Fields(message), Vec::new());
    while let Some((_, item)) = input.read()? {
        strings.push(text(item.bytes()?));
    }
    Ok(Value::List(strings))
}

fn decode_time(message: &[u8], format: SecondsFormat) -> Result<Value<'static>, DecodeError> {
    let [seconds, nanoseconds] = first_fields(message)?;
    let seconds = integer_of(seconds)?;
    if message.is_empty() || seconds == ZERO_TIME_SECONDS {
        return Ok(Value::Null);
    }
    let nanoseconds = u32::try_from(integer_of(nanoseconds)?).ok();
    let time = nanoseconds.and_then(|it| DateTime::from_timestamp(seconds, it));
    let time = time.ok_or_else(|| DecodeError::protobuf("a time is out of range"))?;
    Ok(time.to_rfc3339_opts(format, true).into())
}

fn decode_embedded(document: &[u8], depth: usize) -> Result<Value<'_>, DecodeError> {
    match document {
        [] => Ok(Value::Null),
        _ if document.starts_with(cbor::MAGIC) => cbor::decode(document, depth),
        // An extension may hold any bytes, such as another object in protobuf.
        _ => match json::decode(document, depth) {
            Err(DecodeError::Damaged { .. }) => Ok(Value::text_or_binary(document)),
            result => result,
        },
    }
}

/// Shows the items of a field whose type is unknown. Bytes may be a message, a string or neither.
fn decode_unknown<'a>(items: &[Numbered<'a>], depth: usize) -> Value<'a> {
    let guess = |(_, item): &Numbered<'a>| match *item {
        Item::Varint(number) | Item::Fixed(number) => Value::Int(number as i64),
        Item::Bytes(bytes) => {
            // Many words are valid messages too, but a message usually has a tag or length that no word has.
            let is_word = str::from_utf8(bytes).is_ok_and(|it| !it.contains(char::is_control));
            let message = (!is_word).then(|| decode(bytes, &NO_FIELDS, depth + 1).ok());
            message
                .flatten()
                .unwrap_or_else(|| Value::text_or_binary(bytes))
        }
    };
    match items {
        [item] => guess(item),
        _ => Value::List(items.iter().map(guess).collect()),
    }
}

/// Shows the metadata of a kind that the table lacks, and all other fields by number.
pub(crate) fn decode_unknown_kind(bytes: &[u8]) -> Result<Value<'_>, DecodeError> {
    decode(bytes, &TABLE.any_object, 0).or_else(|_| decode(bytes, &NO_FIELDS, 0))
}
