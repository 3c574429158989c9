//! The status codes and status messages of gRPC.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode, utf8_percent_encode};

/// A client that announces exactly this `SETTINGS_MAX_HEADER_LIST_SIZE` insists on the member that it has dialed, and gets
/// an HTTP/2 handshake even while that member keeps other gRPC clients away. To etcd it is an ordinary limit. It grants
/// no permission.
pub const INSISTING_HEADER_LIST_BYTES: u32 = (1 << 20) + 2379;

/// Metadata of a call whose client has no other member to turn to. A learner on trial logs in only such a client, because
/// the voters do not know its tokens. It grants no permission.
pub const SOLE_ENDPOINT_KEY: &str = "kvorum-sole-endpoint";

/// The HTTP header with which the v2 proxy says that the connection's certificate is its own, and not the caller's.
pub const PROXIED_HEADER: &str = "kvorum-proxied";

/// Metadata of a request for a snapshot that the member is to send even if it has had no quorum since its start. It grants
/// no permission.
pub const ALLOW_STALE_KEY: &str = "kvorum-allow-stale";

/// The start of a member's refusal of such a request without [`ALLOW_STALE_KEY`].
pub const STALE_REFUSAL: &str =
    "this member has had no quorum since its start, so its data may be far out of date";

/// A gRPC status code. The discriminant is its number on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Code {
    /// The call succeeded.
    Ok = 0,
    /// The caller canceled the call.
    Canceled = 1,
    /// An error that fits no other code.
    Unknown = 2,
    /// The request is invalid regardless of the system's state.
    InvalidArgument = 3,
    /// The deadline expired.
    DeadlineExceeded = 4,
    /// The requested entity does not exist.
    NotFound = 5,
    /// The entity to create already exists.
    AlreadyExists = 6,
    /// The caller lacks permission.
    PermissionDenied = 7,
    /// A quota or size limit is reached.
    ResourceExhausted = 8,
    /// The system is not in the state the call needs.
    FailedPrecondition = 9,
    /// A conflict between concurrent calls.
    Aborted = 10,
    /// The request is outside the valid range.
    OutOfRange = 11,
    /// The method is not implemented.
    Unimplemented = 12,
    /// An internal server error.
    Internal = 13,
    /// A transient failure; a retry may succeed.
    Unavailable = 14,
    /// Data is lost or damaged.
    DataLoss = 15,
    /// The caller has no valid credentials.
    Unauthenticated = 16,
}

impl Code {
    /// Every gRPC status code, in the order of its number.
    pub const ALL: [Self; 17] = [
        Self::Ok,
        Self::Canceled,
        Self::Unknown,
        Self::InvalidArgument,
        Self::DeadlineExceeded,
        Self::NotFound,
        Self::AlreadyExists,
        Self::PermissionDenied,
        Self::ResourceExhausted,
        Self::FailedPrecondition,
        Self::Aborted,
        Self::OutOfRange,
        Self::Unimplemented,
        Self::Internal,
        Self::Unavailable,
        Self::DataLoss,
        Self::Unauthenticated,
    ];

    /// The gRPC status code's number on the wire, 0 to 16.
    #[must_use]
    pub const fn number(self) -> u8 {
        self as u8
    }

    /// The name official etcd uses in the `grpc_code` label of its metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ok => "OK",
            Self::Canceled => "Canceled",
            Self::Unknown => "Unknown",
            Self::InvalidArgument => "InvalidArgument",
            Self::DeadlineExceeded => "DeadlineExceeded",
            Self::NotFound => "NotFound",
            Self::AlreadyExists => "AlreadyExists",
            Self::PermissionDenied => "PermissionDenied",
            Self::ResourceExhausted => "ResourceExhausted",
            Self::FailedPrecondition => "FailedPrecondition",
            Self::Aborted => "Aborted",
            Self::OutOfRange => "OutOfRange",
            Self::Unimplemented => "Unimplemented",
            Self::Internal => "Internal",
            Self::Unavailable => "Unavailable",
            Self::DataLoss => "DataLoss",
            Self::Unauthenticated => "Unauthenticated",
        }
    }

    /// Returns the code with this number, or `Unknown` if there is none.
    #[must_use]
    pub fn from_number(number: usize) -> Self {
        Self::ALL.get(number).copied().unwrap_or(Self::Unknown)
    }
}

/// Encodes a `grpc-message` header: escapes `%` and everything except printable ASCII.
#[must_use]
pub fn encode_status_message(text: &str) -> Cow<'_, str> {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
    utf8_percent_encode(text, ESCAPED).into()
}

/// Decodes a `grpc-message` header. Malformed escapes stay as they are.
#[must_use]
pub fn decode_status_message(header: &[u8]) -> String {
    percent_decode(header).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percent_decoding_keeps_invalid_escapes() {
        for (text, decoded) in [
            ("a%20b", "a b"),
            ("%E2%82%AC", "€"),
            ("50%", "50%"),
            ("%zz", "%zz"),
        ] {
            assert_eq!(decode_status_message(text.as_bytes()), decoded);
        }
    }
}
