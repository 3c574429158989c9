//! The keys and signatures of JWTs.
//!
//! These use the TLS stack's cryptography directly, because the `jsonwebtoken` crate lacks ES512.

use std::path::{Path, PathBuf};

use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::PublicEncryptingKey;
use aws_lc_rs::signature::{
    self as algorithms, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair as _,
    ParsedPublicKey, RsaEncoding, RsaKeyPair, RsaParameters, VerificationAlgorithm,
};
use kvorum_net::Problem;
use kvorum_net::files::pem::PemFile;
use kvorum_net::x509::Certificate;

use crate::options::{AuthConfigError, JwtOptions};

/// The contents of the JWT key files; empty for a file that is not configured.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct JwtKeyFileContents {
    private: Vec<u8>,
    public: Vec<u8>,
    private_path: PathBuf,
    public_path: PathBuf,
}

impl JwtKeyFileContents {
    pub(super) fn read(options: &JwtOptions) -> Result<Self, AuthConfigError> {
        let read = |path: Option<&Path>| match path
            .map(|path| (path, kvorum_net::files::read_key_file(path)))
        {
            None => Ok(Vec::new()),
            // A key file that is being rewritten is empty for a moment.
            Some((path, Ok(content))) if content.is_empty() => {
                Err(AuthConfigError::EmptyKeyFile(path.to_owned()))
            }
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
            private_path: options.private_key.clone().unwrap_or_default(),
            public_path: options.public_key.clone().unwrap_or_default(),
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
        let wrong_type = || {
            let needed = match method {
                AsymmetricSigningMethod::Rsa(..) => "an RSA key with 2048 to 8192 bits",
                AsymmetricSigningMethod::Ecdsa(_) => {
                    "a key on the curve of the method: P-256, P-384 or P-521"
                }
                AsymmetricSigningMethod::Ed25519 => "an Ed25519 key",
            };
            Problem::new("the key has another type or size", format!("use {needed}"))
        };
        let unusable = |option: &str, path: &Path, problem: Problem| {
            AuthConfigError::Invalid(format!(
                "JWT {option} is not an unencrypted PEM key for {name}: {}: {problem}",
                path.display()
            ))
        };
        let private = (!files.private.is_empty()).then(|| {
            let file = PemFile::parse(&files.private);
            // etcd ignores the label, so any block may be the key.
            let key = file
                .blocks
                .iter()
                .find_map(|it| PrivateKey::parse(method, &it.der));
            key.ok_or_else(|| file.private_key().err().unwrap_or_else(wrong_type))
        });
        let private = private
            .transpose()
            .map_err(|it| unusable("priv-key", &files.private_path, it))?;
        let algorithm: &'static dyn VerificationAlgorithm = match method {
            AsymmetricSigningMethod::Rsa(_, parameters) => parameters,
            AsymmetricSigningMethod::Ecdsa(signing) => &**signing,
            AsymmetricSigningMethod::Ed25519 => &algorithms::ED25519,
        };
        let parse = |der: &[u8]| {
            // `ParsedPublicKey` checks the size of an RSA key only when it verifies, so every token would fail.
            let has_good_size = !matches!(method, AsymmetricSigningMethod::Rsa(..))
                || PublicEncryptingKey::from_der(der).is_ok()
                || RsaParameters::public_modulus_len(der)
                    .is_ok_and(|bits| (2048..=8192).contains(&bits));
            ParsedPublicKey::new(algorithm, der)
                .ok()
                .filter(|_| has_good_size)
        };
        let public = match (&files.public[..], &private) {
            ([], None) => return Err(AuthConfigError::MissingKey),
            ([], Some(private)) => parse(private.public_key()).ok_or_else(wrong_type),
            (pem, _) => {
                let file = PemFile::parse(pem);
                let key =
                    file.blocks
                        .iter()
                        .find_map(|block| match Certificate::parse(&block.der) {
                            // The other certificates of a chain are not the signer's.
                            Ok(certificate) => Some(parse(certificate.public_key_der())),
                            Err(_) => parse(&block.der).map(Some),
                        });
                let has_key =
                    key.is_some() || file.blocks.iter().any(|it| it.label.contains("PUBLIC"));
                key.flatten().ok_or_else(|| {
                    if has_key {
                        wrong_type()
                    } else {
                        file.missing("public key")
                    }
                })
            }
        };
        let public = public.map_err(|it| unusable("pub-key", &files.public_path, it))?;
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
    fn parse(method: AsymmetricSigningMethod, der: &[u8]) -> Option<Self> {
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
