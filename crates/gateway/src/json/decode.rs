//! JSON to protobuf, in one pass.
//!
//! Source of the rules and error texts: `google.golang.org/protobuf/encoding/protojson` with `DiscardUnknown`. That
//! library drops a misspelled name, so the field gets its default: a comparison turns into its opposite, or a
//! lease loses its TTL. Here a name in another letter case counts, and an unknown enum value is an error.

use std::borrow::Cow;

use prost::encoding::{encode_varint, encoded_len_varint};

use super::parser::{DecodeError, JsonParser, JsonToken, Result, TokenKind};
use super::scalars::{decode_base64, parse_exact_integer, unquote};
use crate::schema::{Field, Kind, Label, Message};

/// Maximum length of an invalid value quoted in an error message.
const EXCERPT_BYTES_MAX: usize = 256;

/// The nesting of messages in a transaction of 32 levels, with the request and operation around each level. Only
/// transactions can exceed it, so they get the same error as over gRPC.
const MESSAGE_DEPTH_MAX: usize = 2 * 32 + 1;
const TOO_MANY_OPERATIONS: &str = "etcdserver: too many operations in txn request";

/// Transcodes the first JSON value of `text` into a protobuf message. Blank text is the empty message.
///
/// # Errors
/// The text is not JSON, is nested too deeply, or does not fit the message type.
pub fn decode(message: &Message, text: &[u8]) -> Result<Vec<u8>> {
    let text = text.trim_ascii_start();
    if text.is_empty() {
        return Ok(Vec::new());
    }
    let mut decoder = JsonToProtobuf {
        parser: JsonParser::new(text),
        out: Vec::with_capacity(text.len()),
        depth: 0,
    };
    let first = decoder.parser.next_value()?;
    if let Err(error) = decoder.decode_message(message, first) {
        if decoder.depth > MESSAGE_DEPTH_MAX {
            return Err(error);
        }
        // A JSON syntax error further on, such as a missing bracket, is the likelier cause.
        let mut parser = JsonParser::new(text);
        parser
            .next_value()
            .and_then(|first| parser.skip_value(first))?;
        return Err(error);
    }
    Ok(decoder.out)
}

struct JsonToProtobuf<'a> {
    parser: JsonParser<'a>,
    out: Vec<u8>,
    /// The number of open messages.
    depth: usize,
}

impl<'a> JsonToProtobuf<'a> {
    fn decode_message(&mut self, Message(fields): &Message, first: JsonToken<'a>) -> Result<()> {
        self.expect_token_kind(first, TokenKind::Object)?;
        self.depth += 1;
        if self.depth > MESSAGE_DEPTH_MAX {
            return Err(DecodeError(TOO_MANY_OPERATIONS.to_owned()));
        }
        let (mut seen, mut has_oneof) = (0_u64, false);
        while let Some(key) = self.parser.next_key()? {
            let (name, value) = (self.token_text(key)?, self.parser.next_value()?);
            let is_named = |field: &Field| field.name == name || field.json_name == name;
            // A client may send a field under several names, in case the server knows only one.
            let respelled = || {
                let index = fields.iter().position(|it| is_same_word(it.name, &name));
                index.filter(|index| seen & (1 << index) == 0)
            };
            let Some(index) = fields.iter().position(is_named).or_else(respelled) else {
                self.parser.skip_value(value)?;
                continue;
            };
            if seen & (1 << index) != 0 {
                return Err(self.error_at_token(key, &format!("duplicate field {}", excerpt(key))));
            }
            seen |= 1 << index;
            let field = &fields[index];
            match field.label {
                _ if value.kind == TokenKind::Null => {}
                Label::Repeated => self.decode_repeated_field(field, value)?,
                Label::OneOf(oneof) if std::mem::replace(&mut has_oneof, true) => {
                    let text = format!(
                        "error parsing {}, oneof {oneof} is already set",
                        excerpt(key)
                    );
                    return Err(self.error_at_token(key, &text));
                }
                Label::OneOf(_) | Label::Single | Label::Optional => {
                    self.decode_field_value(field, value)?;
                }
            }
        }
        self.depth -= 1;
        Ok(())
    }

    fn decode_repeated_field(&mut self, field: &Field, first: JsonToken<'a>) -> Result<()> {
        self.expect_token_kind(first, TokenKind::Array)?;
        while let Some(element) = self.parser.next_element()? {
            self.decode_field_value(field, element)?;
        }
        Ok(())
    }

    fn decode_field_value(&mut self, field: &Field, token: JsonToken<'a>) -> Result<()> {
        let varint = match (field.kind, token.kind) {
            (Kind::Message(_), _) | (Kind::String | Kind::Bytes, TokenKind::String) => {
                return self.decode_length_delimited(field, token);
            }
            (Kind::Bool, TokenKind::Bool(value)) => Some(u64::from(value)),
            (Kind::Int64, _) => {
                parse_exact_integer(&self.token_text(token)?).map(i64::cast_unsigned)
            }
            (Kind::Uint32, _) => {
                parse_exact_integer::<u32>(&self.token_text(token)?).map(u64::from)
            }
            (Kind::Uint64, _) => parse_exact_integer(&self.token_text(token)?),
            (Kind::Enum(values), _) => Some(self.decode_enum(field, values, token)? as u64),
            (Kind::Bool | Kind::String | Kind::Bytes, _) => None,
        };
        let varint = varint.ok_or_else(|| self.invalid_value_error(field, token))?;
        if varint != 0 || !field.omits_default() {
            encode_varint(field.wire_key(), &mut self.out);
            encode_varint(varint, &mut self.out);
        }
        Ok(())
    }

    fn decode_enum(
        &self,
        field: &Field,
        values: &[(&str, i32)],
        token: JsonToken<'a>,
    ) -> Result<i32> {
        let text = self.token_text(token)?;
        let found = if token.kind == TokenKind::String {
            values.iter().find(|(name, _)| is_same_word(name, &text))
        } else {
            let number = parse_exact_integer(&text);
            let number = number.ok_or_else(|| self.invalid_value_error(field, token))?;
            // The service refuses unknown sort options, with an error that clients know.
            if field.name.starts_with("sort_") {
                return Ok(number);
            }
            values.iter().find(|(_, known)| *known == number)
        };
        found.map(|(_, number)| *number).ok_or_else(|| {
            let names: Vec<_> = values.iter().map(|(name, _)| *name).collect();
            let DecodeError(error) = self.invalid_value_error(field, token);
            DecodeError(format!("{error}; expected one of {}", names.join(", ")))
        })
    }

    fn decode_length_delimited(&mut self, field: &Field, token: JsonToken<'a>) -> Result<()> {
        let field_start = self.out.len();
        encode_varint(field.wire_key(), &mut self.out);
        let start = self.out.len();
        match field.kind {
            Kind::Message(inner) => self.decode_message(inner, token)?,
            Kind::Bytes => decode_base64(&self.token_text(token)?, &mut self.out)
                .ok_or_else(|| self.invalid_value_error(field, token))?,
            _ => {
                let text = self.token_text(token)?;
                self.out.extend_from_slice(text.as_bytes());
            }
        }
        let length = (self.out.len() - start) as u64;
        if length == 0 && field.omits_default() {
            self.out.truncate(field_start);
        } else {
            // The protobuf field's length is known only now, and belongs before the content.
            encode_varint(length, &mut self.out);
            self.out[start..].rotate_right(encoded_len_varint(length));
        }
        Ok(())
    }

    /// The content of a JSON string, or any other token as written.
    fn token_text(&self, token: JsonToken<'a>) -> Result<Cow<'a, str>> {
        if token.kind != TokenKind::String {
            return Ok(String::from_utf8_lossy(token.raw));
        }
        unquote(token.raw).ok_or_else(|| self.syntax_error(token, "invalid UTF-8 in string"))
    }

    fn expect_token_kind(&self, token: JsonToken<'_>, kind: TokenKind) -> Result<()> {
        if token.kind == kind {
            return Ok(());
        }
        Err(self.syntax_error(token, &format!("unexpected token {}", excerpt(token))))
    }

    fn invalid_value_error(&self, field: &Field, token: JsonToken<'_>) -> DecodeError {
        let (kind, name, value) = (field.kind.name(), field.json_name, excerpt(token));
        self.error_at_token(
            token,
            &format!("invalid value for {kind} field {name}: {value}"),
        )
    }

    fn syntax_error(&self, token: JsonToken<'_>, text: &str) -> DecodeError {
        DecodeError(format!(
            "proto: syntax error {}: {text}",
            self.parser.format_position(token)
        ))
    }

    fn error_at_token(&self, token: JsonToken<'_>, text: &str) -> DecodeError {
        DecodeError(format!(
            "proto: {}: {text}",
            self.parser.format_position(token)
        ))
    }
}

/// Whether two names differ only in letter case, underscores and hyphens.
fn is_same_word(known: &str, written: &str) -> bool {
    fn letters(name: &str) -> impl Iterator<Item = u8> {
        let letters = name.bytes().filter(|byte| !b"_-".contains(byte));
        letters.map(|byte| byte.to_ascii_lowercase())
    }
    letters(known).eq(letters(written))
}

fn excerpt(token: JsonToken<'_>) -> Cow<'_, str> {
    if token.raw.len() <= EXCERPT_BYTES_MAX {
        return String::from_utf8_lossy(token.raw);
    }
    String::from_utf8_lossy(&token.raw[..EXCERPT_BYTES_MAX]) + "..."
}
