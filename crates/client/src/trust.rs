//! Loads trusted certificates, from a CA file or the system, and builds verifiers from them.

use std::path::Path;
use std::sync::Arc;

use kvorum_net::files::{Roots, read_certificates};
use kvorum_net::handshake::{AllowedCertNames, Trust, to_rustls_error};
use kvorum_net::x509::Certificate;
use rustls::InconsistentKeys;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use crate::chain::is_ca_leaf_error;
use crate::error::Error;
use crate::verifier_override::VerificationResult;

pub(crate) fn tls_error(error: impl ToString) -> Error {
    Error::Tls(error.to_string())
}

/// Former name of [`load_certificates`].
#[deprecated(note = "renamed to `load_certificates`")]
pub fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    load_certificates(file)
}

/// Reads all certificates from a PEM file.
///
/// # Errors
/// [`Error::Tls`] if the file is unreadable or contains no certificate.
pub fn load_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    read_certificates(file).map_err(tls_error)
}

/// Pairs a chain with its private key. Unlike [`CertifiedKey::from_der`], it accepts X.509 version 1.
///
/// # Errors
/// The key cannot be used, or belongs to another certificate.
pub fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, rustls::Error> {
    let pair = CertifiedKey::new(chain, provider.key_provider.load_private_key(key)?);
    let leaf = Certificate::parse(pair.end_entity_cert()?).map_err(to_rustls_error)?;
    if pair
        .key
        .public_key()
        .is_some_and(|key| *key != *leaf.public_key_der())
    {
        return Err(InconsistentKeys::KeyMismatch.into());
    }
    Ok(pair)
}

/// Loads the certificates in `file`, or else the system's roots, which may be empty.
///
/// # Errors
/// See [`load_certificates`].
pub fn load_trusted_roots(file: Option<&Path>) -> Result<Vec<CertificateDer<'static>>, Error> {
    let roots = Roots::load(file).map_err(tls_error)?;
    Ok(roots
        .certificates
        .iter()
        .map(|it| it.der().to_vec().into())
        .collect())
}

/// Builds a server verifier that trusts `ca_file`, or else the system's roots. It decides as Go does, and so
/// also accepts a leaf that is itself in the file.
///
/// # Errors
/// [`Error::Tls`]: the file cannot be used.
pub fn server_verifier(
    ca_file: Option<&Path>,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn ServerCertVerifier>, Error> {
    let trust = Trust::open(ca_file, AllowedCertNames::All).map_err(tls_error)?;
    Ok(trust.shared_verifier(&provider))
}

/// Whether the certificate is in `pinned` and was rejected only for being a CA. Putting a leaf in the CA file
/// means trusting it, even if it has `CA:TRUE`.
#[must_use]
pub fn is_pinned_ca_leaf(
    pinned: &[CertificateDer<'_>],
    certificate: &CertificateDer<'_>,
    result: &VerificationResult,
) -> bool {
    is_ca_leaf_error(result) && pinned.contains(certificate)
}

/// Returns a verifier that accepts any certificate. The connection is encrypted but not authenticated.
#[must_use]
pub fn accept_any_server_verifier(provider: Arc<CryptoProvider>) -> Arc<dyn ServerCertVerifier> {
    Trust::everyone().shared_verifier(&provider)
}

/// Former name of [`accept_any_server_verifier`].
#[deprecated(note = "renamed to `accept_any_server_verifier`")]
pub fn any_server(provider: Arc<CryptoProvider>) -> Arc<dyn ServerCertVerifier> {
    accept_any_server_verifier(provider)
}

/// Former name of [`load_trusted_roots`].
#[deprecated(note = "renamed to `load_trusted_roots`")]
pub fn trusted(file: Option<&Path>) -> Result<Vec<CertificateDer<'static>>, Error> {
    load_trusted_roots(file)
}

/// Former name of [`is_pinned_ca_leaf`].
#[deprecated(note = "renamed to `is_pinned_ca_leaf`")]
pub fn is_named(
    pinned: &[CertificateDer<'_>],
    certificate: &CertificateDer<'_>,
    result: &VerificationResult,
) -> bool {
    is_pinned_ca_leaf(pinned, certificate, result)
}
