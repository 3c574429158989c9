//! Arguments, environment variables, paths and keys are bytes. They must be UTF-8 only where etcd's API
//! requires a string.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::Path;

use crate::failure::CommandError;
use crate::go;

/// The arguments of this process, without the name of the program.
pub fn process_arguments() -> Vec<Vec<u8>> {
    let arguments = std::env::args_os().skip(1);
    arguments.map(OsString::into_vec).collect()
}

/// Returns an environment variable, or an empty value if it is unset.
pub fn env_var(name: &str) -> Vec<u8> {
    std::env::var_os(name).unwrap_or_default().into_vec()
}

/// Interprets bytes as a path.
pub fn bytes_to_path(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}

/// Converts bytes to a string, failing if they are not valid UTF-8.
///
/// # Errors
/// The bytes are not UTF-8. The message refers to them as `what`.
pub fn require_utf8(what: &str, bytes: &[u8]) -> Result<String, CommandError> {
    match str::from_utf8(bytes) {
        Ok(text) => Ok(text.to_owned()),
        Err(_) => {
            let quoted = go::quote(bytes);
            Err(CommandError::bad_arguments(format!(
                "{what} {quoted} is not valid UTF-8"
            )))
        }
    }
}

/// Formats bytes for a message, escaping invalid UTF-8 as `\xff`.
pub fn display_bytes(bytes: &[u8]) -> String {
    let mut escaped = String::new();
    for chunk in bytes.utf8_chunks() {
        escaped += chunk.valid();
        for byte in chunk.invalid() {
            escaped += go::hex_escape(*byte);
        }
    }
    escaped
}

/// Formats a path for a message, escaping invalid UTF-8.
pub fn display_path(path: &Path) -> String {
    display_bytes(path.as_os_str().as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_utf8_is_rejected_and_escaped_in_messages() {
        assert_eq!(
            require_utf8("user name", "é".as_bytes()).expect("text"),
            "é"
        );
        let failure = require_utf8("user name", b"caf\xe9").expect_err("Latin-1");
        assert_eq!(
            failure.message(),
            "user name \"caf\\xe9\" is not valid UTF-8"
        );
        assert_eq!(display_bytes("é\n".as_bytes()), "é\n");
        assert_eq!(display_bytes(b"caf\xe9.db"), "caf\\xe9.db");
    }
}
