//! Verifies client certificates.

use std::path::Path;
use std::sync::Arc;

use kvorum_client::chain::{Authorities, Purpose};
use kvorum_client::trust;
use kvorum_client::verifier_override::{self, PresentedChain, VerificationResult};
use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;

use super::{AllowedCertNames, TlsError};

/// Accepts certificates with an allowed name that chain to a CA in `ca_file`, or to a system CA if there is
/// no file. A certificate that is itself in the file is also accepted, so all members can share one
/// self-signed certificate.
///
/// # Errors
/// The file is unusable or there is no CA.
pub(super) fn client_cert_verifier(
    ca_file: Option<&Path>,
    allowed: AllowedCertNames,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let trusted = trust::load_trusted_roots(ca_file)?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted.clone());
    let algorithms = provider.signature_verification_algorithms;
    let by_issuer = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider)
        .build()
        .map_err(|_| TlsError::NoAuthority)?;
    let named = ca_file.map(|_| trusted.clone()).unwrap_or_default();
    let authorities = Authorities::new(trusted, algorithms);
    let verify = move |chain: &PresentedChain<'_>, result: VerificationResult| {
        if !trust::is_pinned_ca_leaf(&named, chain.leaf, &result) {
            authorities.verify_like_go(chain, Purpose::Client, result)?;
        }
        allowed.check(chain.leaf)
    };
    Ok(verifier_override::wrap_client_chain(by_issuer, verify))
}
