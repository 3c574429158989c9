//! Handshake signatures made with X.509 version 1 certificates, which `webpki` cannot parse.
//!
//! OpenSSL before 3.2 issues such a certificate whenever no extension is given, so many client certificates are version 1.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{aws_lc_rs, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer};
use rustls::{CertificateError, DigitallySignedStruct, Error};
use webpki::RawPublicKeyEntity;
use x509_parser::prelude::{FromDer as _, X509Certificate, X509Version};

pub(crate) fn is_v1(certificate: &X509Certificate<'_>) -> bool {
    certificate.version() == X509Version::V1 && certificate.extensions().is_empty()
}

/// Whether `webpki` rejected a certificate because it is not version 3.
pub(crate) fn is_version_error(error: &Error) -> bool {
    let Error::InvalidCertificate(CertificateError::Other(other)) = error else {
        return false;
    };
    matches!(
        other.0.downcast_ref(),
        Some(webpki::Error::UnsupportedCertVersion)
    )
}

/// Returns the certificate's public key if version 1 is the cause of `error`, and `error` otherwise.
pub(crate) fn public_key_if_version_error<'a>(
    error: Error,
    certificate: &'a CertificateDer<'_>,
) -> Result<SubjectPublicKeyInfoDer<'a>, Error> {
    match X509Certificate::from_der(certificate) {
        Ok((_, parsed)) if is_version_error(&error) && is_v1(&parsed) => {
            Ok(parsed.tbs_certificate.subject_pki.raw.into())
        }
        _ => Err(error),
    }
}

/// Verifies a TLS 1.2 signature again if `error` is about the certificate's version.
pub(crate) fn reverify_tls12_signature(
    error: Error,
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let key = public_key_if_version_error(error, certificate)?;
    let key = RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;
    let schemes = aws_lc_rs::default_provider()
        .signature_verification_algorithms
        .mapping;
    // A TLS 1.2 signature scheme does not specify the curve, so it maps to several algorithms.
    schemes
        .iter()
        .filter(|(scheme, _)| *scheme == signed.scheme)
        .flat_map(|(_, algorithms)| *algorithms)
        .any(|algorithm| {
            key.verify_signature(*algorithm, message, signed.signature())
                .is_ok()
        })
        .then(HandshakeSignatureValid::assertion)
        .ok_or(CertificateError::BadSignature.into())
}

/// Verifies a TLS 1.3 signature again if `error` is about the certificate's version.
pub(crate) fn reverify_tls13_signature(
    error: Error,
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let key = public_key_if_version_error(error, certificate)?;
    let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms;
    verify_tls13_signature_with_raw_key(message, &key, signed, &algorithms)
}
