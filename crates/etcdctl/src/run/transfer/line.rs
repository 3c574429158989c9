//! One key as JSON: `{"key":"/a","value":"b"}`.
//!
//! Bytes that are not text go into `key_base64` or `value_base64` instead. A key with a lease also has `"leased":true`.

use std::fmt;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use kvorum_cli::json::{self, ObjectBuilder};
use kvorum_proto::mvccpb::KeyValue;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::Value;

const FIELDS: [&str; 5] = ["key", "key_base64", "value", "value_base64", "leased"];

/// The fields of a JSON object. A [`Value`] would hide that one is repeated.
pub(super) struct Fields(Vec<(String, Value)>);

impl<'de> Deserialize<'de> for Fields {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Fields {
    type Value = Self;

    fn expecting(&self, output: &mut fmt::Formatter<'_>) -> fmt::Result {
        output.write_str("one object per line, as from `etcdctl export`")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut input: A) -> Result<Self, A::Error> {
        while let Some(field) = input.next_entry()? {
            self.0.push(field);
        }
        Ok(self)
    }
}

impl Fields {
    fn get(&self, name: &str) -> &Value {
        let found = self.0.iter().find(|(it, _)| it == name);
        found.map_or(&Value::Null, |(_, value)| value)
    }

    /// Other tools' exports have base64 in "key" or "value", which would be stored as it is.
    fn check_names(&self) -> Result<(), String> {
        if !self.get("mod_revision").is_null() || !self.get("header").is_null() {
            return Err("this comes from `get -w json`; use `etcdctl export`".to_owned());
        }
        for (position, (name, _)) in self.0.iter().enumerate() {
            if !FIELDS.contains(&name.as_str()) {
                let known = FIELDS.join(", ");
                return Err(format!(
                    "unknown field {name:?}; an object has only {known}. If another tool has encoded the values, \
                     rename \"value\" to \"value_base64\""
                ));
            }
            if self.0[..position]
                .iter()
                .any(|(earlier, _)| earlier == name)
            {
                return Err(format!("the field {name:?} is repeated"));
            }
        }
        Ok(())
    }
}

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
pub(super) fn decode(object: &Fields) -> Result<KeyValue, String> {
    object.check_names()?;
    let bytes = |name: &str| match (object.get(name), object.get(&format!("{name}_base64"))) {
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
    let (key, value) = (bytes("key")?, bytes("value")?);
    if key.is_empty() {
        return Err("the key is empty".to_owned());
    }
    let is_leased = match object.get("leased") {
        Value::Null => false,
        leased => leased.as_bool().ok_or("\"leased\" must be true or false")?,
    };
    Ok(KeyValue {
        key,
        value,
        lease: is_leased.into(),
        ..KeyValue::default()
    })
}
