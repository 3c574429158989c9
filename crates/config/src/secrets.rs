//! Keeps passwords out of the log lines that repeat the command line and the environment.

use std::ffi::OsStr;

const REDACTED: &str = "[redacted]";

/// Returns the value of a flag or variable with secrets masked for the log. The name decides, so that
/// variables of container images (`ETCD_ROOT_PASSWORD`) are covered too.
pub(super) fn redact(name: &str, value: &OsStr) -> String {
    let (name, value) = (name.to_ascii_lowercase(), value.to_string_lossy());
    // A backup URL with credentials is refused, but only after it was logged.
    let has_credentials =
        (name.contains("backup") || name.ends_with("restore")) && value.contains(['@', '?']);
    // People paste a private key in place of its file.
    let has_credentials = has_credentials || value.to_ascii_uppercase().contains("AGE-SECRET-KEY");
    if name.contains("pass") || name.contains("secret") || has_credentials {
        return REDACTED.to_owned();
    }
    match value.split_once(':') {
        Some((user, _)) if name.ends_with("user") => format!("{user}:{REDACTED}"),
        _ => value
            .split(',')
            .map(mask_url_password)
            .collect::<Vec<_>>()
            .join(","),
    }
}

/// Also for a proxy's URL without a scheme. A password may have any character, so the last `@` ends it.
fn mask_url_password(url: &str) -> String {
    let start = url.find("://").map_or(0, |at| at + "://".len());
    let user = url[start..]
        .rsplit_once('@')
        .and_then(|(user, host)| Some((user.split_once(':')?.0, host)));
    user.map_or(url.to_owned(), |(user, host)| {
        format!("{}{user}:{REDACTED}@{host}", &url[..start])
    })
}

/// Returns a command line with secrets masked.
pub fn redact_arguments<'a>(words: impl Iterator<Item = &'a OsStr>) -> Vec<String> {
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

#[cfg(test)]
mod tests {
    use super::redact;

    #[test]
    fn passwords_in_urls_are_masked() {
        for url in ["http://ann:p@ss/word@proxy:3128", "ann:word@proxy:3128"] {
            let shown = redact("discovery-proxy", url.as_ref());
            assert!(
                !shown.contains("word") && shown.ends_with("@proxy:3128"),
                "{shown}"
            );
        }
    }
}
