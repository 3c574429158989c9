//! Certificate verifiers that pass the result of an inner verifier to a callback, which can override it. The
//! callback has no say in handshake signatures.

use std::fmt;
use std::sync::Arc;

use kvorum_net::handshake::{Protocols, verify_tls12_signature, verify_tls13_signature};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

/// The result of verifying a certificate.
pub type VerificationResult = Result<(), Error>;

/// The certificates that a client or server has presented.
#[derive(Clone, Copy, Debug)]
pub struct PresentedChain<'a> {
    /// The certificate of the client or server itself.
    pub leaf: &'a CertificateDer<'a>,
    /// The presented certificates other than the leaf, in any order.
    pub intermediates: &'a [CertificateDer<'a>],
    /// The time at which the certificates must be valid.
    pub now: UnixTime,
}

/// Wraps a server certificate verifier. `judge` receives the certificate, the expected name and the result of
/// `verifier`, and returns the final result.
pub fn wrap_server(
    verifier: Arc<dyn ServerCertVerifier>,
    judge: impl Fn(&CertificateDer<'_>, &ServerName<'_>, VerificationResult) -> VerificationResult
    + Send
    + Sync
    + 'static,
) -> Arc<dyn ServerCertVerifier> {
    wrap_server_chain(verifier, move |chain, name, result| {
        judge(chain.leaf, name, result)
    })
}

/// Wraps a client certificate verifier. `judge` receives the certificate and the result of `verifier`, and
/// returns the final result.
pub fn wrap_client(
    verifier: Arc<dyn ClientCertVerifier>,
    judge: impl Fn(&CertificateDer<'_>, VerificationResult) -> VerificationResult
    + Send
    + Sync
    + 'static,
) -> Arc<dyn ClientCertVerifier> {
    wrap_client_chain(verifier, move |chain, result| judge(chain.leaf, result))
}

/// Like [`wrap_server`], with the whole chain for `judge`.
pub fn wrap_server_chain(
    verifier: Arc<dyn ServerCertVerifier>,
    judge: impl Fn(&PresentedChain<'_>, &ServerName<'_>, VerificationResult) -> VerificationResult
    + Send
    + Sync
    + 'static,
) -> Arc<dyn ServerCertVerifier> {
    Arc::new(OverridingVerifier { verifier, judge })
}

/// Like [`wrap_client`], with the whole chain for `judge`.
pub fn wrap_client_chain(
    verifier: Arc<dyn ClientCertVerifier>,
    judge: impl Fn(&PresentedChain<'_>, VerificationResult) -> VerificationResult
    + Send
    + Sync
    + 'static,
) -> Arc<dyn ClientCertVerifier> {
    Arc::new(OverridingVerifier { verifier, judge })
}

pub(crate) fn is_webpki_error(error: &Error, expected: &webpki::Error) -> bool {
    matches!(error, Error::InvalidCertificate(CertificateError::Other(other)) if other.0.downcast_ref() == Some(expected))
}

/// Returns the algorithms for a second check if `webpki` failed only because it cannot parse X.509 version 1.
fn algorithms_for_v1(error: Error) -> Result<WebPkiSupportedAlgorithms, Error> {
    if !is_webpki_error(&error, &webpki::Error::UnsupportedCertVersion) {
        return Err(error);
    }
    Ok(Protocols::default()
        .provider
        .signature_verification_algorithms)
}

struct OverridingVerifier<V: ?Sized, J> {
    verifier: Arc<V>,
    judge: J,
}

impl<V: fmt::Debug + ?Sized, J> fmt::Debug for OverridingVerifier<V, J> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = formatter.debug_struct("OverridingVerifier");
        debug.field("verifier", &self.verifier);
        debug.finish_non_exhaustive()
    }
}

impl<J> ServerCertVerifier for OverridingVerifier<dyn ServerCertVerifier, J>
where
    J: Fn(&PresentedChain<'_>, &ServerName<'_>, VerificationResult) -> VerificationResult
        + Send
        + Sync,
{
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let result = self.verifier.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        );
        let chain = PresentedChain {
            leaf: end_entity,
            intermediates,
            now,
        };
        (self.judge)(&chain, server_name, result.map(drop))?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}

impl<J> ClientCertVerifier for OverridingVerifier<dyn ClientCertVerifier, J>
where
    J: Fn(&PresentedChain<'_>, VerificationResult) -> VerificationResult + Send + Sync,
{
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.verifier.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let result = self
            .verifier
            .verify_client_cert(end_entity, intermediates, now);
        let chain = PresentedChain {
            leaf: end_entity,
            intermediates,
            now,
        };
        (self.judge)(&chain, result.map(drop))?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier
            .verify_tls12_signature(message, cert, dss)
            .or_else(|error| verify_tls12_signature(message, cert, dss, &algorithms_for_v1(error)?))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier
            .verify_tls13_signature(message, cert, dss)
            .or_else(|error| verify_tls13_signature(message, cert, dss, &algorithms_for_v1(error)?))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}
