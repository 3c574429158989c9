//! Expiry dates of the configured certificates.

use std::path::{Path, PathBuf};

use kvorum_net::files::{Reloadable, Roots};
use kvorum_net::x509::Certificate;

use super::{CertKeyFiles, TransportTlsOptions};

/// Tracks when a certificate chain or CA bundle expires. As for handshakes, a new certificate counts only
/// once its key is in place.
#[derive(Debug)]
pub struct CertificateExpiryTracker {
    path: PathBuf,
    not_after: Reloadable<Option<i64>>,
}

impl CertificateExpiryTracker {
    /// Opens the usable certificate files of `options`.
    #[must_use]
    pub fn open_all(options: &TransportTlsOptions) -> Vec<Self> {
        let pairs = options.pair.iter().chain(&options.client_pair).cloned();
        let bundle = options.ca_file.clone().and_then(Self::for_ca_bundle);
        pairs
            .filter_map(Self::for_cert_and_key)
            .chain(bundle)
            .collect()
    }

    /// The certificate file's path as it was configured.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the Unix time, in seconds, at which the first of the file's certificates expires.
    pub fn not_after(&self) -> Option<i64> {
        *self.not_after.get_or_reload()
    }

    fn for_cert_and_key(files: CertKeyFiles) -> Option<Self> {
        let (path, key) = (files.cert.clone(), files.key.clone());
        let load = move || {
            let (pair, _) = files.load()?;
            let chain = pair.cert.iter().flat_map(|der| Certificate::parse(der));
            Ok(chain.map(|it| it.not_after()).min())
        };
        let not_after = Reloadable::new(vec![path.clone(), key], load).ok()?;
        Some(Self { path, not_after })
    }

    fn for_ca_bundle(file: PathBuf) -> Option<Self> {
        let path = file.clone();
        let load = move || {
            let roots = Roots::load(Some(&file))?;
            Ok(roots.certificates.iter().map(Certificate::not_after).min())
        };
        let not_after = Reloadable::new(vec![path.clone()], load).ok()?;
        Some(Self { path, not_after })
    }
}
