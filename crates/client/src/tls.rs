//! Client TLS configuration.
//!
//! `https://` and `unixs:` endpoints always use TLS, `http://` endpoints never do, and others do if the
//! [`Config`](crate::Config) has a [`Tls`]. Without a CA file, the system's root certificates are trusted.
//!
//! Source: v3.7.1 `client/v3/config.go`, `newTLSConfig`; `client/v3/internal/endpoint`.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use kvorum_net::Problem;
use kvorum_net::files::{CertKeyFiles, ReloadingPair};
use kvorum_net::handshake::{AllowedCertNames, Connector, Protocols, Trust};
use kvorum_net::x509::Certificate;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::error::Error;

/// TLS options. The default trusts the system's root certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsOptions {
    /// PEM file of trusted CA certificates.
    pub ca_file: Option<PathBuf>,
    /// PEM file of the client certificate chain. Requires `key_file`.
    pub cert_file: Option<PathBuf>,
    /// PEM file of the client's private key. Requires `cert_file`.
    pub key_file: Option<PathBuf>,
    /// Name to verify in the server's certificate. Defaults to the endpoint's host.
    pub server_name: Option<String>,
    /// Accepts any server certificate. The connection is encrypted but not authenticated.
    pub skip_verify: bool,
}

/// A TLS configuration loaded from [`TlsOptions`]. When the files change, new connections use the new ones.
///
/// ```no_run
#[doc = include_str!("../docs/secure.rs")]
/// ```
#[derive(Clone, Debug)]
pub struct Tls {
    connector: Connector,
    config: Arc<ClientConfig>,
    server_name: Option<String>,
}

impl Tls {
    /// Loads the certificates and the key.
    ///
    /// # Errors
    /// [`Error::Tls`] if a file is unreadable or invalid.
    pub fn new(options: &TlsOptions) -> Result<Self, Error> {
        Self::load(options, |_| Ok(()))
    }

    /// Like [`Self::new`], for a proxy. The cluster takes a certificate's common name as the user of every call,
    /// so a certificate that has one is not used, now or after a renewal.
    ///
    /// # Errors
    /// [`Error::Tls`] if a file is unreadable or invalid, or the certificate has a common name.
    pub fn for_proxy(options: &TlsOptions) -> Result<Self, Error> {
        Self::load(options, |certificate| match certificate.common_name() {
            "" => Ok(()),
            _ => Err(Problem::new(
                "the proxy's --cert has a common name, so every client would get that user's rights",
                "use a certificate without one",
            )),
        })
    }

    fn load(
        options: &TlsOptions,
        check: fn(&Certificate) -> Result<(), Problem>,
    ) -> Result<Self, Error> {
        let trust = if options.skip_verify {
            Trust::everyone()
        } else {
            Trust::open(options.ca_file.as_deref(), AllowedCertNames::All).map_err(tls_error)?
        };
        let pair = match (&options.cert_file, &options.key_file) {
            (None, None) => None,
            (Some(cert), Some(key)) => {
                let (cert, key) = (cert.clone(), key.clone());
                Some(ReloadingPair::open(CertKeyFiles { cert, key }, check).map_err(tls_error)?)
            }
            (cert, key) => {
                let shown = |file: &Option<PathBuf>| file.clone().unwrap_or_default();
                return Err(Error::Tls(format!(
                    "KeyFile and CertFile must both be present[key: {}, cert: {}]",
                    shown(key).display(),
                    shown(cert).display()
                )));
            }
        };
        let connector = Connector::new(Protocols::default(), trust, pair).map_err(tls_error)?;
        Ok(Self {
            config: Arc::new(connector.config(Some("h2"))),
            connector,
            server_name: options.server_name.clone(),
        })
    }

    /// Performs the handshake with the server at `host`, and offers it the application protocol `alpn`, such as
    /// `h2`.
    ///
    /// # Errors
    /// The handshake fails, or the server's certificate is rejected. The text has the cause and a remedy.
    pub async fn connect<S>(
        &self,
        socket: S,
        host: &str,
        alpn: &str,
    ) -> io::Result<impl AsyncRead + AsyncWrite + Unpin + use<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let host = self.server_name.as_deref().unwrap_or(host);
        self.connector.connect(socket, host, Some(alpn)).await
    }

    /// A `rustls` configuration for programs that perform the handshake themselves. Unlike [`Self::connect`],
    /// it keeps the CAs that were loaded first.
    pub fn config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.config)
    }

    /// Returns the name to verify in the certificate of the server at `host`.
    ///
    /// # Errors
    /// The name is neither a valid DNS name nor an IP address.
    pub fn server_name(&self, host: &str) -> Result<ServerName<'static>, String> {
        let name = self.server_name.as_deref().unwrap_or(host);
        // Certificates contain neither IPv6 brackets nor a trailing dot.
        let bare = name.trim_start_matches('[').trim_end_matches([']', '.']);
        ServerName::try_from(bare.to_owned())
            .map_err(|_| format!("{bare:?} is not a valid TLS server name"))
    }
}

fn tls_error(error: impl ToString) -> Error {
    Error::Tls(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_tls_error(options: &TlsOptions, expected: &str) {
        let error = Tls::new(options).expect_err(expected).to_string();
        assert!(error.contains(expected), "{error}");
    }

    #[test]
    fn missing_or_unpaired_tls_files_are_reported() {
        let missing = Some(PathBuf::from("/no/such/file.pem"));
        let this = Some(PathBuf::from(file!()));
        let with =
            |ca: &Option<PathBuf>, cert: &Option<PathBuf>, key: &Option<PathBuf>| TlsOptions {
                ca_file: ca.clone(),
                cert_file: cert.clone(),
                key_file: key.clone(),
                ..TlsOptions::default()
            };
        assert_tls_error(&with(&missing, &None, &None), "/no/such/file.pem");
        assert_tls_error(
            &with(&None, &missing, &None),
            "[key: , cert: /no/such/file.pem]",
        );
        assert_tls_error(&with(&None, &None, &this), "must both be present");
        assert_tls_error(&with(&None, &missing, &missing), "/no/such/file.pem");
    }

    #[test]
    fn server_name_defaults_to_host_unless_overridden() {
        let tls = Tls::new(&TlsOptions::default()).expect("options without files are valid");
        for host in ["node.example", "127.0.0.1", "[::1]"] {
            assert!(tls.server_name(host).is_ok(), "{host}");
        }
        assert!(tls.server_name("not a name").is_err());
        let options = TlsOptions {
            server_name: Some("etcd.example".to_owned()),
            ..TlsOptions::default()
        };
        let tls = Tls::new(&options).expect("options without files are valid");
        let name = tls.server_name("127.0.0.1").expect("valid name");
        assert_eq!(name.to_str(), "etcd.example");
    }
}
