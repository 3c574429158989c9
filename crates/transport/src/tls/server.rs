//! Server-side TLS handshakes.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use rustls::server::{Acceptor, NoServerSessionStorage, WebPkiClientVerifier};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

use super::certificate::CertificateIdentity;
use super::client_verifier;
use super::error_text::handshake_error_text;
use super::names::check_san_matches_address;
use super::pair::ReloadingCertResolver;
use super::protocols::VersionsAndSuites;
use super::reload::Reloadable;
use super::revocation::{PeriodicRevocationCheck, RevocationList};
use super::{HANDSHAKE_TIMEOUT, TlsError, TransportTlsOptions};

/// TLS configuration of a listener.
#[derive(Debug)]
pub struct TlsServer {
    /// The rustls configurations, reloaded when the CA bundle changes.
    configs: Reloadable<AlpnServerConfigs>,
    revoked: Option<RevocationList>,
    checks_address: bool,
}

struct AlpnServerConfigs {
    /// The configuration that negotiates HTTP/2 through ALPN.
    http2: Arc<ServerConfig>,
    /// The TLS configuration that ignores ALPN, as Go does for clients that offer HTTP/1 but not HTTP/2.
    http1: Arc<ServerConfig>,
}

/// A connection after its TLS handshake.
pub(crate) struct SecuredConnection<S> {
    pub(crate) stream: TlsStream<S>,
    pub(crate) revocation: Option<PeriodicRevocationCheck>,
    /// The common name in the client's certificate.
    pub(crate) common_name: Option<String>,
    /// The client offered HTTP/1, which no gRPC client does.
    pub(crate) offers_http1: bool,
}

/// The fields of a client hello that are needed after the handshake.
#[derive(Default)]
struct ClientHelloFields {
    /// The server name (SNI), or empty.
    server_name: String,
    offers_http1: bool,
}

/// Details of a failed TLS handshake, for the log.
#[derive(Debug, Default)]
pub(crate) struct HandshakeFailure {
    /// The server name (SNI), or empty.
    pub(crate) server_name: String,
    /// IP addresses and DNS names of the client certificate, if its chain was valid.
    pub(crate) names: Option<(Vec<IpAddr>, Vec<String>)>,
    pub(crate) error: String,
    /// The client closed the connection during the handshake.
    pub(crate) client_closed: bool,
}

impl TlsServer {
    /// Loads the TLS files named in `options`.
    ///
    /// # Errors
    /// A file cannot be used, or there is no certificate.
    pub fn new(options: &TransportTlsOptions) -> Result<Self, TlsError> {
        let files = options.ca_file.iter().cloned().collect();
        let pair = options.pair.clone().ok_or(TlsError::MissingCertificate)?;
        let pair = ReloadingCertResolver::open(pair, VersionsAndSuites::new(options).provider)?;
        let reload_options = options.clone();
        Ok(Self {
            configs: Reloadable::new(files, move || {
                AlpnServerConfigs::new(&reload_options, Arc::clone(&pair))
            })?,
            revoked: options
                .crl_file
                .as_deref()
                .map(RevocationList::open)
                .transpose()?,
            checks_address: options.checks_address,
        })
    }

    /// Performs the TLS handshake with a client at `address`.
    ///
    /// # Errors
    /// The handshake fails, the certificate is rejected, or [`HANDSHAKE_TIMEOUT`] expires.
    pub(crate) async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        socket: S,
        address: &str,
        serves_http2: bool,
    ) -> Result<SecuredConnection<S>, HandshakeFailure> {
        let mut hello = ClientHelloFields::default();
        let handshake = timeout(
            HANDSHAKE_TIMEOUT,
            self.handshake(socket, serves_http2, &mut hello),
        )
        .await;
        let server_name = hello.server_name;
        let handshake = handshake.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let stream = match handshake {
            Ok(stream) => stream,
            Err(error) => {
                return Err(HandshakeFailure {
                    server_name,
                    error: handshake_error_text(&error),
                    client_closed: error.kind() == io::ErrorKind::UnexpectedEof,
                    ..HandshakeFailure::default()
                });
            }
        };
        let (_, session) = stream.get_ref();
        let (mut common_name, mut revocation) = (None, None);
        if let Some(chain) = session.peer_certificates() {
            let (leaf, check) = self
                .check_address_and_revocation(chain, address)
                .await
                .map_err(|refused| {
                    let RejectedCertificate { error, certificate } = refused;
                    let CertificateIdentity {
                        hosts, addresses, ..
                    } = certificate;
                    HandshakeFailure {
                        server_name,
                        names: Some((addresses, hosts)),
                        error,
                        client_closed: false,
                    }
                })?;
            common_name = Some(leaf.common_name);
            revocation = check;
        }
        Ok(SecuredConnection {
            stream,
            revocation,
            common_name,
            offers_http1: hello.offers_http1,
        })
    }

    async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        socket: S,
        serves_http2: bool,
        fields: &mut ClientHelloFields,
    ) -> io::Result<TlsStream<S>> {
        let started = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
        let hello = started.client_hello();
        if let Some(name) = hello.server_name() {
            name.clone_into(&mut fields.server_name);
        }
        let offers = |protocol: &[u8]| {
            let mut offered = hello.alpn().into_iter().flatten();
            offered.any(|offered| offered == protocol)
        };
        let configs = self.configs.get_or_reload();
        fields.offers_http1 = offers(b"http/1.1");
        let config = if !serves_http2 || fields.offers_http1 && !offers(b"h2") {
            &configs.http1
        } else {
            &configs.http2
        };
        started.into_stream(Arc::clone(config)).await
    }

    /// Checks a verified certificate chain against the client's address and the CRL, and returns the client's
    /// certificate.
    async fn check_address_and_revocation(
        &self,
        chain: &[CertificateDer<'_>],
        address: &str,
    ) -> Result<(CertificateIdentity, Option<PeriodicRevocationCheck>), RejectedCertificate> {
        let mut certificates = Vec::new();
        for certificate in chain {
            let read = CertificateIdentity::parse_der(certificate);
            certificates.push(read.ok_or_else(|| RejectedCertificate {
                error: "x509: malformed certificate".to_owned(),
                certificate: CertificateIdentity::default(),
            })?);
        }
        let checked = async {
            // A unix socket has no address to compare with the certificate.
            let remote = address.parse::<SocketAddr>().ok();
            if let (true, Some(address), Some(leaf)) =
                (self.checks_address, remote, certificates.first())
            {
                let look_up = check_san_matches_address(leaf, address.ip().to_canonical());
                let timed_out = |_| "i/o timeout".to_owned();
                timeout(HANDSHAKE_TIMEOUT, look_up)
                    .await
                    .map_err(timed_out)??;
            }
            let serials = certificates.iter().map(|it| it.serial.clone());
            let revoked = self.revoked.as_ref();
            revoked
                .map(|list| list.check_and_monitor_connection(serials.collect(), address))
                .transpose()
        };
        let checked = checked.await;
        let certificate = certificates.into_iter().next().unwrap_or_default();
        match checked {
            Ok(revocation) => Ok((certificate, revocation)),
            Err(error) => Err(RejectedCertificate { error, certificate }),
        }
    }
}

impl AlpnServerConfigs {
    fn new(
        options: &TransportTlsOptions,
        pair: Arc<ReloadingCertResolver>,
    ) -> Result<Self, TlsError> {
        let VersionsAndSuites { provider, versions } = VersionsAndSuites::new(options);
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(versions)?;
        let verifier = if options.ca_file.is_some() || options.requires_client_cert {
            let (ca_file, allowed) = (options.ca_file.as_deref(), options.allowed.clone());
            client_verifier::client_cert_verifier(ca_file, allowed, provider)?
        } else {
            WebPkiClientVerifier::no_client_auth()
        };
        let mut config = builder
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(pair);
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        let http1 = Arc::new(config.clone());
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Self {
            http2: Arc::new(config),
            http1,
        })
    }
}

struct RejectedCertificate {
    error: String,
    certificate: CertificateIdentity,
}
