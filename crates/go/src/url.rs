//! Percent-encoding with the character sets and errors of Go's `net/url`.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode, percent_encode};

use crate::quote::quote;

const ESCAPED_IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');
const ESCAPED_IN_PATH: &AsciiSet = &ESCAPED_IN_QUERY
    .remove(b'$')
    .remove(b'&')
    .remove(b'+')
    .remove(b',')
    .remove(b'/')
    .remove(b':')
    .remove(b';')
    .remove(b'=')
    .remove(b'@');

/// Encodes a whole path, keeping its slashes.
pub fn escape_path(path: &[u8]) -> String {
    percent_encode(path, ESCAPED_IN_PATH).to_string()
}

/// Encodes a name or value for a query string or form.
pub fn escape_query(text: &[u8]) -> String {
    percent_encode(text, ESCAPED_IN_QUERY)
        .to_string()
        .replace("%20", "+")
}

/// Decodes `%XX`.
///
/// # Errors
/// An escape is malformed. The message matches Go's.
pub fn unescape_path(text: &[u8]) -> Result<Cow<'_, [u8]>, String> {
    unescape_only(text, |_| true)
}

/// Decodes `%XX`, and `+` as a space.
///
/// # Errors
/// An escape is malformed. The message matches Go's.
pub fn unescape_query(text: &[u8]) -> Result<Cow<'_, [u8]>, String> {
    if !text.contains(&b'+') {
        return unescape_path(text);
    }
    check_escapes(text, |_| true)?;
    let mut decoded = Vec::with_capacity(text.len() + 1);
    for word in text.split(|byte| *byte == b'+') {
        decoded.extend(percent_decode(word));
        decoded.push(b' ');
    }
    decoded.pop();
    Ok(decoded.into())
}

/// Decodes `%XX` in a part of a URL where only some bytes may be escaped.
///
/// # Errors
/// An escape is malformed or not allowed. The message matches Go's.
pub fn unescape_only(text: &[u8], is_allowed: fn(u8) -> bool) -> Result<Cow<'_, [u8]>, String> {
    if !text.contains(&b'%') {
        return Ok(text.into());
    }
    check_escapes(text, is_allowed)?;
    Ok(percent_decode(text).into())
}

/// The library passes malformed escapes through, whereas Go rejects them.
fn check_escapes(text: &[u8], is_allowed: fn(u8) -> bool) -> Result<(), String> {
    for at in (0..text.len()).filter(|at| text[*at] == b'%') {
        let escape = &text[at..text.len().min(at + 3)];
        let is_hex = escape.len() == 3 && escape[1..].iter().all(u8::is_ascii_hexdigit);
        if !is_hex || !percent_decode(escape).all(is_allowed) {
            return Err(format!("invalid URL escape {}", quote(escape)));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_queries_write_spaces_as_plus() {
        let text = b"/a b+%20~\xff";
        let (path, query) = ("/a%20b+%2520~%FF", "%2Fa+b%2B%2520~%FF");
        assert_eq!(escape_path(text), path);
        assert_eq!(escape_query(text), query);
        assert_eq!(unescape_path(path.as_bytes()).unwrap(), &text[..]);
        assert_eq!(unescape_query(query.as_bytes()).unwrap(), &text[..]);
    }

    #[test]
    fn errors_quote_the_first_malformed_escape() {
        for (text, escape) in [
            ("a%", "%"),
            ("%4", "%4"),
            ("%41%zzz%", "%zz"),
            ("%+1", "%+1"),
        ] {
            let error = Err(format!("invalid URL escape {escape:?}"));
            assert_eq!(unescape_path(text.as_bytes()), error);
            assert_eq!(unescape_query(text.as_bytes()), error);
        }
    }
}
