//! Reads certificates, keys, trusted CAs and revocation lists from files, and reloads them.
//!
//! Source: etcd v3.7.1 `client/pkg/tlsutil/tlsutil.go`; Go 1.26 `crypto/tls` (`X509KeyPair`).

mod error;
mod pair;
pub mod pem;
mod read;
mod reload;
mod revocation;
mod roots;

pub use error::FileError;
pub use pair::{CertKeyFiles, ReloadingPair, read_certificates};
pub use read::{KEY_FILE_BYTES_MAX, read_key_file};
pub use reload::Reloadable;
pub use revocation::read_revoked_serials;
pub use roots::Roots;
