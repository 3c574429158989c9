//! Server-side TLS handshakes.

use std::net::{IpAddr, SocketAddr};

use kvorum_net::Problem;
use kvorum_net::files::ReloadingPair;
use kvorum_net::handshake::{Acceptor, ServerStream, Trust};
use kvorum_net::x509::Chain;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;

use super::names::check_san_matches_address;
use super::protocols::enabled_protocols;
use super::revocation::{PeriodicRevocationCheck, RevocationList};
use super::{HANDSHAKE_TIMEOUT, TlsError, TransportTlsOptions};

/// TLS configuration of a listener.
#[derive(Debug)]
pub struct TlsServer {
    acceptor: Acceptor,
    revoked: Option<RevocationList>,
    checks_address: bool,
}

/// A connection after its TLS handshake.
pub(crate) struct SecuredConnection<S> {
    pub(crate) stream: ServerStream<S>,
    pub(crate) revocation: Option<PeriodicRevocationCheck>,
    /// The common name in the client's certificate.
    pub(crate) common_name: Option<String>,
    /// The client offered HTTP/1, which no gRPC client does.
    pub(crate) offers_http1: bool,
}

/// Details of a failed TLS handshake, for the log.
#[derive(Debug)]
pub(crate) struct HandshakeFailure {
    /// The server name (SNI), or empty.
    pub(crate) server_name: Box<str>,
    /// IP addresses and DNS names of the client certificate, if its chain was valid.
    pub(crate) names: Option<(Vec<IpAddr>, Vec<String>)>,
    pub(crate) problem: Problem,
    /// The client closed the connection during the handshake.
    pub(crate) client_closed: bool,
}

impl TlsServer {
    /// Loads the TLS files named in `options`.
    ///
    /// # Errors
    /// A file cannot be used, or there is no certificate.
    pub fn new(options: &TransportTlsOptions) -> Result<Self, TlsError> {
        let pair = options.pair.clone().ok_or(TlsError::MissingCertificate)?;
        let pair = ReloadingPair::open(pair, |_| Ok(()))?;
        let clients = (options.ca_file.is_some() || options.requires_client_cert)
            .then(|| Trust::open(options.ca_file.as_deref(), options.allowed.clone()))
            .transpose()?;
        if clients.as_ref().is_some_and(Trust::is_empty) {
            return Err(TlsError::NoAuthority);
        }
        let crl_file = options.crl_file.as_deref();
        Ok(Self {
            acceptor: Acceptor::new(enabled_protocols(options), pair, clients)?,
            revoked: crl_file.map(RevocationList::open).transpose()?,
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
        let accepted = timeout(
            HANDSHAKE_TIMEOUT,
            self.acceptor.accept(socket, serves_http2),
        )
        .await
        .map_err(|_| HandshakeFailure {
            server_name: Box::default(),
            names: None,
            problem: Problem::new("i/o timeout", "check the network between the two sides"),
            client_closed: false,
        })?
        .map_err(|error| HandshakeFailure {
            server_name: error.server_name.into(),
            names: None,
            problem: error.problem,
            client_closed: error.client_closed,
        })?;
        let (mut common_name, mut revocation) = (None, None);
        if let Some(chain) = &accepted.chain {
            let leaf = chain.leaf();
            let checked = self.check_address_and_revocation(chain, address).await;
            revocation = checked.map_err(|problem| HandshakeFailure {
                server_name: accepted.server_name.into(),
                names: Some((leaf.addresses().to_vec(), leaf.hosts().to_vec())),
                problem,
                client_closed: false,
            })?;
            common_name = Some(leaf.common_name().to_owned());
        }
        Ok(SecuredConnection {
            stream: accepted.stream,
            revocation,
            common_name,
            offers_http1: accepted.offers_http1,
        })
    }

    /// Checks a verified certificate chain against the client's address and the CRL.
    async fn check_address_and_revocation(
        &self,
        chain: &Chain,
        address: &str,
    ) -> Result<Option<PeriodicRevocationCheck>, Problem> {
        // A unix socket has no address to compare with the certificate.
        if let (true, Ok(remote)) = (self.checks_address, address.parse::<SocketAddr>()) {
            let (leaf, remote) = (chain.leaf(), remote.ip().to_canonical());
            let look_up = check_san_matches_address(leaf.hosts(), leaf.addresses(), remote);
            let checked = timeout(HANDSHAKE_TIMEOUT, look_up).await;
            checked.unwrap_or_else(|_| Err("i/o timeout".to_owned())).map_err(|cause| {
                let remedy = format!("add {remote} to the subjectAltName of certificate {leaf}, or make one of its names resolve to that address");
                Problem::new(cause, remedy)
            })?;
        }
        let serials = || chain.certificates().map(|it| it.serial().clone()).collect();
        let revoked = self.revoked.as_ref();
        revoked
            .map(|list| list.check_and_monitor_connection(serials(), address))
            .transpose()
    }
}
