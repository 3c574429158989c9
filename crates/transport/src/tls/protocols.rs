//! Enabled TLS versions and cipher suites.

use std::sync::Arc;

use kvorum_net::handshake::Protocols;
use rustls::SupportedProtocolVersion;
use rustls::crypto::aws_lc_rs;
use rustls::version::{TLS12, TLS13};

use super::TransportTlsOptions;

/// The enabled TLS versions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsVersions {
    /// TLS 1.2 and 1.3.
    #[default]
    All,
    /// TLS 1.2 only.
    Tls12,
    /// TLS 1.3 only.
    Tls13,
}

impl TlsVersions {
    fn to_rustls(self) -> &'static [&'static SupportedProtocolVersion] {
        static ALL: [&SupportedProtocolVersion; 2] = [&TLS13, &TLS12];
        match self {
            Self::All => &ALL,
            Self::Tls13 => &ALL[..1],
            Self::Tls12 => &ALL[1..],
        }
    }
}

/// As in Go, TLS 1.3 suites are not configurable.
pub(super) fn enabled_protocols(options: &TransportTlsOptions) -> Protocols {
    let mut provider = aws_lc_rs::default_provider();
    if !options.cipher_suites.is_empty() {
        provider.cipher_suites.retain(|suite| {
            suite.tls13().is_some() || options.cipher_suites.contains(&suite.suite().into())
        });
    }
    Protocols {
        provider: Arc::new(provider),
        versions: options.versions.to_rustls(),
    }
}
