//! Writes the lines of an export so that only a whole export is valid JSON.
//!
//! A header or a trailer would break programs that expect a key in each line, and a killed process writes no trailer.
//! So until the export is complete, its output always stops within an object, which any reader of JSON refuses.

use std::fs::File;
use std::io::{self, IsTerminal as _, Write as _};
use std::os::fd::AsFd as _;

/// A pipe takes this many bytes entirely or not at all (`PIPE_BUF`), even if the writer is killed.
const PIECE_BYTES_MAX: usize = 4096;
/// The end of a line, without which its object is still open.
const CLOSING: &[u8] = b"}\n";

pub(super) struct ExportOutput {
    /// Not [`io::Stdout`], which would cut the writes at line ends.
    file: File,
    /// The end of the last line so far.
    withheld: Vec<u8>,
}

impl ExportOutput {
    pub(super) fn to_stdout() -> io::Result<Self> {
        Ok(Self {
            file: io::stdout().as_fd().try_clone_to_owned()?.into(),
            withheld: Vec::new(),
        })
    }

    /// Adds whole lines.
    pub(super) fn write(&mut self, lines: &str) -> io::Result<()> {
        let mut bytes = std::mem::take(&mut self.withheld);
        bytes.extend(lines.as_bytes());
        let mut rest = &bytes[..];
        while rest.len() > CLOSING.len() {
            let (piece, later) = rest.split_at(piece_length(rest));
            self.write_piece(piece)?;
            rest = later;
        }
        self.withheld = rest.to_vec();
        Ok(())
    }

    /// Completes the export.
    pub(super) fn finish(mut self) -> io::Result<()> {
        self.file.write_all(&self.withheld)
    }

    /// Completes the lines so far, and opens an object that is never closed.
    pub(super) fn abandon(mut self) -> io::Result<()> {
        // A terminal shows the error instead, which an import refuses too.
        if self.withheld.is_empty() && self.file.is_terminal() {
            return Ok(());
        }
        let piece = [&self.withheld[..], b"{\n"].concat();
        self.write_piece(&piece)
    }

    fn write_piece(&mut self, piece: &[u8]) -> io::Result<()> {
        let written = self.file.write(piece)?;
        self.file.write_all(&piece[written..]).inspect_err(|_| {
            // A full disk may have cut the piece right at the end of a line. Only a regular file can take it back.
            if let Ok(about) = self.file.metadata() {
                let _ = self
                    .file
                    .set_len(about.len().saturating_sub(written as u64));
            }
        })
    }
}

/// The longest piece at the start of `lines` that stops within an object.
fn piece_length(lines: &[u8]) -> usize {
    let end = lines.len().min(PIECE_BYTES_MAX);
    // A line break occurs nowhere but at the end of a line.
    if lines[end - 1] == b'\n' {
        end - CLOSING.len()
    } else if lines.get(end) == Some(&b'\n') {
        end - 1
    } else {
        end
    }
}

#[cfg(test)]
mod tests {
    use super::{PIECE_BYTES_MAX, piece_length};

    #[test]
    fn no_piece_stops_between_two_objects() {
        // Every position in a line comes to lie at the end of a piece.
        for length in (0..70).chain(PIECE_BYTES_MAX - 20..PIECE_BYTES_MAX) {
            let lines =
                format!("{{\"key\":\"{}\"}}\n", "}".repeat(length)).repeat(9000 / (length + 1));
            let mut written = 0;
            while lines.len() - written > 2 {
                written += piece_length(&lines.as_bytes()[written..]);
                assert!(
                    !lines[written - 1..=written].contains('\n'),
                    "{length}: {written}"
                );
            }
            assert_eq!(&lines[written..], "}\n");
        }
    }
}
