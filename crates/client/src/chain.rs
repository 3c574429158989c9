//! Gives programs that build their own `rustls` verifier Go's verdict on a certificate chain.
//!
//! [`Tls`](crate::Tls) and [`trust::server_verifier`](crate::trust::server_verifier) already decide this way.

use kvorum_net::handshake::to_rustls_error;
pub use kvorum_net::x509::Purpose;
use kvorum_net::x509::{Certificate, Chain};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, Error};

use crate::verifier_override::{PresentedChain, VerificationResult, is_webpki_error};

/// Trusted CA certificates.
#[derive(Clone, Debug)]
pub struct Authorities {
    roots: Vec<Certificate>,
}

impl Authorities {
    /// Trusts those of `roots` that can be parsed. The signature algorithms are always Go's.
    #[must_use]
    pub fn new(
        roots: Vec<CertificateDer<'static>>,
        _algorithms: WebPkiSupportedAlgorithms,
    ) -> Self {
        let roots = roots
            .iter()
            .flat_map(|der| Certificate::parse(der))
            .collect();
        Self { roots }
    }

    /// Replaces the verdict of `webpki` on the chain with Go's. Host names are not checked, so other errors in
    /// `result`, such as a wrong name or a revocation, are kept.
    ///
    /// # Errors
    /// The reason why the chain is invalid.
    pub fn verify_like_go(
        &self,
        chain: &PresentedChain<'_>,
        purpose: Purpose,
        result: VerificationResult,
    ) -> VerificationResult {
        use CertificateError::{InvalidPurposeContext, Other, UnknownIssuer};
        match result {
            Ok(())
            | Err(Error::InvalidCertificate(
                InvalidPurposeContext { .. } | Other(_) | UnknownIssuer,
            )) => Chain::parse(chain.leaf, chain.intermediates)
                .and_then(|parsed| parsed.verify(&self.roots, purpose, chain.now))
                .map_err(to_rustls_error),
            other => other,
        }
    }

    /// Verifies a chain whose leaf `webpki` rejected because it is a CA certificate. Returns all other results unchanged.
    ///
    /// # Errors
    /// The original error, or the reason why the chain is invalid.
    pub fn verify_ca_leaf(
        &self,
        chain: &PresentedChain<'_>,
        purpose: Purpose,
        result: VerificationResult,
    ) -> VerificationResult {
        if !is_ca_leaf_error(&result) {
            return result;
        }
        self.verify_like_go(chain, purpose, result)
    }
}

/// Whether `webpki` rejected a leaf because it is a CA certificate. Its validity period has been checked by then.
pub(crate) fn is_ca_leaf_error(result: &VerificationResult) -> bool {
    result
        .as_ref()
        .is_err_and(|error| is_webpki_error(error, &webpki::Error::CaUsedAsEndEntity))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use rcgen::{
        BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose,
        IsCa, KeyPair, KeyUsagePurpose, date_time_ymd,
    };
    use rustls::crypto::aws_lc_rs::default_provider;
    use rustls::pki_types::{CertificateDer, UnixTime};
    use rustls::{CertificateError, Error, OtherError};

    use super::{Authorities, Purpose};
    use crate::verifier_override::{PresentedChain, VerificationResult};

    type Issuer = CertifiedIssuer<'static, KeyPair>;

    /// Creates a CA certificate, signed by `issuer` or self-signed. `change` adjusts its parameters.
    fn new_ca_certificate(
        name: &str,
        issuer: Option<&Issuer>,
        change: impl FnOnce(&mut CertificateParams),
    ) -> Issuer {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(2040, 1, 1);
        params.distinguished_name.push(DnType::CommonName, name);
        change(&mut params);
        let key =
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("failed to generate key");
        let certificate = match issuer {
            Some(issuer) => CertifiedIssuer::signed_by(params, key, issuer),
            None => CertifiedIssuer::self_signed(params, key),
        };
        certificate.expect("failed to sign certificate")
    }

    /// Verifies a chain that `webpki` has rejected, as of September 2026.
    fn verify_ca_leaf_chain(
        root: &Issuer,
        chain: &[&Issuer],
        purpose: Purpose,
    ) -> VerificationResult {
        let algorithms = default_provider().signature_verification_algorithms;
        let authorities = Authorities::new(vec![root.der().clone()], algorithms);
        let chain: Vec<CertificateDer<'_>> = chain.iter().map(|it| it.der().clone()).collect();
        let presented = PresentedChain {
            leaf: &chain[0],
            intermediates: &chain[1..],
            now: UnixTime::since_unix_epoch(Duration::from_secs(1_790_000_000)),
        };
        let refused = OtherError(Arc::new(webpki::Error::CaUsedAsEndEntity));
        let refused = Error::InvalidCertificate(CertificateError::Other(refused));
        authorities.verify_ca_leaf(&presented, purpose, Err(refused))
    }

    #[test]
    fn leaf_marked_as_ca_is_accepted_only_with_a_trusted_chain() {
        let ca = new_ca_certificate("ca", None, |_| {});
        let leaf = new_ca_certificate("leaf", Some(&ca), |_| {});
        assert_eq!(verify_ca_leaf_chain(&ca, &[&leaf], Purpose::Client), Ok(()));
        let intermediate = new_ca_certificate("between", Some(&ca), |_| {});
        let leaf = new_ca_certificate("leaf", Some(&intermediate), |_| {});
        assert_eq!(
            verify_ca_leaf_chain(&ca, &[&leaf, &intermediate], Purpose::Server),
            Ok(())
        );
        let refused = |error: CertificateError| Err(Error::InvalidCertificate(error));
        let unknown = refused(CertificateError::UnknownIssuer);
        assert_eq!(
            verify_ca_leaf_chain(&ca, &[&leaf], Purpose::Server),
            unknown
        );
        // A different CA with the same name is not trusted.
        let other = new_ca_certificate("ca", None, |_| {});
        assert_eq!(
            verify_ca_leaf_chain(&other, &[&leaf, &intermediate], Purpose::Server),
            unknown
        );
    }

    #[test]
    fn leaf_marked_as_ca_still_needs_valid_dates_purpose_and_issuers() {
        let ca = new_ca_certificate("ca", None, |_| {});
        let verify_leaf =
            |root: &Issuer, leaf: &Issuer| verify_ca_leaf_chain(root, &[leaf], Purpose::Client);
        let refused = |error: CertificateError| Err(Error::InvalidCertificate(error));
        let old = new_ca_certificate("old", Some(&ca), |params| {
            params.not_after = date_time_ymd(2021, 1, 1);
        });
        assert_eq!(verify_leaf(&ca, &old), refused(CertificateError::Expired));
        let early = new_ca_certificate("early", Some(&ca), |params| {
            params.not_before = date_time_ymd(2039, 1, 1);
        });
        assert_eq!(
            verify_leaf(&ca, &early),
            refused(CertificateError::NotValidYet)
        );
        let server = new_ca_certificate("server", Some(&ca), |params| {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        });
        assert_eq!(
            verify_leaf(&ca, &server),
            refused(CertificateError::InvalidPurpose)
        );
        let unknown = refused(CertificateError::UnknownIssuer);
        let for_servers = new_ca_certificate("for servers", Some(&ca), |params| {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        });
        let forged = new_ca_certificate("forged", Some(&for_servers), |_| {});
        let chain = [&forged, &for_servers];
        assert_eq!(
            verify_ca_leaf_chain(&ca, &chain, Purpose::Client),
            refused(CertificateError::InvalidPurpose)
        );
        assert_eq!(verify_ca_leaf_chain(&ca, &chain, Purpose::Server), Ok(()));
        let no_signer = new_ca_certificate("ca", None, |params| {
            params.key_usages = vec![KeyUsagePurpose::CrlSign];
        });
        assert_eq!(
            verify_leaf(
                &no_signer,
                &new_ca_certificate("leaf", Some(&no_signer), |_| {})
            ),
            unknown
        );
        let no_authority =
            new_ca_certificate("ca", None, |params| params.is_ca = IsCa::ExplicitNoCa);
        let leaf = new_ca_certificate("leaf", Some(&no_authority), |_| {});
        assert_eq!(verify_leaf(&no_authority, &leaf), unknown);
        // A CA with path length 0 cannot have intermediates.
        let last = new_ca_certificate("ca", None, |params| {
            params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        });
        let intermediate = new_ca_certificate("between", Some(&last), |_| {});
        let leaf = new_ca_certificate("leaf", Some(&intermediate), |_| {});
        let refusal = verify_ca_leaf_chain(&last, &[&leaf, &intermediate], Purpose::Client);
        assert!(
            format!("{refusal:?}").contains("too many intermediates"),
            "{refusal:?}"
        );
        assert_eq!(
            verify_leaf(&last, &new_ca_certificate("leaf", Some(&last), |_| {})),
            Ok(())
        );
    }
}
