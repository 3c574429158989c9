//! The client at the other end of a connection.

use std::net::{IpAddr, SocketAddr};

/// The address and certificate of a client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemoteClient {
    /// Remote address as text, such as `127.0.0.1:52114`; `@` for a unix socket without a name.
    pub address: String,
    /// Common name of the verified client certificate. `None` without TLS or without a certificate.
    pub certificate_name: Option<String>,
}

impl RemoteClient {
    /// The client's IP address; `None` on a unix socket.
    #[must_use]
    pub fn ip(&self) -> Option<IpAddr> {
        let address: SocketAddr = self.address.parse().ok()?;
        Some(address.ip().to_canonical())
    }
}
