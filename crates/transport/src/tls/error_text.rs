//! Errors of failed handshakes, worded as in Go's TLS library because people and scripts search for these texts.

use std::io;

use rustls::{CertificateError, Error, InvalidMessage, PeerIncompatible};

pub(super) fn handshake_error_text(error: &io::Error) -> String {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
    let text = match inner {
        Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)) => {
            "tls: first record does not look like a TLS handshake"
        }
        Some(Error::NoCertificatesPresented) => "tls: client didn't provide a certificate",
        Some(Error::PeerIncompatible(reason)) => match reason {
            PeerIncompatible::NoCipherSuitesInCommon => {
                "tls: no cipher suite supported by both client and server"
            }
            // Clients before TLS 1.2 lack the signature algorithms extension, which `rustls` notices before
            // their version.
            PeerIncompatible::SignatureAlgorithmsExtensionRequired
            | PeerIncompatible::Tls12NotOffered
            | PeerIncompatible::Tls12NotOfferedOrEnabled
            | PeerIncompatible::SupportedVersionsExtensionRequired => {
                "tls: client offered only unsupported versions"
            }
            _ => return error.to_string(),
        },
        Some(Error::NoApplicationProtocol) => {
            "tls: client requested unsupported application protocols"
        }
        // `General` errors come from our own certificate verifiers.
        Some(Error::General(text)) => text,
        Some(Error::InvalidCertificate(error)) => return certificate_error_text(error),
        _ if error.kind() == io::ErrorKind::TimedOut => "i/o timeout",
        _ => return error.to_string(),
    };
    text.to_owned()
}

fn certificate_error_text(error: &CertificateError) -> String {
    let reason = match error {
        CertificateError::UnknownIssuer => "certificate signed by unknown authority".to_owned(),
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "certificate specifies an incompatible key usage".to_owned()
        }
        CertificateError::Expired
        | CertificateError::ExpiredContext { .. }
        | CertificateError::NotValidYet
        | CertificateError::NotValidYetContext { .. } => {
            format!("certificate has expired or is not yet valid: {error}")
        }
        error => error.to_string(),
    };
    format!("tls: failed to verify certificate: x509: {reason}")
}
