//! Log outputs: standard error, standard output, files and the systemd journal.
//!
//! Each line is a single append, so other writers and copy-and-truncate rotation cannot split it. Lines that
//! cannot be written are dropped: a full log disk must not stop the member.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;

use super::encode::Entry;
use super::line::Level;
use super::rotation::{Policy, Rotation};

const JOURNAL_SOCKET: &str = "/run/systemd/journal/socket";

/// A destination for log lines. Writes may block indefinitely.
#[derive(Debug)]
pub(super) enum Output {
    Stderr,
    Stdout,
    File(LogFile),
    /// The journal of systemd.
    Journal(UnixDatagram),
}

/// A file that lines are appended to.
#[derive(Debug)]
pub(super) struct LogFile {
    file: File,
    /// Whether the last line was cut off, as on a full disk.
    torn: bool,
    rotation: Option<Rotation>,
}

impl Output {
    /// Opens or creates a file for appending.
    pub(super) fn file(path: impl AsRef<Path>) -> io::Result<Self> {
        let file = OpenOptions::new().append(true).create(true).open(path)?;
        Ok(Self::File(LogFile::new(file)))
    }

    /// Opens a log file that is rotated. Devices and pipes are opened without rotation.
    pub(super) fn rotated_file(path: &Path, policy: Policy) -> io::Result<Self> {
        if path.metadata().is_ok_and(|found| !found.is_file()) {
            return Self::file(path);
        }
        let (file, rotation) = Rotation::open(path, policy)?;
        Ok(Self::File(LogFile {
            rotation: Some(rotation),
            ..LogFile::new(file)
        }))
    }

    pub(super) fn journal() -> io::Result<Self> {
        let socket = UnixDatagram::unbound()?;
        socket.connect(JOURNAL_SOCKET)?;
        Ok(Self::Journal(socket))
    }

    /// Writes one line.
    ///
    /// # Errors
    /// The line was not written, or only partially.
    pub(super) fn write(&mut self, entry: &Entry) -> io::Result<()> {
        match self {
            // Bypass the standard library's handles, whose locks would be held while this blocks.
            Self::Stderr => write_all(io::stderr().as_fd(), &mut entry.text.as_bytes()),
            Self::Stdout => write_all(io::stdout().as_fd(), &mut entry.text.as_bytes()),
            Self::File(file) => file.write(&entry.text),
            Self::Journal(socket) => socket.send(&journal_entry(entry)).map(drop),
        }
    }
}

impl LogFile {
    pub(super) fn new(file: File) -> Self {
        Self {
            file,
            torn: false,
            rotation: None,
        }
    }

    fn write(&mut self, text: &str) -> io::Result<()> {
        if self.torn {
            write_all(self.file.as_fd(), &mut "\n".as_bytes())?;
            self.torn = false;
        }
        if let Some(rotation) = &mut self.rotation {
            rotation.before_write(&mut self.file, text.len());
        }
        let mut rest = text.as_bytes();
        let written = write_all(self.file.as_fd(), &mut rest);
        self.torn = !rest.is_empty() && rest.len() < text.len();
        written
    }
}

/// Also handles a descriptor that another process has made non-blocking. On error, `bytes` is the unwritten
/// rest.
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

/// Uses the journal's native protocol: one `NAME=value` per line, with `MESSAGE` length-prefixed so that it
/// can contain newlines.
///
/// Source: v3.7.1 `client/pkg/logutil/zap_journal.go` for the fields and the priorities.
fn journal_entry(entry: &Entry) -> Vec<u8> {
    let priority = match entry.level {
        Level::Debug => 7,
        Level::Info => 6,
        Level::Warn => 4,
        Level::Error => 3,
        Level::Panic | Level::Fatal => 2,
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
    use super::super::encode::{Entry, Format};
    use super::super::line::Line;
    use super::{Level, journal_entry};

    #[test]
    fn a_journal_entry_carries_priority_and_message() {
        let line = Line::at(Level::Error, "server/main.rs:7".to_owned(), "x");
        let mut entry = Entry::new(&line, Format::Json);
        entry.text = "{}\n".to_owned();
        assert_eq!(
            journal_entry(&entry),
            b"PRIORITY=3\nPACKAGE=server\nSYSLOG_IDENTIFIER=etcd\nMESSAGE\n\
              \x03\0\0\0\0\0\0\0{}\n\n"
        );
    }
}
