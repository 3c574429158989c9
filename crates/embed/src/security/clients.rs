//! TLS for the client, HTTP and metrics ports.
//!
//! Source: etcd v3.7.1 `server/embed/etcd.go` (`configureClientListeners`, `serveMetrics`), `server/embed/config.go`
//! (`ClientSelfCert`).

use std::sync::Arc;

use tracing::warn;

use super::{
    ensure_self_signed_certificate, log_tls_settings, tls_options_from_flags,
    with_versions_and_ciphers,
};
use kvorum_config::{Config, Url};
use kvorum_transport::{CertificateExpiryTracker, PortRole, TlsServer, TransportTlsOptions};

/// The TLS configurations of the client-facing ports.
pub struct ClientPortTlsConfigs {
    /// TLS for client and HTTP URLs; `None` without an https URL among them.
    pub clients: Option<Arc<TlsServer>>,
    /// TLS for metrics URLs; `None` without an https URL among them.
    pub(crate) metrics: Option<Arc<TlsServer>>,
    /// The certificate files whose expiry is monitored.
    pub(crate) certificates: Vec<CertificateExpiryTracker>,
}

impl ClientPortTlsConfigs {
    /// Reads the TLS files named by the flags, or creates a certificate for `--auto-tls`.
    ///
    /// # Errors
    /// A file cannot be used.
    pub fn from_config(config: &Config) -> anyhow::Result<Self> {
        let tls = &config.client_tls;
        let clients = || {
            let pages = &config.listen_client_http_urls;
            config.listen_client_urls.iter().chain(pages)
        };
        let options = if tls.auto && tls.is_empty() {
            let urls: Vec<Url> = clients().cloned().collect();
            TransportTlsOptions {
                pair: Some(ensure_self_signed_certificate(config, "client", &urls)?),
                ..TransportTlsOptions::default()
            }
        } else {
            if tls.auto {
                warn!("ignoring client auto TLS since certs given");
            }
            tls_options_from_flags(tls)
        };
        let options = with_versions_and_ciphers(config, options)?;
        for url in clients().filter(|url| !url.is_tls()) {
            warn_tls_ignored_for_plaintext_url(url, &options);
        }
        let has_tls = clients().any(Url::is_tls);
        let has_secure_metrics = config.listen_metrics_urls.iter().any(Url::is_tls);
        let mut certificates = Vec::new();
        if has_tls || has_secure_metrics {
            certificates = CertificateExpiryTracker::open_all(&options);
            log_tls_settings(PortRole::Client, config, tls, &options);
        }
        // Only metrics ports compare the client's address with its certificate.
        let for_clients = TransportTlsOptions {
            checks_address: false,
            ..options.clone()
        };
        let server = |options| TlsServer::new(options).map(Arc::new);
        Ok(Self {
            clients: has_tls.then(|| server(&for_clients)).transpose()?,
            metrics: has_secure_metrics.then(|| server(&options)).transpose()?,
            certificates,
        })
    }
}

fn warn_tls_ignored_for_plaintext_url(url: &Url, options: &TransportTlsOptions) {
    if options.pair.is_some() {
        warn!(
            "client-url" = %url,
            "scheme is http or unix while key and cert files are present; ignoring key and cert files"
        );
    }
    if options.requires_client_cert {
        warn!(
            "client-url" = %url,
            "scheme is http or unix while --client-cert-auth is enabled; ignoring client cert auth for this URL"
        );
    }
}
