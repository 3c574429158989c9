//! Checkpoints: a member's state at one log entry, as segments plus a manifest.
//!
//! # Design
//!
//! The [`Manifest`] defines the checkpoint. It is replaced atomically: write a temporary file, sync, rename,
//! sync the directory. Unlisted segments are leftovers of an unfinished checkpoint or removal. A checkpoint
//! therefore syncs its segments, syncs the directory and then replaces the manifest. Nothing may rely on it
//! before that.
//!
//! [`CheckpointDir`] provides these steps, and the caller must keep the order. The manifest's body is opaque
//! here.
//!
//! # Invariants
//!
//! - After any crash, the manifest is either the complete old or the complete new one.
//! - A listed segment has the listed length and checksum, or opening it fails with an error that names the
//!   file.

mod directory;
mod error;
mod manifest;
#[cfg(test)]
mod tests;

pub use directory::CheckpointDir;
pub use error::{CheckpointFileError, ManifestDamage};
pub use manifest::{ListedSegment, Manifest};

/// File name of the manifest.
pub const MANIFEST_NAME: &str = "manifest";

/// Temporary name of the manifest while it is written.
pub const NEXT_MANIFEST_NAME: &str = "manifest.tmp";

/// File name of a received snapshot's manifest, until it is installed.
pub const RECEIVED_MANIFEST_NAME: &str = "manifest.received";

/// Temporary name of a received snapshot's manifest while it is written.
pub const NEXT_RECEIVED_MANIFEST_NAME: &str = "manifest.received.tmp";

/// File name of a snapshot that is being received.
pub const RECEIVING_NAME: &str = "receiving.db";

/// Name of the file that holds the directory's format version.
pub const FORMAT_NAME: &str = "format";

/// The format version written, and the newest supported.
pub const FORMAT: u32 = 1;

/// The word before the version in the format file.
pub const FORMAT_WORD: &str = "kvorum-state";

/// Returns the contents of the format file.
#[must_use]
pub fn format_file_contents() -> String {
    format!("{FORMAT_WORD} {FORMAT}\n")
}
