//! Certificate revocation lists (CRLs). As in etcd, only their serial numbers count.

use std::collections::BTreeSet;
use std::path::Path;

use x509_parser::prelude::FromDer as _;
use x509_parser::revocation_list::CertificateRevocationList;

use super::error::FileError;
use super::pem::PemFile;
use super::read::read;
use crate::Problem;
use crate::x509::{Serial, serial_from_der};

/// Reads one revocation list in DER, or several in PEM.
///
/// # Errors
/// The file cannot be read, or any list in it is damaged: skipping one would admit revoked clients.
pub fn read_revoked_serials(path: &Path) -> Result<BTreeSet<Serial>, FileError> {
    let bytes = read(path)?;
    parse_der(&bytes)
        .or_else(|| parse_pem(&bytes))
        .ok_or_else(|| {
            let remedy = "use complete revocation lists: one in DER, or any number in PEM";
            FileError::invalid(path, Problem::new("x509: malformed crl", remedy))
        })
}

fn parse_der(der: &[u8]) -> Option<BTreeSet<Serial>> {
    let (_, list) = CertificateRevocationList::from_der(der).ok()?;
    let revoked = list.iter_revoked_certificates();
    Some(revoked.map(|it| serial_from_der(it.raw_serial())).collect())
}

fn parse_pem(text: &[u8]) -> Option<BTreeSet<Serial>> {
    let file = PemFile::parse(text);
    let mut all: Option<BTreeSet<Serial>> = None;
    for block in file.blocks.iter().filter(|it| it.label == "X509 CRL") {
        all.get_or_insert_default().extend(parse_der(&block.der)?);
    }
    all.filter(|_| file.damage().next().is_none())
}
