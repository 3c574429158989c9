//! Log outputs: standard error, standard output, files and the systemd journal.
//!
//! Each line is a single append, so other writers and copy-and-truncate rotation cannot split it. Lines that
//! cannot be written are dropped: a full log disk must not stop the member.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;

use super::encode::EncodedLogLine;
use super::line::LogLevel;
use super::rotation::{LogRotator, RotationPolicy};

const JOURNAL_SOCKET: &str = "/run/systemd/journal/socket";

/// A destination for log lines. Writes may block indefinitely.
#[derive(Debug)]
pub(super) enum LogOutput {
    Stderr,
    Stdout,
    File(LogFile),
    /// The journal of systemd.
    Journal(UnixDatagram),
}

/// A file that lines are appended to: those of the log, or of the audit log.
#[derive(Debug)]
pub struct LogFile {
    file: File,
    /// Whether the last log line was cut off, as on a full disk.
    ends_mid_line: bool,
    rotation: Option<LogRotator>,
}

impl LogOutput {
    /// Opens or creates a log file for appending.
    pub(super) fn open_file(path: impl AsRef<Path>) -> io::Result<Self> {
        let file = OpenOptions::new().append(true).create(true).open(path)?;
        Ok(Self::File(LogFile::new(file)))
    }

    pub(super) fn connect_journal() -> io::Result<Self> {
        let socket = UnixDatagram::unbound()?;
        socket.connect(JOURNAL_SOCKET)?;
        Ok(Self::Journal(socket))
    }

    /// Writes one log line to this output.
    ///
    /// # Errors
    /// The line was not written, or only partially.
    pub(super) fn write(&mut self, entry: &EncodedLogLine) -> io::Result<()> {
        match self {
            // Bypass the standard library's stdout and stderr handles, whose locks would be held while this
            // blocks.
            Self::Stderr => write_all(io::stderr().as_fd(), &mut entry.text.as_bytes()),
            Self::Stdout => write_all(io::stdout().as_fd(), &mut entry.text.as_bytes()),
            Self::File(file) => file.write(&entry.text),
            Self::Journal(socket) => socket.send(&encode_journal_entry(entry)).map(drop),
        }
    }
}

/// The file system that has `path`, or would have it once it is created.
fn device_of(path: &Path) -> Option<u64> {
    let path = std::path::absolute(path).ok()?;
    let found = path.ancestors().find_map(|it| it.metadata().ok())?;
    Some(found.dev())
}

impl LogFile {
    /// Opens the file, or creates it for its owner only. `rotation_json` is a value of `--log-rotation-config-json`.
    /// A device or pipe is not rotated. Rotated files do not fill a disk that holds one of the `data` directories.
    ///
    /// # Errors
    /// The settings are invalid, or the file cannot be opened.
    pub fn open(path: &Path, rotation_json: &str, data: &[&Path]) -> io::Result<Self> {
        let mut policy = RotationPolicy::parse(rotation_json).map_err(io::Error::other)?;
        if device_of(path).is_some_and(|disk| data.iter().any(|it| device_of(it) == Some(disk))) {
            policy = policy.on_disk_of_store();
        }
        Self::open_rotating(path, policy)
    }

    /// Appends whole lines, to a new file if the old one has been moved or removed. May block indefinitely.
    ///
    /// # Errors
    /// The lines were not written, or only partially.
    pub fn append(&mut self, lines: &str) -> io::Result<()> {
        if let Some(rotation) = &self.rotation {
            rotation.reopen_if_gone(&mut self.file)?;
        }
        self.write(lines)
    }

    pub(super) fn new(file: File) -> Self {
        Self {
            file,
            ends_mid_line: false,
            rotation: None,
        }
    }

    /// Opens a log file that is rotated. Devices and pipes are opened without rotation.
    pub(super) fn open_rotating(path: &Path, policy: RotationPolicy) -> io::Result<Self> {
        if path.metadata().is_ok_and(|found| !found.is_file()) {
            return OpenOptions::new().append(true).open(path).map(Self::new);
        }
        let (file, rotation) = LogRotator::open(path, policy)?;
        Ok(Self {
            rotation: Some(rotation),
            ..Self::new(file)
        })
    }

    pub(super) fn write(&mut self, text: &str) -> io::Result<()> {
        if self.ends_mid_line {
            write_all(self.file.as_fd(), &mut "\n".as_bytes())?;
            self.ends_mid_line = false;
        }
        if let Some(rotation) = &mut self.rotation {
            rotation.rotate_if_full(&mut self.file, text.len());
        }
        let mut rest = text.as_bytes();
        let written = write_all(self.file.as_fd(), &mut rest);
        self.ends_mid_line = !rest.is_empty() && rest.len() < text.len();
        written
    }
}

/// Writes all of `bytes`, even to a descriptor that another process has made non-blocking. On error, `bytes`
/// is the unwritten rest.
fn write_all(output: BorrowedFd<'_>, bytes: &mut &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match rustix::io::write(output, bytes) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(length) => *bytes = &bytes[length..],
            Err(Errno::INTR) => {}
            Err(Errno::AGAIN) => {
                rustix::io::retry_on_intr(|| {
                    poll(&mut [PollFd::new(&output, PollFlags::OUT)], None)
                })?;
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Uses the systemd journal's native protocol: one `NAME=value` per line, with `MESSAGE` length-prefixed so
/// that it can contain newlines.
///
/// Source: v3.7.1 `client/pkg/logutil/zap_journal.go` for the fields and the priorities.
fn encode_journal_entry(entry: &EncodedLogLine) -> Vec<u8> {
    let priority = match entry.level {
        LogLevel::Debug => 7,
        LogLevel::Info => 6,
        LogLevel::Warn => 4,
        LogLevel::Error => 3,
        LogLevel::Panic | LogLevel::Fatal => 2,
    };
    let package = entry
        .caller
        .rsplit_once('/')
        .map_or(".", |(package, _)| package);
    let mut bytes =
        format!("PRIORITY={priority}\nPACKAGE={package}\nSYSLOG_IDENTIFIER=etcd\nMESSAGE\n")
            .into_bytes();
    bytes.extend_from_slice(&(entry.text.len() as u64).to_le_bytes());
    bytes.extend_from_slice(entry.text.as_bytes());
    bytes.push(b'\n');
    bytes
}

#[cfg(test)]
mod tests {
    use super::super::encode::{EncodedLogLine, LogFormat};
    use super::super::line::LogLine;
    use super::{LogLevel, encode_journal_entry};

    #[test]
    fn a_journal_entry_carries_priority_and_message() {
        let line = LogLine::with_caller(LogLevel::Error, "server/main.rs:7".to_owned(), "x");
        let mut entry = EncodedLogLine::new(&line, LogFormat::Json);
        entry.text = "{}\n".to_owned();
        assert_eq!(
            encode_journal_entry(&entry),
            b"PRIORITY=3\nPACKAGE=server\nSYSLOG_IDENTIFIER=etcd\nMESSAGE\n\
              \x03\0\0\0\0\0\0\0{}\n\n"
        );
    }
}
