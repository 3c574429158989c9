//! TLS settings from the flags.
//!
//! Source: etcd v3.7.1 `server/embed/etcd.go`, `server/embed/config.go`.

mod clients;
pub(crate) mod expiry;
mod peers;

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use kvorum_config::{Config, Tls, Url, cipher_suites, weak_cipher_suites};
use kvorum_transport::{Allowed, PairFiles, Side, TlsError, TlsOptions, TlsVersions};
use tracing::{info, warn};

pub(crate) use clients::ClientSecurity;
pub(crate) use peers::PeerSecurity;

fn given(tls: &Tls) -> TlsOptions {
    let path = |path: &OsString| (!path.is_empty()).then(|| PathBuf::from(path));
    let pair = |cert, key| {
        Some(PairFiles {
            cert: path(cert)?,
            key: path(key)?,
        })
    };
    // Validation allows only one of the two lists.
    let allowed = match (&*tls.allowed_cns, &*tls.allowed_hostnames) {
        ([], []) => Allowed::All,
        ([], hosts) => Allowed::Hosts(hosts.to_vec()),
        (names, _) => Allowed::CommonNames(names.to_vec()),
    };
    TlsOptions {
        pair: pair(&tls.cert_file, &tls.key_file),
        client_pair: pair(&tls.client_cert_file, &tls.client_key_file),
        ca_file: path(&tls.trusted_ca_file),
        demands_certificate: tls.client_cert_auth,
        allowed,
        crl_file: path(&tls.crl_file),
        checks_address: !tls.skip_client_san_verification,
        ..TlsOptions::default()
    }
}

/// Adds the TLS versions and cipher suites, which are the same for all ports.
///
/// # Errors
/// A cipher suite is unknown.
fn with_protocols(config: &Config, options: TlsOptions) -> anyhow::Result<TlsOptions> {
    Ok(TlsOptions {
        versions: match (&*config.tls_min_version, &*config.tls_max_version) {
            ("TLS1.3", _) => TlsVersions::Tls13,
            (_, "TLS1.2") => TlsVersions::Tls12,
            _ => TlsVersions::All,
        },
        cipher_suites: cipher_suites(&config.cipher_suites).map_err(anyhow::Error::msg)?,
        ..options
    })
}

/// Creates a self-signed certificate for the hosts of these URLs in `fixtures/NAME`, unless there is one.
fn self_signed(config: &Config, name: &str, urls: &[Url]) -> Result<PairFiles, TlsError> {
    let hosts: Vec<&str> = urls.iter().map(Url::host).collect();
    let folder = Path::new(&config.data_dir).join("fixtures").join(name);
    PairFiles::own(&folder, &hosts, config.self_signed_cert_validity)
}

/// Uses etcd's message and fields.
fn log_start(side: Side, config: &Config, tls: &Tls, options: &TlsOptions) {
    let cert = options.pair.as_ref().map(|pair| pair.cert.display());
    let key = options.pair.as_ref().map(|pair| pair.key.display());
    info!(
        cert = cert.map(tracing::field::display),
        key = key.map(tracing::field::display),
        "client-cert" = %tls.client_cert_file.display(),
        "client-key" = %tls.client_key_file.display(),
        "trusted-ca" = %tls.trusted_ca_file.display(),
        "client-cert-auth" = options.demands_certificate,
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
