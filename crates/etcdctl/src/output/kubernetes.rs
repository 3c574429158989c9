//! Recognizes the objects that a Kubernetes API server stores.

use prost::Message;
use serde_json::Value;

/// The fields that name an object. Source: `k8s.io/apimachinery`, `runtime.Unknown` and `meta/v1.ObjectMeta`.
#[derive(Message)]
struct Envelope {
    #[prost(message, tag = "1")]
    type_meta: Option<TypeMeta>,
    #[prost(message, tag = "2")]
    object: Option<Object>,
}

#[derive(Message)]
struct TypeMeta {
    #[prost(string, tag = "2")]
    kind: String,
}

#[derive(Message)]
struct Object {
    #[prost(message, tag = "1")]
    metadata: Option<ObjectMeta>,
}

#[derive(Message)]
struct ObjectMeta {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "3")]
    namespace: String,
}

/// Returns a text such as `Pod default/web-0`, or `None` for any other value.
pub(super) fn describe_object(value: &[u8]) -> Option<String> {
    if value.starts_with(b"k8s:enc:") {
        return Some("encrypted Kubernetes object".to_owned());
    }
    let (kind, namespace, name) = match value.strip_prefix(b"k8s\0") {
        Some(encoded) => {
            let envelope = Envelope::decode(encoded).ok()?;
            let metadata = envelope
                .object
                .and_then(|it| it.metadata)
                .unwrap_or_default();
            (envelope.type_meta?.kind, metadata.namespace, metadata.name)
        }
        // Custom resources are stored as JSON.
        None => {
            let object: Value = serde_json::from_slice(value).ok()?;
            let text = |value: &Value| value.as_str().map(str::to_owned);
            text(&object["apiVersion"])?;
            let metadata = &object["metadata"];
            let namespace = text(&metadata["namespace"]).unwrap_or_default();
            (text(&object["kind"])?, namespace, text(&metadata["name"])?)
        }
    };
    let separator = if namespace.is_empty() { "" } else { "/" };
    Some(
        format!("{kind} {namespace}{separator}{name}")
            .trim_end()
            .to_owned(),
    )
}

#[cfg(test)]
mod tests {
    use super::describe_object;

    #[test]
    fn objects_are_named_and_other_values_are_not() {
        let cases: [(&[u8], Option<&str>); 6] = [
            (b"k8s\0\n\t\n\x02v1\x12\x03Pod\x12\x10\n\x0c\n\x03web\x12\0\x1a\x03dev\x12\0\x1a\0\"\0", Some("Pod dev/web")),
            (br#"{"apiVersion":"a/v1","kind":"Widget","metadata":{"name":"w"}}"#, Some("Widget w")),
            (b"k8s:enc:aescbc:v1:key1:\xff", Some("encrypted Kubernetes object")),
            (b"k8s\0\n\x7f", None),
            (br#"{"kind":"cat","metadata":{"name":"w"}}"#, None),
            (b"7", None),
        ];
        for (value, expected) in cases {
            assert_eq!(describe_object(value).as_deref(), expected);
        }
    }
}
