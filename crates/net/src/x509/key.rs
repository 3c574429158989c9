//! Public keys, and the algorithms with which they sign certificates.

use aws_lc_rs::signature::{self as lc, ParsedPublicKey, UnparsedPublicKey, VerificationAlgorithm};
use x509_parser::asn1_rs::{Any, Tag};
use x509_parser::oid_registry::{OID_NIST_HASH_SHA256, OID_NIST_HASH_SHA384, OID_NIST_HASH_SHA512};
use x509_parser::signature_algorithm::RsaSsaPssParams;
use x509_parser::x509::{AlgorithmIdentifier, SubjectPublicKeyInfo};

use super::der::{self, Elements, INTEGER};
use super::refusal::{Refusal, RefusalKind};

const RSA_BITS_MIN: usize = 2048;
/// Go's limit for presented certificates, and that of `aws-lc-rs` for all.
const RSA_BITS_MAX: usize = 8192;

const KEY_REMEDY: &str = "issue the certificate again for a new key: ECDSA with P-256, P-384 or P-521, Ed25519, or RSA with 2048 to 8192 bits";

#[derive(Clone, Debug)]
pub(super) struct PublicKey {
    kind: KeyKind,
    /// The whole `SubjectPublicKeyInfo`.
    pub(super) der: Vec<u8>,
    bytes: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeyKind {
    Rsa { bits: usize, exponent: i64 },
    P224,
    P256,
    P384,
    P521,
    Ed25519,
    Unsupported,
}

/// How a certificate is signed. The numbers are the bits of the SHA-2 hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SignatureAlgorithm {
    Rsa(u32),
    RsaPss(u32),
    Ecdsa(u32),
    Ed25519,
    /// An algorithm with a broken hash function, and Go's name for it.
    Insecure(&'static str),
    Unknown,
}

impl PublicKey {
    pub(super) fn decode(info: &SubjectPublicKeyInfo<'_>) -> Result<Self, Refusal> {
        let bytes = &*info.subject_public_key.data;
        let parameters = info.algorithm.parameters.as_ref();
        let kind = match info.algorithm.algorithm.to_id_string().as_str() {
            "1.2.840.113549.1.1.1" => rsa_kind(bytes).filter(|_| parameters.is_some_and(is_null)),
            "1.2.840.10045.2.1" => Some(named_curve(parameters).ok_or_else(|| {
                let cause = "unsupported elliptic curve, or one that is not given by its name";
                Refusal::new(RefusalKind::Malformed, cause, KEY_REMEDY)
            })?)
            .filter(|curve| is_uncompressed_point(*curve, bytes)),
            "1.3.101.112" => {
                (parameters.is_none() && bytes.len() == 32).then_some(KeyKind::Ed25519)
            }
            _ => Some(KeyKind::Unsupported),
        };
        let invalid =
            || Refusal::malformed("invalid public key, or a compressed elliptic curve point");
        Ok(Self {
            kind: kind.ok_or_else(invalid)?,
            der: info.raw.to_vec(),
            bytes: bytes.to_vec(),
        })
    }

    pub(super) fn is_oversized(&self) -> bool {
        matches!(self.kind, KeyKind::Rsa { bits, .. } if bits > RSA_BITS_MAX)
    }

    /// Checks that signatures of this key count. `owner` names the certificate.
    pub(super) fn check_usable(&self, owner: &str) -> Result<(), Refusal> {
        let (kind, key) = match self.kind {
            KeyKind::Rsa { bits, .. } if bits < RSA_BITS_MIN => {
                (RefusalKind::WeakKey, format!("a weak {bits}-bit RSA key"))
            }
            KeyKind::P224 => (RefusalKind::WeakKey, "a weak P-224 key".to_owned()),
            KeyKind::Rsa { bits, .. } if self.is_oversized() => (
                RefusalKind::Other,
                format!("a {bits}-bit RSA key, which is too large"),
            ),
            KeyKind::Rsa { exponent, .. } if exponent > i32::MAX.into() => (
                RefusalKind::Other,
                "an RSA key whose exponent is too large".to_owned(),
            ),
            KeyKind::Unsupported => (
                RefusalKind::Other,
                "an unsupported type of public key".to_owned(),
            ),
            _ => return Ok(()),
        };
        Err(Refusal::new(
            kind,
            format!("certificate {owner} has {key}"),
            KEY_REMEDY,
        ))
    }

    pub(super) fn has_signed(
        &self,
        algorithm: SignatureAlgorithm,
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        use SignatureAlgorithm::{Ecdsa, Ed25519, Rsa, RsaPss};
        let algorithm: &'static dyn VerificationAlgorithm = match (self.kind, algorithm) {
            (KeyKind::Rsa { .. }, Rsa(256)) => &lc::RSA_PKCS1_2048_8192_SHA256,
            (KeyKind::Rsa { .. }, Rsa(384)) => &lc::RSA_PKCS1_2048_8192_SHA384,
            (KeyKind::Rsa { .. }, Rsa(512)) => &lc::RSA_PKCS1_2048_8192_SHA512,
            (KeyKind::Rsa { .. }, RsaPss(256)) => &lc::RSA_PSS_2048_8192_SHA256,
            (KeyKind::Rsa { .. }, RsaPss(384)) => &lc::RSA_PSS_2048_8192_SHA384,
            (KeyKind::Rsa { .. }, RsaPss(512)) => &lc::RSA_PSS_2048_8192_SHA512,
            (KeyKind::P256, Ecdsa(256)) => &lc::ECDSA_P256_SHA256_ASN1,
            (KeyKind::P256, Ecdsa(384)) => &lc::ECDSA_P256_SHA384_ASN1,
            (KeyKind::P256, Ecdsa(512)) => &lc::ECDSA_P256_SHA512_ASN1,
            (KeyKind::P384, Ecdsa(256)) => &lc::ECDSA_P384_SHA256_ASN1,
            (KeyKind::P384, Ecdsa(384)) => &lc::ECDSA_P384_SHA384_ASN1,
            (KeyKind::P384, Ecdsa(512)) => &lc::ECDSA_P384_SHA512_ASN1,
            (KeyKind::P521, Ecdsa(256)) => &lc::ECDSA_P521_SHA256_ASN1,
            (KeyKind::P521, Ecdsa(384)) => &lc::ECDSA_P521_SHA384_ASN1,
            (KeyKind::P521, Ecdsa(512)) => &lc::ECDSA_P521_SHA512_ASN1,
            (KeyKind::Ed25519, Ed25519) => &lc::ED25519,
            _ => return false,
        };
        let key = UnparsedPublicKey::new(algorithm, &self.bytes);
        key.verify(message, signature).is_ok()
    }
}

impl SignatureAlgorithm {
    pub(super) fn decode(identifier: &AlgorithmIdentifier<'_>) -> Self {
        let parameters = identifier.parameters.as_ref();
        match identifier.algorithm.to_id_string().as_str() {
            "1.2.840.113549.1.1.4" => Self::Insecure("MD5-RSA"),
            "1.2.840.113549.1.1.5" | "1.3.14.3.2.29" => Self::Insecure("SHA1-RSA"),
            "1.2.840.113549.1.1.10" => parameters
                .and_then(pss_hash_bits)
                .map_or(Self::Unknown, Self::RsaPss),
            "1.2.840.113549.1.1.11" => Self::Rsa(256),
            "1.2.840.113549.1.1.12" => Self::Rsa(384),
            "1.2.840.113549.1.1.13" => Self::Rsa(512),
            "1.2.840.10045.4.1" => Self::Insecure("ECDSA-SHA1"),
            "1.2.840.10045.4.3.2" => Self::Ecdsa(256),
            "1.2.840.10045.4.3.3" => Self::Ecdsa(384),
            "1.2.840.10045.4.3.4" => Self::Ecdsa(512),
            "1.3.101.112" if parameters.is_none() => Self::Ed25519,
            _ => Self::Unknown,
        }
    }
}

/// Go supports RSA-PSS only with one hash for message and mask, and a salt of the hash's length.
fn pss_hash_bits(parameters: &Any<'_>) -> Option<u32> {
    let parameters = RsaSsaPssParams::try_from(parameters).ok()?;
    let (hash, mask) = (
        parameters.hash_algorithm()?,
        parameters.mask_gen_algorithm().ok()?,
    );
    let hashes = [
        (OID_NIST_HASH_SHA256, 256),
        (OID_NIST_HASH_SHA384, 384),
        (OID_NIST_HASH_SHA512, 512),
    ];
    let (_, bits) = hashes.into_iter().find(|(id, _)| *id == hash.algorithm)?;
    let is_supported = hash.parameters.as_ref().is_none_or(is_null)
        && mask.mgf.to_id_string() == "1.2.840.113549.1.1.8"
        && mask.hash == hash.algorithm
        && parameters.salt_length() == bits / 8
        && parameters.trailer_field() == 1;
    is_supported.then_some(bits)
}

fn is_null(parameters: &Any<'_>) -> bool {
    parameters.tag() == Tag::Null
}

fn rsa_kind(key: &[u8]) -> Option<KeyKind> {
    let mut fields = Elements(key).sequence()?;
    let modulus = fields
        .expect(INTEGER)
        .filter(|it| der::is_valid_content(INTEGER, it))?;
    let exponent = der::integer(fields.expect(INTEGER)?).filter(|it| *it > 0)?;
    let first = modulus.first().filter(|it| **it < 0x80)?;
    let bits = modulus.len() * 8 - first.leading_zeros() as usize;
    Some(KeyKind::Rsa { bits, exponent })
}

fn named_curve(parameters: Option<&Any<'_>>) -> Option<KeyKind> {
    let name = parameters
        .filter(|it| it.tag() == Tag::Oid)?
        .as_oid()
        .ok()?;
    match name.to_id_string().as_str() {
        "1.3.132.0.33" => Some(KeyKind::P224),
        "1.2.840.10045.3.1.7" => Some(KeyKind::P256),
        "1.3.132.0.34" => Some(KeyKind::P384),
        "1.3.132.0.35" => Some(KeyKind::P521),
        _ => None,
    }
}

fn is_uncompressed_point(curve: KeyKind, point: &[u8]) -> bool {
    let is_on =
        |curve: &'static dyn VerificationAlgorithm| ParsedPublicKey::new(curve, point).is_ok();
    point.first() == Some(&4)
        && match curve {
            KeyKind::P256 => is_on(&lc::ECDSA_P256_SHA256_ASN1),
            KeyKind::P384 => is_on(&lc::ECDSA_P384_SHA384_ASN1),
            KeyKind::P521 => is_on(&lc::ECDSA_P521_SHA512_ASN1),
            // The library lacks P-224, and such a key is never used.
            _ => true,
        }
}

#[cfg(test)]
mod tests {
    use x509_parser::asn1_rs::FromDer as _;

    use super::{
        AlgorithmIdentifier, KeyKind, PublicKey, SignatureAlgorithm, is_uncompressed_point,
        rsa_kind,
    };

    const NULL: &[u8] = b"\x05\0";
    const SHA256: &[u8] = b"\x06\x09\x60\x86\x48\x01\x65\x03\x04\x02\x01";
    const SHA384: &[u8] = b"\x06\x09\x60\x86\x48\x01\x65\x03\x04\x02\x02";
    const MGF1: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x08";
    const PSS: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0a";
    const ED25519: &[u8] = b"\x06\x03\x2b\x65\x70";

    fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
        let content = parts.concat();
        [&[tag, content.len() as u8], &content[..]].concat()
    }

    fn decode(algorithm: &[u8], parameters: &[u8]) -> SignatureAlgorithm {
        let der = element(0x30, &[algorithm, parameters]);
        SignatureAlgorithm::decode(&AlgorithmIdentifier::from_der(&der).unwrap().1)
    }

    #[test]
    fn signature_algorithm_with_unusual_parameters_is_unknown() {
        let pss = |hash_parameters, mask, mask_hash, salt: u8, trailer: u8| {
            let fields = [
                element(0xa0, &[&element(0x30, &[SHA256, hash_parameters])]),
                element(
                    0xa1,
                    &[&element(0x30, &[mask, &element(0x30, &[mask_hash, NULL])])],
                ),
                element(0xa2, &[&[2, 1, salt]]),
                element(0xa3, &[&[2, 1, trailer]]),
            ];
            decode(PSS, &element(0x30, &[&fields.concat()]))
        };
        assert_eq!(
            pss(NULL, MGF1, SHA256, 32, 1),
            SignatureAlgorithm::RsaPss(256)
        );
        assert_eq!(decode(ED25519, b""), SignatureAlgorithm::Ed25519);
        let unusual = [
            pss(SHA256, MGF1, SHA256, 32, 1),
            pss(NULL, PSS, SHA256, 32, 1),
            pss(NULL, MGF1, SHA384, 32, 1),
            pss(NULL, MGF1, SHA256, 20, 1),
            pss(NULL, MGF1, SHA256, 32, 2),
            decode(ED25519, NULL),
        ];
        assert_eq!(unusual, [SignatureAlgorithm::Unknown; 6]);
    }

    #[test]
    fn rsa_modulus_and_exponent_must_be_positive() {
        let kind =
            |modulus, exponent| rsa_kind(&element(0x30, &[&[2, 1, modulus, 2, 1, exponent]]));
        assert_eq!(
            kind(0x7f, 3),
            Some(KeyKind::Rsa {
                bits: 7,
                exponent: 3
            })
        );
        assert_eq!([kind(0x80, 3), kind(0x7f, 0)], [None; 2]);
    }

    #[test]
    fn point_must_be_on_its_curve() {
        for (curve, bytes) in [
            (KeyKind::P256, 65),
            (KeyKind::P384, 97),
            (KeyKind::P521, 133),
        ] {
            assert!(!is_uncompressed_point(curve, &vec![4; bytes]), "{curve:?}");
        }
    }

    #[test]
    fn rsa_exponent_must_fit_31_bits() {
        for (exponent, is_usable) in [((1 << 31) - 1, true), (1 << 31, false), (1 << 32, false)] {
            let key = PublicKey {
                kind: KeyKind::Rsa {
                    bits: 2048,
                    exponent,
                },
                der: Vec::new(),
                bytes: Vec::new(),
            };
            assert_eq!(key.check_usable("a").is_ok(), is_usable, "{exponent}");
        }
    }
}
