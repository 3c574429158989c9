//! Keeps passwords out of the log lines that repeat the command line and the environment.

use std::ffi::OsStr;

const REDACTED: &str = "[redacted]";

/// Returns the value of a flag or variable with secrets masked for the log. The name decides, so that
/// variables of container images (`ETCD_ROOT_PASSWORD`) are covered too.
pub(super) fn redact(name: &str, value: &OsStr) -> String {
    let (name, value) = (name.to_ascii_lowercase(), value.to_string_lossy());
    // A backup URL with credentials is refused, but only after it was logged.
    let has_credentials = name.contains("backup") && value.contains(['@', '?']);
    if name.contains("pass") || name.contains("secret") || has_credentials {
        return REDACTED.to_owned();
    }
    match value.split_once(':') {
        Some((user, _)) if name.ends_with("user") => format!("{user}:{REDACTED}"),
        _ => value.into_owned(),
    }
}

/// Returns a command line with secrets masked for the log.
pub(super) fn redact_arguments<'a>(words: impl Iterator<Item = &'a OsStr>) -> Vec<String> {
    let mut previous_flag = String::new();
    let redact_word = |word| {
        let word = redact(&std::mem::take(&mut previous_flag), word);
        if word.starts_with('-') {
            match word.split_once('=') {
                Some((flag, value)) => return format!("{flag}={}", redact(flag, value.as_ref())),
                None => previous_flag.clone_from(&word),
            }
        }
        word
    };
    words.map(redact_word).collect()
}
