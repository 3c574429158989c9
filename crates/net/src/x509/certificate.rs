//! A parsed certificate, and the rules that concern it alone.

use std::fmt;
use std::net::IpAddr;

use rustls::pki_types::UnixTime;
use x509_parser::certificate::X509CertificateParser;
use x509_parser::nom::Parser as _;
use x509_parser::time::ASN1Time;
use x509_parser::x509::X509Version;

use super::extensions::Extensions;
use super::key::{PublicKey, SignatureAlgorithm};
use super::refusal::{Refusal, RefusalKind};
use super::subject::Name;
use super::{der, hostname};

/// A serial number: big-endian, without leading zeros.
pub type Serial = Vec<u8>;

/// The key usage that a certificate is verified for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The certificate must be valid for authenticating a TLS client.
    Client,
    /// The certificate must be valid for authenticating a TLS server.
    Server,
}

/// A well-formed certificate. It is displayed as its name, in quotes.
#[derive(Clone, Debug)]
pub struct Certificate {
    der: Vec<u8>,
    is_v3: bool,
    serial: Serial,
    pub(super) issuer: Name,
    pub(super) subject: Name,
    not_before: i64,
    not_after: i64,
    pub(super) key: PublicKey,
    pub(super) extensions: Extensions,
    signed_part: Vec<u8>,
    pub(super) algorithm: SignatureAlgorithm,
    signature: Vec<u8>,
}

impl Certificate {
    /// Parses untrusted DER.
    ///
    /// # Errors
    /// Go would not parse it.
    pub fn parse(der: &[u8]) -> Result<Self, Refusal> {
        let mut parser = X509CertificateParser::new().with_deep_parse_extensions(false);
        let parsed = der::is_canonical(der).then(|| parser.parse(der));
        let Some(Ok(([], parsed))) = parsed else {
            return Err(Refusal::malformed("malformed certificate"));
        };
        if parsed.version().0 > X509Version::V3.0 {
            return Err(Refusal::malformed("invalid version"));
        }
        if parsed.raw_serial().first().is_none_or(|it| *it >= 0x80) {
            return Err(Refusal::malformed("negative serial number"));
        }
        if parsed.signature_algorithm != parsed.tbs_certificate.signature {
            let cause = "inner and outer signature algorithm identifiers don't match";
            return Err(Refusal::malformed(cause));
        }
        if parsed.signature_value.unused_bits != 0 {
            return Err(Refusal::malformed("malformed signature"));
        }
        let is_v3 = parsed.version() == X509Version::V3;
        Ok(Self {
            der: der.to_vec(),
            is_v3,
            serial: serial_from_der(parsed.raw_serial()),
            issuer: Name::decode(parsed.issuer())?,
            subject: Name::decode(parsed.subject())?,
            not_before: parsed.validity().not_before.timestamp(),
            not_after: parsed.validity().not_after.timestamp(),
            key: PublicKey::decode(parsed.public_key())?,
            extensions: Extensions::decode(if is_v3 { parsed.extensions() } else { &[] })?,
            signed_part: parsed.tbs_certificate.as_ref().to_vec(),
            algorithm: SignatureAlgorithm::decode(&parsed.signature_algorithm),
            signature: parsed.signature_value.data.to_vec(),
        })
    }

    /// The encoded certificate.
    pub fn der(&self) -> &[u8] {
        &self.der
    }

    /// The encoded subject.
    pub fn subject_der(&self) -> &[u8] {
        &self.subject.der
    }

    /// The encoded `SubjectPublicKeyInfo`.
    pub fn public_key_der(&self) -> &[u8] {
        &self.key.der
    }

    /// The serial number.
    pub fn serial(&self) -> &Serial {
        &self.serial
    }

    /// The subject's last common name, or an empty string.
    pub fn common_name(&self) -> &str {
        &self.subject.common_name
    }

    /// The DNS names among the alternative names.
    pub fn hosts(&self) -> &[String] {
        &self.extensions.names.hosts
    }

    /// The IP addresses among the alternative names.
    pub fn addresses(&self) -> &[IpAddr] {
        &self.extensions.names.addresses
    }

    /// The end of the validity period, in seconds of Unix time.
    pub fn not_after(&self) -> i64 {
        self.not_after
    }

    /// Whether issuer and subject are the same name.
    pub fn is_self_issued(&self) -> bool {
        self.issuer.der == self.subject.der
    }

    /// Whether the basic constraints say `CA:TRUE`.
    pub fn is_ca(&self) -> bool {
        self.extensions.is_ca == Some(true)
    }

    /// Checks that the certificate is for `host`, a DNS name or an IP address.
    ///
    /// # Errors
    /// It is not.
    pub fn check_host(&self, host: &str) -> Result<(), Refusal> {
        hostname::check(&self.extensions.names, self.common_name(), host)
    }

    /// Checks the type and size of the public key.
    ///
    /// # Errors
    /// The key is weak or unsupported.
    pub fn check_key(&self) -> Result<(), Refusal> {
        self.key.check_usable(&self.subject.quoted())
    }

    /// Checks what every certificate of a chain needs, including the root.
    ///
    /// # Errors
    /// The certificate is not valid at `now`, or has a critical extension that cannot be enforced.
    pub fn check_valid(&self, now: UnixTime) -> Result<(), Refusal> {
        if let Some(id) = &self.extensions.unhandled_critical {
            return Err(Refusal::new(
                RefusalKind::Other,
                format!("unhandled critical extension {id} in certificate {self}"),
                "issue the certificate again without marking that extension as critical",
            ));
        }
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let (kind, relation, limit, remedy) = if now < self.not_before {
            let remedy = format!("check the clocks, or wait until certificate {self} is valid");
            (RefusalKind::NotYetValid, "before", self.not_before, remedy)
        } else if now > self.not_after {
            (
                RefusalKind::Expired,
                "after",
                self.not_after,
                format!("renew certificate {self}"),
            )
        } else {
            return Ok(());
        };
        let (now, limit) = (rfc_3339(now), rfc_3339(limit));
        let cause = format!(
            "certificate has expired or is not yet valid: current time {now} is {relation} {limit}"
        );
        Err(Refusal::new(kind, cause, &remedy))
    }

    /// Checks the extended key usage. That of a CA restricts all certificates below it.
    ///
    /// # Errors
    /// It excludes `purpose`.
    pub fn check_purpose(&self, purpose: Purpose) -> Result<(), Refusal> {
        let (is_forbidden, usage) = match purpose {
            Purpose::Client => (self.extensions.forbids_clients, "clientAuth"),
            Purpose::Server => (self.extensions.forbids_servers, "serverAuth"),
        };
        if !is_forbidden {
            return Ok(());
        }
        let remedy = format!("issue certificate {self} again with the extended key usage {usage}");
        let cause = "certificate specifies an incompatible key usage";
        Err(Refusal::new(RefusalKind::Usage, cause, &remedy))
    }

    /// Checks that the certificate may sign others. Before version 3 there was no CA flag, so such a
    /// certificate may sign if it `is_root`.
    ///
    /// # Errors
    /// It may not.
    pub fn check_may_sign(&self, is_root: bool) -> Result<(), Refusal> {
        let is_old_root = is_root && !self.is_v3;
        let missing = if !self.is_ca() && !is_old_root {
            "basicConstraints=CA:TRUE"
        } else if self.extensions.forbids_signing {
            "the key usage keyCertSign"
        } else {
            return Ok(());
        };
        Err(Refusal::new(
            RefusalKind::BadIssuer,
            format!(
                "certificate signed by unknown authority: {self} may not sign certificates, because it lacks {missing}"
            ),
            &format!("use certificates from another CA, or issue {self} again with {missing}"),
        ))
    }

    pub(super) fn is_signed_by(&self, issuer: &Self) -> bool {
        issuer
            .key
            .has_signed(self.algorithm, &self.signed_part, &self.signature)
    }
}

impl fmt::Display for Certificate {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let address = || self.addresses().first().map(IpAddr::to_string);
        match (
            self.subject.quoted(),
            self.hosts().first().cloned().or_else(address),
        ) {
            (name, Some(host)) if name == "\"\"" => write!(formatter, "for {host:?}"),
            (name, None) if name == "\"\"" => formatter.write_str("without a name"),
            (name, _) => formatter.write_str(&name),
        }
    }
}

pub(crate) fn serial_from_der(integer: &[u8]) -> Serial {
    integer
        .iter()
        .copied()
        .skip_while(|byte| *byte == 0)
        .collect()
}

fn rfc_3339(unix_seconds: i64) -> String {
    ASN1Time::from_timestamp(unix_seconds).map_or_else(
        |_| unix_seconds.to_string(),
        |time| {
            let time = time.to_datetime();
            let (hour, minute, second) = time.to_hms();
            format!("{}T{hour:02}:{minute:02}:{second:02}Z", time.date())
        },
    )
}
