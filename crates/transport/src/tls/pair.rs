//! A certificate and its key, reloaded when the files change.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use kvorum_client::trust;
use rustls::client::ResolvesClientCert;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{InconsistentKeys, SignatureScheme};

use super::reload::Reloadable;
use super::{CertKeyFiles, TlsError};

/// Supplies the current certificate and key to rustls.
#[derive(Debug)]
pub(super) struct ReloadingCertResolver(Reloadable<CertifiedKey>);

impl ReloadingCertResolver {
    /// Loads the certificate and key.
    ///
    /// # Errors
    /// A file cannot be read or used, or the key belongs to another certificate.
    pub(super) fn open(
        files: CertKeyFiles,
        provider: Arc<CryptoProvider>,
    ) -> Result<Arc<Self>, TlsError> {
        let both = vec![files.cert.clone(), files.key.clone()];
        let pair = Reloadable::new(both, move || load_certified_key(&files, &provider))?;
        Ok(Arc::new(Self(pair)))
    }
}

/// Reads a certificate chain and checks that the key belongs to it.
pub(super) fn load_certified_key(
    files: &CertKeyFiles,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, TlsError> {
    let CertKeyFiles { cert, key } = files;
    let chain: Result<Vec<_>, _> = CertificateDer::pem_file_iter(cert)
        .and_then(Iterator::collect)
        .map_err(|error| pem_error(cert, "certificate", error));
    let chain: Vec<CertificateDer<'static>> = chain?;
    if chain.is_empty() {
        return Err(pem_error(cert, "certificate", pem::Error::NoItemsFound));
    }
    let secret = PrivateKeyDer::from_pem_file(key)
        .map_err(|error| pem_error(key, "unencrypted private key", error))?;
    trust::certified_key(chain, secret, provider).map_err(|error| {
        let reason = match error {
            rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => {
                format!("private key does not match certificate {}", cert.display())
            }
            error => error.to_string(),
        };
        TlsError::Content {
            path: key.clone(),
            reason,
        }
    })
}

impl ResolvesServerCert for ReloadingCertResolver {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.get_or_reload())
    }
}

impl ResolvesClientCert for ReloadingCertResolver {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.0.get_or_reload())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

fn pem_error(path: &Path, expected: &str, error: pem::Error) -> TlsError {
    let content = |reason: &dyn fmt::Display| TlsError::Content {
        path: path.to_owned(),
        reason: reason.to_string(),
    };
    match error {
        pem::Error::Io(error) => open_error(path, &error),
        pem::Error::NoItemsFound => content(&format!("no {expected} in PEM format found")),
        error => content(&error),
    }
}

/// The error for a TLS file that cannot be opened. Uses Go's wording, because people and scripts search for
/// it.
pub(super) fn open_error(path: &Path, error: &io::Error) -> TlsError {
    TlsError::Open {
        path: path.to_owned(),
        reason: match error.kind() {
            io::ErrorKind::NotFound => "no such file or directory".to_owned(),
            io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
            _ => error.to_string(),
        },
    }
}
