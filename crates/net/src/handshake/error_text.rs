//! Errors of `rustls` in the words of Go's TLS library, which people and scripts search for.

use std::{fmt, io};

use rustls::{AlertDescription, Error, InvalidMessage, PeerIncompatible};

use crate::Problem;

/// Describes an error of a TLS stream that was not caused by our verifier.
pub(super) fn describe(error: &io::Error) -> Problem {
    let Some(error) = error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<Error>())
    else {
        return Problem::new(error.to_string(), "");
    };
    let (cause, remedy) = match error {
        Error::AlertReceived(alert) => return describe_alert(*alert).within("remote error: tls"),
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => (
            "first record does not look like a TLS handshake".to_owned(),
            "use the same scheme, http or https, on both sides",
        ),
        Error::NoCertificatesPresented => (
            "client didn't provide a certificate".to_owned(),
            "give the client a certificate from a trusted CA",
        ),
        Error::PeerIncompatible(PeerIncompatible::NoCipherSuitesInCommon) => (
            "no cipher suite supported by both client and server".to_owned(),
            "enable an ECDHE suite with AES-GCM or ChaCha20 on both sides",
        ),
        // Clients before TLS 1.2 lack the signature algorithms extension, which `rustls` notices before their
        // version.
        Error::PeerIncompatible(
            PeerIncompatible::SignatureAlgorithmsExtensionRequired
            | PeerIncompatible::Tls12NotOffered
            | PeerIncompatible::Tls12NotOfferedOrEnabled
            | PeerIncompatible::SupportedVersionsExtensionRequired,
        ) => (
            "client offered only unsupported versions".to_owned(),
            VERSION_REMEDY,
        ),
        Error::PeerIncompatible(reason) => (
            format!("incompatible settings: {}", in_words(reason)),
            "check the TLS versions, curves and key types on both sides",
        ),
        Error::NoApplicationProtocol => (
            "client requested unsupported application protocols".to_owned(),
            "let the client offer h2 or http/1.1",
        ),
        Error::InvalidCertificate(_) => (
            "invalid signature in the handshake".to_owned(),
            "check that the other side's key belongs to its certificate",
        ),
        Error::PeerMisbehaved(reason) => (
            format!("protocol violation: {}", in_words(reason)),
            PROTOCOL_REMEDY,
        ),
        Error::InvalidMessage(reason) => (
            format!("invalid message: {}", in_words(reason)),
            PROTOCOL_REMEDY,
        ),
        other => (in_words(other), PROTOCOL_REMEDY),
    };
    Problem::new(cause, remedy).within("tls")
}

const VERSION_REMEDY: &str = "enable a common version, TLS 1.2 or 1.3, on both sides";
const PROTOCOL_REMEDY: &str = "check the other side's TLS library, and any proxy in between";

fn describe_alert(alert: AlertDescription) -> Problem {
    let (cause, remedy) = match alert {
        AlertDescription::BadCertificate => (
            "bad certificate",
            "check the names, key usages and CA of this side's certificate; the other side reports the exact cause",
        ),
        AlertDescription::UnknownCA => (
            "unknown certificate authority",
            "add the CA of this side's certificate to the other side's CA file",
        ),
        AlertDescription::CertificateExpired => (
            "expired certificate",
            "renew this side's certificate or its CA, or check the clocks",
        ),
        AlertDescription::CertificateRequired => (
            "certificate required",
            "configure a client certificate and its key",
        ),
        AlertDescription::ProtocolVersion => ("protocol version not supported", VERSION_REMEDY),
        AlertDescription::HandshakeFailure => (
            "handshake failure",
            "check the cipher suites, and whether a client certificate is required",
        ),
        other => return Problem::new(in_words(&other), "see the other side's log"),
    };
    Problem::new(cause, remedy)
}

/// Turns the name of a variant into words, for the hundreds of rare errors that `rustls` has no text for.
fn in_words(variant: &impl fmt::Debug) -> String {
    let mut words = String::new();
    for letter in format!("{variant:?}")
        .chars()
        .take_while(char::is_ascii_alphanumeric)
    {
        if letter.is_ascii_uppercase() && !words.is_empty() {
            words.push(' ');
        }
        words.push(letter.to_ascii_lowercase());
    }
    words
}
