//! Parsing and formatting compatible with Go's standard library.
//!
//! etcd's users write values in Go's syntax, and their scripts look for Go's error texts.

mod causes;
mod duration;
mod limited;
mod number;
mod quote;
pub mod url;

pub use causes::format_error_chain;
pub use duration::{GoDuration, format_duration, parse_duration};
pub use limited::{read_limited, read_line_limited};
pub use number::{
    NumberError, humanize_bytes, parse_bool, parse_int, parse_uint, to_bool, to_i64, to_u64,
};
pub use quote::{
    backquote, hex_escape, json_string, json_string_with_long_escapes, push_quoted, quote,
    scan_quoted,
};

/// Formats an I/O error like Go: lowercase and without the errno.
pub fn format_os_error(error: &std::io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error ").next().unwrap_or_default();
    let mut letters = text.chars();
    let first = letters.next().map(|first| first.to_lowercase());
    first.into_iter().flatten().chain(letters).collect()
}

/// Whether a character beyond ASCII makes a terminal act, breaks a line or reverses the text around it.
#[must_use]
pub fn is_deceptive(letter: char) -> bool {
    matches!(letter, '\u{80}'..='\u{9f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    #[test]
    fn os_errors_are_lowercase_without_errno() {
        for (number, text) in [
            (2, "no such file or directory"),
            (28, "no space left on device"),
        ] {
            let error = std::io::Error::from_raw_os_error(number);
            assert_eq!(super::format_os_error(&error), text);
        }
    }
}
