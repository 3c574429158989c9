//! Reads and writes backups in a bucket or a folder. `kvorum_backup` decides what.

mod bucket;
mod cleanup;
mod codec;
mod digest;
mod failure;
mod folder;
mod founding;
mod keys;
mod listing;
mod location;
pub mod predecessors;
mod readback;
mod reader;
mod s3;
mod uploads;

pub use bucket::Bucket;
pub use codec::ObjectEncoder;
pub use failure::FailureCause;
pub use folder::FolderAccess;
pub use keys::{Identities, Recipients, describe_key_path};
pub use location::Location;
pub use reader::BackupReader;
pub use uploads::Uploads;
