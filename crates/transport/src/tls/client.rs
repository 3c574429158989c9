//! Client-side TLS handshakes.

use std::io;
use std::sync::{Arc, OnceLock};

use kvorum_client::{trust, verifier_override};
use rustls::ClientConfig;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::pair::ReloadingCertResolver;
use super::protocols::VersionsAndSuites;
use super::reload::Reloadable;
use super::{AllowedCertNames, HANDSHAKE_TIMEOUT, TlsError, TransportTlsOptions};

/// TLS configuration for outgoing connections.
#[derive(Debug, Default)]
pub struct TlsClient {
    options: TransportTlsOptions,
    /// Built on first use, so that a member without TLS never loads the system CAs.
    config: OnceLock<Reloadable<ClientConfig>>,
}

impl TlsClient {
    /// Creates a TLS client configuration that loads its certificate and CA files on first use.
    #[must_use]
    pub fn new(options: TransportTlsOptions) -> Self {
        Self {
            options,
            config: OnceLock::new(),
        }
    }

    /// Loads the client's certificate and CA files now, to report errors early.
    ///
    /// # Errors
    /// A file cannot be used.
    pub fn load_files(&self) -> Result<(), TlsError> {
        self.get_or_load_rustls_config().map(drop)
    }

    fn get_or_load_rustls_config(&self) -> Result<Arc<ClientConfig>, TlsError> {
        if let Some(config) = self.config.get() {
            return Ok(config.get_or_reload());
        }
        let files = self.options.ca_file.iter().cloned().collect();
        let options = self.options.clone();
        let pair = options.outgoing_cert_files().cloned();
        let pair = pair.map(|files| {
            ReloadingCertResolver::open(files, VersionsAndSuites::new(&options).provider)
        });
        let pair = pair.transpose()?;
        let loaded = Reloadable::new(files, move || build_client_config(&options, pair.clone()))?;
        // If another thread initialized the TLS configuration first, it has loaded the same files.
        Ok(self.config.get_or_init(|| loaded).get_or_reload())
    }

    /// Performs the handshake with the server at `host`, an IP address or DNS name.
    ///
    /// # Errors
    /// The handshake fails, the certificate is rejected, or [`HANDSHAKE_TIMEOUT`] expires.
    pub(crate) async fn connect<S>(&self, stream: S, host: &str) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let config = self.get_or_load_rustls_config().map_err(io::Error::other)?;
        let name = self.options.server_name.as_deref().unwrap_or(host);
        let name = ServerName::try_from(name.to_owned()).map_err(|_| {
            let text = format!("{name:?} is not a valid TLS server name");
            io::Error::new(io::ErrorKind::InvalidInput, text)
        })?;
        let handshake = TlsConnector::from(config).connect(name, stream);
        let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, "TLS handshake timed out");
        timeout(HANDSHAKE_TIMEOUT, handshake)
            .await
            .map_err(timed_out)?
    }
}

fn build_client_config(
    options: &TransportTlsOptions,
    pair: Option<Arc<ReloadingCertResolver>>,
) -> Result<ClientConfig, TlsError> {
    let VersionsAndSuites { provider, versions } = VersionsAndSuites::new(options);
    let verifier = server_cert_verifier(options, Arc::clone(&provider))?;
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(versions)?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match pair {
        Some(pair) => builder.with_client_cert_resolver(pair as Arc<dyn ResolvesClientCert>),
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    Ok(config)
}

fn server_cert_verifier(
    options: &TransportTlsOptions,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn ServerCertVerifier>, TlsError> {
    if options.skips_server_verification {
        return Ok(trust::accept_any_server_verifier(provider));
    }
    let by_issuer = trust::server_verifier(options.ca_file.as_deref(), provider)?;
    Ok(match &options.allowed {
        AllowedCertNames::All => by_issuer,
        allowed => {
            let allowed = allowed.clone();
            verifier_override::wrap_server(by_issuer, move |certificate, _, found| {
                found?;
                allowed.check(certificate)
            })
        }
    })
}
