//! Where a connection goes, and the names that HTTP and TLS use for that place.

/// The other end of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    /// A host, in the form that the system's resolver accepts, and a port.
    Tcp(String, u16),
    /// The path of a Unix socket.
    Unix(String),
}

impl Destination {
    /// The value for `Host` and `:authority`.
    #[must_use]
    pub fn authority(&self) -> String {
        match (self, self.tls_server_name()) {
            (Self::Tcp(_, port), host) if host.contains(':') => format!("[{host}]:{port}"),
            (Self::Tcp(_, port), host) => format!("{host}:{port}"),
            (Self::Unix(_), _) => "localhost".to_owned(),
        }
    }

    /// The name to verify in the server's certificate: the host, or the socket's file name without a `:port`.
    ///
    /// Source: etcd v3.7.1 `client/v3/internal/endpoint/endpoint.go`, `translateEndpoint`; grpc-go v1.82
    /// `credentials/tls.go`, `ClientHandshake`.
    #[must_use]
    pub fn tls_server_name(&self) -> &str {
        match self {
            Self::Tcp(host, _) if host.is_empty() => "localhost",
            // An IPv6 zone only has meaning on this machine.
            Self::Tcp(host, _) => host.split('%').next().unwrap_or(host),
            Self::Unix(path) => {
                let file = path.rsplit('/').next().unwrap_or(path);
                split_host_port(file).map_or(file, |(host, _)| host)
            }
        }
    }
}

/// Splits `host:port` or `[host]:port`, without validating either part.
pub(super) fn split_host_port(text: &str) -> Option<(&str, &str)> {
    let (host, port) = text.rsplit_once(':')?;
    match host.strip_prefix('[') {
        Some(host) => Some((host.strip_suffix(']')?, port)),
        None => (!host.contains(':')).then_some((host, port)),
    }
}
