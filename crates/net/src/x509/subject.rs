//! The subject and issuer names of certificates.

use x509_parser::asn1_rs::{Any, Class, Tag};
use x509_parser::oid_registry::{
    OID_X509_COMMON_NAME, OID_X509_ORGANIZATION_NAME, OID_X509_ORGANIZATIONAL_UNIT,
};
use x509_parser::x509::X509Name;

use super::refusal::{Refusal, RefusalKind};

/// A distinguished name.
#[derive(Clone, Debug, Default)]
pub(super) struct Name {
    /// Names are compared in this form, byte by byte.
    pub(super) der: Vec<u8>,
    /// The last common name, or empty.
    pub(super) common_name: String,
    /// The organization, or else the organizational unit.
    organization: String,
}

impl Name {
    pub(super) fn decode(name: &X509Name<'_>) -> Result<Self, Refusal> {
        let mut decoded = Self {
            der: name.as_raw().to_vec(),
            ..Self::default()
        };
        for attribute in name.iter_attributes() {
            let kind = attribute.attr_type();
            let text = decode_string(attribute.attr_value()).ok_or_else(|| {
                Refusal::new(
                    RefusalKind::Malformed,
                    format!("invalid RDNSequence: the name attribute {kind} has an invalid or unsupported string encoding"),
                    "issue the certificate again with UTF8String names",
                )
            })?;
            if *kind == OID_X509_COMMON_NAME {
                decoded.common_name = text;
            } else if *kind == OID_X509_ORGANIZATION_NAME
                || (*kind == OID_X509_ORGANIZATIONAL_UNIT && decoded.organization.is_empty())
            {
                decoded.organization = text;
            }
        }
        Ok(decoded)
    }

    /// The name for messages, in quotes.
    pub(super) fn quoted(&self) -> String {
        match self.common_name.as_str() {
            "" => format!("{:?}", self.organization),
            name => format!("{name:?}"),
        }
    }
}

/// Go knows no `UniversalString`, and reads `TeletexString` as Latin-1.
fn decode_string(value: &Any<'_>) -> Option<String> {
    if value.class() != Class::Universal || value.header.is_constructed() {
        return None;
    }
    let bytes = value.data;
    let is_valid = match value.tag() {
        Tag::T61String => return Some(bytes.iter().copied().map(char::from).collect()),
        Tag::BmpString => return decode_bmp_string(bytes),
        Tag::Utf8String => true,
        Tag::Ia5String => bytes.is_ascii(),
        Tag::NumericString => bytes.iter().all(|it| it.is_ascii_digit() || *it == b' '),
        // `*` and `&` are not printable by the standard, but common.
        Tag::PrintableString => bytes
            .iter()
            .all(|it| it.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(it)),
        _ => false,
    };
    String::from_utf8(bytes.to_vec()).ok().filter(|_| is_valid)
}

fn decode_bmp_string(bytes: &[u8]) -> Option<String> {
    let (units, []) = bytes.strip_suffix(&[0, 0]).unwrap_or(bytes).as_chunks() else {
        return None;
    };
    let decode = |unit: &[u8; 2]| match u16::from_be_bytes(*unit) {
        // Unicode's noncharacters.
        0xfdd0..=0xfdef | 0xfffe.. => None,
        point => char::from_u32(point.into()),
    };
    units.iter().map(decode).collect()
}
