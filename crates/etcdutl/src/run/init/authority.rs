//! Creates certificate authorities and issues certificates. A *stem* is the path of a pair without `.pem` or `.key`.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use kvorum_cli::CommandError;
use kvorum_net::files::CertKeyFiles;
use kvorum_net::files::pem::PemFile;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, date_time_ymd,
};

use super::output_files::{FileKind, OutputFiles};
use crate::files::{file_error, io_error};

pub(super) const CA_DAYS: u32 = 3650;
const DAY: Duration = Duration::from_hours(24);
/// Certificates are valid from this long ago, for hosts whose clocks are behind.
const BACKDATING: Duration = Duration::from_hours(1);
const CA_NAME_PREFIX: &str = "Kvorum CA for ";

/// The holder of a certificate: its name and, for a member, its hosts.
pub(super) enum Subject<'a> {
    Server(&'a str, Vec<String>),
    Peer(&'a str, Vec<String>),
    Client(&'a str),
    /// A client of the JSON gateway, which refuses certificates that name a user.
    GatewayClient(&'a str),
}

pub(super) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pub(super) certificate_pem: Vec<u8>,
    /// When the certificates of this run expire, since the Unix epoch. They never outlast the CA.
    expiry: Duration,
}

impl Authority {
    /// Creates a CA for `holders`, such as "peers", that issues certificates for `days`.
    pub(super) fn create(
        stem: &Path,
        holders: &str,
        days: u32,
        files: &mut OutputFiles,
    ) -> Result<Self, CommandError> {
        // A unique name tells the two CAs apart while a cluster changes from one to the other.
        let name = format!(
            "{CA_NAME_PREFIX}{holders} {:08x}",
            u32::from_be_bytes(random_bytes()?)
        );
        let now = now();
        let params = ca_params(&name, now + DAY * CA_DAYS)?;
        let key = generate_key(stem, files)?;
        let pem = params.self_signed(&key).map_err(from_rcgen_error)?.pem();
        files.add(stem.with_extension("pem"), FileKind::Public, pem.clone());
        Ok(Self {
            issuer: Issuer::new(params, key),
            certificate_pem: pem.into(),
            expiry: now + DAY * days,
        })
    }

    pub(super) fn open(stem: &Path, days: u32) -> Result<Self, CommandError> {
        let pair = CertKeyFiles {
            cert: stem.with_extension("pem"),
            key: stem.with_extension("key"),
        };
        let (_, certificate) = pair
            .load()
            .map_err(|error| CommandError::error(error.to_string()))?;
        // The issuer's name and key identifier are derived again, which is right only for our own CAs.
        if !certificate.common_name().starts_with(CA_NAME_PREFIX) {
            return Err(file_error(
                &pair.cert,
                &"this CA was not created by `etcdutl init`",
            ));
        }
        let ca_expiry = Duration::from_secs(certificate.not_after().try_into().unwrap_or_default());
        if ca_expiry <= now() {
            return Err(file_error(
                &pair.cert,
                &"the CA has expired; create a new one in another --dir",
            ));
        }
        Ok(Self {
            issuer: Issuer::new(
                ca_params(certificate.common_name(), ca_expiry)?,
                read_key(&pair.key)?,
            ),
            certificate_pem: read_file(&pair.cert)?,
            expiry: ca_expiry.min(now() + DAY * days),
        })
    }

    pub(super) fn expiry_date(&self) -> String {
        (date_time_ymd(1970, 1, 1) + self.expiry).date().to_string()
    }

    /// Issues a certificate for the key at `stem`, which is generated if it is missing.
    pub(super) fn issue(
        &self,
        stem: &Path,
        subject: Subject<'_>,
        files: &mut OutputFiles,
    ) -> Result<(), CommandError> {
        let (field, name, hosts) = match subject {
            // A common name would let the member's key log in as the user of that name.
            Subject::Server(name, hosts) => (DnType::OrganizationalUnitName, name, hosts),
            Subject::Peer(name, hosts) => (DnType::CommonName, name, hosts),
            Subject::Client(name) => (DnType::CommonName, name, Vec::new()),
            Subject::GatewayClient(name) => (DnType::OrganizationalUnitName, name, Vec::new()),
        };
        let mut params = new_params(field, name, hosts, self.expiry)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        // Servers need this too: etcd's JSON gateway calls its own member with the server certificate.
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if !params.subject_alt_names.is_empty() {
            params
                .extended_key_usages
                .push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        let key_path = stem.with_extension("key");
        let key = match key_path.symlink_metadata() {
            Ok(_) => read_key(&key_path)?,
            Err(_) => generate_key(stem, files)?,
        };
        let certificate = params
            .signed_by(&key, &self.issuer)
            .map_err(from_rcgen_error)?;
        files.add(
            stem.with_extension("pem"),
            FileKind::Public,
            certificate.pem(),
        );
        Ok(())
    }
}

pub(super) fn random_bytes<const N: usize>() -> Result<[u8; N], CommandError> {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes)
        .map_err(|_| CommandError::error("cannot get random bytes"))?;
    Ok(bytes)
}

fn ca_params(name: &str, expiry: Duration) -> Result<CertificateParams, CommandError> {
    let mut params = new_params(DnType::CommonName, name, Vec::new(), expiry)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn new_params(
    field: DnType,
    name: &str,
    hosts: Vec<String>,
    expiry: Duration,
) -> Result<CertificateParams, CommandError> {
    let mut params = CertificateParams::new(hosts).map_err(from_rcgen_error)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(field, name);
    // By default the serial number follows from the key, so a renewal would repeat it.
    params.serial_number = Some(random_bytes::<16>()?.to_vec().into());
    let epoch = date_time_ymd(1970, 1, 1);
    params.not_before = epoch + now() - BACKDATING;
    params.not_after = epoch + expiry;
    Ok(params)
}

fn generate_key(stem: &Path, files: &mut OutputFiles) -> Result<KeyPair, CommandError> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(from_rcgen_error)?;
    files.add(
        stem.with_extension("key"),
        FileKind::Key,
        key.serialize_pem(),
    );
    Ok(key)
}

fn read_key(path: &Path) -> Result<KeyPair, CommandError> {
    let der = PemFile::parse(&read_file(path)?).private_key();
    let der = der.map_err(|problem| file_error(path, &problem))?;
    KeyPair::try_from(&der).map_err(|error| file_error(path, &error))
}

fn read_file(path: &Path) -> Result<Vec<u8>, CommandError> {
    kvorum_net::files::read_key_file(path).map_err(|error| io_error("open", path, &error))
}

fn now() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

fn from_rcgen_error(error: rcgen::Error) -> CommandError {
    CommandError::error(format!("cannot create a certificate: {error}"))
}
