//! The disk jobs that the WAL emits.

use super::file_name::{WalFileName, WalTempName};
use crate::vfs::AppendBuffer;

/// Identifies a job. Unique within one open WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobId(pub u64);

/// The executor that runs a job. Each lane has at most one job in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WalJobLane {
    /// WAL jobs that appends wait for; run by [`super::WalExecutor`].
    Foreground,
    /// Maintenance that may be slow; run by [`super::BackgroundExecutor`].
    Background,
}

/// A disk job. The shell reports completion with [`super::WriteAheadLog::on_job_done`], and stops the process on failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalJob {
    /// The ID to pass to [`super::WriteAheadLog::on_job_done`].
    pub id: JobId,
    /// The operation to perform.
    pub work: WalDiskOp,
    /// Whether the disk is nearly full, so that a WAL file must not take its whole size in advance.
    pub is_disk_space_low: bool,
}

/// Up to this size, a write's duration is dominated by disk latency.
const SMALL_WRITE_BYTES: usize = 112 << 10;

impl WalJob {
    /// Whether this is a write whose duration is dominated by disk latency.
    #[must_use]
    pub fn is_small_write(&self) -> bool {
        matches!(&self.work, WalDiskOp::Write { bytes, .. } if bytes.len() <= SMALL_WRITE_BYTES)
    }

    /// Whether the foreground or the background executor runs this job.
    #[must_use]
    pub fn lane(&self) -> WalJobLane {
        match self.work {
            WalDiskOp::Write { .. } | WalDiskOp::Rotate { .. } => WalJobLane::Foreground,
            WalDiskOp::ZeroFill { .. }
            | WalDiskOp::PrepareNextFile { .. }
            | WalDiskOp::Remove { .. } => WalJobLane::Background,
        }
    }
}

/// A WAL file operation. Offsets and lengths are in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WalDiskOp {
    /// Write one group of WAL records and make it durable.
    Write {
        /// The WAL file to write to.
        segment: WalFileName,
        /// The file offset to write at.
        offset: u64,
        /// The encoded WAL records to write.
        bytes: AppendBuffer,
    },
    /// Truncate the current WAL file and start the next.
    Rotate {
        /// The WAL file that has reached its size limit.
        full: WalFileName,
        /// The length to truncate the full file to.
        used: u64,
        /// The name of the next file.
        next: WalFileName,
        /// The encoded header records of the next WAL file.
        head: Vec<u8>,
        /// The next file's temporary name.
        spare: WalTempName,
        /// Whether [`WalDiskOp::PrepareNextFile`] has already created the next file.
        prepared: bool,
    },
    /// Fill the current WAL file with zeros ahead of the write position.
    ZeroFill {
        /// The WAL file to fill with zeros.
        segment: WalFileName,
        /// Where the zeros begin; nothing else is written there before this job is done.
        offset: u64,
        /// Number of zero bytes.
        length: u64,
    },
    /// Create and preallocate the next WAL file.
    PrepareNextFile {
        /// The next file's temporary name.
        spare: WalTempName,
        /// How many bytes are filled with zeros.
        zeros: u64,
    },
    /// Durably remove the oldest WAL file.
    Remove {
        /// The WAL file to remove.
        segment: WalFileName,
    },
}
