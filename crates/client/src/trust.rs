//! Loads trusted certificates, from a CA file or the system, and builds verifiers from them.
//!
//! The server also uses this module for peer connections.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, DigitallySignedStruct, InconsistentKeys, RootCertStore, SignatureScheme,
};

use crate::chain::{Authorities, Purpose, is_ca_leaf_error};
use crate::error::Error;
use crate::verifier_override::{self, PresentedChain, VerificationResult};
use crate::x509_v1;

/// System CA bundles, in Go's search order.
///
/// Source: Go 1.25 `crypto/x509/root_linux.go`.
const SYSTEM_BUNDLES: [&str; 6] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
/// The environment variable that overrides the system CA bundle.
const BUNDLE_VARIABLE: &str = "SSL_CERT_FILE";

pub(crate) fn tls_file_error(file: &Path, error: &dyn std::fmt::Display) -> Error {
    Error::Tls(format!("cannot load TLS file {}: {error}", file.display()))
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
    let bad = |error: &dyn std::fmt::Display| tls_file_error(file, error);
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_file_iter(file)
        .map_err(|error| bad(&error))?
        .collect();
    let certificates = certificates.map_err(|error| bad(&error))?;
    if certificates.is_empty() {
        return Err(bad(&"no certificate in PEM file"));
    }
    Ok(certificates)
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
    if let Err(error) = pair.keys_match()
        && pair.key.public_key()
            != Some(x509_v1::public_key_if_version_error(
                error,
                pair.end_entity_cert()?,
            )?)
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
    if let Some(file) = file {
        return load_certificates(file);
    }
    let from_env = std::env::var_os(BUNDLE_VARIABLE).map(PathBuf::from);
    let bundles = SYSTEM_BUNDLES.iter().map(PathBuf::from);
    let mut all = from_env.into_iter().chain(bundles);
    Ok(all
        .find_map(|file| load_certificates(&file).ok())
        .unwrap_or_default())
}

/// Builds a server verifier that trusts `ca_file`, or else the system's roots. It also accepts a leaf that is
/// itself in the file; see [`is_pinned_ca_leaf`].
///
/// # Errors
/// [`Error::Tls`]: the file cannot be used.
pub fn server_verifier(
    ca_file: Option<&Path>,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn ServerCertVerifier>, Error> {
    let trusted = load_trusted_roots(ca_file)?;
    let mut roots = RootCertStore::empty();
    // Old bundles may contain unparsable certificates, which are skipped.
    let (usable, _) = roots.add_parsable_certificates(trusted.clone());
    if usable == 0 {
        return match ca_file {
            Some(_) => Err(Error::Tls(
                "no usable certificate in the CA file".to_owned(),
            )),
            // The system has no root certificates, so reject every server.
            None => Ok(verifier_override::wrap_server(
                accept_any_server_verifier(provider),
                |_, _, _| Err(CertificateError::UnknownIssuer.into()),
            )),
        };
    }
    let algorithms = provider.signature_verification_algorithms;
    let by_issuer = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider)
        .build()
        .map_err(|error| Error::Tls(error.to_string()))?;
    let pinned = ca_file.map(|_| trusted.clone()).unwrap_or_default();
    let authorities = Authorities::new(trusted, algorithms);
    let judge =
        move |chain: &PresentedChain<'_>, name: &ServerName<'_>, result: VerificationResult| {
            if !is_pinned_ca_leaf(&pinned, chain.leaf, &result) {
                authorities.verify_like_go(chain, Purpose::Server, result)?;
            }
            verify_server_name(&ParsedCertificate::try_from(chain.leaf)?, name)
        };
    Ok(verifier_override::wrap_server_chain(by_issuer, judge))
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
    Arc::new(AcceptAnyServerCert(provider))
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

/// Accepts any certificate, but still verifies that the server holds its private key.
#[derive(Debug)]
struct AcceptAnyServerCert(Arc<CryptoProvider>);

impl ServerCertVerifier for AcceptAnyServerCert {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        verify_tls12_signature(message, cert, dss, algorithms)
            .or_else(|error| x509_v1::reverify_tls12_signature(error, message, cert, dss))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        verify_tls13_signature(message, cert, dss, algorithms)
            .or_else(|error| x509_v1::reverify_tls13_signature(error, message, cert, dss))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
