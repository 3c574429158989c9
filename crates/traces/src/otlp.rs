//! The part of OTLP's messages that spans of this server use.
//!
//! Source of the field numbers: opentelemetry-proto v1, `trace_service.proto`, `trace.proto`, `common.proto`.

/// Values of [`OtlpSpan::kind`].
pub(crate) const KIND_INTERNAL: i32 = 1;
pub(crate) const KIND_SERVER: i32 = 2;

/// The value of [`SpanStatus::code`] for a failed span.
pub(crate) const STATUS_ERROR: i32 = 2;

/// Longest text in a span attribute. Longer ones are truncated.
const TEXT_BYTES_MAX: usize = 1024;

/// A string attribute of a span. Bytes that are not UTF-8 are replaced, since collectors reject the whole
/// batch for them.
pub(crate) fn string_attribute(key: &str, bytes: impl AsRef<[u8]>) -> Attribute {
    let bytes = bytes.as_ref();
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(TEXT_BYTES_MAX)]);
    let text = &text[..text.floor_char_boundary(TEXT_BYTES_MAX)];
    attribute(key, Scalar::Text(text.to_owned()))
}

pub(crate) fn int_attribute(key: &str, number: i64) -> Attribute {
    attribute(key, Scalar::Number(number))
}

pub(crate) fn bool_attribute(key: &str, flag: bool) -> Attribute {
    attribute(key, Scalar::Flag(flag))
}

fn attribute(key: &str, value: Scalar) -> Attribute {
    let (key, scalar) = (key.to_owned(), Some(value));
    let value = AttributeValue { scalar };
    Attribute { key, value }
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ExportRequest {
    #[prost(message, repeated, tag = "1")]
    pub(crate) resources: Vec<ResourceSpans>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ResourceSpans {
    #[prost(message, required, tag = "1")]
    pub(crate) resource: Resource,
    #[prost(message, repeated, tag = "2")]
    pub(crate) scopes: Vec<ScopeSpans>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Resource {
    #[prost(message, repeated, tag = "1")]
    pub(crate) attributes: Vec<Attribute>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ScopeSpans {
    #[prost(message, required, tag = "1")]
    pub(crate) scope: Scope,
    #[prost(message, repeated, tag = "2")]
    pub(crate) spans: Vec<OtlpSpan>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Scope {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct OtlpSpan {
    #[prost(bytes, tag = "1")]
    pub(crate) trace_id: Vec<u8>,
    #[prost(bytes, tag = "2")]
    pub(crate) id: Vec<u8>,
    #[prost(string, tag = "3")]
    pub(crate) trace_state: String,
    #[prost(bytes, tag = "4")]
    pub(crate) parent_id: Vec<u8>,
    #[prost(string, tag = "5")]
    pub(crate) name: String,
    #[prost(int32, tag = "6")]
    pub(crate) kind: i32,
    #[prost(fixed64, tag = "7")]
    pub(crate) start_nanos: u64,
    #[prost(fixed64, tag = "8")]
    pub(crate) end_nanos: u64,
    #[prost(message, repeated, tag = "9")]
    pub(crate) attributes: Vec<Attribute>,
    #[prost(message, repeated, tag = "11")]
    pub(crate) events: Vec<SpanEvent>,
    #[prost(message, required, tag = "15")]
    pub(crate) status: SpanStatus,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SpanEvent {
    #[prost(fixed64, tag = "1")]
    pub(crate) time_nanos: u64,
    #[prost(string, tag = "2")]
    pub(crate) name: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SpanStatus {
    #[prost(int32, tag = "3")]
    pub(crate) code: i32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Attribute {
    #[prost(string, tag = "1")]
    pub(crate) key: String,
    #[prost(message, required, tag = "2")]
    pub(crate) value: AttributeValue,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct AttributeValue {
    #[prost(oneof = "Scalar", tags = "1, 2, 3")]
    scalar: Option<Scalar>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum Scalar {
    #[prost(string, tag = "1")]
    Text(String),
    #[prost(bool, tag = "2")]
    Flag(bool),
    #[prost(int64, tag = "3")]
    Number(i64),
}
