//! Converts JSON scalars: unescapes strings, parses integers, and encodes and decodes base64.

use std::borrow::Cow;

use base64::engine::GeneralPurpose;
use base64::engine::general_purpose::PAD_INDIFFERENT;
use base64::{Engine as _, alphabet};

use super::parser::{JsonParser, TokenKind};

static BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    PAD_INDIFFERENT.with_decode_allow_trailing_bits(true),
);

/// The text of a string token, or `None` if it is not Unicode.
pub(super) fn unquote(raw: &[u8]) -> Option<Cow<'_, str>> {
    let text = std::str::from_utf8(&raw[1..raw.len() - 1]).ok()?;
    if !text.contains('\\') {
        return Some(text.into());
    }
    serde_json::from_slice::<String>(raw).ok().map(Cow::Owned)
}

/// The exact value of a JSON number such as `12`, `12.0` or `1.2e1`, if it is an integer that fits `T`.
pub(super) fn parse_exact_integer<T: TryFrom<i128>>(text: &str) -> Option<T> {
    let token = JsonParser::new(text.as_bytes()).next_value().ok()?;
    if token.kind != TokenKind::Number || token.raw.len() != text.len() {
        return None;
    }
    let value = text
        .parse()
        .ok()
        .or_else(|| parse_float_notation_integer(text))?;
    T::try_from(value).ok()
}

fn parse_float_notation_integer(number: &str) -> Option<i128> {
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = [whole, fraction].concat();
    let significant = digits.trim_end_matches('0');
    if matches!(significant, "" | "-") {
        return Some(0);
    }
    let exponent = i64::from(exponent.parse::<i32>().ok()?);
    let zeros = u32::try_from(exponent + whole.len() as i64 - significant.len() as i64).ok()?;
    significant
        .parse::<i128>()
        .ok()?
        .checked_mul(10_i128.checked_pow(zeros)?)
}

/// Appends the bytes of base64 text in the standard or URL alphabet. Padding and line breaks are optional.
pub(crate) fn decode_base64(text: &str, out: &mut Vec<u8>) -> Option<()> {
    let start = out.len();
    if BASE64.decode_vec(text, out).is_ok() {
        return Some(());
    }
    out.truncate(start);
    let standard = text.bytes().filter_map(|byte| match byte {
        b'\r' | b'\n' => None,
        b'-' => Some(b'+'),
        b'_' => Some(b'/'),
        other => Some(other),
    });
    BASE64.decode_vec(standard.collect::<Vec<_>>(), out).ok()
}

/// Appends `bytes` as padded base64 in the standard alphabet.
pub(super) fn encode_base64(bytes: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    out.resize(start + bytes.len().div_ceil(3) * 4, 0);
    BASE64
        .encode_slice(bytes, &mut out[start..])
        .expect("the buffer must be large enough for the base64 output");
}
