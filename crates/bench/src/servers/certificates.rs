//! Throwaway ECDSA P-256 certificates for servers that require TLS with client certificates.

use std::fs;
use std::path::Path;

use anyhow::Result;
use kvorum_client::{Tls, TlsOptions};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

/// Writes a CA and one certificate for both client and servers into `folder`. Returns the servers' flags and
/// the client's settings.
pub(super) fn create_certificates(folder: &Path) -> Result<(Vec<String>, Tls)> {
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.distinguished_name.push(DnType::CommonName, "bench CA");
    let ca =
        CertifiedIssuer::self_signed(ca, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)?;
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let leaf = CertificateParams::new(["127.0.0.1".to_owned()])?.signed_by(&key, &ca)?;
    let mut flags = vec![
        "--client-cert-auth".to_owned(),
        "--peer-client-cert-auth".to_owned(),
    ];
    let mut write = |flag: &str, pem: String| {
        let path = folder.join(flag);
        flags.push(format!("--{flag}={}", path.display()));
        flags.push(format!("--peer-{flag}={}", path.display()));
        fs::write(&path, pem).map(|()| Some(path))
    };
    let tls = Tls::new(&TlsOptions {
        ca_file: write("trusted-ca-file", ca.pem())?,
        cert_file: write("cert-file", leaf.pem())?,
        key_file: write("key-file", key.serialize_pem())?,
        server_name: None,
        // Skipping certificate verification saves load generator CPU without changing the server's work.
        skip_verify: true,
    })?;
    Ok((flags, tls))
}
