//! Reads and writes backups in a bucket or a folder. `kvorum_backup` decides what.

mod bucket;
mod codec;
mod keys;
mod listing;
mod location;
mod reader;
mod s3;

pub use bucket::Bucket;
pub use codec::ObjectEncoder;
pub use keys::{Identities, Recipients};
pub use location::Location;
pub use reader::{BackupReader, ReadProgress};
