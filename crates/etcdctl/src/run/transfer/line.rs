//! One key as JSON: `{"key":"/a","value":"b"}`.
//!
//! Bytes that are not text go into `key_base64` or `value_base64` instead. A key with a lease also has `"leased":true`.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use kvorum_cli::json::{self, ObjectBuilder};
use kvorum_proto::mvccpb::KeyValue;
use serde_json::Value;

pub(super) fn encode(pair: &KeyValue) -> String {
    let add = |object: ObjectBuilder, name: &str, bytes: &[u8]| match str::from_utf8(bytes) {
        Ok(text) if !text.contains('\0') => object.raw_field(name, Value::from(text)),
        _ => object.raw_field(&format!("{name}_base64"), json::base64(bytes)),
    };
    let object = add(
        add(ObjectBuilder::new(), "key", &pair.key),
        "value",
        &pair.value,
    );
    json::escape_invisible(&object.bool_field("leased", pair.lease != 0).finish()) + "\n"
}

/// The lease of the result is 1 if the key had any.
pub(super) fn decode(object: &Value) -> Result<KeyValue, String> {
    let bytes = |name: &str| match (&object[name], &object[format!("{name}_base64")]) {
        (Value::String(text), Value::Null) => Ok(Bytes::from(text.clone())),
        (Value::Null, Value::String(text)) => {
            let decoded = BASE64_STANDARD.decode(text);
            decoded
                .map(Bytes::from)
                .map_err(|error| format!("invalid {name}_base64: {error}"))
        }
        _ => Err(format!(
            "expected an object with one string in \"{name}\" or \"{name}_base64\""
        )),
    };
    if object.is_array() {
        return Err("this is an array; use one object per line, as from `jq -c '.[]'`".to_owned());
    }
    let (key, value) = (bytes("key")?, bytes("value")?);
    if key.is_empty() {
        return Err("the key is empty".to_owned());
    }
    // These have base64 in "key" and "value", which would be stored as it is.
    if object.get("mod_revision").is_some() {
        return Err("this comes from `get -w json`; use `etcdctl export`".to_owned());
    }
    Ok(KeyValue {
        key,
        value,
        lease: (object["leased"] == true).into(),
        ..KeyValue::default()
    })
}
