//! gRPC error status.

use std::borrow::Cow;

use kvorum_proto::grpc::Code;

/// A gRPC error. Clients recognize errors by both code and message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{code_name}: {message}", code_name = code.name())]
pub struct Status {
    code: Code,
    message: Cow<'static, str>,
}

impl Status {
    /// A status with this code and text. The text may hold any characters: it is percent-encoded on the wire.
    #[must_use]
    pub fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Self {
        Self {
            code,
            message: message.into(),
        }
    }

    /// The error for a call whose deadline has passed.
    #[must_use]
    pub fn deadline_exceeded() -> Self {
        Self::new(Code::DeadlineExceeded, "context deadline exceeded")
    }

    /// The error for a canceled call.
    #[must_use]
    pub fn canceled() -> Self {
        Self::new(Code::Canceled, "context canceled")
    }

    /// The error of a server-streaming call without a request. Source: grpc-go `stream.go`.
    pub(super) fn missing_request() -> Self {
        let text =
            "cardinality violation: received no request message from non-client-streaming RPC";
        Self::new(Code::Internal, text)
    }

    /// The gRPC status code.
    #[must_use]
    pub fn code(&self) -> Code {
        self.code
    }

    /// The status message, before percent-encoding.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.message
    }
}
