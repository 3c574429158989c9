//! JSON to protobuf, in one pass.
//!
//! Source of the rules and error texts: `google.golang.org/protobuf/encoding/protojson` with `DiscardUnknown`.

use std::borrow::Cow;

use prost::encoding::{encode_varint, encoded_len_varint};

use super::parser::{DecodeError, Parser, Result, Token, TokenKind};
use super::scalars::{decode_base64, integer, unquote};
use crate::schema::{Field, Kind, Label, Message};

/// Maximum length of an invalid value quoted in an error message.
const EXCERPT_BYTES_MAX: usize = 256;

/// Transcodes the first JSON value of `text` into a protobuf message. Blank text is the empty message.
///
/// # Errors
/// The text is not JSON, is nested too deeply, or does not fit the message type.
pub fn decode(message: &Message, text: &[u8]) -> Result<Vec<u8>> {
    let text = text.trim_ascii_start();
    if text.is_empty() {
        return Ok(Vec::new());
    }
    let mut decoder = Decoder {
        parser: Parser::new(text),
        out: Vec::with_capacity(text.len()),
    };
    let first = decoder.parser.value()?;
    if let Err(error) = decoder.message(message, first) {
        // A syntax error further on, such as a missing bracket, is the likelier cause.
        let mut parser = Parser::new(text);
        parser.value().and_then(|first| parser.skip(first))?;
        return Err(error);
    }
    Ok(decoder.out)
}

struct Decoder<'a> {
    parser: Parser<'a>,
    out: Vec<u8>,
}

impl<'a> Decoder<'a> {
    fn message(&mut self, Message(fields): &Message, first: Token<'a>) -> Result<()> {
        self.require(first, TokenKind::Object)?;
        let (mut seen, mut has_oneof) = (0_u64, false);
        while let Some(key) = self.parser.key()? {
            let (name, value) = (self.text(key)?, self.parser.value()?);
            let is_named = |field: &Field| field.name == name || field.json_name == name;
            let Some(index) = fields.iter().position(is_named) else {
                self.parser.skip(value)?;
                continue;
            };
            if seen & (1 << index) != 0 {
                return Err(self.error(key, &format!("duplicate field {}", excerpt(key))));
            }
            seen |= 1 << index;
            let field = &fields[index];
            match field.label {
                _ if value.kind == TokenKind::Null => {}
                Label::Repeated => self.list(field, value)?,
                Label::OneOf(oneof) if std::mem::replace(&mut has_oneof, true) => {
                    let text = format!(
                        "error parsing {}, oneof {oneof} is already set",
                        excerpt(key)
                    );
                    return Err(self.error(key, &text));
                }
                Label::OneOf(_) | Label::Single => self.value(field, value)?,
            }
        }
        Ok(())
    }

    fn list(&mut self, field: &Field, first: Token<'a>) -> Result<()> {
        self.require(first, TokenKind::Array)?;
        while let Some(element) = self.parser.element()? {
            self.value(field, element)?;
        }
        Ok(())
    }

    fn value(&mut self, field: &Field, token: Token<'a>) -> Result<()> {
        let varint = match (field.kind, token.kind) {
            (Kind::Message(_), _) | (Kind::String | Kind::Bytes, TokenKind::String) => {
                return self.length_delimited(field, token);
            }
            (Kind::Bool, TokenKind::Bool(value)) => Some(u64::from(value)),
            (Kind::Int64, _) => integer(&self.text(token)?).map(i64::cast_unsigned),
            (Kind::Uint32, _) => integer::<u32>(&self.text(token)?).map(u64::from),
            (Kind::Uint64, _) => integer(&self.text(token)?),
            (Kind::Enum(values), TokenKind::String) => {
                let name = self.text(token)?;
                let Some((_, number)) = values.iter().find(|(known, _)| *known == name) else {
                    // Like an unknown field, it may come from a newer client.
                    return Ok(());
                };
                Some(*number as u64)
            }
            (Kind::Enum(_), _) => integer::<i32>(&self.text(token)?).map(|number| number as u64),
            (Kind::Bool | Kind::String | Kind::Bytes, _) => None,
        };
        let varint = varint.ok_or_else(|| self.invalid_value(field, token))?;
        if varint != 0 || !field.omits_default() {
            encode_varint(field.key(), &mut self.out);
            encode_varint(varint, &mut self.out);
        }
        Ok(())
    }

    fn length_delimited(&mut self, field: &Field, token: Token<'a>) -> Result<()> {
        let field_start = self.out.len();
        encode_varint(field.key(), &mut self.out);
        let start = self.out.len();
        match field.kind {
            Kind::Message(inner) => self.message(inner, token)?,
            Kind::Bytes => decode_base64(&self.text(token)?, &mut self.out)
                .ok_or_else(|| self.invalid_value(field, token))?,
            _ => {
                let text = self.text(token)?;
                self.out.extend_from_slice(text.as_bytes());
            }
        }
        let length = (self.out.len() - start) as u64;
        if length == 0 && field.omits_default() {
            self.out.truncate(field_start);
        } else {
            // The length is known only now, and belongs before the content.
            encode_varint(length, &mut self.out);
            self.out[start..].rotate_right(encoded_len_varint(length));
        }
        Ok(())
    }

    /// The content of a string, or any other token as written.
    fn text(&self, token: Token<'a>) -> Result<Cow<'a, str>> {
        if token.kind != TokenKind::String {
            return Ok(String::from_utf8_lossy(token.raw));
        }
        unquote(token.raw).ok_or_else(|| self.syntax_error(token, "invalid UTF-8 in string"))
    }

    fn require(&self, token: Token<'_>, kind: TokenKind) -> Result<()> {
        if token.kind == kind {
            return Ok(());
        }
        Err(self.syntax_error(token, &format!("unexpected token {}", excerpt(token))))
    }

    fn invalid_value(&self, field: &Field, token: Token<'_>) -> DecodeError {
        let (kind, name, value) = (field.kind.name(), field.json_name, excerpt(token));
        self.error(
            token,
            &format!("invalid value for {kind} field {name}: {value}"),
        )
    }

    fn syntax_error(&self, token: Token<'_>, text: &str) -> DecodeError {
        DecodeError(format!(
            "proto: syntax error {}: {text}",
            self.parser.position(token)
        ))
    }

    fn error(&self, token: Token<'_>, text: &str) -> DecodeError {
        DecodeError(format!("proto: {}: {text}", self.parser.position(token)))
    }
}

fn excerpt(token: Token<'_>) -> Cow<'_, str> {
    if token.raw.len() <= EXCERPT_BYTES_MAX {
        return String::from_utf8_lossy(token.raw);
    }
    String::from_utf8_lossy(&token.raw[..EXCERPT_BYTES_MAX]) + "..."
}
