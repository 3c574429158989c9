//! Errors about TLS files.

use std::io;
use std::path::Path;

use crate::Problem;

/// A TLS file cannot be used. The message names the file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub enum FileError {
    /// The file cannot be read.
    Unreadable(Problem),
    /// The file has the wrong content.
    Invalid(Problem),
}

impl FileError {
    /// Reports the wrong content of `path`.
    pub fn invalid(path: &Path, problem: Problem) -> Self {
        Self::Invalid(problem.within(format_args!("invalid TLS file {}", path.display())))
    }

    /// Reports that `path` cannot be opened, in Go's words.
    pub fn unreadable(path: &Path, error: &io::Error) -> Self {
        let problem = match error.kind() {
            io::ErrorKind::NotFound => Problem::new("no such file or directory", "check the path"),
            io::ErrorKind::PermissionDenied => Problem::new(
                "permission denied",
                "check the owner and mode of the file and its directories",
            ),
            io::ErrorKind::IsADirectory => Problem::new("is a directory", "name a file in it"),
            _ => Problem::new(error.to_string(), "check the path"),
        };
        Self::Unreadable(problem.within(format_args!("open {}", path.display())))
    }

    /// The cause and the remedy.
    pub fn problem(&self) -> &Problem {
        let (Self::Unreadable(problem) | Self::Invalid(problem)) = self;
        problem
    }
}
