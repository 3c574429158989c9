//! Descriptions of gRPC methods.

/// Whether a gRPC method's requests and replies are single messages or streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MethodKind {
    /// One request, one reply.
    Unary,
    /// One request, many replies.
    ServerStream,
    /// Many requests, one reply.
    ClientStream,
    /// Many requests, many replies.
    Bidi,
}

impl MethodKind {
    /// The text in the `grpc_type` label of the metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Unary => "unary",
            Self::ServerStream => "server_stream",
            Self::ClientStream => "client_stream",
            Self::Bidi => "bidi_stream",
        }
    }
}

/// A gRPC method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GrpcMethod {
    /// Full path, such as `/etcdserverpb.KV/Range`.
    pub path: &'static str,
    /// Whether the method is unary or streaming.
    pub kind: MethodKind,
}

impl GrpcMethod {
    /// Service and method name, such as `etcdserverpb.KV` and `Range`.
    #[must_use]
    pub fn service_and_method_name(&self) -> (&'static str, &'static str) {
        let path = self.path.strip_prefix('/').unwrap_or(self.path);
        path.rsplit_once('/').unwrap_or(("", path))
    }
}
