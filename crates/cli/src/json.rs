//! JSON output like Go's `encoding/json`: a single line, with zero values omitted.

use std::fmt::{self, Display};

use base64::prelude::{BASE64_STANDARD, Engine as _};

use crate::go::json_string;

/// Formats an array, or `null` if it is empty, like a nil slice in Go.
pub fn array_or_null(items: impl ExactSizeIterator<Item: Display>) -> String {
    if items.len() == 0 {
        "null".to_owned()
    } else {
        array(items)
    }
}

/// Joins encoded JSON values into an array.
pub fn array(items: impl Iterator<Item: Display>) -> String {
    let items = Vec::from_iter(items.map(|item| item.to_string()));
    format!("[{}]", items.join(","))
}

/// Builds a JSON object.
#[derive(Debug, Default)]
pub struct ObjectBuilder {
    /// The encoded fields, without the braces.
    text: String,
}

impl ObjectBuilder {
    /// An object without fields.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a field. The value must be encoded JSON.
    #[must_use]
    pub fn raw_field(mut self, name: &str, json: impl Display) -> Self {
        if !self.text.is_empty() {
            self.text.push(',');
        }
        self.text += &format!("\"{name}\":{json}");
        self
    }

    /// Adds a field with encoded JSON, unless `empty` is true.
    #[must_use]
    pub fn raw_field_unless(self, empty: bool, name: &str, json: impl Display) -> Self {
        self.optional_field(name, (!empty).then_some(json))
    }

    /// Adds a field with encoded JSON, if there is a value.
    #[must_use]
    pub fn optional_field(self, name: &str, json: Option<impl Display>) -> Self {
        match json {
            Some(json) => self.raw_field(name, json),
            None => self,
        }
    }

    /// Adds a number unless it is zero.
    #[must_use]
    pub fn number_field<N: Default + PartialEq + Display>(self, name: &str, number: N) -> Self {
        self.raw_field_unless(number == N::default(), name, number)
    }

    /// Adds a boolean unless it is false.
    #[must_use]
    pub fn bool_field(self, name: &str, flag: bool) -> Self {
        self.raw_field_unless(!flag, name, flag)
    }

    /// Adds a string unless it is empty.
    #[must_use]
    pub fn string_field(self, name: &str, text: &str) -> Self {
        self.raw_field_unless(text.is_empty(), name, json_string(text))
    }

    /// Adds base64-encoded bytes unless they are empty.
    #[must_use]
    pub fn bytes_field(self, name: &str, bytes: &[u8]) -> Self {
        self.raw_field_unless(bytes.is_empty(), name, base64(bytes))
    }

    /// Adds an array of encoded JSON values unless it is empty.
    #[must_use]
    pub fn array_field(self, name: &str, items: impl ExactSizeIterator<Item: Display>) -> Self {
        self.raw_field_unless(items.len() == 0, name, array(items))
    }

    /// Adds an array of strings unless it is empty.
    #[must_use]
    pub fn string_array_field(self, name: &str, texts: &[String]) -> Self {
        self.array_field(name, texts.iter().map(|text| json_string(text)))
    }

    /// Returns the encoded object.
    pub fn finish(self) -> String {
        self.to_string()
    }
}

impl Display for ObjectBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{{{}}}", self.text)
    }
}

/// A JSON string of bytes in base64 with padding.
pub fn base64(bytes: &[u8]) -> String {
    format!("\"{}\"", BASE64_STANDARD.encode(bytes))
}

/// Escapes the characters that JSON allows, but that make a terminal act, break a line or reverse the text.
pub fn escape_invisible(json: &str) -> String {
    let mut text = String::with_capacity(json.len());
    for letter in json.chars() {
        match kvorum_go::is_deceptive(letter) {
            true => text += &format!("\\u{:04x}", u32::from(letter)),
            false => text.push(letter),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_encodes_bytes_as_padded_base64() {
        for (bytes, text) in [
            (&b""[..], r#""""#),
            (b"f", r#""Zg==""#),
            (b"fo", r#""Zm8=""#),
            (b"foo", r#""Zm9v""#),
            (b"foob", r#""Zm9vYg==""#),
            (b"\xff\xfe\xfd", r#""//79""#),
        ] {
            assert_eq!(base64(bytes), text);
        }
    }
}
