//! A server's address, TLS settings and credentials.

use std::net::{SocketAddr, ToSocketAddrs};

use anyhow::{Context, Result, anyhow, bail};
use kvorum_client::{Tls, TlsOptions};
use kvorum_proto::address::Authority;
use rustls::client::Resumption;
use rustls::{ClientConfig, ClientConnection};

#[derive(Clone, Debug)]
pub(crate) struct ServerEndpoint {
    pub(crate) address: SocketAddr,
    /// Host and port as given, sent as `:authority`.
    pub(crate) authority: String,
    /// TLS settings; `None` for plaintext.
    tls: Option<Tls>,
    /// The authentication token, if any.
    pub(crate) token: Option<String>,
}

impl From<SocketAddr> for ServerEndpoint {
    /// Creates a plaintext endpoint without credentials.
    fn from(address: SocketAddr) -> Self {
        Self {
            address,
            authority: address.to_string(),
            tls: None,
            token: None,
        }
    }
}

impl ServerEndpoint {
    /// Parses `host:port`, `http://host:port` or `https://host:port`. Without a scheme, uses TLS if `tls` is
    /// given.
    pub(crate) fn parse(text: &str, tls: Option<&Tls>) -> Result<Self> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
        let tls = match &*scheme.to_ascii_lowercase() {
            "https" => {
                let trusting_system = || Tls::new(&TlsOptions::default());
                Some(tls.cloned().map_or_else(trusting_system, Ok)?)
            }
            "http" => None,
            "" => tls.cloned(),
            _ => {
                bail!(
                    "endpoint {text} has the unsupported scheme {scheme}: expected host:port, http://host:port or https://host:port"
                )
            }
        };
        let authority = rest.trim_end_matches('/');
        let parsed = Authority::parse(authority);
        let parsed = parsed.map_err(|reason| anyhow!("invalid endpoint {text}: {reason}"))?;
        let port = parsed.port.and_then(|port| port.parse::<u16>().ok());
        let port = port.with_context(|| format!("endpoint {text} has a missing or invalid port: expected host:port with a port number up to 65535"))?;
        let mut addresses = (parsed.host.resolvable(), port)
            .to_socket_addrs()
            .with_context(|| format!("cannot resolve the host name of endpoint {text}"))?;
        let address = addresses.next();
        Ok(Self {
            address: address.with_context(|| {
                format!("the host name of endpoint {text} resolves to no IP address")
            })?,
            authority: authority.to_owned(),
            tls,
            token: None,
        })
    }

    /// Whether connections are over TLS.
    pub(crate) fn is_secure(&self) -> bool {
        self.tls.is_some()
    }

    /// Creates a TLS session, or returns `None` for a plaintext endpoint.
    pub(crate) fn new_tls_session(&self) -> Result<Option<ClientConnection>> {
        let Some(tls) = &self.tls else {
            return Ok(None);
        };
        let host = self.authority.rsplit_once(':');
        let host = host.map_or(self.authority.as_str(), |(host, _)| host);
        let name = tls
            .server_name(host)
            .map_err(|reason| anyhow!("cannot use {host} as TLS server name: {reason}"))?;
        // Like etcd's client, never resume a TLS session, so that every server does a full handshake.
        let mut config = ClientConfig::clone(&tls.config());
        config.resumption = Resumption::disabled();
        Ok(Some(ClientConnection::new(config.into(), name)?))
    }
}

#[cfg(test)]
mod tests {
    use super::{ServerEndpoint, Tls, TlsOptions};

    #[test]
    fn url_scheme_overrides_tls_flags() {
        let tls = Tls::new(&TlsOptions::default()).unwrap();
        for (text, with_flags, secure) in [
            ("127.0.0.1:1", false, false),
            ("127.0.0.1:1", true, true),
            ("http://127.0.0.1:1", true, false),
            ("https://127.0.0.1:1/", false, true),
            ("HTTP://127.0.0.1:1", true, false),
            ("https://[::1]:1", true, true),
        ] {
            let endpoint = ServerEndpoint::parse(text, with_flags.then_some(&tls)).unwrap();
            assert_eq!(endpoint.is_secure(), secure, "{text}");
            assert_eq!(
                endpoint.new_tls_session().unwrap().is_some(),
                secure,
                "{text}"
            );
            assert!(!endpoint.authority.contains('/'), "{text}");
        }
        for text in [
            "127.0.0.1",
            "unix:///tmp/socket",
            "ftp://127.0.0.1:1",
            "127.0.0. 1:1",
        ] {
            assert!(ServerEndpoint::parse(text, None).is_err(), "{text}");
        }
    }
}
