//! The client at the other end of a connection.

/// The address and certificate of a client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemoteClient {
    /// Remote address as text, such as `127.0.0.1:52114`; `@` for a unix socket without a name.
    pub address: String,
    /// Common name of the verified client certificate. `None` without TLS or without a certificate.
    pub certificate_name: Option<String>,
}
