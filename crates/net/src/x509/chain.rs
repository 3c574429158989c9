//! Searches for a valid path from a presented certificate to a trusted one.
//!
//! A trusted certificate is more than a name and a key: its dates, usages and constraints count like those of
//! an intermediate. Only its own signature and its policies do not.

use rustls::pki_types::UnixTime;

use super::certificate::{Certificate, Purpose};
use super::key::SignatureAlgorithm;
use super::policy;
use super::refusal::{Refusal, RefusalKind};

/// Maximum number of possible issuers that one search tries, so that a caller cannot keep us busy with many
/// similar intermediates. It also limits the length of a chain. Go has the same limit.
const ISSUERS_TRIED_MAX: usize = 100;

/// The certificates that a client or server presents.
#[derive(Clone, Debug)]
pub struct Chain {
    leaf: Certificate,
    /// In any order, and possibly unrelated to the leaf.
    intermediates: Vec<Certificate>,
}

impl Chain {
    /// Parses all presented certificates, including those that no path needs.
    ///
    /// # Errors
    /// One is malformed, or the leaf's key cannot be used.
    pub fn parse(leaf: &[u8], intermediates: &[impl AsRef<[u8]>]) -> Result<Self, Refusal> {
        let mut chain = Self {
            leaf: Certificate::parse(leaf)?,
            intermediates: Vec::new(),
        };
        chain.leaf.check_key()?;
        for der in intermediates.iter().map(AsRef::as_ref) {
            if chain.intermediates.iter().all(|known| known.der() != der) {
                let certificate = Certificate::parse(der)?;
                if certificate.key.is_oversized() {
                    certificate.check_key()?;
                }
                chain.intermediates.push(certificate);
            }
        }
        Ok(chain)
    }

    /// The certificate of the client or server itself.
    pub fn leaf(&self) -> &Certificate {
        &self.leaf
    }

    /// The leaf, followed by the other certificates.
    pub fn certificates(&self) -> impl Iterator<Item = &Certificate> {
        [&self.leaf].into_iter().chain(&self.intermediates)
    }

    /// Checks that the leaf is one of `roots`, or has a valid path to one. Host names are not checked.
    ///
    /// # Errors
    /// The reason why the most promising path is invalid.
    pub fn verify(
        &self,
        roots: &[Certificate],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), Refusal> {
        self.leaf.check_valid(now)?;
        self.leaf.check_purpose(purpose)?;
        if roots.iter().any(|root| root.der() == self.leaf.der()) {
            return Ok(());
        }
        let mut search = Search {
            roots,
            intermediates: &self.intermediates,
            purpose,
            now,
            path: Vec::new(),
            tries_left: ISSUERS_TRIED_MAX,
        };
        search.extend_to_root(&self.leaf)
    }
}

/// A depth-first search.
struct Search<'a> {
    roots: &'a [Certificate],
    intermediates: &'a [Certificate],
    purpose: Purpose,
    now: UnixTime,
    /// The leaf, its issuer, and so on.
    path: Vec<&'a Certificate>,
    tries_left: usize,
}

impl<'a> Search<'a> {
    fn extend_to_root(&mut self, certificate: &'a Certificate) -> Result<(), Refusal> {
        let mut refusal: Option<Refusal> = None;
        self.path.push(certificate);
        for (issuer, is_root) in self.possible_issuers(certificate) {
            let Some(tries_left) = self.tries_left.checked_sub(1) else {
                return Err(Refusal::new(
                    RefusalKind::Other,
                    "signature check attempts limit reached while verifying certificate chain",
                    "remove unneeded certificates from the chain and the CA file",
                ));
            };
            self.tries_left = tries_left;
            if self.path.iter().any(|below| is_same_entity(below, issuer)) {
                continue;
            }
            let Err(found) = self.try_issuer(certificate, issuer, is_root) else {
                return Ok(());
            };
            if refusal
                .as_ref()
                .is_none_or(|known| relevance(&found) > relevance(known))
            {
                refusal = Some(found);
            }
        }
        self.path.pop();
        Err(refusal.unwrap_or_else(|| unknown_authority(certificate, "")))
    }

    /// Key identifiers only decide the order, because they are often wrong.
    fn possible_issuers(&self, certificate: &Certificate) -> Vec<(&'a Certificate, bool)> {
        let roots = self.roots.iter().map(|it| (it, true));
        let all = roots.chain(self.intermediates.iter().map(|it| (it, false)));
        let mut named: Vec<_> = all
            .filter(|(it, _)| it.subject.der == certificate.issuer.der)
            .collect();
        let wanted = &certificate.extensions.issuer_key_id;
        named.sort_by_key(|(issuer, is_root)| {
            let id = &issuer.extensions.key_id;
            (!is_root, id != wanted, id.is_empty() == wanted.is_empty())
        });
        named
    }

    fn try_issuer(
        &mut self,
        certificate: &Certificate,
        issuer: &'a Certificate,
        is_root: bool,
    ) -> Result<(), Refusal> {
        check_signature(certificate, issuer)?;
        issuer.check_may_sign(is_root)?;
        issuer.check_valid(self.now)?;
        // Unlike RFC 5280, Go also counts self-issued intermediates.
        let intermediates = self.path.len() as u64 - 1;
        if let Some(limit) = issuer
            .extensions
            .path_length
            .filter(|it| intermediates > *it)
        {
            return Err(Refusal::new(
                RefusalKind::Other,
                format!(
                    "too many intermediates for path length constraint: {issuer} allows {limit}"
                ),
                &format!("use a certificate with fewer CAs between it and {issuer}"),
            ));
        }
        if is_root {
            self.check_complete_path(issuer)
        } else {
            self.extend_to_root(issuer)
        }
    }

    /// These checks come last, because only a trusted CA may decide how much work they take.
    fn check_complete_path(&self, root: &Certificate) -> Result<(), Refusal> {
        let (leaf, intermediates) = (self.path[0], &self.path[1..]);
        for (index, authority) in intermediates.iter().chain([&root]).enumerate() {
            authority.check_purpose(self.purpose)?;
            check_name_constraints(authority, &self.path[..=index])?;
        }
        let from_root = intermediates.iter().rev();
        let from_root = from_root.map(|it| (&it.extensions.policies, it.is_self_issued()));
        if policy::are_satisfied(from_root, &leaf.extensions.policies) {
            return Ok(());
        }
        Err(Refusal::new(
            RefusalKind::Other,
            format!("no valid chains built: certificate {leaf} has invalid policies for its CAs"),
            "issue it again with a certificatePolicies extension that all its CAs allow",
        ))
    }
}

fn check_signature(certificate: &Certificate, issuer: &Certificate) -> Result<(), Refusal> {
    let algorithm = match certificate.algorithm {
        SignatureAlgorithm::Insecure(name) => format!("the insecure algorithm {name}"),
        SignatureAlgorithm::Unknown => "an unsupported algorithm".to_owned(),
        _ => {
            issuer.check_key()?;
            if certificate.is_signed_by(issuer) {
                return Ok(());
            }
            return Err(unknown_authority(
                certificate,
                " with another key than the known CA of that name",
            ));
        }
    };
    Err(Refusal::new(
        RefusalKind::BadIssuer,
        format!(
            "certificate signed by unknown authority: {certificate} is signed with {algorithm}"
        ),
        "sign it again with SHA-256, and for RSA-PSS with a salt as long as the hash",
    ))
}

fn check_name_constraints(authority: &Certificate, below: &[&Certificate]) -> Result<(), Refusal> {
    let Some(constraints) = &authority.extensions.name_constraints else {
        return Ok(());
    };
    below.iter().try_for_each(|certificate| {
        constraints.check(&certificate.extensions.names).map_err(|fault| {
            Refusal::new(
                RefusalKind::Other,
                format!("a root or intermediate certificate is not authorized to sign for this name: {fault}"),
                &format!("issue {certificate} again, only for names that the nameConstraints of {authority} allow"),
            )
        })
    })
}

/// CAs that sign each other would otherwise form a loop.
fn is_same_entity(one: &Certificate, other: &Certificate) -> bool {
    one.subject.der == other.subject.der
        && one.key.der == other.key.der
        && one.extensions.names_der == other.extensions.names_der
}

fn unknown_authority(certificate: &Certificate, detail: &str) -> Refusal {
    let issuer = certificate.issuer.quoted();
    Refusal::new(
        RefusalKind::UnknownIssuer,
        format!(
            "certificate signed by unknown authority: {certificate} is issued by {issuer}{detail}"
        ),
        "add that CA to the CA file, or the missing intermediates to the certificate's file",
    )
}

/// A weak key explains why etcd accepts a chain that is rejected here, so it is reported first.
fn relevance(refusal: &Refusal) -> u8 {
    match refusal.kind {
        RefusalKind::UnknownIssuer => 0,
        RefusalKind::WeakKey => 2,
        _ => 1,
    }
}

#[cfg(test)]
mod tests {
    use super::Chain;

    /// Revocation lists are checked against these certificates.
    #[test]
    fn chain_lists_the_leaf_and_every_other_presented_certificate() {
        let [leaf, other] = ["leaf", "other"].map(|name| {
            let issued = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
            issued.cert.der().to_vec()
        });
        let chain = Chain::parse(&leaf, &[&other]).unwrap();
        let listed: Vec<_> = chain.certificates().map(|it| it.der().to_vec()).collect();
        assert_eq!(listed, [leaf, other]);
    }
}
