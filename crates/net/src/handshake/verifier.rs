//! Decides whether to trust the other side of a handshake.

use std::path::Path;
use std::sync::{Arc, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
};
use tracing::warn;

use super::server_name::unmask;
use super::signature::{verify_tls12_signature, verify_tls13_signature};
use crate::Problem;
use crate::files::{FileError, Reloadable, Roots};
use crate::x509::{Certificate, Chain, Purpose, Refusal, RefusalKind};

/// Maximum size of the CA names that a server sends to help clients choose a certificate. A larger list is
/// left out, because TLS allows 64 KiB for the whole message.
const CA_NAMES_BYTES_MAX: usize = 60_000;

/// `rustls` answers this error with the alert "bad certificate".
const BAD_CERTIFICATE: CertificateError = CertificateError::BadEncoding;

/// The names that a certificate must have, in addition to being valid.
///
/// Source: etcd v3.7.1 `client/pkg/transport/listener.go`, `baseConfig`.
#[derive(Clone, Debug, Default)]
pub enum AllowedCertNames {
    /// A certificate with any name is allowed.
    #[default]
    All,
    /// The certificate's common name must be in this list.
    CommonNames(Vec<String>),
    /// The certificate must be valid for one of these DNS names or IP addresses.
    Hosts(Vec<String>),
}

impl AllowedCertNames {
    /// Checks a certificate against the list.
    ///
    /// # Errors
    /// The certificate has no allowed name.
    pub fn check(&self, certificate: &Certificate) -> Result<(), Problem> {
        let name = certificate.common_name();
        let (is_allowed, kind, names) = match self {
            Self::All => return Ok(()),
            Self::CommonNames(names) => (
                !name.is_empty() && names.iter().any(|it| it == name),
                "common names",
                names,
            ),
            Self::Hosts(hosts) => (
                hosts.iter().any(|it| certificate.check_host(it).is_ok()),
                "host names",
                hosts,
            ),
        };
        if is_allowed {
            return Ok(());
        }
        Err(Problem::new(
            "client certificate authentication failed",
            format!(
                "certificate {certificate} has none of the allowed {kind} ({}): allow its name, or issue it again",
                names.join(", ")
            ),
        ))
    }
}

/// The certificates to accept. The CA file is reloaded when it changes.
#[derive(Clone, Debug)]
pub struct Trust {
    /// `None` accepts every certificate.
    roots: Option<Arc<Reloadable<Roots>>>,
    allowed: Arc<AllowedCertNames>,
}

impl Trust {
    /// Trusts the certificates in `ca_file`, or else those of the system.
    ///
    /// # Errors
    /// The file cannot be used.
    pub fn open(ca_file: Option<&Path>, allowed: AllowedCertNames) -> Result<Self, FileError> {
        let file = ca_file.map(Path::to_owned);
        let roots = Reloadable::new(file.iter().cloned().collect(), move || {
            let roots = Roots::load(file.as_deref())?;
            for error in &roots.skipped {
                warn!(%error, "ignoring a certificate in the CA file");
            }
            Ok(roots)
        })?;
        Ok(Self {
            roots: Some(Arc::new(roots)),
            allowed: Arc::new(allowed),
        })
    }

    /// Accepts every certificate whose key the other side holds. Connections are encrypted but not
    /// authenticated.
    #[must_use]
    pub fn everyone() -> Self {
        Self {
            roots: None,
            allowed: Arc::default(),
        }
    }

    /// Whether no certificate can pass, because the system has no CAs.
    pub fn is_empty(&self) -> bool {
        self.roots
            .as_ref()
            .is_some_and(|it| it.get_or_reload().certificates.is_empty())
    }

    /// Returns a verifier for configurations that other code connects with. It knows only the current CAs.
    pub fn shared_verifier(&self, provider: &CryptoProvider) -> Arc<dyn ServerCertVerifier> {
        Arc::new(self.verifier(provider))
    }

    /// Returns a verifier for one connection to `host`.
    pub(super) fn server_verifier(&self, provider: &CryptoProvider, host: &str) -> Arc<Verifier> {
        Arc::new(Verifier {
            host: Some(host.to_owned()),
            ..self.verifier(provider)
        })
    }

    /// Returns a verifier for one connection from a client.
    pub(super) fn client_verifier(
        &self,
        provider: &CryptoProvider,
        has_masked_name: bool,
    ) -> Arc<Verifier> {
        let verifier = self.verifier(provider);
        let from_file = verifier.roots.iter().filter(|roots| roots.file.is_some());
        let subjects = from_file
            .flat_map(|roots| &roots.certificates)
            .map(Certificate::subject_der);
        let fits = subjects.clone().map(|it| it.len() + 2).sum::<usize>() <= CA_NAMES_BYTES_MAX;
        let ca_names = subjects
            .filter(|_| fits)
            .map(|it| it.to_vec().into())
            .collect();
        Arc::new(Verifier {
            ca_names,
            has_masked_name,
            ..verifier
        })
    }

    fn verifier(&self, provider: &CryptoProvider) -> Verifier {
        Verifier {
            roots: self.roots.as_ref().map(|it| it.get_or_reload()),
            allowed: Arc::clone(&self.allowed),
            algorithms: provider.signature_verification_algorithms,
            host: None,
            ca_names: Vec::new(),
            has_masked_name: false,
            outcome: OnceLock::new(),
        }
    }
}

#[derive(Debug)]
pub(super) struct Verifier {
    roots: Option<Arc<Roots>>,
    allowed: Arc<AllowedCertNames>,
    algorithms: WebPkiSupportedAlgorithms,
    /// The name that the server's certificate must have. A shared verifier gets it from `rustls`.
    host: Option<String>,
    ca_names: Vec<DistinguishedName>,
    has_masked_name: bool,
    /// The verdict on the chain of this connection. It says nothing about the handshake signature.
    outcome: OnceLock<Result<Chain, Refusal>>,
}

impl Verifier {
    pub(super) fn accepted_chain(&self) -> Option<Chain> {
        self.outcome.get()?.clone().ok()
    }

    pub(super) fn refusal(&self) -> Option<Problem> {
        Some(self.outcome.get()?.as_ref().err()?.problem.clone())
    }

    /// Verifies the chain of a client, or with `host` that of a server.
    fn verify(
        &self,
        leaf: &[u8],
        intermediates: &[CertificateDer<'_>],
        host: Option<&str>,
        now: UnixTime,
    ) -> Result<Chain, Refusal> {
        let explain = |refusal| self.explain(refusal);
        let chain = Chain::parse(leaf, intermediates).map_err(explain)?;
        if let Some(roots) = &self.roots {
            host.map_or(Ok(()), |host| chain.leaf().check_host(host))
                .map_err(explain)?;
            let purpose = host.map_or(Purpose::Client, |_| Purpose::Server);
            chain
                .verify(&roots.certificates, purpose, now)
                .map_err(explain)?;
        }
        let kind = RefusalKind::Name;
        self.allowed
            .check(chain.leaf())
            .map_err(|problem| Refusal { kind, problem })?;
        Ok(chain)
    }

    fn explain(&self, Refusal { kind, problem }: Refusal) -> Refusal {
        let mut problem = problem.within("tls: failed to verify certificate");
        if kind == RefusalKind::UnknownIssuer {
            let file = self.roots.as_ref().and_then(|roots| roots.file.as_ref());
            problem.remedy += &file.map_or_else(
                || " (no CA file is set, so the system's CAs are used)".to_owned(),
                |file| format!(" (the CA file is {})", file.display()),
            );
        }
        Refusal { kind, problem }
    }

    fn record(&self, outcome: Result<Chain, Refusal>) -> Result<(), RefusalKind> {
        let verdict = outcome.as_ref().map(drop).map_err(|refusal| refusal.kind);
        // `rustls` verifies one chain per connection, so the cell is empty.
        drop(self.outcome.set(outcome));
        verdict
    }
}

/// Converts a refusal to the error that the verifiers of `rustls` have for it.
fn to_rustls_error(refusal: Refusal) -> Error {
    Error::InvalidCertificate(match refusal.kind {
        RefusalKind::Malformed => CertificateError::BadEncoding,
        RefusalKind::UnknownIssuer | RefusalKind::BadIssuer => CertificateError::UnknownIssuer,
        RefusalKind::Expired => CertificateError::Expired,
        RefusalKind::NotYetValid => CertificateError::NotValidYet,
        RefusalKind::Name => CertificateError::NotValidForName,
        RefusalKind::Usage => CertificateError::InvalidPurpose,
        RefusalKind::WeakKey | RefusalKind::Other => {
            CertificateError::Other(OtherError(Arc::new(refusal)))
        }
    })
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verify = |host: &str| self.verify(leaf, intermediates, Some(host), now);
        match &self.host {
            // Go's clients send this alert for every refusal.
            Some(host) => self.record(verify(host)).map_err(|_| BAD_CERTIFICATE)?,
            None => drop(verify(&server_name.to_str()).map_err(to_rustls_error)?),
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, leaf, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, leaf, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.ca_names
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        // These errors make `rustls` send the same alerts as Go's server.
        Err(Error::InvalidCertificate(
            match self.record(self.verify(leaf, intermediates, None, now)) {
                Ok(()) => return Ok(ClientCertVerified::assertion()),
                Err(RefusalKind::UnknownIssuer | RefusalKind::BadIssuer) => {
                    CertificateError::UnknownIssuer
                }
                Err(RefusalKind::Expired | RefusalKind::NotYetValid) => CertificateError::Expired,
                Err(_) => BAD_CERTIFICATE,
            },
        ))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // In TLS 1.2 the client signs the transcript itself, not its hash.
        let message = if self.has_masked_name {
            unmask(message)
        } else {
            message.into()
        };
        verify_tls12_signature(&message, leaf, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls13_signature(self, message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ServerCertVerifier::supported_verify_schemes(self)
    }
}
