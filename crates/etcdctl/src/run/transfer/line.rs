//! One key as JSON: `{"key":"/a","value":"b"}`.
//!
//! Bytes that are not text go into `key_base64` or `value_base64` instead. A key with a lease also has `"leased":true`.

use std::fmt;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use kvorum_cli::json::{self, ObjectBuilder};
use kvorum_proto::mvccpb::KeyValue;
use serde::de::{Deserialize, Deserializer, Error as _, MapAccess, Visitor};
use serde_json::Value;

const FIELDS: [&str; 5] = ["key", "key_base64", "value", "value_base64", "leased"];

/// The fields of a JSON object. Each is checked while it is read, so that a wrong one never fills the memory.
#[derive(Default)]
pub(super) struct Fields {
    texts: Vec<(String, Option<String>)>,
    is_leased: bool,
}

impl<'de> Deserialize<'de> for Fields {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for Fields {
    type Value = Self;

    fn expecting(&self, output: &mut fmt::Formatter<'_>) -> fmt::Result {
        output.write_str("one object per line, as from `etcdctl export`")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut input: A) -> Result<Self, A::Error> {
        let mut names = Vec::new();
        while let Some(name) = input.next_key::<String>()? {
            check_name(&name, &names).map_err(A::Error::custom)?;
            names.push(name.clone());
            if name == "leased" {
                let wrong = |_| A::Error::custom("\"leased\" must be true or false");
                self.is_leased = input.next_value::<Option<bool>>().map_err(wrong)? == Some(true);
            } else {
                self.texts.push((name, input.next_value()?));
            }
        }
        Ok(self)
    }
}

impl Fields {
    fn get(&self, name: &str) -> Option<&String> {
        self.texts.iter().find(|(it, _)| it == name)?.1.as_ref()
    }
}

/// Other tools' exports have base64 in "key" or "value", which would be stored as it is.
fn check_name(name: &str, earlier: &[String]) -> Result<(), String> {
    if matches!(name, "header" | "create_revision" | "mod_revision") {
        Err("this comes from `get -w json`; use `etcdctl export`".to_owned())
    } else if !FIELDS.contains(&name) {
        let known = FIELDS.join(", ");
        Err(format!(
            "unknown field {name:?}; an object has only {known}. If another tool has encoded the values, \
             rename \"value\" to \"value_base64\""
        ))
    } else if earlier.iter().any(|it| it == name) {
        Err(format!("the field {name:?} is repeated"))
    } else {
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
    json::escape_invisible(object.bool_field("leased", pair.lease != 0).finish()) + "\n"
}

/// The lease of the result is 1 if the key had any.
pub(super) fn decode(object: &Fields) -> Result<KeyValue, String> {
    let bytes = |name: &str| match (object.get(name), object.get(&format!("{name}_base64"))) {
        (Some(text), None) => Ok(Bytes::from(text.clone())),
        (None, Some(text)) => {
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
    Ok(KeyValue {
        key,
        value,
        lease: object.is_leased.into(),
        ..KeyValue::default()
    })
}
