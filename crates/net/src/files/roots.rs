//! Trusted certificates, from a CA file or the system.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::{env, fs};

use kvorum_proto::comment::read_variable;

use super::error::FileError;
use super::pem::PemFile;
use super::read::{read, read_key_file};
use crate::Problem;
use crate::x509::Certificate;

/// The first of these bundles that can be read is used. Source: Go 1.26 `crypto/x509/root_linux.go`.
const SYSTEM_BUNDLES: [&str; 6] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
/// All files in these directories are used as well. Source: as above.
const SYSTEM_DIRECTORIES: &str = "/etc/ssl/certs:/etc/pki/tls/certs";

/// A set of trusted certificates.
#[derive(Debug, Default)]
pub struct Roots {
    /// The certificates, without duplicates.
    pub certificates: Vec<Certificate>,
    /// The CA file, or `None` for the system's certificates.
    pub file: Option<PathBuf>,
    /// The damaged blocks and malformed certificates of the CA file.
    pub skipped: Vec<FileError>,
}

impl Roots {
    /// Reads `file`, or else the system's certificates, of which there may be none.
    ///
    /// # Errors
    /// The file cannot be read or has no usable certificate.
    pub fn load(file: Option<&Path>) -> Result<Self, FileError> {
        file.map_or_else(|| Ok(Self::from_system()), Self::from_file)
    }

    fn from_file(path: &Path) -> Result<Self, FileError> {
        let file = PemFile::parse(&read(path)?);
        let (mut certificates, mut seen) = (Vec::new(), HashSet::new());
        let mut skipped: Vec<Problem> = file.damage().collect();
        // etcd ignores the labels in a CA file.
        for block in file.blocks.iter().filter(|it| seen.insert(&it.der)) {
            match Certificate::parse(&block.der) {
                Ok(certificate) => certificates.push(certificate),
                Err(refusal) if block.label == "CERTIFICATE" => {
                    skipped.push(refusal.problem.within(format_args!("line {}", block.line)));
                }
                Err(_) => {}
            }
        }
        let invalid = |problem| FileError::invalid(path, problem);
        if certificates.is_empty() {
            return Err(invalid(
                skipped.pop().unwrap_or_else(|| file.missing("certificate")),
            ));
        }
        Ok(Self {
            certificates,
            file: Some(path.to_owned()),
            skipped: skipped.into_iter().map(invalid).collect(),
        })
    }

    /// `SSL_CERT_FILE` replaces the bundles, and `SSL_CERT_DIR` the directories.
    fn from_system() -> Self {
        let variable = |name| read_variable(name).filter(|value| !value.is_empty());
        let bundle = match variable("SSL_CERT_FILE") {
            Some(file) => read_key_file(file.as_ref()).ok(),
            None => SYSTEM_BUNDLES
                .iter()
                .find_map(|file| read_key_file(file.as_ref()).ok()),
        };
        let directories = variable("SSL_CERT_DIR").unwrap_or_else(|| SYSTEM_DIRECTORIES.into());
        let entries = env::split_paths(&directories)
            .flat_map(fs::read_dir)
            .flatten()
            .flatten();
        let files = entries
            .map(|it| it.path())
            .filter(|path| !is_alias(path) && path.is_file());
        let (mut roots, mut seen) = (Self::default(), HashSet::new());
        for content in bundle
            .into_iter()
            .chain(files.flat_map(|it| read_key_file(&it)))
        {
            for block in PemFile::parse(&content).blocks {
                if block.label == "CERTIFICATE" && seen.insert(block.der.clone()) {
                    roots.certificates.extend(Certificate::parse(&block.der));
                }
            }
        }
        roots
    }
}

/// Whether `path` is a link to a file in the same directory, as `c_rehash` makes them.
fn is_alias(path: &Path) -> bool {
    fs::read_link(path).is_ok_and(|target| target.parent() == Some(Path::new("")))
}
