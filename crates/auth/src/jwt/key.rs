//! The keys and signatures of JWTs.
//!
//! These use the TLS stack's cryptography directly, because the `jsonwebtoken` crate lacks ES512.

use std::path::Path;

use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    self as algorithms, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair as _,
    ParsedPublicKey, RsaEncoding, RsaKeyPair, RsaParameters, VerificationAlgorithm,
};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;
use x509_parser::pem::Pem;

use crate::options::{AuthConfigError, JwtOptions};

/// The contents of the JWT key files; empty for a file that is not configured.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct JwtKeyFileContents {
    private: Vec<u8>,
    public: Vec<u8>,
}

impl JwtKeyFileContents {
    pub(super) fn read(options: &JwtOptions) -> Result<Self, AuthConfigError> {
        let read = |path: Option<&Path>| match path.map(|path| (path, std::fs::read(path))) {
            None => Ok(Vec::new()),
            // A key file that is being rewritten is empty for a moment.
            Some((_, Ok(content))) if content.is_empty() => Err(AuthConfigError::MissingKey),
            Some((path, content)) => content.map_err(|error| {
                AuthConfigError::Invalid(format!(
                    "cannot read JWT key file {}: {error}",
                    path.display()
                ))
            }),
        };
        Ok(Self {
            private: read(options.private_key.as_deref())?,
            public: read(options.public_key.as_deref())?,
        })
    }
}

/// A key that verifies tokens, and signs them unless it is only a public key.
pub(super) enum JwtKey {
    Secret(Box<hmac::Key>),
    Pair(ParsedPublicKey, Option<Box<PrivateKey>>),
}

pub(super) enum PrivateKey {
    Rsa(RsaKeyPair, &'static dyn RsaEncoding),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

/// An asymmetric signing method.
#[derive(Clone, Copy)]
enum AsymmetricSigningMethod {
    Rsa(&'static dyn RsaEncoding, &'static RsaParameters),
    Ecdsa(&'static EcdsaSigningAlgorithm),
    Ed25519,
}

impl JwtKey {
    pub(super) fn parse(name: &str, files: &JwtKeyFileContents) -> Result<Self, AuthConfigError> {
        let secret = |algorithm| match &files.private[..] {
            [] => Err(AuthConfigError::MissingKey),
            secret => Ok(Self::Secret(Box::new(hmac::Key::new(algorithm, secret)))),
        };
        let method = match name {
            "HS256" => return secret(hmac::HMAC_SHA256),
            "HS384" => return secret(hmac::HMAC_SHA384),
            "HS512" => return secret(hmac::HMAC_SHA512),
            "RS256" => AsymmetricSigningMethod::Rsa(
                &algorithms::RSA_PKCS1_SHA256,
                &algorithms::RSA_PKCS1_2048_8192_SHA256,
            ),
            "RS384" => AsymmetricSigningMethod::Rsa(
                &algorithms::RSA_PKCS1_SHA384,
                &algorithms::RSA_PKCS1_2048_8192_SHA384,
            ),
            "RS512" => AsymmetricSigningMethod::Rsa(
                &algorithms::RSA_PKCS1_SHA512,
                &algorithms::RSA_PKCS1_2048_8192_SHA512,
            ),
            "PS256" => AsymmetricSigningMethod::Rsa(
                &algorithms::RSA_PSS_SHA256,
                &algorithms::RSA_PSS_2048_8192_SHA256,
            ),
            "PS384" => AsymmetricSigningMethod::Rsa(
                &algorithms::RSA_PSS_SHA384,
                &algorithms::RSA_PSS_2048_8192_SHA384,
            ),
            "PS512" => AsymmetricSigningMethod::Rsa(
                &algorithms::RSA_PSS_SHA512,
                &algorithms::RSA_PSS_2048_8192_SHA512,
            ),
            "ES256" => AsymmetricSigningMethod::Ecdsa(&algorithms::ECDSA_P256_SHA256_FIXED_SIGNING),
            "ES384" => AsymmetricSigningMethod::Ecdsa(&algorithms::ECDSA_P384_SHA384_FIXED_SIGNING),
            "ES512" => AsymmetricSigningMethod::Ecdsa(&algorithms::ECDSA_P521_SHA512_FIXED_SIGNING),
            "EdDSA" => AsymmetricSigningMethod::Ed25519,
            "none" => return Err(AuthConfigError::Unsigned),
            _ => {
                return Err(AuthConfigError::Invalid(format!(
                    "unsupported JWT sign-method {name:?}; use EdDSA, or RS, PS, ES or HS with 256, 384 or 512"
                )));
            }
        };
        Self::parse_pair(name, method, files)
    }

    fn parse_pair(
        name: &str,
        method: AsymmetricSigningMethod,
        files: &JwtKeyFileContents,
    ) -> Result<Self, AuthConfigError> {
        let unusable = |option: &str| {
            let size = match method {
                AsymmetricSigningMethod::Rsa(..) => " with 2048 to 8192 bits",
                AsymmetricSigningMethod::Ecdsa(_) | AsymmetricSigningMethod::Ed25519 => "",
            };
            AuthConfigError::Invalid(format!(
                "JWT {option} is not an unencrypted PEM key for {name}{size}"
            ))
        };
        let private = match strip_utf8_bom(&files.private) {
            [] => None,
            pem => Some(PrivateKey::parse(method, pem).ok_or_else(|| unusable("priv-key"))?),
        };
        let public = match (strip_utf8_bom(&files.public), &private) {
            ([], None) => return Err(AuthConfigError::MissingKey),
            ([], Some(private)) => private.public_key().to_vec(),
            (pem, _) => public_key_der(pem).ok_or_else(|| unusable("pub-key"))?,
        };
        let algorithm: &'static dyn VerificationAlgorithm = match method {
            AsymmetricSigningMethod::Rsa(_, parameters) => parameters,
            AsymmetricSigningMethod::Ecdsa(signing) => &**signing,
            AsymmetricSigningMethod::Ed25519 => &algorithms::ED25519,
        };
        let public = ParsedPublicKey::new(algorithm, public).map_err(|_| unusable("pub-key"))?;
        let key = Self::Pair(public, private.map(Box::new));
        match key.sign(b"probe") {
            Some(signature) if !key.verify(b"probe", &signature) => {
                Err(AuthConfigError::KeyMismatch)
            }
            _ => Ok(key),
        }
    }

    /// Signs `message`, or returns `None` without a private key.
    pub(super) fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::Secret(key) => Some(hmac::sign(key, message).as_ref().to_vec()),
            Self::Pair(_, private) => private.as_ref()?.sign(message),
        }
    }

    pub(super) fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        match self {
            Self::Secret(key) => hmac::verify(key, message, signature).is_ok(),
            Self::Pair(public, _) => public.verify_sig(message, signature).is_ok(),
        }
    }
}

impl PrivateKey {
    fn parse(method: AsymmetricSigningMethod, pem: &[u8]) -> Option<Self> {
        let der = PrivateKeyDer::from_pem_slice(pem).ok()?;
        let der = der.secret_der();
        Some(match method {
            AsymmetricSigningMethod::Rsa(padding, _) => {
                let pair = RsaKeyPair::from_pkcs8(der).or_else(|_| RsaKeyPair::from_der(der));
                Self::Rsa(pair.ok()?, padding)
            }
            AsymmetricSigningMethod::Ecdsa(curve) => {
                Self::Ecdsa(EcdsaKeyPair::from_private_key_der(curve, der).ok()?)
            }
            AsymmetricSigningMethod::Ed25519 => {
                Self::Ed25519(Ed25519KeyPair::from_pkcs8(der).ok()?)
            }
        })
    }

    fn public_key(&self) -> &[u8] {
        match self {
            Self::Rsa(pair, _) => pair.public_key().as_ref(),
            Self::Ecdsa(pair) => pair.public_key().as_ref(),
            Self::Ed25519(pair) => pair.public_key().as_ref(),
        }
    }

    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        let random = SystemRandom::new();
        Some(match self {
            Self::Rsa(pair, padding) => {
                let mut signature = vec![0; pair.public_modulus_len()];
                pair.sign(*padding, &random, message, &mut signature).ok()?;
                signature
            }
            Self::Ecdsa(pair) => pair.sign(&random, message).ok()?.as_ref().to_vec(),
            Self::Ed25519(pair) => pair.sign(message).as_ref().to_vec(),
        })
    }
}

/// Returns the first public key in a PEM file, which may be part of a certificate.
fn public_key_der(pem: &[u8]) -> Option<Vec<u8>> {
    let mut blocks = Pem::iter_from_buffer(pem).map_while(Result::ok);
    blocks.find_map(|block| match block.parse_x509() {
        Ok(certificate) => Some(certificate.public_key().raw.to_vec()),
        Err(_) => block
            .label
            .contains("PUBLIC")
            .then(|| block.contents.clone()),
    })
}

fn strip_utf8_bom(text: &[u8]) -> &[u8] {
    text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text)
}
