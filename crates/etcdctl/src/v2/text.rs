//! Text helpers for v2 mode: reading arguments and JSON fields, URL encoding and formatting errors.

use std::fmt::Display;

use kvorum_cli::failure::ERROR;
pub(super) use kvorum_cli::go::url::{
    escape_path as percent_encode_url_path, escape_query as encode_form_value,
};
use kvorum_cli::{CommandError, ParsedArgs, print_text};
use serde_json::Value;

/// Returns exactly `N` arguments, or fails with `usage`.
pub(super) fn exact_arguments<const N: usize>(
    line: &ParsedArgs,
    usage: &str,
) -> Result<[String; N], CommandError> {
    let words = line.text_arguments()?;
    words.try_into().map_err(|_| plain_error(usage))
}

/// Makes a path absolute and resolves `.`, `..` and `//`. A trailing slash stays, because it affects permissions.
pub(super) fn canonical_path(path: &[u8]) -> Vec<u8> {
    let mut names = Vec::new();
    for name in path.split(|&byte| byte == b'/') {
        match name {
            b"" | b"." => {}
            b".." => drop(names.pop()),
            _ => names.push(name),
        }
    }
    if path.ends_with(b"/") {
        names.push(b"");
    }
    [b"/", &names.join(&b'/')[..]].concat()
}

pub(super) fn prefixed_error(code: u8, message: impl Display) -> CommandError {
    CommandError::verbatim(code, format!("Error:  {message}"))
}

pub(super) fn plain_error(message: impl Display) -> CommandError {
    CommandError::verbatim(ERROR, message.to_string())
}

pub(super) fn print_line(line: impl Display) {
    print_text(&format!("{line}\n"));
}

pub(super) fn json_str(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(super) fn json_array_items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

pub(super) fn json_strings(value: &Value) -> Vec<&str> {
    json_array_items(value).map(json_str).collect()
}
