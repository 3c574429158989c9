//! The client's side of a handshake.

use std::io;
use std::net::Ipv4Addr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::Protocols;
use super::error_text::describe;
use super::filtered::{Filtered, ReadFilter};
use super::verifier::Trust;
use crate::Problem;
use crate::files::ReloadingPair;

/// An outgoing connection after its handshake.
pub type ClientStream<S> = Filtered<TlsStream<S>, ReadFailure>;

/// Opens TLS connections.
#[derive(Clone, Debug)]
pub struct Connector {
    config: Arc<ClientConfig>,
    trust: Trust,
}

impl Connector {
    /// Presents `pair` to servers that ask for a certificate.
    ///
    /// # Errors
    /// No cipher suite fits the TLS versions.
    pub fn new(
        protocols: Protocols,
        trust: Trust,
        pair: Option<Arc<ReloadingPair>>,
    ) -> Result<Self, rustls::Error> {
        let verifier = trust.shared_verifier(&protocols.provider);
        let builder = ClientConfig::builder_with_provider(protocols.provider)
            .with_protocol_versions(protocols.versions)?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let config = Arc::new(match pair {
            Some(pair) => builder.with_client_cert_resolver(pair),
            None => builder.with_no_client_auth(),
        });
        Ok(Self { config, trust })
    }

    /// Returns a configuration for code that performs the handshake itself.
    pub fn config(&self, alpn: Option<&str>) -> ClientConfig {
        let mut config = ClientConfig::clone(&self.config);
        config.alpn_protocols = alpn.into_iter().map(Vec::from).collect();
        config
    }

    /// Performs the handshake with a server whose certificate must be for `host`, and offers it `alpn`.
    ///
    /// # Errors
    /// The handshake fails, or the certificate is rejected.
    pub async fn connect<S>(
        &self,
        socket: S,
        host: &str,
        alpn: Option<&str>,
    ) -> io::Result<ClientStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let mut config = self.config(alpn);
        let verifier = self.trust.server_verifier(config.crypto_provider(), host);
        config
            .dangerous()
            .set_certificate_verifier(verifier.clone());
        config.resumption = Resumption::disabled();
        // For an address `rustls` sends no server name, which is also right for a name that it cannot send.
        let name = ServerName::try_from(host.to_owned()).unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        match TlsConnector::from(Arc::new(config))
            .connect(name, socket)
            .await
        {
            Ok(stream) => Ok(Filtered {
                stream,
                filter: ReadFailure::default(),
            }),
            Err(error) => Err(io::Error::new(
                error.kind(),
                verifier.refusal().unwrap_or_else(|| describe(&error)),
            )),
        }
    }
}

/// Puts the TLS errors of a stream into words, and remembers the first. In TLS 1.3, a client learns only after
/// the handshake that its certificate was rejected.
#[derive(Clone, Debug, Default)]
pub struct ReadFailure(Arc<OnceLock<Problem>>);

impl ReadFailure {
    /// The TLS error that ended the stream, if any.
    pub fn problem(&self) -> Option<&Problem> {
        self.0.get()
    }
}

impl ReadFilter for ReadFailure {
    fn poll_read(
        &mut self,
        stream: Pin<&mut impl AsyncRead>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        stream
            .poll_read(cx, buffer)
            .map_err(|error| match error.kind() {
                kind @ io::ErrorKind::InvalidData => {
                    io::Error::new(kind, self.0.get_or_init(|| describe(&error)).clone())
                }
                // The library's text for this is a link to its manual.
                kind @ io::ErrorKind::UnexpectedEof => io::Error::new(kind, "unexpected EOF"),
                _ => error,
            })
    }
}
