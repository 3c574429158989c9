//! JSON output like Go's `encoding/json`: a single line, with zero values omitted.

use std::fmt::{self, Display, Write as _};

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
    let mut text = String::new();
    push_array(&mut text, items);
    text
}

fn push_array(text: &mut String, items: impl Iterator<Item: Display>) {
    text.push('[');
    for (number, item) in items.enumerate() {
        if number > 0 {
            text.push(',');
        }
        push_json(text, item);
    }
    text.push(']');
}

fn push_json(text: &mut String, json: impl Display) {
    write!(text, "{json}").expect("a string takes any text");
}

fn push_base64(text: &mut String, bytes: &[u8]) {
    text.push('"');
    BASE64_STANDARD.encode_string(bytes, text);
    text.push('"');
}

/// Builds a JSON object.
#[derive(Debug)]
pub struct ObjectBuilder {
    /// The encoded object, without its closing brace. A response may be large, so each value is written straight into it.
    text: String,
}

/// Most objects fit into this without growing.
const OBJECT_BYTES: usize = 256;

impl Default for ObjectBuilder {
    fn default() -> Self {
        let mut text = String::with_capacity(OBJECT_BYTES);
        text.push('{');
        Self { text }
    }
}

impl ObjectBuilder {
    /// An object without fields.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a field. The value must be encoded JSON.
    #[must_use]
    pub fn raw_field(mut self, name: &str, json: impl Display) -> Self {
        push_json(self.begin_field(name), json);
        self
    }

    /// Returns the text to which the field's value is to be appended.
    fn begin_field(&mut self, name: &str) -> &mut String {
        let is_first = self.text.len() == 1;
        self.text += if is_first { "\"" } else { ",\"" };
        self.text += name;
        self.text += "\":";
        &mut self.text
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
    pub fn bytes_field(mut self, name: &str, bytes: &[u8]) -> Self {
        if !bytes.is_empty() {
            push_base64(self.begin_field(name), bytes);
        }
        self
    }

    /// Adds an array of encoded JSON values unless it is empty.
    #[must_use]
    pub fn array_field(mut self, name: &str, items: impl ExactSizeIterator<Item: Display>) -> Self {
        if items.len() > 0 {
            push_array(self.begin_field(name), items);
        }
        self
    }

    /// Adds an array of strings unless it is empty.
    #[must_use]
    pub fn string_array_field(self, name: &str, texts: &[String]) -> Self {
        self.array_field(name, texts.iter().map(|text| json_string(text)))
    }

    /// Returns the encoded object.
    pub fn finish(self) -> String {
        self.text + "}"
    }
}

impl Display for ObjectBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}}}", self.text)
    }
}

/// A JSON string of bytes in base64 with padding.
pub fn base64(bytes: &[u8]) -> String {
    let mut text = String::new();
    push_base64(&mut text, bytes);
    text
}

/// Escapes the characters that JSON allows, but that make a terminal act, break a line or reverse the text.
pub fn escape_invisible(json: String) -> String {
    if json.is_ascii() {
        return json;
    }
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
