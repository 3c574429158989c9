//! The file of `snapshot save`: etcd's database, followed by its SHA-256.

mod check;
mod version;
mod write;

pub use check::{
    CheckError, Checksum, check_format, newest_revision, read_keys, verify_checksum,
    verify_while_reading,
};
pub use version::FileVersion;
pub use write::{save, write};
