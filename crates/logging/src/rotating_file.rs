//! A rotated file for lines other than those of the log.

use std::io;
use std::path::Path;

use crate::output::LogFile;
use crate::rotation::RotationPolicy;

/// A file that is appended to and rotated like a log file. A device or pipe is not rotated.
#[derive(Debug)]
pub struct RotatingFile(LogFile);

impl RotatingFile {
    /// Opens the file, or creates it for its owner only. `rotation_json` is a value of `--log-rotation-config-json`.
    ///
    /// # Errors
    /// The settings are invalid, or the file cannot be opened.
    pub fn open(path: &Path, rotation_json: &str) -> io::Result<Self> {
        let policy = RotationPolicy::parse(rotation_json).map_err(io::Error::other)?;
        LogFile::open_rotating(path, policy).map(Self)
    }

    /// Appends whole lines, to a new file if the old one has been moved or removed. May block indefinitely.
    ///
    /// # Errors
    /// The lines were not written, or only partially.
    pub fn append(&mut self, lines: &str) -> io::Result<()> {
        self.0.reopen_if_gone()?;
        self.0.write(lines)
    }
}
