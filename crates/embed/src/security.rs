//! TLS settings from the flags.
//!
//! Source: etcd v3.7.1 `server/embed/etcd.go`, `server/embed/config.go`.

mod check;
mod clients;
pub(crate) mod expiry;
mod peers;

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use kvorum_config::{Config, ServerTlsFlags, Url, supported_cipher_suite_ids, weak_cipher_suites};
use kvorum_transport::{
    AllowedCertNames, CertKeyFiles, PortRole, TlsError, TlsVersions, TransportTlsOptions,
    ensure_self_signed,
};
use tracing::{info, warn};

pub use check::certificate_problems;
pub use clients::ClientPortTlsConfigs;
pub use peers::PeerTlsAndDialer;
pub(crate) use peers::dialer_for_check;

fn tls_options_from_flags(tls: &ServerTlsFlags) -> TransportTlsOptions {
    let path = |path: &OsString| (!path.is_empty()).then(|| PathBuf::from(path));
    let pair = |cert, key| {
        Some(CertKeyFiles {
            cert: path(cert)?,
            key: path(key)?,
        })
    };
    // Validation ensures that allowed common names and allowed host names are not both set.
    let allowed = match (&*tls.allowed_cns, &*tls.allowed_hostnames) {
        ([], []) => AllowedCertNames::All,
        ([], hosts) => AllowedCertNames::Hosts(hosts.to_vec()),
        (names, _) => AllowedCertNames::CommonNames(names.to_vec()),
    };
    TransportTlsOptions {
        pair: pair(&tls.cert_file, &tls.key_file),
        client_pair: pair(&tls.client_cert_file, &tls.client_key_file),
        ca_file: path(&tls.trusted_ca_file),
        requires_client_cert: tls.client_cert_auth,
        allowed,
        crl_file: path(&tls.crl_file),
        checks_address: !tls.skip_client_san_verification,
        ..TransportTlsOptions::default()
    }
}

/// Adds the TLS versions and cipher suites, which are the same for all ports.
///
/// # Errors
/// A cipher suite is unknown.
fn with_versions_and_ciphers(
    config: &Config,
    options: TransportTlsOptions,
) -> anyhow::Result<TransportTlsOptions> {
    Ok(TransportTlsOptions {
        versions: match (&*config.tls_min_version, &*config.tls_max_version) {
            ("TLS1.3", _) => TlsVersions::Tls13,
            (_, "TLS1.2") => TlsVersions::Tls12,
            _ => TlsVersions::All,
        },
        cipher_suites: supported_cipher_suite_ids(&config.cipher_suites)
            .map_err(anyhow::Error::msg)?,
        ..options
    })
}

/// Creates a self-signed certificate for the hosts of these URLs in `fixtures/NAME`, unless there is one.
fn ensure_self_signed_certificate(
    config: &Config,
    name: &str,
    urls: &[Url],
) -> Result<CertKeyFiles, TlsError> {
    let hosts: Vec<&str> = urls.iter().map(Url::host).collect();
    let folder = Path::new(&config.data_dir).join("fixtures").join(name);
    ensure_self_signed(&folder, &hosts, config.self_signed_cert_validity)
}

/// Logs the TLS settings with etcd's message and fields.
fn log_tls_settings(
    side: PortRole,
    config: &Config,
    tls: &ServerTlsFlags,
    options: &TransportTlsOptions,
) {
    let cert = options.pair.as_ref().map(|pair| pair.cert.display());
    let key = options.pair.as_ref().map(|pair| pair.key.display());
    info!(
        cert = cert.map(tracing::field::display),
        key = key.map(tracing::field::display),
        "client-cert" = %tls.client_cert_file.display(),
        "client-key" = %tls.client_key_file.display(),
        "trusted-ca" = %tls.trusted_ca_file.display(),
        "client-cert-auth" = options.requires_client_cert,
        "crl-file" = %tls.crl_file.display(),
        "cipher-suites" = ?config.cipher_suites,
        "starting with {} TLS",
        side.name()
    );
    let weak = weak_cipher_suites(&config.cipher_suites);
    if !weak.is_empty() {
        warn!("cipher-suites" = ?weak, "ignoring weak cipher suites for {} TLS", side.name());
    }
}
