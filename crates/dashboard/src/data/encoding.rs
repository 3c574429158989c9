//! Keys, values and lease IDs in JSON.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kvorum_kubernetes::{Secrets, decode, describe};
use kvorum_mvcc::KvRecord;
use kvorum_proto::ids::LeaseId;
use serde::Deserialize;
use serde_json::{Value, json};

/// A key listing is cut off once its keys total this many bytes.
pub(super) const LIST_BYTES_MAX: usize = 1 << 20;

/// Bytes of a value that are shown in a list.
pub(super) const EXCERPT_BYTES_MAX: usize = 4 << 10;

#[derive(Default, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Base64Bytes(pub(super) Vec<u8>);

impl TryFrom<String> for Base64Bytes {
    type Error = base64::DecodeError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        STANDARD.decode(text).map(Self)
    }
}

pub(super) fn to_base64(bytes: impl AsRef<[u8]>) -> String {
    STANDARD.encode(bytes)
}

/// A lease ID in signed hexadecimal, as `etcdctl` reads it and as it appears in the keys of locks.
pub(super) fn format_lease_id(id: LeaseId) -> String {
    format!(
        "{}{:x}",
        if id.0 < 0 { "-" } else { "" },
        id.0.unsigned_abs()
    )
}

/// A put or delete, with its value truncated to `bytes_max`. A value of Kubernetes is replaced by its text.
pub(super) fn record_to_json(record: &KvRecord, bytes_max: usize) -> Value {
    let stored = decode(record.value(), record.mod_revision().main);
    match describe(stored, Secrets::Hidden) {
        Some(text) => pair_to_json(record, text.as_bytes(), bytes_max, true),
        None => pair_to_json(record, record.value(), bytes_max, false),
    }
}

/// A put with its value as it is stored.
pub(super) fn whole_record_to_json(record: &KvRecord) -> Value {
    pair_to_json(record, record.value(), usize::MAX, false)
}

fn pair_to_json(record: &KvRecord, shown: &[u8], bytes_max: usize, is_kubernetes: bool) -> Value {
    json!({
        "key": to_base64(record.key()),
        "value": to_base64(&shown[..shown.len().min(bytes_max)]),
        "isTruncated": shown.len() > bytes_max,
        "isKubernetes": is_kubernetes,
        "size": record.value().len(),
        "created": record.create_revision(),
        "modified": record.mod_revision().main,
        "version": record.version(),
        "lease": (record.lease().0 != 0).then(|| format_lease_id(record.lease())),
    })
}
