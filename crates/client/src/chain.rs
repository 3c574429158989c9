//! Verifies the certificate chains on which Go and `webpki` disagree.
//!
//! | chain | Go | `webpki` |
//! |---|---|---|
//! | leaf with `CA:TRUE`, the default of `openssl req -x509 -CA` | accepts | rejects |
//! | X.509 version 1 leaf, the default of `openssl x509 -req` before 3.2 | accepts | rejects |
//! | `anyExtendedKeyUsage` | accepts | rejects |
//! | leaf that is itself in the CA file | accepts | rejects, unless self-signed |
//! | signed by a certificate in the CA file that is not a CA | rejects | accepts |
//!
//! These are verified here by Go's rules: issuer names, validity, key usage and signatures. `webpki` decides all others.

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer, UnixTime};
use rustls::{CertificateError, Error};
use webpki::{EndEntityCert, RawPublicKeyEntity};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer as _;
use x509_parser::time::ASN1Time;

use crate::verifier_override::{PresentedChain, VerificationResult};
use crate::x509_v1::{is_v1, is_version_error};

/// Maximum number of intermediate certificates in a chain.
const INTERMEDIATES_MAX: usize = 8;

/// Maximum number of signature checks per leaf, so that a peer cannot keep us busy with many similar intermediates.
const SIGNATURES_MAX: usize = 64;

/// The key usage that a certificate is verified for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The certificate must be valid for authenticating a TLS client.
    Client,
    /// The certificate must be valid for authenticating a TLS server.
    Server,
}

/// Trusted CA certificates.
#[derive(Clone, Debug)]
pub struct Authorities {
    roots: Vec<CertificateDer<'static>>,
    /// Subjects of the roots that are not CAs. They are trusted as leaves only.
    pinned_subjects: Vec<Vec<u8>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Authorities {
    /// Trusts `roots`. Signatures are checked with `algorithms`.
    #[must_use]
    pub fn new(roots: Vec<CertificateDer<'static>>, algorithms: WebPkiSupportedAlgorithms) -> Self {
        let pinned_subjects = roots
            .iter()
            .filter_map(|root| parse_certificate(root).ok())
            .filter(|root| !root.is_ca() && !is_v1(root))
            .map(|root| root.subject().as_raw().to_vec())
            .collect();
        Self {
            roots,
            pinned_subjects,
            algorithms,
        }
    }

    /// Returns the `result` of `webpki`, unless the chain is one that Go judges differently. Host names are not checked.
    ///
    /// # Errors
    /// The reason why the chain is invalid.
    pub fn verify_like_go(
        &self,
        chain: &PresentedChain<'_>,
        purpose: Purpose,
        result: VerificationResult,
    ) -> VerificationResult {
        use CertificateError::{InvalidPurposeContext, UnknownIssuer};
        let may_differ = match &result {
            Ok(()) => self.has_issuer_among_non_ca_roots(chain),
            Err(Error::InvalidCertificate(InvalidPurposeContext { .. })) => true,
            Err(Error::InvalidCertificate(UnknownIssuer)) => self.is_root(chain.leaf),
            Err(error) => is_version_error(error),
        };
        if may_differ {
            self.verify_chain_by_go_rules(chain, purpose)
        } else {
            self.verify_ca_leaf(chain, purpose, result)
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
        self.verify_chain_by_go_rules(chain, purpose)
    }

    fn is_root(&self, certificate: &CertificateDer<'_>) -> bool {
        self.roots.iter().any(|root| root == certificate)
    }

    fn has_issuer_among_non_ca_roots(&self, chain: &PresentedChain<'_>) -> bool {
        self.pinned_subjects.iter().any(|subject| {
            let mut presented = chain.intermediates.iter().chain([chain.leaf]);
            presented.any(|der| {
                parse_certificate(der)
                    .ok()
                    .is_none_or(|it| it.issuer().as_raw() == subject)
            })
        })
    }

    fn verify_chain_by_go_rules(
        &self,
        chain: &PresentedChain<'_>,
        purpose: Purpose,
    ) -> VerificationResult {
        let mut search = ChainSearch {
            authorities: self,
            purpose,
            intermediates: chain.intermediates,
            now: to_asn1_time(chain.now)?,
            signatures_checked: 0,
        };
        let leaf = parse_certificate(chain.leaf)?;
        if !is_supported_certificate(&leaf, chain.leaf) {
            return Err(CertificateError::BadEncoding.into());
        }
        if !leaf.validity().is_valid_at(search.now) {
            return Err(if search.now < leaf.validity().not_before {
                CertificateError::NotValidYet.into()
            } else {
                CertificateError::Expired.into()
            });
        }
        if !allows_purpose(&leaf, purpose) {
            return Err(CertificateError::InvalidPurpose.into());
        }
        if !self.is_root(chain.leaf) && !search.leads_to_root(&leaf, 0) {
            return Err(CertificateError::UnknownIssuer.into());
        }
        Ok(())
    }
}

/// Whether `webpki` rejected a leaf because it is a CA certificate. Its validity period has been checked by then.
pub(crate) fn is_ca_leaf_error(result: &VerificationResult) -> bool {
    let Err(Error::InvalidCertificate(CertificateError::Other(other))) = result else {
        return false;
    };
    matches!(
        other.0.downcast_ref(),
        Some(webpki::Error::CaUsedAsEndEntity)
    )
}

fn parse_certificate<'a>(
    certificate: &'a CertificateDer<'_>,
) -> Result<X509Certificate<'a>, Error> {
    match X509Certificate::from_der(certificate) {
        Ok((_, parsed)) => Ok(parsed),
        Err(_) => Err(CertificateError::BadEncoding.into()),
    }
}

/// Whether a certificate is well-formed and has no unknown critical extension.
fn is_supported_certificate(parsed: &X509Certificate<'_>, der: &CertificateDer<'_>) -> bool {
    is_v1(parsed) || EndEntityCert::try_from(der).is_ok()
}

fn to_asn1_time(now: UnixTime) -> Result<ASN1Time, Error> {
    let seconds = i64::try_from(now.as_secs()).ok();
    let time = seconds.and_then(|seconds| ASN1Time::from_timestamp(seconds).ok());
    time.ok_or(Error::FailedToGetCurrentTime)
}

/// Whether the extended key usage of a certificate allows a purpose. Without that extension it allows all.
fn allows_purpose(certificate: &X509Certificate<'_>, purpose: Purpose) -> bool {
    match certificate.extended_key_usage() {
        Ok(None) => true,
        Ok(Some(usage)) => {
            usage.value.any
                || match purpose {
                    Purpose::Client => usage.value.client_auth,
                    Purpose::Server => usage.value.server_auth,
                }
        }
        Err(_) => false,
    }
}

/// A search for a chain from a certificate to a trusted root.
struct ChainSearch<'a> {
    authorities: &'a Authorities,
    purpose: Purpose,
    intermediates: &'a [CertificateDer<'a>],
    now: ASN1Time,
    signatures_checked: usize,
}

impl ChainSearch<'_> {
    /// Whether `certificate` chains to a trusted root. `below` is the number of intermediates between it and
    /// the leaf.
    fn leads_to_root(&mut self, certificate: &X509Certificate<'_>, below: usize) -> bool {
        let (roots, intermediates) = (&self.authorities.roots, self.intermediates);
        if roots
            .iter()
            .any(|issuer| self.verify_issuer(certificate, issuer, below).is_some())
        {
            return true;
        }
        below < INTERMEDIATES_MAX
            && intermediates.iter().any(|issuer| {
                let issuer = self.verify_issuer(certificate, issuer, below);
                issuer.is_some_and(|issuer| self.leads_to_root(&issuer, below + 1))
            })
    }

    /// Returns the parsed issuer if it signed this certificate and was allowed to.
    fn verify_issuer<'a>(
        &mut self,
        certificate: &X509Certificate<'_>,
        issuer: &'a CertificateDer<'_>,
        below: usize,
    ) -> Option<X509Certificate<'a>> {
        let parsed = parse_certificate(issuer).ok()?;
        let is_issuer = parsed.subject().as_raw() == certificate.issuer().as_raw()
            && parsed.validity().is_valid_at(self.now)
            // A CA that is restricted to servers must not sign client certificates.
            && allows_purpose(&parsed, self.purpose)
            && is_supported_certificate(&parsed, issuer)
            // An X.509 v1 certificate has no CA flag, so it may sign only if it is a trusted root.
            && (may_sign(&parsed, below) || is_v1(&parsed) && self.authorities.is_root(issuer));
        if !is_issuer || self.signatures_checked == SIGNATURES_MAX {
            return None;
        }
        self.signatures_checked += 1;
        let key = SubjectPublicKeyInfoDer::from(parsed.public_key().raw);
        let key = RawPublicKeyEntity::try_from(&key).ok()?;
        let (message, signature) = (
            certificate.tbs_certificate.as_ref(),
            &certificate.signature_value.data,
        );
        let mut algorithms = self.authorities.algorithms.all.iter();
        let is_signed = algorithms.any(|algorithm| {
            let checked = key.verify_signature(*algorithm, message, signature);
            checked.is_ok()
        });
        is_signed.then_some(parsed)
    }
}

/// Whether a CA may sign a certificate that has `below` intermediates under it.
fn may_sign(issuer: &X509Certificate<'_>, below: usize) -> bool {
    let Ok(Some(constraints)) = issuer.basic_constraints() else {
        return false;
    };
    let length = constraints.value.path_len_constraint;
    let signs = match issuer.key_usage() {
        Ok(usage) => usage.is_none_or(|usage| usage.value.key_cert_sign()),
        Err(_) => false,
    };
    // Name constraints are not supported here, so a CA that has them is not accepted.
    constraints.value.ca
        && length.is_none_or(|length| below <= length as usize)
        && signs
        && matches!(issuer.name_constraints(), Ok(None))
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
        let key = KeyPair::generate().expect("failed to generate key");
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
        assert_eq!(verify_ca_leaf_chain(&ca, &chain, Purpose::Client), unknown);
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
        assert_eq!(
            verify_ca_leaf_chain(&last, &[&leaf, &intermediate], Purpose::Client),
            unknown
        );
        assert_eq!(
            verify_leaf(&last, &new_ca_certificate("leaf", Some(&last), |_| {})),
            Ok(())
        );
    }
}
