//! Tests of TLS files and handshakes. The verdicts on chains are compared with Go's in `crates/e2e`.

mod files;
mod handshakes;

use std::fs;
use std::path::PathBuf;

use kvorum_net::files::CertKeyFiles;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, KeyUsagePurpose,
};
use tempfile::TempDir;

/// A CA, whose certificate is `ca.pem` in a directory of its own.
struct Authority {
    directory: TempDir,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl Authority {
    fn new(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let authority = Self {
            directory: TempDir::new().expect("a directory"),
            issuer: CertifiedIssuer::self_signed(params, key).expect("a certificate"),
        };
        authority.write("ca.pem", authority.issuer.pem());
        authority
    }

    fn file(&self) -> PathBuf {
        self.directory.path().join("ca.pem")
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.directory.path().join(name);
        fs::write(&path, content).expect("a writable directory");
        path
    }

    /// Issues a certificate with `name` as its common name and its DNS name.
    fn issue(&self, name: &str, change: impl FnOnce(&mut CertificateParams)) -> CertKeyFiles {
        let mut params = CertificateParams::new([name.to_owned()]).expect("an ASCII name");
        params.distinguished_name.push(DnType::CommonName, name);
        change(&mut params);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        CertKeyFiles {
            cert: self.write(&format!("{name}.pem"), certificate.pem()),
            key: self.write(&format!("{name}.key"), key.serialize_pem()),
        }
    }
}

#[track_caller]
fn assert_contains(text: impl ToString, expected: &str) {
    let text = text.to_string();
    assert!(text.contains(expected), "{expected:?} is not in {text:?}");
}
