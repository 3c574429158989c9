//! Reads and writes the `kvorum.env` files of a cluster's directory, which users edit.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use kvorum_cli::{CommandError, environment_file, input};

use crate::files::io_error;

pub(crate) type Settings = BTreeMap<String, OsString>;

/// Returns no text for a missing file.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>, CommandError> {
    match environment_file::read(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(io_error("open", path, &error)),
        text => Ok(text.unwrap_or_default()),
    }
}

/// Returns the settings of the file `path`, or names its first line that systemd would not read as it is meant.
pub(crate) fn parse(path: &Path, text: &[u8]) -> Result<Settings, CommandError> {
    let lines = environment_file::parse(&input::display_path(path), text);
    match environment_file::find_ineffective(&lines).0.first() {
        Some(mistake) => Err(CommandError::error(format!(
            "{mistake}\nWrite each setting as NAME=VALUE, on a line of its own, and save the file as UTF-8 without a byte order mark."
        ))),
        None => Ok(in_effect(text)),
    }
}

/// The settings that systemd takes from `text`.
pub(crate) fn in_effect(text: &[u8]) -> Settings {
    let lines = environment_file::parse("", text);
    let variables = environment_file::variables(&lines);
    variables
        .map(|it| (it.0.display().to_string(), it.1))
        .collect()
}

pub(crate) fn format(settings: &Settings) -> Vec<u8> {
    let line = |(name, value): (&String, _)| assignment(&format!("{name}="), value);
    settings.iter().flat_map(line).collect()
}

/// Puts `new_line` in the place of each line about the variable `name`, and keeps all others.
pub(crate) fn replace(text: &mut Vec<u8>, name: &str, new_line: &[u8]) {
    let lines = environment_file::parse("", text);
    for line in lines.into_iter().rev().filter(|it| it.name == name) {
        text.splice(line.span, new_line.iter().copied());
    }
}

/// Makes the last line set `name`, and no other. An empty `value` only removes the old lines.
pub(crate) fn set(text: &mut Vec<u8>, name: &str, value: &OsStr) {
    replace(text, name, b"");
    if !value.is_empty() {
        text.extend(text.last().filter(|it| **it != b'\n').map(|_| b'\n'));
        text.extend(assignment(&format!("{name}="), value));
    }
}

/// Whether a member must not keep this setting after one start.
pub(crate) fn is_for_one_use(name: &str) -> bool {
    name.starts_with("ETCD_KVORUM_RESTORE")
        || ["ETCD_KVORUM_RECOVER", "ETCD_FORCE_NEW_CLUSTER"].contains(&name)
}

/// Quotes only if necessary, because `docker run --env-file` takes quotes literally.
pub(crate) fn shell_word(text: impl AsRef<OsStr>) -> Vec<u8> {
    let bytes = text.as_ref().as_bytes();
    if bytes
        .iter()
        .all(|byte| byte.is_ascii_alphanumeric() || b"/.,:=@_-".contains(byte))
    {
        return bytes.to_vec();
    }
    let parts: Vec<_> = bytes.split(|&byte| byte == b'\'').collect();
    [b"'", &parts.join(&br#"'"'"'"#[..])[..], b"'"].concat()
}

/// `name` ends with the equals sign.
pub(crate) fn assignment(name: &str, value: impl AsRef<OsStr>) -> Vec<u8> {
    [name.as_bytes(), &shell_word(value), b"\n"].concat()
}

#[cfg(test)]
mod tests {
    use super::{format, parse, set};

    #[test]
    fn edited_file_reads_and_changes_like_a_clean_one() {
        let mut text = "\u{feff}# why\r\nA=1\r\n B = \"it's\"\rAB=2\nC='3\nB=3'\nA=4".into();
        set(&mut text, "C", "".as_ref());
        set(&mut text, "D", "$(x) y".as_ref());
        set(&mut text, "A", "5".as_ref());
        assert_eq!(
            format(&parse("f".as_ref(), &text).unwrap()),
            b"A=5\nAB=2\nB='it'\"'\"'s'\nD='$(x) y'\n"
        );
        assert!(text.starts_with("\u{feff}# why\r\n B".as_bytes()));
    }

    #[test]
    fn line_that_systemd_drops_is_named() {
        for (text, cause) in [
            (
                "A=1\nexport B=2",
                "f, line 2: systemd ignores a line that begins with `export`",
            ),
            (
                "\u{feff}A=1",
                "f, line 1: systemd ignores a line behind a byte order mark",
            ),
            ("#\0 \0\n", "f, line 1: it is not UTF-8 text"),
        ] {
            let failure = parse("f".as_ref(), text.as_bytes()).unwrap_err();
            assert!(failure.message().starts_with(cause), "{failure:?}");
        }
    }
}
