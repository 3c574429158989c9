//! Go-compatible quoting and unquoting of strings.

use std::sync::LazyLock;

use icu_properties::CodePointMapData;
use icu_properties::props::{GeneralCategory, GeneralCategoryGroup};

/// Go's `%q`: double quotes, with non-printable characters escaped.
pub fn quote(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len() + 2);
    push_quoted(&mut text, bytes);
    text
}

/// Like [`quote`], but appends to `text`.
pub fn push_quoted(text: &mut String, bytes: &[u8]) {
    text.push('"');
    for chunk in bytes.utf8_chunks() {
        let mut rest = chunk.valid();
        while !rest.is_empty() {
            let (plain, special) = rest.split_at(count_plain_ascii(rest.as_bytes()));
            text.push_str(plain);
            let mut characters = special.chars();
            if let Some(character) = characters.next() {
                push_escaped(text, character);
            }
            rest = characters.as_str();
        }
        for byte in chunk.invalid() {
            text.push_str(hex_escape(*byte));
        }
    }
    text.push('"');
}

/// The number of leading bytes that `%q` copies without a look at Unicode's tables.
fn count_plain_ascii(bytes: &[u8]) -> usize {
    let mut rest = bytes;
    while let [b' ' | b'!' | b'#'..=b'[' | b']'..=b'~', later @ ..] = rest {
        rest = later;
    }
    bytes.len() - rest.len()
}

/// A byte as in `\xff`.
pub fn hex_escape(byte: u8) -> &'static str {
    static ESCAPES: LazyLock<[String; 256]> =
        LazyLock::new(|| std::array::from_fn(|byte| format!("\\x{byte:02x}")));
    &ESCAPES[usize::from(byte)]
}

/// Go's `%#q`: backquotes if possible, otherwise like [`quote`].
pub fn backquote(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) if !text.contains(|letter: char| letter == '`' || letter.is_control()) => {
            format!("`{text}`")
        }
        _ => quote(bytes),
    }
}

fn push_escaped(text: &mut String, character: char) {
    let escape = match character {
        '"' => "\\\"",
        '\\' => "\\\\",
        '\u{7}' => "\\a",
        '\u{8}' => "\\b",
        '\u{c}' => "\\f",
        '\n' => "\\n",
        '\r' => "\\r",
        '\t' => "\\t",
        '\u{b}' => "\\v",
        '\0'..='\u{1f}' | '\u{7f}' => hex_escape(character as u8),
        _ if is_printable(character) => return text.push(character),
        _ => {
            let number = u32::from(character);
            *text += &match number {
                ..=0xffff => format!("\\u{number:04x}"),
                _ => format!("\\U{number:08x}"),
            };
            return;
        }
    };
    text.push_str(escape);
}

/// Go prints letters, marks, numbers, punctuation and symbols, and of all spaces only that of ASCII.
fn is_printable(character: char) -> bool {
    let hidden = GeneralCategoryGroup::Other.union(GeneralCategoryGroup::Separator);
    let category = CodePointMapData::<GeneralCategory>::new().get(character);
    character == ' ' || !hidden.contains(category)
}

/// Parses a double-quoted or backquoted string at the start of `text`. Returns its value and the remaining
/// input.
///
/// Invalid UTF-8 is preserved, whereas Go's scanner replaces it with U+FFFD.
pub fn scan_quoted(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    if let Some(rest) = text.strip_prefix(b"`") {
        let end = rest.iter().position(|&byte| byte == b'`')?;
        return Some((rest[..end].to_vec(), &rest[end + 1..]));
    }
    let mut rest = text.strip_prefix(b"\"")?;
    let mut bytes = Vec::new();
    loop {
        match *rest.split_off_first()? {
            b'"' => return Some((bytes, rest)),
            b'\n' => return None,
            b'\\' => match *rest.split_off_first()? {
                b'a' => bytes.push(7),
                b'b' => bytes.push(8),
                b'f' => bytes.push(12),
                b'n' => bytes.push(b'\n'),
                b'r' => bytes.push(b'\r'),
                b't' => bytes.push(b'\t'),
                b'v' => bytes.push(11),
                b'\\' => bytes.push(b'\\'),
                b'"' => bytes.push(b'"'),
                b'x' => bytes.push(u8::try_from(take_fixed_width_number(&mut rest, 2, 16)?).ok()?),
                b'u' => push_code_point(&mut bytes, take_fixed_width_number(&mut rest, 4, 16)?)?,
                b'U' => push_code_point(&mut bytes, take_fixed_width_number(&mut rest, 8, 16)?)?,
                first @ b'0'..=b'7' => {
                    let high = u32::from(first - b'0');
                    bytes.push(
                        u8::try_from(high * 64 + take_fixed_width_number(&mut rest, 2, 8)?).ok()?,
                    );
                }
                _ => return None,
            },
            byte => bytes.push(byte),
        }
    }
}

fn push_code_point(bytes: &mut Vec<u8>, number: u32) -> Option<()> {
    let character = char::from_u32(number)?;
    bytes.extend(character.encode_utf8(&mut [0; 4]).bytes());
    Some(())
}

fn take_fixed_width_number(rest: &mut &[u8], count: u32, base: u32) -> Option<u32> {
    (0..count).try_fold(0, |value: u32, _| {
        let digit = char::from(*rest.split_off_first()?).to_digit(base)?;
        value.checked_mul(base)?.checked_add(digit)
    })
}

/// Quotes a string like `encoding/json`, which also escapes HTML special characters.
pub fn json_string(text: &str) -> String {
    escape_json(text, true)
}

/// Like [`json_string`], but writes backspace and form feed as `\u0008` and `\u000c`.
pub fn json_string_with_long_escapes(text: &str) -> String {
    escape_json(text, false)
}

fn escape_json(text: &str, has_short_escapes: bool) -> String {
    let mut json = String::with_capacity(text.len() + 2);
    json.push('"');
    for character in text.chars() {
        match character {
            '"' => json.push_str("\\\""),
            '\\' => json.push_str("\\\\"),
            '\n' => json.push_str("\\n"),
            '\r' => json.push_str("\\r"),
            '\t' => json.push_str("\\t"),
            '\u{8}' if has_short_escapes => json.push_str("\\b"),
            '\u{c}' if has_short_escapes => json.push_str("\\f"),
            '<' | '>' | '&' | '\0'..='\u{1f}' | '\u{2028}' | '\u{2029}' => {
                json += &format!("\\u{:04x}", u32::from(character));
            }
            _ => json.push(character),
        }
    }
    json.push('"');
    json
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quote_escapes_non_printable_characters() {
        for (bytes, text) in [
            (&b"plain 'text'"[..], r#""plain 'text'""#),
            ("ключ e\u{301}".as_bytes(), "\"ключ e\u{301}\""),
            (b"\x00\x7f\xff\"\\\n", r#""\x00\x7f\xff\"\\\n""#),
            ("\u{a0}\u{1d173}".as_bytes(), r#""\u00a0\U0001d173""#),
        ] {
            assert_eq!(quote(bytes), text);
            let scanned = scan_quoted(text.as_bytes());
            assert_eq!(scanned, Some((bytes.to_vec(), &b""[..])));
        }
    }

    /// The shortcut for ASCII must agree with the rule for each single character, wherever that stands.
    #[test]
    fn quoted_text_is_its_quoted_characters() {
        for character in ('\0'..='\u{2ff}').chain(['\u{2028}', '\u{1f600}']) {
            let mut escaped = String::new();
            push_escaped(&mut escaped, character);
            let is_copied = is_printable(character) && !matches!(character, '"' | '\\');
            assert_eq!(escaped == character.to_string(), is_copied, "{character:?}");
            let text = format!("{character}ab{character}{character}");
            let expected = format!("{escaped}ab{escaped}{escaped}");
            assert_eq!(
                quote(&[text.as_bytes(), b"\xe2\x80", text.as_bytes()].concat()),
                format!(r#""{expected}\xe2\x80{expected}""#)
            );
        }
    }

    #[test]
    fn backquote_falls_back_to_double_quotes() {
        for (bytes, text) in [
            (&b"a \"b\""[..], r#"`a "b"`"#),
            (b"a`b", r#""a`b""#),
            (b"\xff", r#""\xff""#),
        ] {
            assert_eq!(backquote(bytes), text);
        }
    }

    #[test]
    fn scan_quoted_returns_remainder_and_rejects_bad_input() {
        let check = |text: &[u8], bytes: &[u8], rest: &[u8]| {
            assert_eq!(scan_quoted(text), Some((bytes.to_vec(), rest)));
        };
        check(br#""a\x62\143\u0064") = "1""#, b"abcd", br#") = "1""#);
        check(b"\"\xff\\xfe\"\xfd", b"\xff\xfe", b"\xfd");
        check(b"`\xff\\` ", b"\xff\\", b" ");
        for text in ["", "a", "\"a", r#""\q""#, r#""\x1""#, r#""\777""#] {
            assert_eq!(scan_quoted(text.as_bytes()), None, "{text}");
        }
    }
}
