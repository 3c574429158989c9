//! Writes one JSON line. It runs for each write while the core waits, so it appends to a buffer and allocates nothing.

use std::fmt::Write as _;

/// Longer keys and names are cut, and end in `\...`.
const TEXT_BYTES_MAX: usize = 1024;

/// A list ends once it is this long.
pub(super) const LIST_BYTES_MAX: usize = 256 << 10;

/// An open JSON object. Dropping it ends the line.
pub(super) struct Line<'a>(&'a mut String);

impl<'a> Line<'a> {
    pub(super) fn new(out: &'a mut String, operation: &str) -> Self {
        out.push_str("{\"op\":\"");
        out.push_str(operation);
        out.push('"');
        Self(out)
    }

    #[inline]
    pub(super) fn number(&mut self, name: &str, number: impl itoa::Integer) -> &mut Self {
        self.begin_field(name);
        self.0.push_str(itoa::Buffer::new().format(number));
        self
    }

    /// Adds text that needs no escapes.
    #[inline]
    pub(super) fn plain(&mut self, name: &str, text: &str) -> &mut Self {
        self.begin_field(name);
        self.0.push('"');
        self.0.push_str(text);
        self.0.push('"');
        self
    }

    /// Adds any bytes, unless they are empty.
    #[inline]
    pub(super) fn text(&mut self, name: &str, text: impl AsRef<[u8]>) -> &mut Self {
        if !text.as_ref().is_empty() {
            self.begin_field(name);
            push_string(self.0, text.as_ref());
        }
        self
    }

    /// Adds a list, unless it is empty.
    #[inline]
    pub(super) fn list<'k>(&mut self, name: &str, mut items: impl Iterator<Item = &'k [u8]>) {
        let Some(first) = items.next() else { return };
        let end = self.0.len() + LIST_BYTES_MAX;
        self.begin_field(name);
        self.0.push('[');
        push_string(self.0, first);
        while let Some(item) = items.next().filter(|_| self.0.len() < end) {
            self.0.push(',');
            push_string(self.0, item);
        }
        self.0.push(']');
    }

    #[inline]
    fn begin_field(&mut self, name: &str) {
        self.0.push_str(",\"");
        self.0.push_str(name);
        self.0.push_str("\":");
    }
}

impl Drop for Line<'_> {
    fn drop(&mut self) {
        self.0.push_str("}\n");
    }
}

/// JSON has no bytes, so invalid UTF-8 reads `\xff` once parsed. So do control characters, which keeps the output of
/// `jq -r` harmless, and the backslash, which keeps different keys different.
fn push_string(out: &mut String, bytes: &[u8]) {
    out.push('"');
    for chunk in bytes[..bytes.len().min(TEXT_BYTES_MAX)].utf8_chunks() {
        let mut rest = chunk.valid();
        while let Some((at, special)) = rest.char_indices().find(|(_, it)| {
            it.is_control() || matches!(it, '"' | '\\') || kvorum_go::is_deceptive(*it)
        }) {
            let end = at + special.len_utf8();
            out.push_str(&rest[..at]);
            match special {
                '"' => out.push_str("\\\""),
                _ => push_hex(out, &rest.as_bytes()[at..end]),
            }
            rest = &rest[end..];
        }
        out.push_str(rest);
        push_hex(out, chunk.invalid());
    }
    if bytes.len() > TEXT_BYTES_MAX {
        out.push_str(r"\\...");
    }
    out.push('"');
}

fn push_hex(out: &mut String, bytes: &[u8]) {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    for byte in bytes {
        out.push_str(r"\\x");
        out.extend([byte >> 4, byte & 15].map(|digit| char::from(DIGITS[usize::from(digit)])));
    }
}

/// The text of the last value, since consecutive lines mostly share their time and address.
pub(super) struct LastText<T>(Option<T>, String);

impl<T> Default for LastText<T> {
    fn default() -> Self {
        Self(None, String::new())
    }
}

impl<T: Copy + PartialEq> LastText<T> {
    pub(super) fn get<D: std::fmt::Display>(
        &mut self,
        value: T,
        format: impl FnOnce() -> D,
    ) -> &str {
        if self.0.replace(value) != Some(value) {
            self.1.clear();
            // Writing to a string does not fail.
            let _ = write!(self.1, "{}", format());
        }
        &self.1
    }
}
