//! TLS for incoming and outgoing connections.
//!
//! [`TlsServer`] and [`TlsClient`] share [`TransportTlsOptions`]: both trust the same CAs, and the server certificate
//! doubles as the client certificate unless one is configured. Files can be replaced at run time.
//! [`kvorum_net`] reads them and verifies the chains; this module adds the checks of etcd's listeners.
//!
//! Source: etcd v3.7.1 `client/pkg/transport/listener.go` (`TLSInfo`), `listener_tls.go`.

mod client;
mod expiry;
mod generate;
mod names;
mod protocols;
mod revocation;
mod server;

use std::path::PathBuf;
use std::time::Duration;

pub use client::TlsClient;
pub use expiry::CertificateExpiryTracker;
pub use generate::ensure_self_signed;
pub use kvorum_net::files::CertKeyFiles;
pub use kvorum_net::handshake::AllowedCertNames;
pub use protocols::TlsVersions;
pub use server::TlsServer;

pub(super) use revocation::PeriodicRevocationCheck;
pub(super) use server::HandshakeFailure;

/// Timeout of a TLS handshake. Source: as above, `tlsHandshakeTimeout`.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// TLS settings. The default has no certificate and trusts the system CAs.
#[derive(Clone, Debug, Default)]
pub struct TransportTlsOptions {
    /// The certificate to present.
    pub pair: Option<CertKeyFiles>,
    /// A separate certificate for outgoing connections.
    pub client_pair: Option<CertKeyFiles>,
    /// PEM bundle of trusted CAs. If set, clients must present a certificate.
    pub ca_file: Option<PathBuf>,
    /// Requires a client certificate even without `ca_file`.
    pub requires_client_cert: bool,
    /// Restricts the names in both client and server certificates.
    pub allowed: AllowedCertNames,
    /// Revocation list for client certificates, in DER or PEM.
    pub crl_file: Option<PathBuf>,
    /// Requires a client's IP address to match its certificate's subject alternative names.
    pub checks_address: bool,
    /// Accepts any server certificate, as automatic TLS requires.
    pub skips_server_verification: bool,
    /// Enabled TLS versions.
    pub versions: TlsVersions,
    /// IANA IDs of the enabled TLS 1.2 cipher suites. Empty enables all secure ones.
    pub cipher_suites: Vec<u16>,
    /// Name that server certificates must match. Defaults to the dialed host.
    pub server_name: Option<String>,
}

impl TransportTlsOptions {
    fn outgoing_cert_files(&self) -> Option<&CertKeyFiles> {
        self.client_pair.as_ref().or(self.pair.as_ref())
    }
}

/// An error in the TLS configuration.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A TLS file cannot be used.
    #[error(transparent)]
    File(#[from] kvorum_net::files::FileError),
    /// There is no CA to verify client certificates.
    #[error("no trusted CA to verify client certificates; set a CA file")]
    NoAuthority,
    /// No certificate is configured.
    #[error("a TLS listener requires a certificate and key")]
    MissingCertificate,
    /// The validity period for self-signed certificates is zero.
    #[error("selfSignedCertValidity is invalid,it should be greater than 0")]
    ZeroValidity,
    /// The validity period for self-signed certificates is too long.
    #[error("selfSignedCertValidity is invalid, it should be at most 1000")]
    ValidityTooLong,
    /// Generating a self-signed certificate failed.
    #[error("{0}")]
    Generate(#[from] rcgen::Error),
    /// The versions and cipher suites are incompatible.
    #[error("{0}")]
    Protocols(#[from] rustls::Error),
}
