//! Finds the comment behind the value of a setting.
//!
//! `docker --env-file` and systemd's `EnvironmentFile=` pass on the whole line of `URL=s3://backups # nightly`. After a
//! quoted value, systemd also drops the blank before the `#`. So a `#` starts a comment if a blank stands on either side
//! of it, except before a number that no word follows, as in `node #2`, or inside quotes.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::Path;

const BLANKS: [&[u8]; 4] = [b" ", b"\t", "\u{a0}".as_bytes(), "\u{3000}".as_bytes()];

/// Returns `value` without the comment on each of its lines, or `None` if it has no comment.
#[must_use]
pub fn remove(value: &OsStr) -> Option<OsString> {
    let lines = value.as_bytes().split(|byte| *byte == b'\n');
    let kept = Vec::from_iter(lines.map(without_comment)).join(&b'\n');
    (kept.len() < value.len()).then(|| OsString::from_vec(kept))
}

/// Whether what looks like a comment belongs to the name of an existing file or directory. `value` may be a `file://` URL.
#[must_use]
pub fn is_in_file_name(value: &OsStr) -> bool {
    let bytes = value.as_bytes();
    let path = Path::new(OsStr::from_bytes(
        bytes.strip_prefix(b"file://").unwrap_or(bytes),
    ));
    let has_comment = |it: &&Path| it.file_name().and_then(remove).is_some();
    path.ancestors().find(has_comment).is_some_and(Path::exists)
}

/// Whether `path` seems to end with a comment that has no blank beside its `#`, as systemd leaves it of
/// `"/data" #main disk`. That is so if it has no such file or directory, but either several words follow the `#`, or
/// the part before it exists.
#[must_use]
pub fn seems_attached_to_path(path: &OsStr) -> bool {
    let bytes = path.as_bytes();
    let exists = |bytes| Path::new(OsStr::from_bytes(bytes)).exists();
    (1..bytes.len()).filter(|at| bytes[*at] == b'#').any(|at| {
        let (before, rest) = bytes.split_at(at);
        let name_bytes = rest.iter().take_while(|byte| **byte != b'/').count();
        let has_words = rest[..name_bytes].contains(&b' ');
        let is_beside_name = !before.ends_with(b"/") && exists(before);
        !exists(&bytes[..at + name_bytes]) && (has_words || is_beside_name)
    })
}

/// Reads an environment variable without its comment.
#[must_use]
pub fn read_variable(name: &str) -> Option<OsString> {
    let value = std::env::var_os(name)?;
    Some(
        remove(&value)
            .filter(|_| !is_in_file_name(&value))
            .unwrap_or(value),
    )
}

fn without_comment(line: &[u8]) -> &[u8] {
    let closing_quote = match line {
        [quote @ (b'"' | b'\''), rest @ ..] => rest.iter().position(|byte| byte == quote),
        _ => None,
    };
    let mut positions = closing_quote.map_or(0, |at| at + 1)..line.len();
    let Some(start) = positions.find(|at| starts_comment(line, *at)) else {
        return line;
    };
    let mut value = &line[..start];
    while let Some(rest) = BLANKS.iter().find_map(|blank| value.strip_suffix(*blank)) {
        value = rest;
    }
    value
}

fn starts_comment(line: &[u8], at: usize) -> bool {
    let (before, rest) = line.split_at(at);
    if !rest.starts_with(b"#") || before.ends_with(b"#") {
        return false;
    }
    let after = &rest[rest.iter().take_while(|byte| **byte == b'#').count()..];
    let digits = after
        .iter()
        .take_while(|byte| byte.is_ascii_digit())
        .count();
    let is_number = digits > 0
        && !(after[digits..].trim_ascii_start().first()).is_some_and(u8::is_ascii_alphabetic);
    !is_number
        && BLANKS
            .iter()
            .any(|blank| before.ends_with(blank) || after.starts_with(blank))
}

#[cfg(test)]
mod tests {
    use super::remove;

    #[test]
    fn comment_needs_a_blank_beside_its_sign() {
        for (value, kept) in [
            ("a b  # c # d\r", "a b"),
            ("a\t#c", "a"),
            ("a\u{a0}#8GB", "a"),
            ("a #7 days", "a"),
            ("a #", "a"),
            ("a## c", "a"),
            ("# c", ""),
            ("a#b #2 # c", "a#b #2"),
            ("'a # b' # it's", "'a # b'"),
            ("a, # c\n# d\nb", "a,\n\nb"),
        ] {
            assert_eq!(remove(value.as_ref()), Some(kept.into()), "{value:?}");
        }
        for value in [
            "",
            "a ",
            "a#b",
            "#a",
            "C#",
            "node #2",
            "/disk #12/a",
            "\"a #\"",
        ] {
            assert_eq!(remove(value.as_ref()), None, "{value:?}");
        }
    }
}
