//! gRPC request metadata.

use std::sync::Arc;

use bytes::Bytes;

use super::base64;

/// Metadata of one call. Keys are lower case; a key that ends in `-bin` carries base64, which is not decoded here.
/// Clones share the pairs.
#[derive(Clone, Debug, Default)]
pub struct Metadata {
    fields: Arc<[(Bytes, Bytes)]>,
}

impl Metadata {
    /// Wraps the headers of a request, whose names and values were checked.
    pub(super) fn new(fields: impl Iterator<Item = (Bytes, Bytes)>) -> Self {
        Self {
            fields: fields.collect(),
        }
    }

    /// Builds metadata for in-process calls and tests. Pairs that are invalid as HTTP headers are skipped.
    #[must_use]
    pub fn from_pairs(pairs: &[(&str, &str)]) -> Self {
        let valid = pairs.iter().filter(|(key, value)| {
            is_valid_header_name(key.as_bytes()) && is_valid_header_value(value.as_bytes())
        });
        let copy = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        Self::new(valid.map(|(key, value)| (copy(key), copy(value))))
    }

    /// The first value of the metadata `key` as bytes, as sent. `None` if the key is absent.
    #[must_use]
    pub fn get_bytes(&self, key: &str) -> Option<&[u8]> {
        let found = self.fields.iter().find(|(name, _)| name == key.as_bytes());
        found.map(|(_, value)| &value[..])
    }

    /// The first value of the metadata `key` as text. `None` if the key is absent or its value is not UTF-8.
    #[must_use]
    pub fn get_str(&self, key: &str) -> Option<&str> {
        self.get_bytes(key)
            .and_then(|value| std::str::from_utf8(value).ok())
    }

    /// All metadata pairs, in the order in which they were sent.
    pub(super) fn to_pairs(&self) -> Vec<(String, String)> {
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        let pairs = self.fields.iter();
        pairs
            .map(|(name, value)| (text(name), text(value)))
            .collect()
    }

    /// Describes the first `-bin` header whose value is not base64.
    pub(super) fn find_malformed_binary(&self) -> Option<String> {
        let mut binary = self
            .fields
            .iter()
            .filter(|(name, _)| name.ends_with(b"-bin"));
        binary.find_map(|(name, value)| {
            let position = base64::decode(value).err()?;
            let [name, value] = [name, value].map(|it| String::from_utf8_lossy(it));
            Some(format!(
                "malformed binary metadata {value:?} in header {name:?}: illegal base64 data at input byte {position}"
            ))
        })
    }
}

/// Whether HTTP/2 allows this as the name of a header: a token in lower case. Source: RFC 9110, section 5.6.2.
pub(super) fn is_valid_header_name(name: &[u8]) -> bool {
    let token = |byte: &u8| match byte {
        b'a'..=b'z' | b'0'..=b'9' => true,
        other => b"!#$%&'*+-.^_`|~".contains(other),
    };
    !name.is_empty() && name.iter().all(token)
}

/// Whether HTTP allows this as the value of a header: no control character but the tab.
pub(super) fn is_valid_header_value(value: &[u8]) -> bool {
    let allowed = |byte: &u8| *byte == b'\t' || (*byte >= b' ' && *byte != 0x7f);
    value.iter().all(allowed)
}
