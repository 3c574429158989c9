//! The extensions of a certificate.

use std::collections::BTreeSet;

use x509_parser::asn1_rs::FromDer as _;
use x509_parser::extensions::{ExtendedKeyUsage, KeyUsage, X509Extension};

use super::constraints::{AltNames, NameConstraints, URI};
use super::der::{
    self, BIT_STRING, BOOLEAN, Elements, FIELD, INTEGER, NESTED_FIELD, OCTET_STRING, OID,
};
use super::policy::Policies;
use super::refusal::Refusal;

#[derive(Clone, Debug, Default)]
pub(super) struct Extensions {
    /// The CA flag; `None` without basic constraints.
    pub(super) is_ca: Option<bool>,
    /// Maximum number of intermediates below this CA.
    pub(super) path_length: Option<u64>,
    /// The key usage lacks `keyCertSign`.
    pub(super) forbids_signing: bool,
    /// The extended key usage lacks `serverAuth`.
    pub(super) forbids_servers: bool,
    /// The extended key usage lacks `clientAuth`.
    pub(super) forbids_clients: bool,
    pub(super) names: AltNames,
    /// The encoded alternative names.
    pub(super) names_der: Option<Vec<u8>>,
    pub(super) name_constraints: Option<NameConstraints>,
    pub(super) policies: Policies,
    pub(super) key_id: Vec<u8>,
    pub(super) issuer_key_id: Vec<u8>,
    /// The identifier of a critical extension that cannot be enforced.
    pub(super) unhandled_critical: Option<String>,
}

impl Extensions {
    pub(super) fn decode(list: &[X509Extension<'_>]) -> Result<Self, Refusal> {
        let mut extensions = Self::default();
        let mut seen = BTreeSet::new();
        for extension in list {
            let id = extension.oid.to_id_string();
            let is_handled = extensions.add(&id, extension).ok_or_else(|| {
                Refusal::malformed(format!(
                    "certificate has an invalid extension {}",
                    describe(&id)
                ))
            })?;
            if extension.critical && !is_handled {
                extensions.unhandled_critical = Some(describe(&id));
            }
            if !seen.insert(extension.oid.as_bytes()) {
                return Err(Refusal::malformed(format!(
                    "certificate contains duplicate extension with OID {id:?}"
                )));
            }
        }
        Ok(extensions)
    }

    /// Returns whether the extension is fully understood, or `None` if it is invalid.
    fn add(&mut self, id: &str, extension: &X509Extension<'_>) -> Option<bool> {
        let mut value = Elements(extension.value);
        match id {
            "2.5.29.14" | "2.5.29.35" | "1.3.6.1.5.5.7.1.1" if extension.critical => return None,
            "2.5.29.14" => self.key_id = value.expect(OCTET_STRING)?.to_vec(),
            "2.5.29.15" => self.add_key_usage(extension.value)?,
            "2.5.29.17" => {
                self.names = AltNames::decode(value)?;
                self.names_der = Some(extension.value.to_vec());
                return Some(!self.names.is_empty());
            }
            "2.5.29.19" => self.add_basic_constraints(value.sequence()?)?,
            "2.5.29.30" => {
                let constraints = self
                    .name_constraints
                    .insert(NameConstraints::decode(value)?);
                return Some(!constraints.has_unsupported_types());
            }
            "2.5.29.31" => drop(value.sequence()?.each(check_crl_distribution_point)?),
            "2.5.29.32" => self.add_policies(value.sequence()?)?,
            "2.5.29.33" => {
                self.policies.mappings = value.sequence()?.each(|list| {
                    let mut pair = list.sequence()?;
                    Some((pair.expect(OID)?.to_vec(), pair.expect(OID)?.to_vec()))
                })?;
            }
            "2.5.29.35" => {
                self.issuer_key_id = value
                    .sequence()?
                    .optional(FIELD)?
                    .unwrap_or_default()
                    .to_vec();
            }
            "2.5.29.36" => {
                let mut fields = value.sequence()?;
                self.policies.require_explicit = policy_limit(fields.optional(FIELD)?)?;
                self.policies.inhibit_mapping = policy_limit(fields.optional(FIELD + 1)?)?;
            }
            "2.5.29.37" => self.add_extended_key_usage(extension.value)?,
            "2.5.29.54" => self.policies.inhibit_any = policy_limit(Some(value.expect(INTEGER)?))?,
            "1.3.6.1.5.5.7.1.1" => drop(value.sequence()?.each(check_authority_access)?),
            _ => return Some(false),
        }
        Some(true)
    }

    fn add_basic_constraints(&mut self, mut fields: Elements<'_>) -> Option<()> {
        let flag = fields.optional(BOOLEAN)?.unwrap_or(&[0]);
        self.is_ca = Some(der::is_valid_content(BOOLEAN, flag).then_some(flag != [0])?);
        if let Some(length) = fields.optional(INTEGER)? {
            self.path_length = Some(der::integer(length)?.try_into().ok()?);
        }
        Some(())
    }

    fn add_key_usage(&mut self, value: &[u8]) -> Option<()> {
        /// The nine usages that RFC 5280 defines.
        const KNOWN: u16 = 0x1ff;
        checked(BIT_STRING, &mut Elements(value))?;
        let (_, usage) = KeyUsage::from_der(value).ok()?;
        self.forbids_signing = usage.flags & KNOWN != 0 && !usage.key_cert_sign();
        Some(())
    }

    fn add_extended_key_usage(&mut self, value: &[u8]) -> Option<()> {
        let listed = Elements(value)
            .sequence()?
            .each(|list| checked(OID, list))?;
        let (_, usage) = ExtendedKeyUsage::from_der(value).ok()?;
        let is_restricted = !listed.is_empty() && !usage.any;
        self.forbids_servers = is_restricted && !usage.server_auth;
        self.forbids_clients = is_restricted && !usage.client_auth;
        Some(())
    }

    fn add_policies(&mut self, list: Elements<'_>) -> Option<()> {
        let added = list.each(|list| {
            let policy = list.sequence()?.expect(OID)?;
            (der::is_oid(policy) && self.policies.asserted.insert(policy.to_vec())).then_some(())
        });
        added.map(drop)
    }
}

fn checked(tag: u8, list: &mut Elements<'_>) -> Option<()> {
    der::is_valid_content(tag, list.expect(tag)?).then_some(())
}

/// Decodes a number of certificates. A negative one sets no limit.
fn policy_limit(content: Option<&[u8]>) -> Option<Option<u64>> {
    content.map_or(Some(None), |it| Some(der::integer(it)?.try_into().ok()))
}

/// The addresses of revocation lists are never used, but Go rejects malformed ones.
fn check_crl_distribution_point(list: &mut Elements<'_>) -> Option<()> {
    if let Some(name) = list.sequence()?.optional(NESTED_FIELD)? {
        let mut names = Elements(Elements(name).expect(NESTED_FIELD)?);
        while names.optional(URI)?.is_some() {}
    }
    Some(())
}

fn check_authority_access(list: &mut Elements<'_>) -> Option<()> {
    let mut fields = list.sequence()?;
    checked(OID, &mut fields)?;
    fields.optional(URI).map(drop)
}

/// Adds OpenSSL's name to the identifier of an extension.
fn describe(id: &str) -> String {
    let name = match id {
        "2.5.29.14" => "subjectKeyIdentifier",
        "2.5.29.15" => "keyUsage",
        "2.5.29.17" => "subjectAltName",
        "2.5.29.19" => "basicConstraints",
        "2.5.29.30" => "nameConstraints",
        "2.5.29.31" => "crlDistributionPoints",
        "2.5.29.32" => "certificatePolicies",
        "2.5.29.35" => "authorityKeyIdentifier",
        "2.5.29.37" => "extendedKeyUsage",
        "1.3.6.1.5.5.7.1.1" => "authorityInfoAccess",
        _ => return id.to_owned(),
    };
    format!("{id} ({name})")
}
