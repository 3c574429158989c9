//! TLS for the peer port and for outgoing peer connections.
//!
//! Source: etcd v3.7.1 `server/embed/etcd.go` (`configurePeerListeners`), `server/embed/config.go` (`PeerSelfCert`,
//! `PeerURLsMapAndToken`).

use std::sync::Arc;

use tracing::warn;

use super::{
    ensure_self_signed_certificate, log_tls_settings, tls_options_from_flags,
    with_versions_and_ciphers,
};
use kvorum_config::{Config, Scheme};
use kvorum_runtime::peer::Dialer;
use kvorum_transport::{
    CertificateExpiryTracker, PortRole, TlsClient, TlsError, TlsServer, TransportTlsOptions,
};

/// TLS for the peer port and for connections to peers.
pub struct PeerTlsAndDialer {
    /// TLS for the peer listeners, or `None` without an https peer URL.
    pub(crate) server: Option<Arc<TlsServer>>,
    /// Uses TLS for peers with https URLs.
    pub dialer: Dialer,
    /// The certificate files whose expiry is monitored.
    pub(crate) certificates: Vec<CertificateExpiryTracker>,
}

impl PeerTlsAndDialer {
    /// Reads the peer TLS files named by the flags, or creates a certificate for `--peer-auto-tls`. If
    /// `initialized`, the member has a WAL and the discovery flags are ignored.
    ///
    /// # Errors
    /// A file cannot be used.
    pub fn from_config(config: &Config, initialized: bool) -> anyhow::Result<Self> {
        let tls = &config.peer_tls;
        let options = if tls.auto && tls.is_empty() {
            auto_tls_options(config)?
        } else {
            if tls.auto {
                warn!("ignoring peer auto TLS since certs given");
            }
            tls_options_from_flags(tls)
        };
        warn_tls_ignored_for_plaintext_urls(config, &options);
        let options = TransportTlsOptions {
            // Peers discovered through SRV records are verified against the domain name.
            server_name: (!initialized && options.ca_file.is_none())
                .then(|| config.discovery.srv.clone())
                .filter(|domain| !domain.is_empty()),
            ..with_versions_and_ciphers(config, options)?
        };
        let has_port = config.listen_peer_urls.iter().any(|url| url.is_tls());
        let server = has_port.then(|| TlsServer::new(&options)).transpose()?;
        let is_used = options.pair.is_some() || options.ca_file.is_some();
        if is_used {
            log_tls_settings(PortRole::Peer, config, tls, &options);
        }
        let certificates = CertificateExpiryTracker::open_all(&options);
        let client = TlsClient::new(options);
        if is_used {
            client.load_files()?;
        }
        Ok(Self {
            server: server.map(Arc::new),
            dialer: Dialer::new(client, config.peer_source_address())
                .with_election_timeout(kvorum_runtime::bootstrap::election_timeout(config)),
            certificates,
        })
    }
}

/// A dialer that needs no new certificate. Unusable files give one without any; the check reports them elsewhere.
pub(crate) fn dialer_for_check(config: &Config) -> Dialer {
    let options = TransportTlsOptions {
        skips_server_verification: config.peer_tls.auto && config.peer_tls.is_empty(),
        ..tls_options_from_flags(&config.peer_tls)
    };
    let options = with_versions_and_ciphers(config, options).unwrap_or_default();
    Dialer::new(TlsClient::new(options), config.peer_source_address())
}

/// A self-signed certificate cannot be verified. The flags that ask for that have been refused.
fn auto_tls_options(config: &Config) -> Result<TransportTlsOptions, TlsError> {
    if !config.peer_tls.client_cert_file.is_empty() {
        warn!(
            flag = "--peer-client-cert-file",
            "peer TLS flag ignored because of --peer-auto-tls, which verifies no certificates"
        );
    }
    Ok(TransportTlsOptions {
        pair: Some(ensure_self_signed_certificate(
            config,
            "peer",
            &config.listen_peer_urls,
        )?),
        skips_server_verification: true,
        ..TransportTlsOptions::default()
    })
}

fn warn_tls_ignored_for_plaintext_urls(config: &Config, options: &TransportTlsOptions) {
    let plain = config.listen_peer_urls.iter();
    for url in plain.filter(|url| url.scheme() == Scheme::Http) {
        if options.pair.is_some() {
            warn!(
                "peer-url" = %url,
                "scheme is HTTP while key and cert files are present; ignoring key and cert files"
            );
        }
        if options.requires_client_cert {
            warn!(
                "peer-url" = %url,
                "scheme is HTTP while --peer-client-cert-auth is enabled; ignoring client cert auth for this URL"
            );
        }
    }
}
