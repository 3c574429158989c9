//! WAL errors.

use std::io;
use std::path::{Path, PathBuf};

use kvorum_proto::ids::LogIndex;

/// A WAL error. After a failed write or sync the process must stop instead of retrying; the next start
/// validates the files.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// The directory already contains a WAL.
    #[error("{}: cannot create a WAL: a write-ahead log already exists", directory.display())]
    Exists {
        /// The WAL directory.
        directory: PathBuf,
    },
    /// The directory contains no WAL file.
    #[error("{}: no write-ahead log file found", directory.display())]
    Missing {
        /// The WAL directory.
        directory: PathBuf,
    },
    /// Another process, possibly etcd, has the WAL open. The caller may retry later.
    #[error("{}: WAL file already locked by another process", file.display())]
    Locked {
        /// The file whose lock is held.
        file: PathBuf,
    },
    /// The disk is full.
    #[error("{}: no space left on the disk for the write-ahead log ({operation}); free space and start again", file.display())]
    DiskFull {
        /// The file that could not grow.
        file: PathBuf,
        /// The operation that failed.
        operation: &'static str,
    },
    /// An I/O error.
    #[error("{}: {operation} failed", file.display())]
    Disk {
        /// The file or directory concerned.
        file: PathBuf,
        /// The operation that failed.
        operation: &'static str,
        /// The underlying error.
        source: io::Error,
    },
    /// A WAL file is missing from the middle of the sequence.
    #[error(
        "{}: write-ahead log files are missing between {before} and {after}; put them back, or \
         restore this member from its peers or a backup", directory.display()
    )]
    SequenceGap {
        /// The WAL directory.
        directory: PathBuf,
        /// Name of the last file before the gap.
        before: String,
        /// Name of the first file after the gap.
        after: String,
    },
    /// A file is corrupt. Nothing was changed on disk.
    #[error(
        "{}: write-ahead log is damaged at offset {offset}: {damage}; \
         restore this member from its peers or a backup (the file was not modified)", file.display()
    )]
    Damaged {
        /// The damaged file.
        file: PathBuf,
        /// The file offset of the corruption.
        offset: u64,
        /// The kind of corruption.
        damage: WalDamage,
    },
}

/// The kind of corruption in a WAL file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WalDamage {
    /// A WAL frame's length field is invalid.
    #[error("invalid WAL frame length field {0:#018x}")]
    Length(u64),
    /// The frame extends past the end of the file.
    #[error("unexpected end of file: WAL frame of {frame} bytes, {left} bytes left")]
    Truncated {
        /// Frame size according to its length field.
        frame: u64,
        /// Bytes from the frame's start to the end of the file.
        left: u64,
    },
    /// The padding after a record is not zero.
    #[error("WAL frame padding is not zero")]
    Padding,
    /// The frame does not contain a valid record.
    #[error("malformed WAL record")]
    Record,
    /// The record type is unknown.
    #[error("unexpected block type {0}")]
    Kind(u64),
    /// The running checksum does not match.
    #[error("walpb: crc mismatch: expected {expected:08x}, found {found:08x}")]
    Checksum {
        /// The computed checksum.
        expected: u32,
        /// The checksum in the record.
        found: u32,
    },
    /// The record's data does not decode as its type.
    #[error("the {0} record in the WAL cannot be decoded")]
    Message(&'static str),
    /// The file does not begin with a checksum and a metadata record.
    #[error("the WAL file does not begin with a checksum and a metadata record")]
    Head,
    /// Nonzero bytes follow the end of the log.
    #[error("unexpected data after the end of the write-ahead log")]
    AfterEnd,
    /// The damage looks like a torn tail, but records written later follow it.
    #[error(
        "{cause}; this is not an incomplete last write that could be truncated, because later \
         records follow at offset {behind}"
    )]
    FollowedByRecords {
        /// The damage that resembled a torn tail.
        cause: Box<WalDamage>,
        /// Offset of the first WAL record that follows the damage.
        behind: u64,
    },
    /// Two WAL metadata records have different member or cluster IDs.
    #[error("conflicting metadata found")]
    Metadata,
    /// The WAL has a gap in its entry indexes.
    #[error("gap in the WAL: log index {found} follows {expected_after}: entries are missing")]
    IndexGap {
        /// The last index before the gap.
        expected_after: LogIndex,
        /// The first index after the gap.
        found: LogIndex,
    },
    /// The record conflicts with earlier ones in a way that Raft cannot produce.
    #[error("{0}")]
    Contradiction(&'static str),
}

impl WalError {
    /// Whether a file could not be opened for lack of descriptors. A failed open changes nothing on the disk, so the
    /// job may run again.
    #[must_use]
    pub fn lacks_descriptors(&self) -> bool {
        matches!(self, Self::Disk { source, .. } if crate::vfs::lacks_descriptors(source))
    }

    /// For `map_err`: the error of `operation` on `file`.
    pub(super) fn during(
        file: &Path,
        operation: &'static str,
    ) -> impl Fn(io::Error) -> Self + Copy {
        move |source| Self::from_io(file, operation, source)
    }

    /// The error of a rotation's last step. It is never [`WalError::DiskFull`], after which a rotation may be repeated: a
    /// second sync of the directory could succeed without making the name durable.
    pub(super) fn of_renaming(file: &Path, source: io::Error) -> Self {
        Self::Disk {
            file: file.to_owned(),
            operation: "renaming the next WAL file",
            source,
        }
    }

    /// Adds context to an I/O error. A full disk becomes [`WalError::DiskFull`].
    pub(super) fn from_io(file: &Path, operation: &'static str, source: io::Error) -> Self {
        let file = file.to_owned();
        match crate::vfs::is_disk_full(&source) {
            true => Self::DiskFull { file, operation },
            false => Self::Disk {
                file,
                operation,
                source,
            },
        }
    }
}
