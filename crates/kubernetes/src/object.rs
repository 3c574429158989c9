//! Tells the formats of stored values apart, and decodes the objects among them.

use std::fmt;

use crate::error::DecodeError;
use crate::table::TABLE;
use crate::value::Value;
use crate::wire::{bytes_of, first_fields};
use crate::{cbor, json, protobuf};

pub(crate) const PROTOBUF_MAGIC: &[u8] = b"k8s\0";
/// Followed by `PROVIDER:VERSION:KEY_NAME:`.
const ENCRYPTION_MAGIC: &[u8] = b"k8s:enc:";

/// What a value in the store is.
#[derive(Clone, Debug, PartialEq)]
pub enum Stored<'a> {
    /// A Kubernetes object.
    Object(Object<'a>),
    /// An object that only the API server can read.
    Encrypted(Encryption<'a>),
    /// Anything else, including JSON that is no object.
    Other,
}

/// How a value was encrypted at rest, in the words of the API server's `EncryptionConfiguration`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Encryption<'a> {
    /// Such as `aescbc` or `kms`.
    pub provider: &'a str,
    /// The name of the key, or of the KMS plugin.
    pub key_name: &'a str,
}

/// An object as `kubectl get -o yaml --show-managed-fields` shows it.
#[derive(Clone, Debug, PartialEq)]
pub struct Object<'a>(pub(crate) Value<'a>);

/// Decodes a value that was written at `revision`. Time and memory are proportional to its size.
///
/// # Errors
/// The value begins like an object, but is damaged or nests too deep.
pub fn decode(value: &[u8], revision: i64) -> Result<Stored<'_>, DecodeError> {
    let mut stored = decode_as_stored(value, revision)?;
    if let Stored::Object(object) = &mut stored {
        object.convert_to_served();
    }
    Ok(stored)
}

/// Like [`decode`], but without the API server's conversions. The result is that of Go's own decoder.
///
/// # Errors
/// See [`decode`].
pub fn decode_as_stored(value: &[u8], revision: i64) -> Result<Stored<'_>, DecodeError> {
    decode_parts(value, revision, Parts::All)
}

/// Decodes at least the type of an object, and its metadata without `managedFields`. That is a small part of most.
///
/// # Errors
/// See [`decode`]. Damage in the other parts may go unnoticed.
pub fn decode_outline(value: &[u8]) -> Result<Stored<'_>, DecodeError> {
    decode_parts(value, 0, Parts::Outline)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Parts {
    All,
    Outline,
}

fn decode_parts(value: &[u8], revision: i64, parts: Parts) -> Result<Stored<'_>, DecodeError> {
    let mut tree = if let Some(rest) = value.strip_prefix(ENCRYPTION_MAGIC) {
        return parse_encryption(rest).map(Stored::Encrypted);
    } else if let Some(envelope) = value.strip_prefix(PROTOBUF_MAGIC) {
        decode_envelope(envelope, parts)?
    } else {
        match decode_document(value)? {
            Some(tree) if has_type(&tree) => tree,
            _ => return Ok(Stored::Other),
        }
    };
    // The API server clears this field before it writes, and sets it when it reads.
    if let Some(metadata) = tree.get_mut(&["metadata"]) {
        metadata.insert("resourceVersion", revision.to_string().into());
    }
    Ok(Stored::Object(Object(tree)))
}

impl<'a> Object<'a> {
    /// All fields.
    pub fn tree(&self) -> &Value<'a> {
        &self.0
    }

    /// Follows the names of fields.
    pub fn get(&self, path: &[&str]) -> Option<&Value<'a>> {
        self.0.get(path)
    }

    /// The string at `path`, which is empty if there is none.
    pub fn text(&self, path: &[&str]) -> &str {
        self.get(path).and_then(Value::as_str).unwrap_or_default()
    }

    /// Whether its deletion has begun.
    pub fn is_terminating(&self) -> bool {
        !self.text(&["metadata", "deletionTimestamp"]).is_empty()
    }

    /// The API group and the kind. The core group has the empty name.
    pub fn group_and_kind(&self) -> (&str, &str) {
        let group = self.text(&["apiVersion"]).rsplit_once('/');
        (group.map_or("", |it| it.0), self.text(&["kind"]))
    }
}

/// As in `Pod shop/web-0`.
impl fmt::Display for Object<'_> {
    fn fmt(&self, output: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self.text(&["kind"]);
        let [namespace, name] = ["namespace", "name"].map(|it| self.text(&["metadata", it]));
        match (namespace, name) {
            ("", "") => write!(output, "{kind}"),
            ("", _) => write!(output, "{kind} {name}"),
            _ => write!(output, "{kind} {namespace}/{name}"),
        }
    }
}

/// As in `encrypted by aescbc with the key key1`.
impl fmt::Display for Encryption<'_> {
    fn fmt(&self, output: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { provider, key_name } = self;
        write!(output, "encrypted by {provider} with the key {key_name}")
    }
}

fn parse_encryption(rest: &[u8]) -> Result<Encryption<'_>, DecodeError> {
    let parts = Vec::from_iter(rest.splitn(4, |byte| *byte == b':'));
    if let [provider, _version, key_name, _ciphertext] = parts[..]
        && let (Ok(provider), Ok(key_name)) = (str::from_utf8(provider), str::from_utf8(key_name))
    {
        return Ok(Encryption { provider, key_name });
    }
    Err(DecodeError::Damaged {
        format: "encrypted value",
        cause: "it names no provider and key".to_owned(),
    })
}

/// Source: `k8s.io/apimachinery` v0.37, `runtime.Unknown`.
fn decode_envelope(envelope: &[u8], parts: Parts) -> Result<Value<'_>, DecodeError> {
    let [type_meta, raw, _encoding, content_type] = first_fields(envelope)?;
    let [api_version, kind] = first_fields(bytes_of(type_meta)?)?;
    let api_version = String::from_utf8_lossy(bytes_of(api_version)?);
    let kind = String::from_utf8_lossy(bytes_of(kind)?);
    // A value that was cut between two fields would otherwise pass for an empty object.
    let Some(raw) = raw.filter(|_| !kind.is_empty()) else {
        return Err(DecodeError::protobuf("the kind or the object is missing"));
    };
    let mut tree = match (bytes_of(content_type)?, TABLE.kind(&api_version, &kind)) {
        (b"application/json", _) => json::decode(raw.bytes()?, 0)?,
        (_, Some(message)) if parts == Parts::Outline && TABLE.has_outline(message) => {
            protobuf::decode(raw.bytes()?, &TABLE.outline, 0)?
        }
        (_, Some(message)) => protobuf::decode(raw.bytes()?, message, 0)?,
        (_, None) => protobuf::decode_unknown_kind(raw.bytes()?)?,
    };
    tree.insert("apiVersion", Value::Text(api_version));
    tree.insert("kind", Value::Text(kind));
    Ok(tree)
}

/// Other programs store JSON and CBOR too, so a malformed document counts as a damaged object only if it names its
/// API version where Kubernetes does: among its first two fields in JSON, and anywhere in CBOR, which sorts by length.
fn decode_document(value: &[u8]) -> Result<Option<Value<'_>>, DecodeError> {
    let mentions_version = |text: &[u8]| text.windows(10).any(|it| it == b"apiVersion");
    if value.starts_with(cbor::MAGIC) {
        return match cbor::decode(value, 0) {
            Err(error) if mentions_version(value) => Err(error),
            result => Ok(result.ok()),
        };
    }
    if !value.trim_ascii_start().starts_with(b"{") {
        return Ok(None);
    }
    match json::decode(value, 0) {
        Err(error)
            if value
                .splitn(3, |it| *it == b',')
                .take(2)
                .any(mentions_version) =>
        {
            Err(error)
        }
        result => Ok(result.ok()),
    }
}

fn has_type(tree: &Value<'_>) -> bool {
    let has_text = |name| tree.get(&[name]).and_then(Value::as_str).is_some();
    has_text("apiVersion") && has_text("kind")
}
