//! The routes of the gateway and the layout of their messages.

use kvorum_transport::MethodKind;

/// An HTTP path and the gRPC method behind it.
pub struct Route {
    path: &'static str,
    /// The gRPC path, such as `/etcdserverpb.KV/Put`.
    pub(crate) method: &'static str,
    pub(crate) kind: MethodKind,
    /// The method's request message type.
    pub request: &'static Message,
    /// The method's response message type.
    pub response: &'static Message,
}

impl Route {
    /// Returns the route with exactly this path, such as `/v3/kv/put`.
    #[must_use]
    pub fn find(path: &str) -> Option<&'static Self> {
        ROUTES.iter().find(|route| route.path == path)
    }

    /// The path and gRPC method of every route.
    pub(crate) fn paths_and_methods() -> impl Iterator<Item = (&'static str, &'static str)> {
        ROUTES.iter().map(|route| (route.path, route.method))
    }

    /// Whether the first reply may have to wait for another client.
    pub(crate) fn waits_for_other_clients(&self) -> bool {
        matches!(
            self.method,
            "/v3lockpb.Lock/Lock"
                | "/v3electionpb.Election/Campaign"
                | "/v3electionpb.Election/Observe"
        )
    }

    pub(crate) fn is_watch(&self) -> bool {
        self.method == "/etcdserverpb.Watch/Watch"
    }
}

/// A protobuf message type, with at most 64 fields and one oneof.
pub struct Message(pub(crate) &'static [Field]);

pub(crate) struct Field {
    pub(crate) number: u32,
    /// The field's name in the protobuf file, which responses use.
    pub(crate) name: &'static str,
    /// The field's name in camel case, which requests may use as well.
    pub(crate) json_name: &'static str,
    pub(crate) kind: Kind,
    pub(crate) label: Label,
}

#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Bool,
    Int64,
    Uint32,
    Uint64,
    Enum(&'static [(&'static str, i32)]),
    String,
    Bytes,
    Message(&'static Message),
}

impl Kind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Bool => "bool",
            Self::Int64 => "int64",
            Self::Uint32 => "uint32",
            Self::Uint64 => "uint64",
            Self::Enum(_) => "enum",
            Self::String => "string",
            Self::Bytes => "bytes",
            Self::Message(_) => "message",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Label {
    Single,
    /// The field's default value differs from its absence.
    Optional,
    Repeated,
    /// The field is part of the oneof with this full name.
    OneOf(&'static str),
}

impl Field {
    /// The protobuf key: field number and wire type. Repeated numbers are not packed; no response has any.
    pub(crate) fn wire_key(&self) -> u64 {
        let has_length = matches!(self.kind, Kind::String | Kind::Bytes | Kind::Message(_));
        u64::from(self.number) << 3 | if has_length { 2 } else { 0 }
    }

    /// Whether a zero or empty value means the same as no value, and is left out.
    pub(crate) fn omits_default(&self) -> bool {
        self.label == Label::Single && !matches!(self.kind, Kind::Message(_))
    }
}

include!("generated/schema.rs");
