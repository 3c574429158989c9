//! Client TLS configuration.
//!
//! `https://` and `unixs:` endpoints always use TLS, `http://` endpoints never do, and others do if the
//! [`Config`](crate::Config) has a [`Tls`]. Without a CA file, the system's root certificates are trusted.
//!
//! Source: v3.7.1 `client/v3/config.go`, `newTLSConfig`; `client/v3/internal/endpoint`.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::sign::SingleCertAndKey;

use crate::error::Error;
use crate::trust::{self, load_certificates, tls_file_error};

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

/// A TLS configuration loaded from [`TlsOptions`].
///
/// ```no_run
#[doc = include_str!("../docs/secure.rs")]
/// ```
#[derive(Clone, Debug)]
pub struct Tls {
    config: Arc<ClientConfig>,
    server_name: Option<String>,
}

impl Tls {
    /// Loads the certificates and the key.
    ///
    /// # Errors
    /// [`Error::Tls`] if a file is unreadable or invalid.
    pub fn new(options: &TlsOptions) -> Result<Self, Error> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(|error| Error::Tls(error.to_string()))?;
        let verifier = if options.skip_verify {
            trust::accept_any_server_verifier(provider)
        } else {
            trust::server_verifier(options.ca_file.as_deref(), provider)?
        };
        let builder = builder
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let mut config = match (&options.cert_file, &options.key_file) {
            (None, None) => builder.with_no_client_auth(),
            (Some(cert), Some(key)) => {
                let chain = load_certificates(cert)?;
                let bad = |error: &dyn std::fmt::Display| tls_file_error(key, error);
                let key_bytes = PrivateKeyDer::from_pem_file(key).map_err(|error| bad(&error))?;
                let pair = trust::certified_key(chain, key_bytes, builder.crypto_provider());
                let pair = SingleCertAndKey::from(pair.map_err(|error| bad(&error))?);
                builder.with_client_cert_resolver(Arc::new(pair))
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
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Self {
            config: Arc::new(config),
            server_name: options.server_name.clone(),
        })
    }

    /// The underlying `rustls` configuration.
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
