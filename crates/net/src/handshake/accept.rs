//! The server's side of a handshake.

use std::io;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use rustls::server::NoServerSessionStorage;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

use super::Protocols;
use super::error_text::describe;
use super::filtered::Filtered;
use super::server_name::{ServerNameFilter, with_unmasking_hashes};
use super::verifier::{Trust, Verifier};
use crate::Problem;
use crate::files::ReloadingPair;
use crate::x509::Chain;

/// An incoming connection after its handshake.
pub type ServerStream<S> = TlsStream<Filtered<S, ServerNameFilter>>;

/// Accepts TLS connections.
#[derive(Debug)]
pub struct Acceptor {
    protocols: Protocols,
    pair: Arc<ReloadingPair>,
    clients: Option<Trust>,
}

/// The result of a successful handshake.
pub struct Accepted<S> {
    /// The encrypted connection.
    pub stream: ServerStream<S>,
    /// The client's verified certificates, if the server requires some.
    pub chain: Option<Chain>,
    /// The server name (SNI), or empty.
    pub server_name: String,
    /// The client offered HTTP/1, which no gRPC client does.
    pub offers_http1: bool,
}

/// A failed handshake.
#[derive(Debug)]
pub struct AcceptError {
    /// Why it failed.
    pub problem: Problem,
    /// The server name (SNI), or empty.
    pub server_name: String,
    /// The client closed the connection.
    pub client_closed: bool,
}

impl Acceptor {
    /// Presents `pair`. With `clients`, each client must present a certificate that it accepts.
    ///
    /// # Errors
    /// No cipher suite fits the TLS versions.
    pub fn new(
        protocols: Protocols,
        pair: Arc<ReloadingPair>,
        clients: Option<Trust>,
    ) -> Result<Self, rustls::Error> {
        let acceptor = Self {
            protocols,
            pair,
            clients,
        };
        acceptor.config(Arc::clone(&acceptor.protocols.provider), None)?;
        Ok(acceptor)
    }

    /// Performs the handshake. ALPN is answered only if the port `serves_http2`.
    ///
    /// # Errors
    /// The handshake fails, or the client's certificate is rejected.
    pub async fn accept<S>(&self, stream: S, serves_http2: bool) -> Result<Accepted<S>, AcceptError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let filter = ServerNameFilter::default();
        let masked_name = filter.masked_name();
        let started =
            LazyConfigAcceptor::new(Default::default(), Filtered { stream, filter }).await;
        let started = started.map_err(|error| AcceptError::new(&error, "", None))?;
        let (hello, masked_name) = (started.client_hello(), masked_name.get());
        let server_name = masked_name.map(String::as_str).or(hello.server_name());
        let server_name = server_name.unwrap_or_default().to_owned();
        let offers = |protocol: &[u8]| hello.alpn().into_iter().flatten().any(|it| it == protocol);
        let offers_http1 = offers(b"http/1.1");

        let provider = match masked_name {
            Some(_) => Arc::new(with_unmasking_hashes(&self.protocols.provider)),
            None => Arc::clone(&self.protocols.provider),
        };
        let verifier = self.clients.as_ref();
        let verifier =
            verifier.map(|trust| trust.client_verifier(&provider, masked_name.is_some()));
        let failed = |error| AcceptError::new(&error, &server_name, verifier.as_deref());
        let config = self.config(provider, verifier.clone());
        let mut config = config.map_err(io::Error::other).map_err(failed)?;
        // Like Go, ignore ALPN if the client offers HTTP/1 but not HTTP/2.
        if serves_http2 && (offers(b"h2") || !offers_http1) {
            config.alpn_protocols = vec![b"h2".to_vec()];
        }
        let stream = started
            .into_stream(Arc::new(config))
            .await
            .map_err(failed)?;
        Ok(Accepted {
            stream,
            chain: verifier.and_then(|it| it.accepted_chain()),
            server_name,
            offers_http1,
        })
    }

    fn config(
        &self,
        provider: Arc<CryptoProvider>,
        verifier: Option<Arc<Verifier>>,
    ) -> Result<ServerConfig, rustls::Error> {
        let builder = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(self.protocols.versions)?;
        let builder = match verifier {
            Some(verifier) => builder.with_client_cert_verifier(verifier),
            None => builder.with_no_client_auth(),
        };
        let mut config = builder.with_cert_resolver(self.pair.clone());
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(config)
    }
}

impl AcceptError {
    fn new(error: &io::Error, server_name: &str, verifier: Option<&Verifier>) -> Self {
        Self {
            problem: verifier
                .and_then(Verifier::refusal)
                .unwrap_or_else(|| describe(error)),
            server_name: server_name.to_owned(),
            client_closed: error.kind() == io::ErrorKind::UnexpectedEof,
        }
    }
}
