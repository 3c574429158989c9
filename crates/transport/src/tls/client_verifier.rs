//! Verifies client certificates.

use std::path::Path;
use std::sync::Arc;

use kvorum_client::chain::{Authorities, Purpose};
use kvorum_client::judged::{self, Finding, PresentedChain};
use kvorum_client::trust;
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
    let trusted = trust::trusted(ca_file)?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted.clone());
    let algorithms = provider.signature_verification_algorithms;
    let by_issuer = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider)
        .build()
        .map_err(|_| TlsError::NoAuthority)?;
    let named = ca_file.map(|_| trusted.clone()).unwrap_or_default();
    let authorities = Authorities::new(trusted, algorithms);
    let verify = move |chain: &PresentedChain<'_>, result: Finding| {
        if !trust::is_named(&named, chain.leaf, &result) {
            authorities.verify_like_go(chain, Purpose::Client, result)?;
        }
        allowed.check(chain.leaf)
    };
    Ok(judged::caller_chain(by_issuer, verify))
}
