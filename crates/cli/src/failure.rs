//! Exit codes and error output.
//!
//! Source: v3.7.1 `pkg/cobrautl/error.go`.

use std::io::{self, Write as _};
use std::process::ExitCode;
use std::time::SystemTime;

use crate::{go, progress};

/// Exit code for general errors, including server errors and unknown commands or flags.
pub const ERROR: u8 = 1;
/// Exit code for connection and lease errors.
pub const BAD_CONNECTION: u8 = 2;
/// Exit code for invalid data on stdin.
pub const INVALID_INPUT: u8 = 3;
/// Exit code for an unsupported flag value.
pub const BAD_FEATURE: u8 = 4;
/// Exit code if the server canceled a watch, or a snapshot could not be saved.
pub const INTERRUPTED: u8 = 5;
/// Exit code for invalid arguments.
pub const BAD_ARGS: u8 = 128;

/// The exit code and message of a failed command.
#[derive(Debug)]
pub struct CommandError {
    /// Exit code.
    pub code: u8,
    /// Text for stderr, without a trailing newline. May be empty.
    pub text: String,
}

impl CommandError {
    /// Creates an error with the text `Error: MESSAGE` and the exit code `code`.
    pub fn new(code: u8, message: impl Into<String>) -> Self {
        Self::verbatim(code, format!("Error: {}", message.into()))
    }

    /// Creates an error with the text `Error: MESSAGE` and the exit code [`ERROR`].
    pub fn error(message: impl Into<String>) -> Self {
        Self::new(ERROR, message)
    }

    /// Creates an error with the text `Error: MESSAGE` and the exit code [`BAD_ARGS`].
    pub fn bad_arguments(message: impl Into<String>) -> Self {
        Self::new(BAD_ARGS, message)
    }

    /// Creates an error with the text `Error: MESSAGE` and the exit code [`BAD_FEATURE`].
    pub fn bad_feature(message: impl Into<String>) -> Self {
        Self::new(BAD_FEATURE, message)
    }

    /// Creates an error with only an exit code, for failures that were already printed.
    pub fn silent(code: u8) -> Self {
        Self::verbatim(code, String::new())
    }

    /// An error that prints `text` without the `Error: ` prefix.
    pub fn verbatim(code: u8, text: String) -> Self {
        Self { code, text }
    }

    /// The text without the `Error: ` prefix.
    pub fn message(&self) -> &str {
        self.text.strip_prefix("Error: ").unwrap_or(&self.text)
    }

    /// Prints the text, if any, to stderr.
    pub fn print_to_stderr(&self) {
        if !self.text.is_empty() {
            print_stderr(&self.text);
        }
    }
}

/// Prints the error of a command, if any, and returns the exit code of the process.
pub fn report_outcome(outcome: Result<(), CommandError>) -> ExitCode {
    let Err(failure) = outcome else {
        return ExitCode::SUCCESS;
    };
    failure.print_to_stderr();
    ExitCode::from(failure.code)
}

/// Refuses the command line.
///
/// # Errors
///
/// Always returns [`CommandError::bad_arguments`] with `message`.
pub fn refuse<T>(message: impl Into<String>) -> Result<T, CommandError> {
    Err(CommandError::bad_arguments(message))
}

/// Writes a line to stderr in a single write, so that stdout cannot interleave with it. Errors are ignored: a
/// closed stderr must not stop the command.
pub fn print_stderr(text: &str) {
    progress::around_message(|| drop(io::stderr().write_all(format!("{text}\n").as_bytes())));
}

/// Writes a line in etcd's JSON log format to stderr.
pub fn log_json(level: &str, message: &str, fields: &[(&str, &str)]) {
    let mut line = format!(
        "{{\"level\":\"{level}\",\"ts\":\"{}\"",
        go::format_timestamp(SystemTime::now())
    );
    for (name, value) in [("msg", message)].iter().chain(fields) {
        line += &format!(",\"{name}\":{}", go::json_string(value));
    }
    print_stderr(&(line + "}"));
}
