//! The values that a Kubernetes API server stores. Anyone who may write a key can make the tools and the dashboard
//! decode any bytes.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use kvorum_kubernetes::{Secrets, Stored, compare, decode, manager_of, write_yaml};

/// An object in each format, with every field filled.
const SAMPLES: &str = include_str!("../../kubernetes/testdata/samples.jsonl");

const OTHER_OBJECT: &[u8] = br#"{"apiVersion":"v1","kind":"Secret","metadata":{"name":"a"}}"#;

pub(crate) fn seed_inputs() -> Vec<Vec<u8>> {
    let stored = SAMPLES.lines().map(|line| {
        let sample: serde_json::Value = serde_json::from_str(line).expect("a sample is JSON");
        let text = sample["stored"].as_str().expect("a sample has its value");
        BASE64_STANDARD.decode(text).expect("the value is base64")
    });
    stored.collect()
}

/// An object's YAML is one document that cannot steer a terminal, and an object does not differ from itself.
pub(crate) fn fuzz_stored_value(bytes: &[u8]) -> bool {
    let (Ok(Stored::Object(mut object)), Ok(Stored::Object(other))) =
        (decode(bytes, 7), decode(OTHER_OBJECT, 6))
    else {
        return false;
    };
    let mut yaml = String::new();
    write_yaml(&mut yaml, object.tree());
    let is_unsafe = |it: char| it.is_control() && it != '\n' && it != '\t';
    assert!(!yaml.contains(is_unsafe), "{yaml:?}");
    assert!(!yaml.lines().any(|it| it.starts_with("---")), "{yaml:?}");

    assert_eq!(compare(&object, &object, Secrets::Shown), []);
    let _ = compare(&other, &object, Secrets::Hidden);
    let _ = (manager_of(Some(&other), &object), object.is_generated());
    object.remove_server_fields();
    object.hide_secret_values("");
    true
}
