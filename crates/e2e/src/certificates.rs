//! Throwaway certificates for tests.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType,
    ExtendedKeyUsagePurpose, IsCa, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams,
    SerialNumber, date_time_ymd,
};

/// The common name in the test certificates, which the server uses as the user name.
const USER: &str = "worker";

const FIRST_SERIAL: u64 = 200;

/// A certificate authority for tests.
pub struct TestCa {
    folder: PathBuf,
    issuer: CertifiedIssuer<'static, KeyPair>,
    /// The serial number of the latest certificate for each name.
    issued: RefCell<BTreeMap<String, u64>>,
}

impl TestCa {
    /// Creates a CA and writes its certificate to `NAME.pem` in `folder`.
    ///
    /// # Panics
    /// If the folder cannot be written.
    pub fn new(folder: &Path, name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.distinguished_name.push(DnType::CommonName, name);
        let key =
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("failed to generate key");
        let issuer = CertifiedIssuer::self_signed(params, key).expect("failed to sign certificate");
        write_pem_file(folder, &format!("{name}.pem"), &issuer.pem());
        Self {
            folder: folder.to_owned(),
            issuer,
            issued: RefCell::default(),
        }
    }

    /// Writes `NAME.pem` and `NAME.key`: a certificate for `hosts`, valid for both server and client
    /// authentication.
    ///
    /// # Panics
    /// If the files cannot be written.
    pub fn issue_certificate(&self, name: &str, common_name: &str, hosts: &[&str]) {
        self.write_signed_certificate(IsCa::NoCa, name, common_name, hosts);
    }

    /// Like [`Self::issue_certificate`], but with `CA:TRUE`, which `openssl req -x509 -CA` sets by default.
    ///
    /// # Panics
    /// If the files cannot be written.
    pub fn issue_leaf_with_ca_flag(&self, name: &str, common_name: &str, hosts: &[&str]) {
        let is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        self.write_signed_certificate(is_ca, name, common_name, hosts);
    }

    fn write_signed_certificate(&self, is_ca: IsCa, name: &str, common_name: &str, hosts: &[&str]) {
        let hosts: Vec<String> = hosts.iter().map(|&host| host.to_owned()).collect();
        let mut params = CertificateParams::new(hosts).expect("invalid certificate host name");
        params.is_ca = is_ca;
        params
            .distinguished_name
            .push(DnType::CommonName, common_name);
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let mut issued = self.issued.borrow_mut();
        let serial = issued.values().max().map_or(FIRST_SERIAL, |last| last + 1);
        issued.insert(name.to_owned(), serial);
        params.serial_number = Some(serial.into());
        let key =
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("failed to generate key");
        let certificate = params
            .signed_by(&key, &self.issuer)
            .expect("failed to sign certificate");
        write_pem_file(&self.folder, &format!("{name}.pem"), &certificate.pem());
        write_pem_file(&self.folder, &format!("{name}.key"), &key.serialize_pem());
    }
}

impl TestCa {
    /// Writes a DER-encoded CRL to the file `list`, revoking the latest certificate for each name.
    ///
    /// # Panics
    /// If no certificate was issued for a name, or the file cannot be written.
    pub fn write_revocation_list(&self, list: &str, names: &[&str]) {
        let issued = self.issued.borrow();
        let revoked = |name: &&str| RevokedCertParams {
            serial_number: SerialNumber::from(issued[*name]),
            revocation_time: date_time_ymd(2026, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let params = CertificateRevocationListParams {
            this_update: date_time_ymd(2026, 1, 1),
            next_update: date_time_ymd(2099, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: names.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let crl = params.signed_by(&self.issuer).expect("failed to sign CRL");
        fs::write(self.folder.join(list), crl.der()).expect("failed to write CRL");
    }
}

fn write_pem_file(folder: &Path, name: &str, text: &str) {
    fs::write(folder.join(name), text).expect("failed to write PEM file");
}

/// A standard set of test certificates and keys.
pub struct TestCertificates {
    folder: PathBuf,
}

impl TestCertificates {
    /// Writes these files to `folder`:
    ///
    /// | file | contents |
    /// |---|---|
    /// | `ca.pem` | the CA that both sides trust |
    /// | `server.pem`, `server.key` | signed by it, for `127.0.0.1` and `localhost` |
    /// | `elsewhere.pem`, `elsewhere.key` | signed by it, for another host |
    /// | `client.pem`, `client.key` | signed by it, for the user `worker` |
    /// | `alone.pem`, `alone.key` | self-signed with `CA:TRUE`, for `127.0.0.1` |
    /// | `expired.pem`, `expired.key` | the same, but expired |
    /// | `other-ca.pem` | an untrusted CA |
    /// | `other.pem`, `other.key` | a client certificate from the untrusted CA |
    ///
    /// # Panics
    /// If the folder cannot be written.
    pub fn new(folder: &Path) -> Self {
        let certificates = Self {
            folder: folder.to_owned(),
        };
        let ca = TestCa::new(folder, "ca");
        let other = TestCa::new(folder, "other-ca");
        ca.issue_certificate("server", USER, &["127.0.0.1", "localhost"]);
        ca.issue_certificate("elsewhere", USER, &["node.elsewhere.example"]);
        ca.issue_certificate("client", USER, &[]);
        other.issue_certificate("other", USER, &[]);
        certificates.write_self_signed_certificate("alone", 4096);
        certificates.write_self_signed_certificate("expired", 2020);
        certificates
    }

    /// Returns the path of a test certificate or key file.
    ///
    /// # Panics
    /// If the path is not UTF-8.
    pub fn path(&self, name: &str) -> String {
        let path = self.folder.join(name);
        path.to_str().expect("path must be UTF-8").to_owned()
    }

    fn write_self_signed_certificate(&self, name: &str, expiry_year: i32) {
        let hosts = vec!["127.0.0.1".to_owned()];
        let mut params = CertificateParams::new(hosts).expect("invalid certificate host name");
        params.not_after = date_time_ymd(expiry_year, 1, 1);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key =
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("failed to generate key");
        let certificate = params
            .self_signed(&key)
            .expect("failed to sign certificate");
        write_pem_file(&self.folder, &format!("{name}.pem"), &certificate.pem());
        write_pem_file(&self.folder, &format!("{name}.key"), &key.serialize_pem());
    }
}
