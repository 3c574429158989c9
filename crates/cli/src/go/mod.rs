//! Parsing and formatting compatible with Go's standard library.

mod number;
mod quote;
mod time;

pub use number::{humanize_bytes, parse_bool, parse_int, parse_uint};
pub use quote::{backquote, json_string, quote, scan_quoted};
pub use time::{format_duration, format_timestamp, parse_duration};

/// Formats an I/O error like Go: lowercase and without the errno.
pub fn format_os_error(error: &std::io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error ").next().unwrap_or_default();
    let mut letters = text.chars();
    let first = letters.next().map(|first| first.to_lowercase());
    first.into_iter().flatten().chain(letters).collect()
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
