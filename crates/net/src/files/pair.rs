//! A certificate chain and its private key.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::CertificateDer;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use super::error::FileError;
use super::pem::PemFile;
use super::read::read;
use super::reload::Reloadable;
use crate::Problem;
use crate::x509::Certificate;

/// Paths of a certificate chain and its private key, both in PEM.
#[derive(Clone, Debug)]
pub struct CertKeyFiles {
    /// Path of the certificate file.
    pub cert: PathBuf,
    /// Path of the private key file.
    pub key: PathBuf,
}

impl CertKeyFiles {
    /// Reads the chain and the key. Returns the first certificate too.
    ///
    /// # Errors
    /// A file cannot be read or used, or the key belongs to another certificate.
    pub fn load(&self) -> Result<(CertifiedKey, Certificate), FileError> {
        let chain = read_certificates(&self.cert)?;
        let leaf = Certificate::parse(&chain[0]).and_then(|leaf| leaf.check_key().map(|()| leaf));
        let leaf = leaf.map_err(|refusal| FileError::invalid(&self.cert, refusal.problem))?;
        let key = self.load_key()?;
        if key.public_key().as_deref() != Some(leaf.public_key_der()) {
            let cause = format!(
                "private key does not match certificate {}",
                self.cert.display()
            );
            let remedy = "use the key that the certificate was issued for, and put that certificate first in its file";
            return Err(FileError::invalid(&self.key, Problem::new(cause, remedy)));
        }
        Ok((CertifiedKey::new(chain, key), leaf))
    }

    /// Reads only the key.
    ///
    /// # Errors
    /// The file cannot be read or used.
    pub fn load_key(&self) -> Result<Arc<dyn rustls::sign::SigningKey>, FileError> {
        let unsupported = |_| {
            Problem::new(
                "failed to parse private key: it is damaged, weak or of an unsupported type",
                "use ECDSA with P-256, P-384 or P-521, Ed25519, or RSA with two primes and 2048 to 8192 bits",
            )
        };
        let key = PemFile::parse(&read(&self.key)?).private_key();
        key.and_then(|key| any_supported_type(&key).map_err(unsupported))
            .map_err(|problem| FileError::invalid(&self.key, problem))
    }
}

/// Reads the intact blocks labelled `CERTIFICATE`, without parsing them.
///
/// # Errors
/// The file cannot be read or has none.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, FileError> {
    let file = PemFile::parse(&read(path)?);
    let blocks = file.blocks.iter().filter(|it| it.label == "CERTIFICATE");
    let chain: Vec<_> = blocks.map(|it| it.der.clone().into()).collect();
    if chain.is_empty() {
        return Err(FileError::invalid(path, file.missing("certificate")));
    }
    Ok(chain)
}

/// Gives `rustls` the current certificate and key for each handshake.
#[derive(Debug)]
pub struct ReloadingPair(Reloadable<CertifiedKey>);

impl ReloadingPair {
    /// Loads the files. Each version of the certificate, now and later, is used only if it passes `check`.
    ///
    /// # Errors
    /// Those of [`CertKeyFiles::load`] and `check`.
    pub fn open(
        files: CertKeyFiles,
        check: fn(&Certificate) -> Result<(), Problem>,
    ) -> Result<Arc<Self>, FileError> {
        let pair = Reloadable::new(vec![files.cert.clone(), files.key.clone()], move || {
            let (pair, leaf) = files.load()?;
            check(&leaf).map_err(|problem| FileError::invalid(&files.cert, problem))?;
            Ok(pair)
        })?;
        Ok(Arc::new(Self(pair)))
    }
}

impl ResolvesServerCert for ReloadingPair {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.get_or_reload())
    }
}

impl ResolvesClientCert for ReloadingPair {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.0.get_or_reload())
    }

    fn has_certs(&self) -> bool {
        true
    }
}
