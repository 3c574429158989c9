//! Reads values and lines from standard input, up to a limit.

use std::io::{self, ErrorKind};

use kvorum_cli::{CommandError, ParsedArgs, go, input};

/// The longest value, line or imported object, unless the user allows larger requests. No server accepts that much by
/// default.
pub(crate) const INPUT_BYTES_MAX: usize = 64 << 20;
/// No escape is longer than that of a control character in JSON: `\u0001`.
const ESCAPE_BYTES_MAX: usize = 6;
/// The longest line that is no part of a write: a password, or a command of `watch`.
pub(crate) const SHORT_LINE_BYTES_MAX: usize = 8 << 20;

/// The limit of the input for one request. Commands read their input before they take flags from the environment, so
/// this looks at the variable itself.
pub(crate) fn request_input_bytes_max(line: &ParsedArgs) -> usize {
    let variable = go::parse_int(input::env_var("ETCDCTL_MAX_REQUEST_BYTES"), 0).unwrap_or(0);
    let request_bytes_max = line.int_flag("max-request-bytes").max(variable);
    let request_bytes_max = request_bytes_max.clamp(0, i32::MAX.into()) as usize;
    INPUT_BYTES_MAX.max(request_bytes_max.saturating_mul(ESCAPE_BYTES_MAX))
}

/// Reads all of the input. Returns `None` if it is empty or unreadable, which etcd's tool takes for a missing value.
pub(crate) fn read_value(bytes_max: usize) -> Result<Option<Vec<u8>>, CommandError> {
    match go::read_limited(io::stdin().lock(), bytes_max) {
        Err(error) if error.kind() == ErrorKind::FileTooLarge => Err(CommandError::error(format!(
            "cannot read the value from standard input: {error}"
        ))),
        read => Ok(read.ok().filter(|bytes| !bytes.is_empty())),
    }
}

/// Reads one line with its line feed, which the last line may lack. The result is empty at the end of the input.
pub(crate) fn read_line(bytes_max: usize) -> io::Result<Vec<u8>> {
    go::read_line_limited(io::stdin().lock(), bytes_max).map_err(|error| match error.kind() {
        kind @ ErrorKind::FileTooLarge => io::Error::new(
            kind,
            format!("cannot read a line of standard input: {error}"),
        ),
        _ => error,
    })
}
