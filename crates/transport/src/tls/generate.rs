//! Self-signed certificates for automatic TLS. They provide encryption but no authentication.
//!
//! Source: etcd v3.7.1 `client/pkg/transport/listener.go`, `SelfCert`.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::{Duration, SystemTime};

use kvorum_net::files::FileError;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P521_SHA512,
};
use tracing::{info, warn};

use super::{CertKeyFiles, TlsError};

const YEAR: Duration = Duration::from_secs(365 * 24 * 60 * 60);

const VALIDITY_YEARS_MAX: u32 = 1000;

/// Generates a self-signed certificate for `hosts`, unless `directory` already has a usable one.
///
/// # Errors
/// `years` is not between 1 and 1000, or the directory is not writable.
pub fn ensure_self_signed(
    directory: &Path,
    hosts: &[&str],
    years: u64,
) -> Result<CertKeyFiles, TlsError> {
    let validity = u32::try_from(years)
        .ok()
        .filter(|years| *years <= VALIDITY_YEARS_MAX);
    let validity = match validity {
        Some(0) => return Err(TlsError::ZeroValidity),
        Some(years) => YEAR * years,
        None => return Err(TlsError::ValidityTooLong),
    };
    let files = CertKeyFiles {
        cert: directory.join("cert.pem"),
        key: directory.join("key.pem"),
    };
    if files.cert.exists() && files.key.exists() {
        match files.load() {
            // A crash or a full disk can leave an empty file, or halves of two pairs.
            Err(error @ FileError::Invalid(_)) => {
                warn!(
                    error = error.problem().cause,
                    "replacing the damaged self-signed certificate"
                );
            }
            Ok(_) | Err(FileError::Unreadable(_)) => return Ok(files),
        }
    }
    let write_error = |error: io::Error| FileError::unreadable(directory, &error);
    let mut builder = DirBuilder::new();
    builder.recursive(true).mode(0o700);
    builder.create(directory).map_err(write_error)?;
    let (cert, key) = generate_self_signed_pem(hosts, validity)?;
    write_atomically(&files.cert, &cert, 0o644).map_err(write_error)?;
    info!(path = %files.cert.display(), "created cert file");
    write_atomically(&files.key, &key, 0o600).map_err(write_error)?;
    info!(path = %files.key.display(), "created key file");
    Ok(files)
}

/// Generates a self-signed certificate for `hosts` and returns it with its private key, both in PEM.
fn generate_self_signed_pem(
    hosts: &[&str],
    validity: Duration,
) -> Result<(String, String), rcgen::Error> {
    let hosts = hosts.iter().filter(|host| !host.is_empty());
    let hosts: Vec<String> = hosts.map(|&host| host.to_owned()).collect();
    let mut params = CertificateParams::new(hosts)?;
    let now = SystemTime::now();
    params.not_before = now.into();
    params.not_after = (now + validity).into();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![
        KeyUsagePurpose::KeyEncipherment,
        KeyUsagePurpose::DigitalSignature,
        KeyUsagePurpose::CrlSign,
    ];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::OrganizationName, "etcd");
    warn!(
        "certificate-validity-bound-not-after" = %params.not_after,
        "automatically generate certificates"
    );
    let key = KeyPair::generate_for(&PKCS_ECDSA_P521_SHA512)?;
    let certificate = params.self_signed(&key)?;
    Ok((certificate.pem(), key.serialize_pem()))
}

fn write_atomically(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let mut file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(mode)
        .open(&temporary)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(&temporary, path)
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject as _;

    #[test]
    fn url_without_a_host_adds_no_name_to_the_certificate() {
        let (pem, _) =
            super::generate_self_signed_pem(&["", "a"], super::Duration::from_secs(1)).unwrap();
        let der = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        // A sequence with just that DNS name.
        assert!(der.windows(5).any(|it| it == b"\x30\x03\x82\x01a"));
    }
}
