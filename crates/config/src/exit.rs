//! Output and exit status when the process exits before the member starts.

use std::io::Write as _;

use kvorum_logging::LogLine;

/// Exit status after `--help`, `--version` or a clean shutdown.
pub const STATUS_OK: u8 = 0;
/// Exit status for an invalid configuration or a failed start.
pub const STATUS_FAILED: u8 = 1;
/// Exit status for a command-line syntax error.
pub const STATUS_USAGE: u8 = 2;

/// The output and exit status of a process that ends before the member starts, as after `--help` or a flag
/// error.
#[derive(Debug, Default)]
pub struct EarlyExit {
    /// The exit status.
    pub status: u8,
    /// Text for standard output.
    pub stdout: String,
    /// Text for standard error.
    pub stderr: String,
    /// Log lines to write before exiting.
    pub lines: Vec<LogLine>,
}

impl EarlyExit {
    /// An early exit with status 0 and text on standard output, as for `--help` and `--version`.
    #[must_use]
    pub fn success(stdout: String) -> Self {
        Self {
            status: STATUS_OK,
            stdout,
            ..Self::default()
        }
    }

    /// An early exit with a failure status and text on standard error.
    #[must_use]
    pub fn fail_with_stderr(status: u8, stderr: String) -> Self {
        Self {
            status,
            stderr,
            ..Self::default()
        }
    }

    /// An early exit with a failure status that logs these lines.
    #[must_use]
    pub fn fail_with_log(lines: Vec<LogLine>) -> Self {
        Self {
            status: STATUS_FAILED,
            lines,
            ..Self::default()
        }
    }

    /// Prints and logs the output, and returns the exit status.
    pub fn write_output(&self) -> u8 {
        // Errors from writing to standard output or standard error are ignored: there is nowhere to report
        // them.
        let _ = std::io::stdout().lock().write_all(self.stdout.as_bytes());
        let _ = std::io::stdout().lock().flush();
        let _ = std::io::stderr().lock().write_all(self.stderr.as_bytes());
        for line in &self.lines {
            line.write();
        }
        self.status
    }
}
